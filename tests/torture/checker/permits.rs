//! Checks that no permit exceeds a limit that was lowered before the call. Mutual exclusion per
//! permit is checked as for any key.

use crate::checker::entities::Call;
use crate::checker::timeline::Timeline;
use crate::checker::verdicts::{Claim, Verdicts};
use crate::history::{Action, Time};

pub(super) fn check(timeline: &Timeline<'_>, verdicts: &mut Verdicts) {
    let limits = timeline.order.iter().filter_map(|record| {
        let Action::Limited { permits } = record.action else {
            return None;
        };
        Some((record.at, permits))
    });
    let limits: Vec<(Time, u16)> = limits.collect();
    // When a permit begins and ceases to be in use.
    let mut turns: Vec<(Time, i32)> = Vec::new();
    for (key, calls) in timeline.by_key.iter().enumerate() {
        let name = timeline.keys.name(key as u32);
        let Some(number) = (timeline.rules.permit)(name) else {
            continue;
        };
        for &place in calls {
            let call = &timeline.calls[place as usize];
            if !call.is_granted() {
                continue;
            }
            verdicts.examined(Claim::Permits, 1);
            if call.done < call.end() {
                turns.extend([(call.done, 1), (call.end(), -1)]);
            }
            if let Some(most) = limit(&limits, call).filter(|&most| number >= most) {
                let text = format!("{name:?} is granted, though there are only {most} permits");
                verdicts.broken(Claim::Permits, call.done, &[place as usize], text);
            }
        }
    }
    turns.sort_unstable();
    let in_use = turns.iter().scan(0, |in_use, (_, turn)| {
        *in_use += turn;
        Some(*in_use)
    });
    let worst = format!("{} in use at once", in_use.max().unwrap_or(0));
    verdicts.worst(Claim::Permits, worst);
}

/// Returns the highest permit limit during the call, or `None` if it is unknown.
fn limit(limits: &[(Time, u16)], call: &Call) -> Option<u16> {
    let known = limits.partition_point(|&(at, _)| at <= call.asked);
    let during = limits[known.checked_sub(1)?..].iter();
    let during = during.take_while(|(at, _)| *at <= call.done);
    during.map(|&(_, permits)| permits).max()
}
