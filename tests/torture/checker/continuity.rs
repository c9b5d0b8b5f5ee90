//! While a lease is valid, no other request for its key could be granted.
//!
//! Seen from outside: of the key's nodes, those that serve the view and do not
//! have the lease's entry are never a quorum. A node that was not seen, or
//! whose clock was stepped, does not count.

use crate::checker::entities::Call;
use crate::checker::observations::{EntryOwner, Observation};
use crate::checker::timeline::Timeline;
use crate::checker::verdicts::{Claim, Verdicts};
use crate::history::{Fault, MS, RestoredData, Time};

/// Observations within this time form one round.
const ROUND: Time = 60 * MS;

pub(super) struct Rounds {
    /// The newest observation of each node.
    newest: Vec<Option<Observation>>,
    /// Nodes that were inspected since the last round was checked.
    fresh: Vec<bool>,
    /// Granted leases in the order of their grants, and how many have begun.
    grants: Vec<u32>,
    begun: usize,
    /// Leases that have started and may still be valid.
    valid: Vec<u32>,
    /// For each node, the last epoch served, and the epoch up to which its state is distrusted: a
    /// node with outdated data serves no view.
    served: Vec<Option<u32>>,
    doubted: Vec<Option<u32>>,
    rounds: u64,
    /// The smallest number of nodes that kept another request from being
    /// granted.
    closest: Option<usize>,
}

impl Rounds {
    pub(super) fn new(timeline: &Timeline<'_>) -> Self {
        let granted = (0..timeline.calls.len()).filter(|&place| timeline.calls[place].is_granted());
        let mut grants: Vec<u32> = granted.map(|place| place as u32).collect();
        grants.sort_by_key(|&place| timeline.calls[place as usize].done);
        let nodes = timeline.nodes.len();
        Self {
            newest: (0..nodes).map(|_| None).collect(),
            fresh: vec![false; nodes],
            grants,
            begun: 0,
            valid: Vec::new(),
            served: vec![None; nodes],
            doubted: vec![None; nodes],
            rounds: 0,
            closest: None,
        }
    }

    /// A node that restarts with less data still has the view ID, but routers detect its new
    /// incarnation. It serves nothing until a newer view readmits it.
    pub(super) fn injected(&mut self, timeline: &Timeline<'_>, fault: &Fault) {
        let truncated = RestoredData::Truncated;
        let is_less = matches!(fault, Fault::Promoted { .. })
            || matches!(fault, Fault::Killed { back, .. } if *back == truncated);
        let node = fault.node().and_then(|node| timeline.nodes.find(node));
        if let (Some(node), true) = (node, is_less) {
            self.doubted[node as usize] = self.served[node as usize];
        }
    }

    pub(super) fn take(
        &mut self,
        timeline: &Timeline<'_>,
        verdicts: &mut Verdicts,
        mut observed: Observation,
    ) {
        let node = observed.node as usize;
        if let Some(epoch) = observed
            .serves
            .and_then(|view| epoch(timeline.views.name(view)))
        {
            if self.doubted[node].is_some_and(|doubted| epoch <= doubted) {
                observed.serves = None;
            } else {
                self.served[node] = Some(epoch);
            }
        }
        let is_long = |it: &Observation| it.from + ROUND < observed.at;
        let mut fresh = self.fresh.iter().zip(&self.newest).filter(|(is, _)| **is);
        let is_over = self.fresh[node] || fresh.any(|(_, it)| it.as_ref().is_some_and(is_long));
        if is_over {
            self.check(timeline, verdicts);
            self.fresh.fill(false);
        }
        self.fresh[node] = true;
        self.newest[node] = Some(observed);
    }

    pub(super) fn end(&mut self, timeline: &Timeline<'_>, verdicts: &mut Verdicts) {
        self.check(timeline, verdicts);
        let closest = self.closest.map_or_else(String::new, |closest| {
            format!(", at least {closest} short of another grant")
        });
        let worst = format!("{} rounds of observations{closest}", self.rounds);
        verdicts.worst(Claim::Continuity, worst);
    }

