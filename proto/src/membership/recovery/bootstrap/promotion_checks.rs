//! How the checks for [former primaries](crate::membership::servers::former_primary) affect a bootstrap (T9).

use std::time::Duration;

use super::Bootstrap;
use super::server::Server;
use crate::membership::configuration::view::View;
use crate::time::{Instant, with_drift_margin};

/// The longest interval between two checks that cannot hide a demotion. Sentinel demotes a server only
/// after it has reported the wrong role for 8 s.
const MAX_CHECK_GAP: Duration = Duration::from_secs(5);

/// How long to keep offering a former primary's view to a server that fails. Sentinel usually
/// demotes the former primary within 25 s.
const LATER_VIEW_TIMEOUT: Duration = Duration::from_secs(60);

/// The result of one check for former primaries.
#[derive(Clone, Debug, Default)]
pub struct CheckResult {
    /// Whether a former primary may have granted locks until now.
    pub was_serving: bool,
    /// Whether the process lacked the file descriptors to look for all of them.
    pub is_incomplete: bool,
    /// For each server, the time since its sentinels last saw another primary, if they list one.
    pub last_seen: Vec<Option<Duration>>,
    /// The shortest time in quarantine among the former primaries that served until they were
    /// stopped, by this process or another.
    pub quarantined_for: Option<Duration>,
    /// The latest view on any former primary. A lagging replica may have been promoted without it.
    pub view: Option<View>,
}

/// What a process remembers about its checks during one bootstrap.
#[derive(Clone, Debug, Default)]
pub struct PromotionChecks {
    /// For each server, the start of the last check that its sentinels have answered.
    checked_at: Vec<Option<Instant>>,
    /// When a check last restarted the wait.
    restarted_at: Option<Instant>,
    /// When to give up storing a former primary's view.
    view_deadline: Option<Instant>,
}

impl PromotionChecks {
    /// Applies the `result` of a check that ran from `began` until `now`. Returns true if a former
    /// primary may have served until now, which restarts the wait.
    pub fn record(
        &mut self,
        bootstrap: &mut Bootstrap,
        result: CheckResult,
        began: Instant,
        now: Instant,
    ) -> bool {
        let may_have_served = result.was_serving || result.is_incomplete;
        if may_have_served {
            bootstrap.restart_wait();
            self.restarted_at = Some(now);
        }
        self.checked_at.resize(bootstrap.servers.len(), None);
        for (checked_at, last_seen) in self.checked_at.iter_mut().zip(result.last_seen) {
            let Some(span) = last_seen else { continue };
            // Using the report after every check would let each demotion and each new replica
            // prolong the wait.
            let previous = checked_at.replace(began);
            if previous.is_none_or(|at| now.saturating_since(at) > MAX_CHECK_GAP) {
                bootstrap.on_former_primary(now, span);
            }
        }
        if let Some(span) = result.quarantined_for {
            bootstrap.on_former_primary(now, span);
        }
        if let Some(view) = result.view {
            bootstrap.learn(view);
        }
        may_have_served
    }

    /// Returns true if `bootstrap` must continue after a failed request.
    ///
    /// A promoted server may reject writes until the former primary is its replica. By then, only this
    /// process may know that server's view, and when it last served.
    pub fn must_retry(&mut self, bootstrap: &Bootstrap, now: Instant) -> bool {
        if bootstrap.stopped.is_some() {
            return false;
        }
        let required = bootstrap.requirements();
        let must_store_view = bootstrap.has_later_view
            && bootstrap.next_unclaimed(required).is_some()
            && now < *self.view_deadline.get_or_insert(now + LATER_VIEW_TIMEOUT);
        let may_have_leases = |restarted_at| now < restarted_at + with_drift_margin(required.wait);
        let must_store_restart = bootstrap.servers.iter().any(Server::must_restart_wait)
            && self.restarted_at.is_some_and(may_have_leases);
        must_store_view || must_store_restart
    }
}
