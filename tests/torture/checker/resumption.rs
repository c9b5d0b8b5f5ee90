//! Grants resume after the last fault, whatever it was.

use crate::checker::entities::Call;
use crate::checker::report::show;
use crate::checker::timeline::Timeline;
use crate::checker::verdicts::{Claim, Verdicts};
use crate::history::{Action, SECOND, Time};

/// How much longer than `max_ttl + view_lease` it may take until something is granted after the
/// last fault: routers reconnect within two seconds, the members are checked every half second, and
/// a node that is readmitted waits up to a second more.
const SLACK: Time = 5 * SECOND;

/// The minimum number of calls in a fault-free period for a grant to be expected.
const ENOUGH: usize = 10;

/// Returns the longest allowed time from the last fault to the next grant. Readmission and
/// bootstrap both wait `max_ttl + view_lease`, because a replaced server may still be granting.
pub(crate) fn bound(max_ttl: Time, view_lease: Time) -> Time {
    max_ttl + view_lease + SLACK
}

pub(super) fn check(timeline: &Timeline<'_>, verdicts: &mut Verdicts) {
    let bound = bound(timeline.rules.max_ttl, timeline.rules.view_lease);
    let faults_stopped = timeline
        .order
        .iter()
        .find(|it| it.action == Action::FaultsStopped);
    let end = faults_stopped.map_or(timeline.horizon, |it| it.at);
    let mut granted: Vec<Time> = timeline
        .order
        .iter()
        .filter(|it| matches!(it.action, Action::Granted { .. }))
        .map(|it| it.at)
        .collect();
    granted.sort_unstable();
    let mut worst = 0;
    for (from, to) in quiet(timeline, end) {
        // Time in which the machine stalled does not count.
        let limit = from + bound + timeline.stalls.within(from, from + bound);
        let is_of_then = |call: &&Call| from <= call.asked && call.asked < limit;
        let asks = timeline.calls.iter().filter(is_of_then).count();
        if to < from + bound || asks < ENOUGH {
            continue;
        }
        let next = granted.partition_point(|&at| at < from);
        match granted.get(next) {
            Some(&at) if at <= limit.min(to) => worst = worst.max(at - from),
            // The next fault came too soon to judge.
            _ if to < limit => continue,
            _ => {
                let text = format!(
                    "nothing is granted within {} after the last fault",
                    show(limit - from)
                );
                verdicts.broken(Claim::Resumption, from, &[], text);
            }
        }
        verdicts.examined(Claim::Resumption, 1);
    }
    let reported = format!("first grant after {} at the latest", show(worst));
    verdicts.worst(Claim::Resumption, reported);
}

/// Returns the fault-free periods, each from the end of one fault to the start of the next.
fn quiet(timeline: &Timeline<'_>, end: Time) -> Vec<(Time, Time)> {
    let mut spans: Vec<(Time, Time)> = timeline
        .injected_faults
        .iter()
        .map(|it| (it.injected, it.repaired))
        .collect();
    spans.sort_unstable();
    let mut quiet = Vec::new();
    let mut repaired = None;
    for (injected, over) in spans {
        if let Some(from) = repaired.filter(|&from| from < injected) {
            quiet.push((from, injected));
        }
        repaired = repaired.max(Some(over));
    }
    quiet.extend(repaired.filter(|&from| from < end).map(|from| (from, end)));
    quiet
}
