//! Connecting to a cluster, in order to manage it or for one lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ringlock::{
    Cause, Config, ConnectProgress, Error, Init, NodeCause, OnDataLoss, Router, RouterBuilder,
};
use ringlock_proto::time::with_drift_margin;
use tokio::sync::watch;

use crate::cluster::IN_MEMORY;
use crate::output::{Exit, Failure, Output, span};

/// How long a connect waits for nodes before it says so.
const NOTICE_DELAY: Duration = Duration::from_secs(2);

/// The pause between two attempts to connect.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The extra time that a connect may need to report which nodes are unreachable.
const DIAGNOSIS_MARGIN: Duration = Duration::from_secs(2);

/// The extra time for a bootstrap whose wait was already over. With distant or hung servers, each
/// short job could otherwise exit before the last steps, and the next would begin them again.
const FINISH_TIMEOUT: Duration = Duration::from_secs(30);

/// Shorter waits are not announced: they would end before the user could read the notice.
const MIN_ANNOUNCED_WAIT: Duration = Duration::from_secs(1);

/// The advice for when no node serves a view. An empty server cannot tell that its cluster has
/// other nodes, so the operator must check that (D12).
pub(crate) const INIT_ADVICE: &str = "if the cluster has other nodes, list them too, because bootstrapping only some creates a second cluster; with all nodes listed, check them with `ringlock doctor` and run `ringlock init`";

/// Connects a router that never initializes a cluster, and adopts the served view.
pub(crate) async fn connect(config: Config) -> Result<Router, Failure> {
    connect_retrying(config, |_| false).await
}

/// Warns if `config` differs from the running cluster. For commands that find nothing to bootstrap
/// now, but would use `config` after a data loss (D12).
pub(crate) async fn warn_if_outdated(config: Config, output: Output) {
    // The command itself reports an outage.
    if let Err(
        error @ (Error::TopologyMismatch { .. } | Error::LessSafe { .. } | Error::Config(_)),
    ) = RouterBuilder::from(config).report_differences().await
    {
        output.note(&format!("ringlock: warning: {error}"));
    }
}

/// Returns true if a node's server is a replica, which it is during a failover while the node's
/// address still leads to the demoted primary.
pub(crate) fn may_be_failing_over(error: &Error) -> bool {
    matches!(error, Error::Node(NodeCause { cause: Cause::Failed(error), .. }) if error.is_replica())
}

/// Like [`connect`], but tries again for as long as `should_retry` accepts the error.
pub(crate) async fn connect_retrying(
    mut config: Config,
    mut should_retry: impl FnMut(&Error) -> bool,
) -> Result<Router, Failure> {
    refuse_memory(&config)?;
    let is_forbidden = std::mem::replace(&mut config.router.init, Init::Never) == Init::Never;
    config = config.as_served();
    // This router locks nothing, so it may manage a cluster with either setting.
    config.router.on_data_loss = OnDataLoss::Continue;
    let connected = loop {
        match RouterBuilder::from(config.clone())
            .for_management()
            .connect()
            .await
        {
            Err(error) if should_retry(&error) => tokio::time::sleep(RETRY_DELAY).await,
            connected => break connected,
        }
    };
    connected.map_err(|error| match error {
        // The error would blame a setting that the user did not choose.
        Error::Uninitialised { .. } if !is_forbidden => {
            let message = "no node serves a view: the cluster is new, or its servers restarted or may have lost locks";
            Failure::new(Exit::Failed, message).next(INIT_ADVICE)
        }
        Error::Uninitialised { .. } => {
            Failure::new(Exit::Failed, format!("{error:#}")).next(INIT_ADVICE)
        }
        error => error.into(),
    })
}

