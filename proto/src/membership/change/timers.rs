//! What the members' timers prove (M13).
//!
//! A process starts a timer on the serving members *after* it has observed the event that a wait counts
//! from. A later process credits the time that a majority of them reports, so no single clock can
//! shorten a wait.

use std::collections::BTreeMap;
use std::time::Duration;

use ringlock_ring::NodeIndex;

use crate::membership::configuration::view::View;
use crate::node::timer_table::{Ages, TimerReport};
use crate::quorum::majority;
use crate::time::{Instant, certainly_passed, with_drift_margin};

/// The timers on which a majority of the members agrees.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Timers(Ages);

impl Timers {
    /// Combines the `reports` of members of `view`. Returns `None` if they are too few.
    pub fn agreed<'a>(
        view: &View,
        reports: impl IntoIterator<Item = (NodeIndex, &'a Ages)>,
    ) -> Option<Self> {
        let voters = view.acceptors().len();
        // The majority of a single node is a single clock.
        let needed = majority(voters).max(2);
        let mut reported = 0;
        let mut all: BTreeMap<&String, Vec<Duration>> = BTreeMap::new();
        for (_, ages) in reports.into_iter().filter(|(node, _)| node.get() < voters) {
            reported += 1;
            for (name, &age) in ages {
                all.entry(name).or_default().push(age);
            }
        }
        let agreed = all.into_iter().filter_map(|(name, mut ages)| {
            ages.sort_unstable_by(|a, b| b.cmp(a));
            Some((name.clone(), *ages.get(needed - 1)?))
        });
        (reported >= needed).then(|| Self(agreed.collect()))
    }

    /// Like [`agreed`](Self::agreed), for the answers to TIMERS of the members that have a steady clock.
    pub fn from_reports(
        view: &View,
        reports: &[(NodeIndex, TimerReport)],
        has_steady_clock: impl Fn(NodeIndex) -> bool,
    ) -> Option<Self> {
        let steady = reports.iter().filter(|(node, _)| has_steady_clock(*node));
        Self::agreed(
            view,
            steady.filter_map(|(node, it)| Some((*node, it.ages.as_ref()?))),
        )
    }

    /// Returns the time that the timer `name` has reached on a majority.
    pub fn age(&self, name: &str) -> Option<Duration> {
        self.0.get(name).copied()
    }

    /// Returns the timers whose names start with `prefix`.
    pub(super) fn with_prefix<'a>(
        &'a self,
        prefix: &str,
    ) -> impl Iterator<Item = (&'a str, Duration)> + use<'a> {
        let prefix = prefix.to_owned();
        let from = self.0.range(prefix.clone()..);
        from.take_while(move |(name, _)| name.starts_with(&prefix))
            .map(|(name, &age)| (name.as_str(), age))
    }
}

/// Returns when `wait` has certainly passed, if servers have measured `age` of it by the time `at`.
pub(super) fn end_of_wait(wait: Duration, age: Duration, at: Instant) -> Instant {
    at + with_drift_margin(wait).saturating_sub(certainly_passed(age))
}

/// Returns the name of the timer that starts once a majority serves the joint phase of `view` (P3).
pub(super) fn joint_timer(view: &View) -> String {
    format!("joint:{}", view.since())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::configuration::topology::Topology;

    /// Returns the agreed age of a timer, for the seconds that each of `nodes` members reports.
    fn agreed(nodes: usize, seconds: &[u64]) -> Option<u64> {
        let names = &["a", "b", "c", "d", "e"][..nodes];
        let nonces = names.iter().map(|&it| (it.into(), it.into())).collect();
        let view = View::stable(1, Topology::sample(names, 1), &nonces).unwrap();
        let report = |&it: &u64| Ages::from([("t".into(), Duration::from_secs(it))]);
        let reports: Vec<_> = seconds.iter().map(report).collect();
        let timers = Timers::agreed(&view, view.indices().zip(&reports))?;
        Some(timers.age("t")?.as_secs())
    }

    #[test]
    fn no_single_clock_decides() {
        assert_eq!(agreed(3, &[900, 7]), Some(7));
        assert_eq!(agreed(3, &[900, 0, 7]), Some(7));
        assert_eq!(agreed(5, &[900, 900, 7, 6]), Some(7));
        assert_eq!(agreed(5, &[900, 900]), None);
        assert_eq!(agreed(3, &[900]), None);
        assert_eq!(agreed(1, &[900]), None);
    }
}
