//! The time limit and the progress reports of a connect.

use std::time::Duration;

use crate::clock::{self, StallAwareTimeout};
use crate::cluster::options::ConnectOptions;
use crate::cluster::progress::{ConnectProgress, Listener};
use crate::error::NodeCause;
use crate::proto::time::Instant;

/// How often the nodes that do not answer are reported.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// How long a connect waits for nodes before it logs a warning.
const WARNING_DELAY: Duration = Duration::from_secs(2);

/// How much longer a connect waits for nodes, and when it last reported them.
pub(super) struct Tolerance {
    pub(super) left: StallAwareTimeout,
    reported_at: Option<Instant>,
    /// When to log a warning.
    warn_at: Option<Instant>,
    /// Whether a round has found conflicting views. The second such round fails the connect.
    pub(super) saw_conflict: bool,
    /// Whether a server has refused a bootstrap.
    saw_refusal: bool,
}

impl Tolerance {
    pub(super) fn new(options: &ConnectOptions) -> Self {
        Self {
            left: StallAwareTimeout::new(options.connect_timeout),
            reported_at: None,
            warn_at: None,
            saw_conflict: false,
            saw_refusal: false,
        }
    }

    /// Records a refusal that may pass. If the bootstrap's wait has used up the time limit before the
    /// first refusal, the limit starts again.
    pub(super) fn on_refusal(&mut self, options: &ConnectOptions) {
        if !std::mem::replace(&mut self.saw_refusal, true) && self.left.is_expired() {
            self.left = StallAwareTimeout::new(options.connect_timeout);
        }
    }

    pub(super) fn report(&mut self, causes: &[NodeCause], listener: &Listener) {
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
