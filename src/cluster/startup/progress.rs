//! Progress reports while a router connects.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::oneshot;

use crate::error::{Causes, Error, NodeCause, whole_millis};
use crate::runtime::application::ApplicationContext;
use crate::runtime::helper::Helper;
use crate::telemetry::events::{self, Plain};
use crate::telemetry::notice;

/// The reason that [`Router::connect`](crate::Router::connect) is waiting.
///
/// Reported on every change, and about every half second in between. `Display` prints a one-line,
/// human-readable message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectProgress {
    /// No node serves a view. Initializing the cluster needs every node, and some are unreachable.
    Unreachable {
        /// The unreachable nodes and their errors.
        causes: Vec<NodeCause>,
    },
    /// The cluster is new, but some servers cannot prove that they have not recently lost locks.
    /// Reported once, before [`Waiting`](Self::Waiting).
    FirstStart {
        /// The length of the wait. [`Init::Now`](crate::Init::Now) skips it.
        wait: Duration,
    },
    /// The nodes are quarantined until all earlier locks have expired. The cluster is then
    /// initialized.
    Waiting {
        /// The time left, unless the wait has to restart.
        remaining: Duration,
    },
}

impl fmt::Display for ConnectProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable { causes } => {
                write!(f, "waiting for nodes: {}", Causes(causes))
            }
            Self::FirstStart { wait } => write!(
                f,
                "starting a new cluster, whose servers may have lost locks in a recent restart: waiting {:?} until those have expired",
                whole_millis(*wait)
            ),
            Self::Waiting { remaining } => write!(
                f,
                "waiting until all earlier locks have expired: {:?} left",
                whole_millis(*remaining)
            ),
        }
    }
}

impl ConnectProgress {
    /// Returns the message for the start of a wait, with its reason and how to avoid it. `init_command`
    /// skips the wait of a new cluster.
    #[doc(hidden)]
    pub fn explain(&self, init_command: &str, throwaway_advice: &str) -> String {
        match self {
            Self::FirstStart { .. } => format!(
                "{self}. If it has never granted a lock, `{init_command}` skips the wait. {throwaway_advice}"
            ),
            Self::Waiting { .. } => {
                format!("servers have restarted or may have lost locks: {self}. {throwaway_advice}")
            }
            Self::Unreachable { .. } => self.to_string(),
        }
    }
}

/// The callback that receives each stage.
type ProgressCallback = dyn Fn(&ConnectProgress) + Send + Sync;

/// Forwards the progress of a connect or bootstrap to the callback, the log or standard error.
#[derive(Clone, Default)]
pub(crate) struct Listener {
    callback: Option<Arc<ProgressCallback>>,
    /// The callback's thread, if it has its own.
    helper: Option<Arc<Helper>>,
    /// Like `callback`, but does not replace the notices.
    observer: Option<Arc<ProgressCallback>>,
    /// Whether unreachable nodes have been logged.
    is_outage_reported: Arc<AtomicBool>,
    /// Whether the start of the wait has been reported, so that retries do not report it again.
    is_reported: Arc<AtomicBool>,
    /// How this process can be told to skip the waits on throwaway servers.
    throwaway_advice: String,
}

impl Listener {
    pub(crate) fn new(hear: impl Fn(&ConnectProgress) + Send + Sync + 'static) -> Self {
        Self {
            callback: Some(Arc::new(hear)),
            ..Self::default()
        }
    }

    /// Creates a listener that neither logs nor prints anything.
    pub(crate) fn silent() -> Self {
        Self {
            is_reported: Arc::new(AtomicBool::new(true)),
            ..Self::default()
        }
    }

    pub(crate) fn with_throwaway_advice(self, throwaway_advice: String) -> Self {
        Self {
            throwaway_advice,
            ..self
        }
    }

    /// Gives the callback a thread, for a connect that runs on one of ringlock's.
    pub(crate) fn move_callback_to_helper(&mut self) -> Result<(), Error> {
        let Some(hear) = self.callback.take() else {
            return Ok(());
        };
        let helper = Helper::start().map_err(|error| Error::Thread(Arc::new(error)))?;
        self.helper = Some(Arc::clone(&helper));
        self.callback = Some(Arc::new(move |progress| {
            let (hear, progress) = (Arc::clone(&hear), progress.clone());
            let application = ApplicationContext::current();
            Arc::clone(&helper).post(move || application.with_signals(|| hear(&progress)));
        }));
        Ok(())
    }

    /// Waits until the callback has handled every report.
    pub(crate) async fn callback_finished(&self) {
        if let Some(helper) = self.helper.clone() {
            let (sender, finished) = oneshot::channel::<()>();
            helper.post(|| drop(sender));
            let _ = finished.await;
        }
    }

    pub(crate) fn set_observer(
        &mut self,
        observer: impl Fn(&ConnectProgress) + Send + Sync + 'static,
    ) {
        self.observer = Some(Arc::new(observer));
    }

    pub(crate) fn report(&self, progress: &ConnectProgress) {
        for hear in self.observer.iter().chain(&self.callback) {
            hear(progress);
        }
    }

    /// Reports the remaining wait.
    pub(crate) fn report_remaining(&self, remaining: Duration) {
        self.report(&ConnectProgress::Waiting { remaining });
    }

    /// Reports the start of a wait, once. `is_first` is true for a new cluster, and false for one
    /// in which half or more of the members lost their data.
    pub(crate) fn report_wait_start(&self, wait: Duration, is_first: bool) {
        if wait.is_zero() || self.is_reported.swap(true, Ordering::Relaxed) {
            return;
        }
        let progress = if is_first {
            ConnectProgress::FirstStart { wait }
        } else {
            ConnectProgress::Waiting { remaining: wait }
        };
        // The reader of a program's log may not have the CLI.
        let text = if is_first {
            format!("{progress}. {}", self.throwaway_advice)
        } else {
            progress.explain("", &self.throwaway_advice)
        };
        events::first_start_waits(wait, &text);
        match &self.callback {
            Some(hear) => hear(&progress),
            None if wait >= notice::MIN_WAIT => notice::print_without_subscriber(&text),
            None => {}
        }
    }

    /// Logs that connecting is held up by unreachable nodes, once.
    pub(crate) fn report_unreachable(&self, causes: &[NodeCause]) {
        if self.is_outage_reported.swap(true, Ordering::Relaxed) {
            return;
        }
        let causes = Causes(causes);
        events::nodes_awaited(&causes);
        if self.callback.is_none() {
            notice::print_without_subscriber(&Plain(format_args!("waiting for nodes: {causes}")));
        }
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Listener")
            .field(&self.callback.is_some())
            .finish()
    }
}