    fn check(&mut self, timeline: &Timeline<'_>, verdicts: &mut Verdicts) {
        let seen = self.newest.iter().flatten();
        let Some(to) = seen.clone().map(|observed| observed.at).max() else {
            return;
        };
        let is_recent = |observed: &&Observation| to <= observed.from + ROUND;
        let observations: Vec<Option<&Observation>> = self
            .newest
            .iter()
            .map(|observed| observed.as_ref().filter(is_recent))
            .collect();
        let from = observations
            .iter()
            .flatten()
            .map(|observed| observed.from)
            .min();
        let from = from.unwrap_or(to);
        self.rounds += 1;
        while let Some(&place) = self.grants.get(self.begun) {
            if timeline.calls[place as usize].done >= from {
                break;
            }
            self.valid.push(place);
            self.begun += 1;
        }
        // The library releases a lease that it gives up, possibly before the holder records the loss.
        let ends = |place: u32| {
            let call = &timeline.calls[place as usize];
            call.end().min(call.lost_after.unwrap_or(Time::MAX))
        };
        self.valid.retain(|&place| ends(place) > from);
        for &place in &self.valid {
            let call = &timeline.calls[place as usize];
            // The validity that was known when the round began must outlast it:
            // a lease that is extended during the round may move to other
            // nodes.
            if ends(place) <= to || call.until_at(from) <= to {
                continue;
            }
            let Some(room) = observe_at(timeline, verdicts, call, place, &observations) else {
                continue;
            };
            self.closest = Some(self.closest.map_or(room, |closest| closest.min(room)));
        }
    }
}

/// The number at the start of a view's id.
fn epoch(view: &str) -> Option<u32> {
    view.split(':').next()?.parse().ok()
}

/// How many more nodes would have to be free for another request for the lease's key to be granted.
/// None where the observations cannot show it.
fn observe_at(
    timeline: &Timeline<'_>,
    verdicts: &mut Verdicts,
    call: &Call,
    place: u32,
    observations: &[Option<&Observation>],
) -> Option<usize> {
    let set = &timeline.sets[call.set as usize];
    if set.len() != timeline.rules.replicas {
        return None;
    }
    let seen = || set.iter().filter_map(|&node| observations[node as usize]);
    let serving = || seen().filter(|observed| observed.serves.is_some());
    let view = serving().next()?.serves?;
    let is_one = serving().all(|observed| observed.serves == Some(view));
    let is_placed_alike =
        view == call.view || timeline.placed.get(&(call.key, view)) == Some(&call.set);
    if !is_one || !is_placed_alike || serving().count() < timeline.quorum() {
        return None;
    }
    verdicts.examined(Claim::Continuity, 1);
    let is_free = |observed: &&Observation| {
        let is_own = observed.entry(call.key).is_some_and(|(whose, _)| {
            [EntryOwner::Of(place), EntryOwner::Kept(call.by)].contains(&whose)
        });
        !is_own && !timeline.stepped[observed.node as usize].touch(observed.from, observed.at)
    };
    let free: Vec<&Observation> = serving().filter(is_free).collect();
    if free.len() >= timeline.quorum() {
        let at = free.iter().map(|observed| observed.at).max()?;
        let seen: Vec<String> = seen()
            .map(|observed| report(timeline, observed, call.key))
            .collect();
        let text = format!(
            "somebody else could be granted {:?}: {}",
            timeline.keys.name(call.key),
            seen.join("; "),
        );
        verdicts.broken(Claim::Continuity, at, &[place as usize], text);
    }
    Some(timeline.quorum().saturating_sub(free.len()))
}

fn report(timeline: &Timeline<'_>, observed: &Observation, key: u32) -> String {
    let node = timeline.nodes.name(observed.node);
    let serves = observed.serves.map(|view| timeline.views.name(view));
    let entry = observed.entry(key).map(|(whose, remaining)| {
        let whose = match whose {
            EntryOwner::Of(place) => format!("{:x}", timeline.calls[place as usize].call_id),
            EntryOwner::Stray(call_id) => format!("{call_id:x}"),
            EntryOwner::Kept(worker) => format!("worker {worker}"),
            EntryOwner::Foreign => "another".to_owned(),
        };
        (whose, remaining)
    });
    let (from, at) = (observed.from, observed.at);
    format!("{node}, observed from {from} to {at}, serves {serves:?}, holds {entry:?}")
}
