//! How long calls take, and how long a key is idle between two holders.

use crate::checker::entities::{Answer, Call};
use crate::checker::report::{Figures, show};
use crate::checker::timeline::Timeline;
use crate::checker::verdicts::{Claim, Verdicts};
use crate::history::{MS, SECOND, Time};

/// How late a call may return, counting only time in which its worker had a CPU and the machine did not
/// stall. Half of it is the time that an identity check may take after the wait (C5).
const LATE: Time = 100 * MS;

/// How long after its record a call may start, counting only time in which its worker ran.
const BEGUN: Time = 10 * MS;

/// The longest time of a single attempt: the longest wait for a node.
const ATTEMPT: Time = SECOND;

/// The time that `Acquire::wait` promises the first attempt, even if the wait is shorter.
const FIRST_ATTEMPT: Time = 50 * MS;

/// Stalls of the machine excuse every worker, so a run with a larger share of them proves too little.
const MAX_STALLED_SHARE: f64 = 0.2;

/// The reported durations.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    /// How long after their wait deadline calls were refused.
    pub(crate) late: Figures,
    /// From a holder's release to the next grant.
    pub(crate) released: Figures,
    /// From the end of a lease that expired, or whose holder died.
    pub(crate) lapsed: Figures,
}

pub(super) fn check(timeline: &Timeline<'_>, verdicts: &mut Verdicts) -> Waits {
    let mut late = Vec::new();
    for (place, call) in timeline.calls.iter().enumerate() {
        let (done, is_killed) = match call.answer {
            Answer::Abandoned => continue,
            Answer::None => (timeline.horizon, call.killed_at.is_some()),
            _ => (call.done, false),
        };
        if is_killed {
            continue;
        }
        // A pause right after the record may have held the call itself back.
        let worker = timeline.workers.get(&call.by);
        let begun = worker.map_or(call.asked, |worker| {
            worker.away.end(call.asked, call.asked + BEGUN)
        });
        let deadline = begun.saturating_add(call.wait);
        let delayed = worker.map_or(0, |worker| worker.delayed.within(deadline, done));
        let over = done
            .saturating_sub(deadline)
            .saturating_sub(delayed + time_after_wait(call));
        let is_answered = call.answer != Answer::None;
        if is_answered {
            verdicts.examined(Claim::Deadlines, 1);
        }
        if is_answered && call.wait > 0 && over > 0 {
            late.push(over);
        }
        if over > LATE {
            let what = if is_answered {
                "came back"
            } else {
                "did not return for"
            };
            let text = format!("{what} {} after its wait", show(over));
            verdicts.broken(Claim::Deadlines, call.asked, &[place], text);
        }
    }
    let late = Figures::from_times(late);
    let excused = check_stalls(timeline, verdicts);
    verdicts.worst(
        Claim::Deadlines,
        format!("returned after the deadline by {late}; {excused}"),
    );
    let (released, lapsed) = hand_offs(timeline);
    Waits {
        late,
        released,
        lapsed,
    }
}

/// Bounds the share of the run that stalls of the machine excuse, and describes it.
fn check_stalls(timeline: &Timeline<'_>, verdicts: &mut Verdicts) -> String {
    let start = timeline.order.first().map_or(0, |record| record.at);
    let stalled = timeline.stalls.within(start, timeline.horizon);
    // One stall says little about a history of a few seconds.
    let share = stalled as f64 / (timeline.horizon - start).max(30 * SECOND) as f64;
    let text = format!(
        "stalls of the machine excuse {:.1} % of the run",
        100.0 * share
    );
    if share > MAX_STALLED_SHARE {
        verdicts.broken(Claim::Coverage, timeline.horizon, &[], text.clone());
    }
    text
}

/// Returns how long the documentation allows the call to run after its wait.
fn time_after_wait(call: &Call) -> Time {
    // Each key of `acquire_many` gets a full attempt, even if its turn comes after the wait.
    if call.wait == 0 || call.full_attempts > 0 {
        ATTEMPT * call.full_attempts.max(1)
    } else {
        FIRST_ATTEMPT.saturating_sub(call.wait)
    }
}

/// From the end of a lease to the grant of a call that had been waiting.
fn hand_offs(timeline: &Timeline<'_>) -> (Figures, Figures) {
    let (mut released, mut lapsed) = (Vec::new(), Vec::new());
    for calls in &timeline.by_key {
        let calls = calls.iter().map(|&place| &timeline.calls[place as usize]);
        let mut grants: Vec<_> = calls.filter(|call| call.is_granted()).collect();
        grants.sort_by_key(|call| call.done);
        for pair in grants.windows(2) {
            let end = pair[0].end();
            if pair[1].asked >= end || pair[1].done < end {
                continue;
            }
            let idle = pair[1].done - end;
            if pair[0].ended == Some(end) {
                released.push(idle)
            } else {
                lapsed.push(idle)
            }
        }
    }
    (Figures::from_times(released), Figures::from_times(lapsed))
}
