//! Lets callers wait for the outcome of a node's attempts to connect.

use tokio::sync::watch;

use crate::proto::time::Instant;

/// The outcomes of the attempts that have ended.
#[derive(Debug, Default)]
pub(crate) struct ConnectAttempts {
    outcomes: watch::Sender<Outcomes>,
}

#[derive(Debug, Default)]
struct Outcomes {
    last_success: Option<Instant>,
    /// Whether an attempt has ended since the node was created or its connection was replaced.
    has_ended: bool,
}

impl ConnectAttempts {
    pub(super) fn record_replacement(&self) {
        self.outcomes.send_modify(|it| it.has_ended = false);
    }

    pub(super) fn record_success(&self, now: Instant) {
        self.outcomes.send_replace(Outcomes {
            last_success: Some(now),
            has_ended: true,
        });
    }

    pub(super) fn record_failure(&self) {
        self.outcomes.send_modify(|it| it.has_ended = true);
    }

    /// Completes once the latest connection is younger than `time`.
    pub(crate) async fn succeeded_after(&self, time: Instant) {
        self.wait_for(|it| it.last_success > Some(time)).await;
    }

    /// Completes once the first attempt, or the one that replaces a working connection, has ended.
    pub(crate) async fn planned_ended(&self) {
        self.wait_for(|it| it.has_ended).await;
    }

    async fn wait_for(&self, is_done: impl Fn(&Outcomes) -> bool) {
        // This cannot fail, because `self` keeps the channel open.
        let _ = self.outcomes.subscribe().wait_for(is_done).await;
    }
}
