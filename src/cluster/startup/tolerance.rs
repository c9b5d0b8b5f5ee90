//! The time limit and the progress reports of a connect.

use std::time::Duration;

use crate::clock::{self, StallAwareTimeout};
use crate::cluster::startup::progress::{ConnectProgress, Listener};
use crate::error::{Cause, Error, NodeCause};
use crate::proto::node::message::NodeErrorKind;
use crate::proto::time::Instant;

/// How often the nodes that do not answer are reported.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// How long a connect waits for nodes before it logs a warning.
const WARNING_DELAY: Duration = Duration::from_secs(2);

/// How much longer a connect waits for nodes, and when it last reported them.
pub(crate) struct Tolerance {
    timeout: Duration,
    pub(crate) left: StallAwareTimeout,
    reported_at: Option<Instant>,
    /// When to log a warning.
    warn_at: Option<Instant>,
    /// Whether a round has found conflicting views. The second such round fails the connect.
    saw_conflict: bool,
    /// Whether a server has refused a bootstrap.
    saw_refusal: bool,
}

impl Tolerance {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            left: StallAwareTimeout::new(timeout),
            reported_at: None,
            warn_at: None,
            saw_conflict: false,
            saw_refusal: false,
        }
    }

    /// Returns `error` unless it may pass, and there is time for another attempt.
    pub(crate) fn tolerate(&mut self, error: Error, listener: &Listener) -> Result<(), Error> {
        let causes = match &error {
            Error::Unreachable { causes, .. } => &causes[..],
            Error::Node(cause) | Error::InitRefused(cause) if may_pass(cause) => {
                std::slice::from_ref(cause)
            }
            // A server may only just have adopted a new view.
            Error::ConflictingViews { .. } if !std::mem::replace(&mut self.saw_conflict, true) => {
                return Ok(());
            }
            _ => return Err(error),
        };
        // C15: each eviction restarts the wait, so the connect would never end.
        if let Some(cause) = causes.iter().find(|it| it.is_evicting()) {
            return Err(Error::Node(cause.clone()));
        }
        if matches!(error, Error::InitRefused(_)) {
            // The bootstrap's wait may have used up the time before the first refusal.
            if !std::mem::replace(&mut self.saw_refusal, true) && self.left.is_expired() {
                self.left = StallAwareTimeout::new(self.timeout);
            }
        } else if !causes.is_empty() {
            self.report(causes, listener);
        }
        match error {
            _ if !self.left.is_expired() => Ok(()),
            Error::Unreachable { causes, .. } if causes.is_empty() => Err(Error::Uninitialised {
                detail: "another router is bootstrapping it and has not finished".into(),
            }),
            // The node has stopped answering since its status was read.
            Error::Node(cause) if !cause.is_replica() => Err(Error::Unreachable {
                answered: 0,
                causes: vec![cause],
            }),
            error => Err(error),
        }
    }

    fn report(&mut self, causes: &[NodeCause], listener: &Listener) {
        let now = clock::now();
        let warn_at = *self.warn_at.get_or_insert(now + WARNING_DELAY);
        if now >= warn_at && !self.left.is_expired() {
            self.warn_at = Some(Instant::MAX);
            listener.report_unreachable(causes);
        } else if self
            .reported_at
            .is_some_and(|at| now < at + REPORT_INTERVAL)
        {
            return;
        }
        self.reported_at = Some(now);
        let causes = causes.to_vec();
        listener.report(&ConnectProgress::Unreachable { causes });
    }
}

/// Returns true unless only an operator can end the failure. An address leads to a replica during a failover.
fn may_pass(cause: &NodeCause) -> bool {
    cause.is_replica()
        || !matches!(&cause.cause, Cause::Failed(it) if matches!(it.kind(), NodeErrorKind::Denied | NodeErrorKind::Unsuitable))
}
