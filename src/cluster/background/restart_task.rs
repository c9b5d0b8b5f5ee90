//! The background task in which a connected router bootstraps its cluster.
//!
//! The wait can last `max_ttl + view_lease` (T3). It runs outside the reconciler's task, so that
//! callers still get the results of checks in the meantime.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::clock;
use crate::cluster::nodes::NodeHandle;
use crate::cluster::recovery::bootstrap::{self, BootstrapCaller, Outcome};
use crate::cluster::registry::NodeRegistry;
use crate::cluster::startup::progress::{ConnectProgress, Listener};
use crate::runtime::application::ApplicationContext;

use crate::error::Error;
use crate::proto::membership::decision::Start;
use crate::proto::membership::loss_waits::waits_after_loss;
use crate::proto::membership::transition::{Action, Transition};
use crate::proto::membership::view::View;
use crate::proto::time::Instant;
use crate::runtime::random::fresh_nonce;
use crate::telemetry::events;

/// The minimum delay before a failed bootstrap is retried. The retry needs a check, so it happens
/// this soon only if a caller requests one.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Runs at most one bootstrap at a time, and aborts it when dropped.
#[derive(Default)]
pub(crate) struct RestartTask {
    task: JoinSet<Result<Outcome, Error>>,
    /// The earliest time for the next bootstrap, set when one fails.
    retry_at: Instant,
    /// The error of the last bootstrap, until the next one starts.
    failure: Option<Error>,
    /// Written by the task.
    wait_deadline: Arc<Mutex<Option<Instant>>>,
}

impl RestartTask {
    pub(crate) fn is_running(&self) -> bool {
        !self.task.is_empty()
    }

    /// Returns when the bootstrap's wait is expected to end, for error reports.
    pub(crate) fn wait_deadline(&self) -> Option<Instant> {
        *self.wait_deadline.lock()
    }

    /// Returns true if the last bootstrap has failed, and `transition` has a request for a member other
    /// than the one that refused it.
    pub(crate) fn has_skipped_members(&self, transition: &Transition) -> bool {
        let Some(error) = &self.failure else {
            return false;
        };
        let Ok(Action::Send(requests)) = transition.next(clock::now(), fresh_nonce) else {
            return false;
        };
        let has_refused = |name: &str| matches!(error, Error::InitRefused(it) if *it.node == *name);
        requests.iter().any(|(name, _)| !has_refused(name))
    }

    /// Spawns a bootstrap, unless one is running or has just failed.
    ///
    /// Called when half or more of the members lost their data and all members respond (B8). The
    /// new epoch is above this router's, so that fencing tokens keep increasing (T4).
    pub(crate) fn spawn(
        &mut self,
        view: &View,
        start: Start,
        servers: Vec<NodeHandle>,
        registry: &Arc<NodeRegistry>,
    ) {
        if self.is_running() || clock::now() < self.retry_at {
            return;
        }
        self.failure = None;
        events::majority_lost(view.id(), waits_after_loss(view));
        let wait_deadline = Arc::clone(&self.wait_deadline);
        let mut listener = Listener::default().with_throwaway_advice(registry.throwaway_advice());
        listener.set_observer(move |progress| {
            if let ConnectProgress::Waiting { remaining } = progress {
                *wait_deadline.lock() = Some(clock::now() + *remaining);
            }
        });
        let (is_waiting, registry) = (!waits_after_loss(view), Arc::clone(registry));
        self.task
            .spawn(ApplicationContext::current().attach(async move {
                let caller = BootstrapCaller {
                    listener: &listener,
                    is_waiting,
                };
                bootstrap::run(start, &servers, &registry, caller, drop).await
            }));
    }

    /// Waits for the running bootstrap, if there is one. Its result is the new view, or `Ok(None)`
    /// if it was interrupted. Cancel safe.
    pub(crate) async fn join(&mut self) -> Option<Result<Option<View>, Error>> {
        let error = match self.task.join_next().await? {
            Ok(Ok(Outcome::Started(view))) => return Some(Ok(Some(*view))),
            Ok(Ok(Outcome::Interrupted | Outcome::Unanswered(_))) | Err(_) => {
                return Some(Ok(None));
            }
            Ok(Ok(Outcome::Refused(cause))) => Error::InitRefused(cause),
            Ok(Err(error)) => error,
        };
        self.fail(error.clone());
        Some(Err(error))
    }

    /// Records that a bootstrap has failed, or could not begin.
    pub(crate) fn fail(&mut self, error: Error) {
        if clock::now() >= self.retry_at {
            events::first_start_failed(&error);
            self.retry_at = clock::now() + RETRY_DELAY;
            self.failure = Some(error);
        }
    }
}
