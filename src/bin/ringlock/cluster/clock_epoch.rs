//! Checks whether fencing tokens would keep increasing after a total data loss.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ringlock::proto::membership::raise::ahead_of_clock_until;

use super::ClusterSnapshot;

impl ClusterSnapshot<'_> {
    /// Returns the time, in RFC 3339, at which the time-derived epoch passes the newest view's
    /// epoch. Returns `None` if there is no view, or if that time has passed on this machine's
    /// clock and on every server's.
    pub(crate) fn epoch_ahead_until(&self) -> Option<String> {
        let epoch = self.view.as_ref()?.id().epoch;
        let reports = self.server_reports.iter();
        let seen = reports.filter_map(|report| report.seen.as_ref().ok());
        let slowest_us = seen.fold(0, |slowest, seen| seen.facts.clock_ahead_us().min(slowest));
        let now = SystemTime::now().duration_since(UNIX_EPOCH).ok()?;
        let now = now.saturating_sub(Duration::from_micros(slowest_us.unsigned_abs()));
        let until = ahead_of_clock_until(epoch, now)?;
        Some(humantime::format_rfc3339_seconds(UNIX_EPOCH + until).to_string())
    }
}
