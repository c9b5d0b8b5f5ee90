//! Checks that a holder never overestimates its lease's validity, and learns of its end in time.

use crate::checker::entities::{Call, Extension};
use crate::checker::report::{Figures, show};
use crate::checker::timeline::Timeline;
use crate::checker::verdicts::{Claim, Verdicts};
use crate::history::{MS, Time};

/// The tolerated delay in recording an event, counting only time in which the worker ran.
const LATE: Time = 25 * MS;

/// The tolerated delay in reporting a loss. The report comes from a timer, which fires late on a
/// busy machine, and after a pause, when all overdue timers are handled together.
const LATE_REPORT: Time = 2 * LATE;

/// The tolerated time between the library's reading of the clock and its decision.
const READING: Time = 10 * MS;

/// Statistics on when holders learned of lost leases.
#[derive(Default)]
struct LossReports {
    /// How late each was reported.
    late: Vec<Time>,
    /// The number of losses reported before the lease expired.
    early: u64,
}

pub(super) fn check(timeline: &Timeline<'_>, verdicts: &mut Verdicts) -> Figures {
    let mut news = LossReports::default();
    let mut latest = 0;
    for place in 0..timeline.calls.len() {
        if timeline.calls[place].is_granted() {
            news.examine(timeline, verdicts, place);
            latest = latest.max(check_bounds(timeline, verdicts, place));
        }
    }
    let late = Figures::from_times(news.late);
    let early = news.early;
    verdicts.worst(
        Claim::Loss,
        format!("reported late by {late}; {early} reported before expiry"),
    );
    let worst = format!("extended up to {} after expiry", show(latest));
    verdicts.worst(Claim::LeaseBounds, worst);
    late
}

impl LossReports {
    fn examine(&mut self, timeline: &Timeline<'_>, verdicts: &mut Verdicts, place: usize) {
        let call = &timeline.calls[place];
        let until = call.last_until;
        let running = |to: Time| timeline.running(call.by, until, to);
        if call.lost.is_some_and(|lost| lost < until) {
            verdicts.examined(Claim::Loss, 1);
            self.early += 1;
            return;
        }
        if call.ended.is_some_and(|ended| ended < until) {
            return;
        }
        // A holder that let go within the time no longer needed the report, and
        // a dead one could not receive it.
        let last = match (call.ended, call.killed_at) {
            (Some(ended), _) => ended,
            (None, Some(_)) => timeline
                .workers
                .get(&call.by)
                .map_or(0, |worker| worker.last),
            (None, None) => timeline.horizon,
        };
        let told = call.lost.unwrap_or(last);
        let late = running(told);
        if call.lost.is_some() {
            verdicts.examined(Claim::Loss, 1);
            self.late.push(late);
        }
        if late > LATE_REPORT {
            let text = match call.lost {
                Some(_) => format!("reported {} after the lease expired", show(late)),
                None => format!("expiry not reported for {}", show(late)),
            };
            verdicts.broken(Claim::Loss, until, &[place], text);
        }
    }
}

/// Checks `Claim::LeaseBounds`, and returns the longest delay from an expiry to an extension.
fn check_bounds(timeline: &Timeline<'_>, verdicts: &mut Verdicts, place: usize) -> Time {
    let call = &timeline.calls[place];
    let mut broken = |at, text| verdicts.broken(Claim::LeaseBounds, at, &[place], text);
    if timeline.running(call.by, call.until, call.granted_after) > READING
        || call.until <= call.asked
    {
        broken(call.done, "already expired when granted".to_owned());
    }
    if call.until > call.done.saturating_add(call.ttl) {
        broken(call.done, "granted for longer than requested".to_owned());
    }
    let mut latest = 0;
    let mut until = call.until;
    for &Extension {
        after,
        at,
        until: next,
    } in &call.moves
    {
        if next > at.saturating_add(timeline.rules.max_ttl) {
            broken(at, "extended beyond max_ttl".to_owned());
        }
        let late = timeline.running(call.by, until, after);
        latest = latest.max(late);
        if late > READING {
            broken(at, format!("extended {} after it expired", show(late)));
        } else if next > at && is_raised(call, at, until) {
            broken(at, "extended after its loss was reported".to_owned());
        }
        until = until.max(next);
    }
    verdicts.examined(Claim::LeaseBounds, 1 + call.moves.len() as u64);
    latest
}

/// Whether the lease was extended at `at` although it was lost. (An extension to a time in the past
/// happened earlier.) A loss and an extension may be recorded out of order, unless the loss was the
/// lease's expiry.
fn is_raised(call: &Call, at: Time, until: Time) -> bool {
    call.lost
        .is_some_and(|lost| lost < at && (lost >= until || lost + LATE < at))
}
