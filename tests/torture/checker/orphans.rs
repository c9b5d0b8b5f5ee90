//! The entries that a call leaves behind block its key no longer than servers
//! keep them, counted from the arrival of its last request.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use ringlock_proto::time::with_slew_margin;

use crate::checker::entities::Call;
use crate::checker::observations::{EntryOwner, Observation};
use crate::checker::report::show;
use crate::checker::timeline::{MARGIN, Timeline};
use crate::checker::verdicts::{Claim, Verdicts};
use crate::history::{MS, Time};

/// Servers count in milliseconds.
const ROUNDING: Time = 2 * MS;

#[derive(Default)]
pub(super) struct Orphans {
    /// Entries that were still seen on a node some time after their call ended.
    seen: HashSet<(u32, u32)>,
    /// Reported already.
    reported: HashSet<(u32, u32)>,
    /// For each retaining worker and key, the started call that ends last.
    kept: HashMap<(u32, u32), (Time, u32)>,
    /// How many calls have begun.
    begun: usize,
    longest: Time,
    beyond_landing: Time,
    unknown: u64,
}

impl Orphans {
    pub(super) fn take(
        &mut self,
        timeline: &Timeline<'_>,
        verdicts: &mut Verdicts,
        observed: &Observation,
    ) {
        if timeline.stepped[observed.node as usize].touch(observed.from, observed.at) {
            return;
        }
        for &(key, whose, remaining) in &observed.entries {
            match whose {
                EntryOwner::Foreign => {}
                EntryOwner::Of(place) => {
                    self.entry(timeline, verdicts, observed, (place, remaining))
                }
                EntryOwner::Kept(worker) => {
                    self.begin(timeline, observed.at);
                    // A killed worker may have died before it recorded its first call.
                    if let Some(&(_, place)) = self.kept.get(&(worker, key)) {
                        self.entry(timeline, verdicts, observed, (place, remaining));
                    }
                }
                EntryOwner::Stray(call_id) => {
                    // A killed worker may have died before it recorded the call.
                    let worker = timeline.workers.get(&((call_id >> 32) as u32));
                    self.unknown += 1;
                    if worker.is_none_or(|worker| worker.killed_at.is_none()) {
                        let key = timeline.keys.name(key);
                        let text = format!(
                            "{key:?} is locked by {call_id:x}, which is not a recorded call"
                        );
                        verdicts.broken(Claim::Orphans, observed.at, &[], text);
                    }
                }
            }
        }
    }

    /// Adds the calls that started before `at`.
    fn begin(&mut self, timeline: &Timeline<'_>, at: Time) {
        while let Some(call) = timeline.calls.get(self.begun).filter(|it| it.asked < at) {
            let last = (timeline.over(call), self.begun as u32);
            let known = self.kept.entry((call.by, call.key)).or_insert(last);
            *known = last.max(*known);
            self.begun += 1;
        }
    }

    fn entry(
        &mut self,
        timeline: &Timeline<'_>,
        verdicts: &mut Verdicts,
        observed: &Observation,
        (place, remaining): (u32, Time),
    ) {
        verdicts.examined(Claim::Orphans, 1);
        let call = &timeline.calls[place as usize];
        let node = timeline.nodes.name(observed.node);
        let kept = with_slew_margin(Duration::from_nanos(call.ttl)).as_nanos() as Time;
        if remaining > kept + ROUNDING && self.reported.insert((place, observed.node)) {
            let text = format!("an entry on {node} lasts {} more", show(remaining));
            verdicts.broken(Claim::Orphans, observed.at, &[place as usize], text);
        }
        let over = timeline.over(call);
        let age = observed.from.saturating_sub(over);
        if age <= MARGIN {
            return;
        }
        self.seen.insert((place, observed.node));
        self.longest = self.longest.max(age);
        let landed = landing(timeline, call, observed.node, over);
        let since = observed.from.saturating_sub(landed);
        self.beyond_landing = self.beyond_landing.max(since);
        if since > kept + MARGIN && self.reported.insert((place, observed.node)) {
            let text = format!(
                "an entry on {node} is there {} after its call was over, {} after anything \
                 of it could arrive",
                show(age),
                show(since),
            );
            verdicts.broken(Claim::Orphans, observed.at, &[place as usize], text);
        }
    }

    pub(super) fn end(&self, verdicts: &mut Verdicts) {
        let worst = format!(
            "{} orphans, keys blocked {} at most, {} after arrival; {} observations of calls that \
             killed workers did not record",
            self.seen.len(),
            show(self.longest),
            show(self.beyond_landing),
            self.unknown,
        );
        verdicts.worst(Claim::Orphans, worst);
    }
}

/// The latest arrival at `node` of the last request of a call that was over at
/// `over`.
fn landing(timeline: &Timeline<'_>, call: &Call, node: u32, over: Time) -> Time {
    let worker = timeline.workers.get(&call.by);
    let sent = worker.map_or(over, |worker| worker.away.end(over, over));
    // Requests in flight when the fault begins are delayed as well.
    timeline.held[node as usize].end(sent, sent.saturating_add(MARGIN))
}
