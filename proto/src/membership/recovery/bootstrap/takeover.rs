//! When a process follows the leader of a bootstrap, and when it takes over (T7).
//!
//! A follower takes over:
//! - Immediately, if the leader's record requires less than it knows to be necessary. A process
//!   with only URLs ignores the wait in this comparison.
//! - After 0.5 to 1 s, if a member has no quarantine or an outdated record (T5).
//! - If the leader has not sent its view 0.5 to 1 s after the wait, the last takeover, and the
//!   last change of a member. These delays double with each takeover that the process sees, and
//!   the first two also grow with round trips above 25 ms, up to a factor of 16 in all. Those
//!   two count by the members' clocks: a takeover appends `+MS`, the age of the quarantine, to
//!   RANDOM (T2) on the first member. Such a late takeover begins at the member that adopts the
//!   view first. Otherwise each process could win some members, and the wait would repeat.
//! - Three times later than that if it knows less than the records, so that the view gets the
//!   topology that running processes remember.

use std::time::Duration;

use super::server::{Server, end_of_wait};
use super::{Bootstrap, Step};
use crate::membership::recovery::quarantine_record::{
    Requirements, append_takeover_time, is_outdated, takeover_time,
};
use crate::node::message::{NodeStatus, Nonce};
use crate::time::Instant;

/// How many times longer a process waits before it takes over, if another process knows a later
/// view. Processes that know that view then go first, and the cluster keeps its topology (T7).
pub(super) const OUTDATED_DELAY_FACTOR: u32 = 3;

/// The longest round trip that the initial delay allows for. A leader needs about ten round trips to
/// reconnect and send its view.
const EXPECTED_ROUND_TRIP: Duration = Duration::from_millis(25);

/// Limits the growth of the delay, and so the extra pause if a leader has really exited.
const MAX_DELAY_FACTOR: u32 = 16;

/// How late a leader may be before this process takes over.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct TakeoverDelay {
    initial: Duration,
    /// Doubles with every takeover, so that even a slow leader eventually has time to finish.
    backoff: Duration,
    /// How long the latest observation took.
    round_trip: Duration,
}

impl TakeoverDelay {
    pub(super) fn new(initial: Duration) -> Self {
        Self {
            initial,
            backoff: initial,
            round_trip: Duration::ZERO,
        }
    }

    /// Records an observation, and whether it showed a takeover.
    pub(super) fn adapt(&mut self, round_trip: Duration, is_takeover: bool) {
        self.round_trip = round_trip;
        if is_takeover {
            self.backoff = self.limited(self.backoff * 2);
        }
    }

    /// Returns the delay for a leader that only has to send its view.
    fn after_wait(&self) -> Duration {
        let slowdown = self.round_trip.div_duration_f64(EXPECTED_ROUND_TRIP);
        self.limited(self.backoff.mul_f64(slowdown.max(1.0)))
    }

    fn limited(&self, delay: Duration) -> Duration {
        delay.min(self.initial * MAX_DELAY_FACTOR)
    }
}

impl Bootstrap {
    /// Returns the step of a follower. `None` if this process leads or takes over (T7).
    pub(super) fn follow(&self, mut required: Requirements) -> Option<Step> {
        if !self.goal.names_all_nodes {
            // The default wait of a list of URLs is no reason to replace a file's topology.
            required.wait = Duration::ZERO;
        }
        let first = &self.servers[0];
        let leader_knows_enough = match first.record() {
            Some(record) => record.requirements.covers(required),
            None => first.has_unknown_cluster() && required.epoch == 0,
        };
        let must_restart = self.servers.iter().any(Server::must_restart_wait);
        // F3: a force leads although it does not claim the servers that it abandons.
        let mut records = self.servers.iter().filter_map(Server::record);
        let is_forcing = !self.goal.requirements.is_forced
            && records.any(|it| it.requirements.is_forced && it.requirements.covers(required));
        let has_leader = is_forcing || first.is_quarantined() && leader_knows_enough;
        // A takeover may begin at another server, and continues without an observation.
        let has_begun = self
            .servers
            .iter()
            .any(|it| it.is_own() && it.needs_history());
        if first.is_own() || has_begun || must_restart || !has_leader {
            None
        } else {
            self.wait_for_leader()
        }
    }

    /// Returns when this process last saw a server's status change.
    fn last_change(&self) -> Option<Instant> {
        self.servers.iter().map(|it| it.unchanged_since).max()
    }

    /// Returns the step that waits for the leader. `None` if the leader is overdue.
    pub(super) fn wait_for_leader(&self) -> Option<Step> {
        if self.needs_history() {
            return Some(Step::Observe);
        }
        let epoch = self.goal.requirements.epoch;
        let has_rival = epoch > 0 && self.servers.iter().any(|it| is_outdated(&it.status, epoch));
        let factor = if epoch < self.requirements().epoch {
            OUTDATED_DELAY_FACTOR
        } else {
            1
        };
        // T5: a rival that knows less may finish sooner on a server without a current record.
        let quarantines_due =
            self.servers[0].unchanged_since + self.takeover_delay.initial * factor;
        let overdue = self
            .view_overdue_at(factor)
            .filter(|_| !has_rival)
            .unwrap_or(quarantines_due);
        (self.observed_at < overdue).then_some(Step::Wait(overdue))
    }

    /// Returns when the leader is late with its view, if the delays are multiplied by `factor`. `None`
    /// until every server is quarantined.
    ///
    /// The delay counts by the servers' clocks. Otherwise each short-lived process would start it
    /// again, and none would take over.
    fn view_overdue_at(&self, factor: u32) -> Option<Instant> {
        let (delay, first) = (self.takeover_delay.after_wait() * factor, &self.servers[0]);
        let taken_over = takeover_time(&first.status).unwrap_or_default();
        let (read_at, age) = first.quarantine_age()?;
        let after_takeover = end_of_wait((read_at, age.saturating_sub(taken_over)), delay);
        let after_change = self.last_change()? + self.takeover_delay.backoff * factor;
        Some(
            self.deadline_after(delay)?
                .max(after_takeover)
                .max(after_change),
        )
    }

    /// Appends the age of the first server's quarantine to the `random` part of its next nonce, so
    /// that followers can count their delay from this takeover.
    pub(super) fn with_takeover_time(&self, server: usize, random: Nonce) -> Nonce {
        let is_needed = server == 0 && !self.takeover_delay.initial.is_zero();
        let Some((read_at, age)) = self.servers[0].quarantine_age().filter(|_| is_needed) else {
            return random;
        };
        append_takeover_time(&random, age + self.observed_at.saturating_since(read_at))
    }

    /// Returns true if the new status of the `first` server shows another leader, and the wait may
    /// be over.
    pub(super) fn is_late_takeover(&self, first: &NodeStatus, now: Instant) -> bool {
        first.nonce != self.servers[0].status.nonce
            && self.servers.iter().all(Server::is_quarantined)
            && self.wait_deadline().is_none_or(|due| due <= now)
    }
}
