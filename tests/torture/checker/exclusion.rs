//! No two leases of a key are valid at once, and their fences are in order.

use crate::checker::entities::Call;
use crate::checker::linearizability;
use crate::checker::overlaps::{Usage, overlaps};
use crate::checker::report::show;
use crate::checker::timeline::Timeline;
use crate::checker::verdicts::{Claim, Verdicts};
use crate::history::Time;

pub(super) fn check(timeline: &Timeline<'_>, verdicts: &mut Verdicts) {
    let mut overlaps = Overlaps::default();
    for calls in &timeline.by_key {
        let granted = |&&place: &&u32| timeline.calls[place as usize].is_granted();
        let mut grants: Vec<usize> = calls
            .iter()
            .filter(granted)
            .map(|&it| it as usize)
            .collect();
        grants.sort_by_key(|&place| timeline.calls[place].done);
        let violations = |verdicts: &mut Verdicts| {
            let claims = [Claim::Exclusion, Claim::Fences];
            claims.map(|claim| verdicts.tally(claim).violations)
        };
        let (before, excused) = (violations(verdicts), overlaps.excused);
        overlaps.examine(timeline, verdicts, &grants);
        let is_excused = fences(timeline, verdicts, &grants) || overlaps.excused > excused;
        if !is_excused {
            let is_lock = violations(verdicts) == before;
            agreement(timeline, verdicts, &grants, is_lock);
        }
    }
    let worst = match (overlaps.longest, overlaps.excused) {
        (0, 0) => "never".to_owned(),
        (longest, 0) => format!("for {}", show(longest)),
        (longest, excused) => {
            format!(
                "for {}; {excused} by a stepped clock: fences still order",
                show(longest)
            )
        }
    };
    verdicts.worst(Claim::Exclusion, worst);
}

/// Compares the verdict for a key with that of the linearizability checker.
fn agreement(timeline: &Timeline<'_>, verdicts: &mut Verdicts, grants: &[usize], is_lock: bool) {
    let leases: Vec<&Call> = grants.iter().map(|&place| &timeline.calls[place]).collect();
    let Some(last) = leases.last() else {
        return;
    };
    verdicts.examined(Claim::Agreement, 1);
    if linearizability::is_lock(&leases) != is_lock {
        let key = timeline.keys.name(last.key);
        let text = if is_lock {
            format!("only the other checker finds the leases of {key:?} out of order")
        } else {
            format!("the other checker finds the leases of {key:?} in order")
        };
        verdicts.broken(Claim::Agreement, last.done, &[], text);
    }
}

#[derive(Default)]
struct Overlaps {
    longest: Time,
    excused: u64,
}

impl Overlaps {
    fn examine(&mut self, timeline: &Timeline<'_>, verdicts: &mut Verdicts, grants: &[usize]) {
        verdicts.examined(Claim::Exclusion, grants.len() as u64);
        let usages = Vec::from_iter(grants.iter().map(|&place| Usage {
            start: timeline.calls[place].done,
            end: timeline.calls[place].end(),
            share: 1,
        }));
        for (rival, later) in overlaps(&usages, 1) {
            let overlap = usages[rival].end.min(usages[later].end) - usages[later].start;
            let (places, call) = (
                [grants[rival], grants[later]],
                &timeline.calls[grants[later]],
            );
            let is_stepped = is_stepped(timeline, call);
            if is_stepped && timeline.rules.replicas == 1 {
                self.excused += 1;
                continue;
            }
            self.longest = self.longest.max(overlap);
            let key = timeline.keys.name(call.key);
            let why = if is_stepped {
                "; the clock of one of its nodes was stepped"
            } else {
                ""
            };
            let text = format!("two leases of {key:?} at once for {}{why}", show(overlap));
            verdicts.broken(Claim::Exclusion, call.done, &places, text);
        }
    }
}

/// Whether one of the key's nodes recently had its clock stepped. If it is the only replica, only
/// fence order is then guaranteed.
fn is_stepped(timeline: &Timeline<'_>, call: &Call) -> bool {
    let set = &timeline.sets[call.set as usize];
    timeline.was_stepped(call.done, |node| set.contains(&node))
}

/// Checks the fences of one key's ordered `grants`. Returns whether a decrease was tolerated.
fn fences(timeline: &Timeline<'_>, verdicts: &mut Verdicts, grants: &[usize]) -> bool {
    let call = |place: usize| &timeline.calls[place];
    let key = |place: usize| timeline.keys.name(call(place).key);
    let mut sorted = grants.to_vec();
    sorted.sort_by_key(|&place| call(place).fence);
    for pair in sorted.windows(2) {
        if call(pair[0]).fence == call(pair[1]).fence {
            let text = format!("two leases of {:?} with one fence", key(pair[0]));
            let at = call(pair[0]).done.max(call(pair[1]).done);
            verdicts.broken(Claim::Fences, at, pair, text);
        }
    }
    let granted = Highest::new(timeline, grants, |call| call.done);
    let over = Highest::new(timeline, grants, Call::end);
    let mut excused = false;
    for &place in grants {
        verdicts.examined(Claim::Fences, 1);
        let this = call(place);
        // A lease that was valid when it was granted follows those that were over.
        let valid_from = if this.done < this.end() { this.done } else { 0 };
        // Regardless of clocks, a request made after a grant gets a higher fence. But another
        // client may have held the key before a retained lease was reused.
        let rivals = [
            (
                granted.before(this.asked),
                (timeline.rules.retains)(this.by),
            ),
            (over.before(valid_from), true),
        ];
        for (rival, needs_clocks) in rivals {
            let Some(rival) = rival.filter(|&rival| this.fence < call(rival).fence) else {
                continue;
            };
            if needs_clocks && timeline.rules.replicas == 1 && is_stepped(timeline, this) {
                excused = true;
                continue;
            }
            let text = format!("of {:?}, a later grant has the lower fence", key(place));
            verdicts.broken(Claim::Fences, this.done, &[rival, place], text);
            break;
        }
    }
    excused
}

/// A key's grants sorted by a timestamp, each with the highest-fenced grant up to that point.
struct Highest(Vec<(Time, usize)>);

impl Highest {
    fn new(timeline: &Timeline<'_>, grants: &[usize], moment: fn(&Call) -> Time) -> Self {
        let call = |place: usize| &timeline.calls[place];
        let mut sorted = grants.to_vec();
        sorted.sort_by_key(|&place| moment(call(place)));
        let highest = sorted.into_iter().scan(None, |highest, place| {
            let before = highest.unwrap_or(place);
            let is_higher = call(place).fence >= call(before).fence;
            let now = if is_higher { place } else { before };
            *highest = Some(now);
            Some((moment(call(place)), now))
        });
        Self(highest.collect())
    }

    /// Returns the grant with the highest fence before `time`.
    fn before(&self, time: Time) -> Option<usize> {
        let before = self.0.partition_point(|&(moment, _)| moment < time);
        Some(self.0.get(before.checked_sub(1)?)?.1)
    }
}