/// Connects for one lock, and bootstraps a cluster that is new or has lost its data if the
/// configuration allows it. An explicit `wait` also limits the bootstrap's wait, which
/// is otherwise added to the configured wait. `init_command` is suggested at a first start.
pub(crate) async fn connect_for(
    wait: Option<Duration>,
    config: Config,
    init_command: &str,
    output: Output,
) -> Result<Router, Failure> {
    let limit = wait.unwrap_or(config.router.wait);
    let (began, retry_for) = (Instant::now(), limit);
    let limit = limit.saturating_add(config.router.connect_timeout + DIAGNOSIS_MARGIN);
    let (progress, waits) = watch::channel(None);
    let notice = Arc::new(WaitNotice::new(&config, init_command.into()));
    let connect = async {
        let mut is_reported = false;
        loop {
            let builder = RouterBuilder::from(config.clone());
            match builder
                .on_progress(announcer(progress.clone(), Arc::clone(&notice), output))
                .connect()
                .await
            {
                // A failover may be in progress. Each connect has retried for `connect_timeout`, so
                // this loop needs no pause.
                Err(error) if error.is_transient() && began.elapsed() < retry_for => {
                    // A wait without a limit never ends in an error that would say so.
                    if retry_for == Duration::MAX && !std::mem::replace(&mut is_reported, true) {
                        output.warn(&format!("cannot connect, and will retry: {error:#}"));
                    }
                }
                connected => return connected,
            }
        }
    };
    let expired = async {
        tokio::time::sleep(limit).await;
        let mut announced = waits.clone();
        // The result does not matter: `waits` shows whether a wait has begun meanwhile.
        let _ = tokio::time::timeout(FINISH_TIMEOUT, announced.wait_for(Option::is_some)).await;
        // `--wait` need not cover the `view_lease` that a bootstrap of several nodes adds to `max_ttl`.
        let is_nearly_over =
            |left| config.nodes.len() > 1 && left <= with_drift_margin(config.router.view_lease);
        let extension = match *waits.borrow() {
            Some(left) if wait.is_none() => left + limit,
            Some(left) if is_nearly_over(left) => left + config.router.connect_timeout,
            _ => Duration::ZERO,
        };
        tokio::time::sleep(extension).await;
    };
    let connected = tokio::select! {
        connected = connect => connected,
        () = expired => return Err(not_ready(*waits.borrow())),
    };
    connected.map_err(|error| match error {
        Error::Uninitialised { .. } if config.router.init == Init::Never => {
            Failure::new(Exit::Failed, error.to_string())
                .next(format!("{INIT_ADVICE}; --init does the same here"))
        }
        Error::Uninitialised { .. } => {
            Failure::new(Exit::Failed, error.to_string()).next(INIT_ADVICE)
        }
        Error::Unreachable { .. } => Failure::from(error).next("check each node with `ringlock doctor`, or raise --wait if a replica is being promoted"),
error if may_be_failing_over(&error) => Failure::from(error)
            .next("if a replica is being promoted, the URL will soon lead to a primary again: retry, or raise --wait"),
        error => error.into(),
    })
}

/// Returns a callback that prints what a connect waits for, once, and sends the time that a
/// bootstrap has left to `remaining`.
fn announcer(
    remaining: watch::Sender<Option<Duration>>,
    notice: Arc<WaitNotice>,
    output: Output,
) -> impl Fn(&ConnectProgress) + Send + Sync + use<> {
    let (began, is_unreachable_reported) = (Instant::now(), AtomicBool::new(false));
    move |progress| {
        let text = if let Some(left) = time_left(progress) {
            remaining.send_replace(Some(left));
            (left >= MIN_ANNOUNCED_WAIT)
                .then(|| notice.once(progress))
                .flatten()
        } else {
            let is_news = began.elapsed() >= NOTICE_DELAY
                && !is_unreachable_reported.swap(true, Ordering::Relaxed);
            is_news.then(|| progress.to_string())
        };
        if let Some(text) = text {
            output.note(&format!("ringlock: {text}"));
        }
    }
}

/// Returns how long a bootstrap still waits, if `progress` is about that.
pub(crate) fn time_left(progress: &ConnectProgress) -> Option<Duration> {
    match *progress {
        ConnectProgress::FirstStart { wait } => Some(wait),
        ConnectProgress::Waiting { remaining } => Some(remaining),
        _ => None,
    }
}

/// Says why a bootstrap waits, and how to avoid that.
pub(crate) struct WaitNotice {
    init_command: String,
    throwaway_advice: String,
    is_given: AtomicBool,
}

impl WaitNotice {
    pub(crate) fn new(config: &Config, init_command: String) -> Self {
        Self {
            init_command,
            throwaway_advice: config.throwaway_advice(),
            is_given: AtomicBool::new(false),
        }
    }

    /// Returns the notice for `progress`, at the first call only.
    pub(crate) fn once(&self, progress: &ConnectProgress) -> Option<String> {
        let is_first = !self.is_given.swap(true, Ordering::Relaxed);
        is_first.then(|| progress.explain(&self.init_command, &self.throwaway_advice))
    }
}

/// The next step after a command has stopped waiting for a bootstrap.
pub(crate) const RESUME_ADVICE: &str = "run the command again, and the wait continues";

fn not_ready(remaining: Option<Duration>) -> Failure {
    let Some(left) = remaining.map(span) else {
        let message =
            "the cluster is not ready: connecting to it or bootstrapping it did not finish in time";
        return Failure::new(Exit::Failed, message)
            .next("run the command again with a longer --wait, or see `ringlock status`");
    };
    let message = format!(
        "the cluster is not ready: it starts serving once all earlier locks have expired, in {left}"
    );
    Failure::new(Exit::Failed, message).next(RESUME_ADVICE)
}

/// Rejects in-memory nodes, which would exist only in this process.
pub(crate) fn refuse_memory(config: &Config) -> Result<(), Failure> {
    let mut nodes = config.nodes.iter();
    if nodes.any(|node| node.url.starts_with("memory://")) {
        return Err(Failure::new(Exit::Failed, IN_MEMORY).next("configure Redis or Valkey nodes"));
    }
    Ok(())
}
