//! Computes a recovering node's remaining wait from the times stored on its server.

use std::time::Duration;

use ringlock::proto::membership::identity::identify;
use ringlock::proto::membership::loss_waits::{exclusion_wait, expiry_wait};
use ringlock::proto::membership::quarantine_record::QuarantineRecord;
use ringlock::proto::membership::seal::has_all_entries;
use ringlock::proto::membership::settling::time_to_settle;
use ringlock::proto::time::with_drift_margin;

use super::adoption::awaits_view;
use super::{ClusterSnapshot, Inspection, ServerReport};

/// The mean delay before a router proposes a readmission.
const MEAN_PROPOSAL_DELAY: Duration = Duration::from_millis(500);

/// If a sealed node has been back for longer than this, no router is able to readmit it immediately
/// (M9).
const SEALED_RETURN_DELAY: Duration = Duration::from_secs(1);

impl ClusterSnapshot<'_> {
    /// Returns the time until a member has settled (M6). New nodes have settled when their change
    /// ends.
    pub(crate) fn settles_in(&self, seen: &Inspection<'_>) -> Option<Duration> {
        let view = self.view.as_ref()?;
        let node = identify(view, &seen.status)?;
        view.acceptors().find(|&old| old == node)?;
        let members = (self.server_reports.iter()).filter(|it| self.is_member(&it.name));
        let members = members.filter_map(|report| report.seen.as_ref().ok());
        let others = members.filter(|other| other.serving().is_some());
        let nonce = seen.serving().and(seen.status.nonce.as_deref())?;
        time_to_settle(view, nonce, seen.served_for, others.map(|it| it.served_for))
    }

    /// Returns the time until a member has settled, or is readmitted by a router that has run since
    /// its quarantine or seal. Returns `None` if the member is overdue or its wait is not
    /// time-based.
    pub(crate) fn ready_in(&self, report: &ServerReport<'_>) -> Option<Duration> {
        let seen = report.seen.as_ref().ok()?;
        let Some(age) = seen.quarantined_for else {
            return self.settles_in(seen);
        };
        if awaits_view(self, &report.name) {
            return None;
        }
        let Some(view) = self.view.as_ref().filter(|view| self.poll().can_vote(view)) else {
            return self.bootstrap_ends_in();
        };
        let listed = view.nonce(view.index_of(&report.name)?);
        let is_back = !seen.is_sealed() && has_all_entries(seen.status.nonce.as_deref()?, listed);
        if is_back && age < SEALED_RETURN_DELAY {
            return None;
        }
        let wait = if seen.is_sealed() && has_all_entries(seen.status.nonce.as_deref()?, listed) {
            with_drift_margin(view.longest_ttl())
        } else if is_back {
            with_drift_margin(expiry_wait(view))
        } else {
            with_drift_margin(exclusion_wait(view)) + MEAN_PROPOSAL_DELAY
        };
        wait.checked_sub(age)
    }

    /// Returns the remaining wait of a bootstrap that has quarantined every member (T2), and possibly
    /// other configured nodes (T10).
    fn bootstrap_ends_in(&self) -> Option<Duration> {
        let stored = self.stored_view();
        let is_awaited = |report: &&ServerReport<'_>| {
            self.status(&report.name)
                .and_then(QuarantineRecord::from_status)
                .is_some()
                || (stored.as_ref())
                    .is_none_or(|view| view.members().any(|it| report.matches_member(it)))
        };
        let (mut wait, mut waited) = (Duration::ZERO, Duration::MAX);
        for report in self.server_reports.iter().filter(is_awaited) {
            let seen = report.seen.as_ref().ok()?;
            let record = QuarantineRecord::from_status(&seen.status)?;
            wait = wait.max(with_drift_margin(record.requirements.wait));
            waited = waited.min(seen.quarantined_for?.saturating_sub(record.skipped?));
        }
        wait.checked_sub(waited)
    }
}
