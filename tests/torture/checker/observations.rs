//! Processes the observations of the servers in order, and keeps the results for other claims.

use crate::checker::continuity::Rounds;
use crate::checker::orphans::Orphans;
use crate::checker::spans::Spans;
use crate::checker::timeline::{MARGIN, Timeline};
use crate::checker::verdicts::Verdicts;
use crate::history::{Action, CallId, MS, Record, SECOND, Time};

/// Observations further apart than this do not show what happened in between.
const MAX_UNOBSERVED: Time = MARGIN;

/// How long before most nodes are seen to serve another view some may already
/// do so.
const CHANGE: Time = SECOND;

/// Observations of a key's entries that are closer together than this are merged.
const OBSERVATION_GAP: Time = 500 * MS;

/// How long a router may take to reconnect. Its backoff grows to two seconds.
pub(super) const RECONNECT: Time = 3 * SECOND;

/// The owner of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EntryOwner {
    Foreign,
    Stray(CallId),
    /// The call with this index.
    Of(u32),
    /// Any call of this worker, which retains its leases.
    Kept(u32),
}

/// One observation of one node.
pub(super) struct Observation {
    pub(super) node: u32,
    pub(super) from: Time,
    pub(super) at: Time,
    pub(super) serves: Option<u32>,
    /// Key, owner, remaining time; in order of key.
    pub(super) entries: Vec<(u32, EntryOwner, Time)>,
}

impl Observation {
    fn read(timeline: &Timeline<'_>, record: &Record) -> Option<Self> {
        let Action::Observed {
            node,
            from,
            serves,
            entries,
        } = &record.action
        else {
            return None;
        };
        let whose = |call_id: Option<CallId>| match call_id {
            None => EntryOwner::Foreign,
            Some(call_id) if call_id as u32 == 0 => EntryOwner::Kept((call_id >> 32) as u32),
            Some(call_id) => {
                let place = timeline.place(call_id);
                place.map_or(EntryOwner::Stray(call_id), |place| {
                    EntryOwner::Of(place as u32)
                })
            }
        };
        let entry = |(key, call_id, remaining): &(String, Option<CallId>, Time)| {
            Some((timeline.keys.find(key)?, whose(*call_id), *remaining))
        };
        let mut entries: Vec<(u32, EntryOwner, Time)> = entries.iter().filter_map(entry).collect();
        entries.sort_unstable_by_key(|&(key, ..)| key);
        Some(Self {
            node: timeline.nodes.find(node)?,
            from: *from,
            at: record.at,
            serves: serves.as_deref().and_then(|view| timeline.views.find(view)),
            entries,
        })
    }

    pub(super) fn entry(&self, key: u32) -> Option<(EntryOwner, Time)> {
        let place = self.entries.binary_search_by_key(&key, |&(key, ..)| key);
        place
            .ok()
            .map(|place| (self.entries[place].1, self.entries[place].2))
    }
}

/// Time spans derived from the observations.
pub(super) struct Observations {
    /// For each key, the periods in which an entry was seen on any node.
    pub(super) held: Vec<Spans>,
    /// For each node, when it was inspected.
    pub(super) observed_at: Vec<Vec<Time>>,
    /// For each node, the periods in which it may reply differently from the majority.
    pub(super) unavailable: Vec<Spans>,
    /// The periods around each switch of the majority to another view.
    pub(super) changing: Spans,
}

/// Checks each observation, both alone and together with its neighbors.
pub(super) fn check(timeline: &Timeline<'_>, verdicts: &mut Verdicts) -> Observations {
    let mut rounds = Rounds::new(timeline);
    let mut orphans = Orphans::default();
    let mut gathering = ObservationsBuilder::new(timeline);
    for record in &timeline.order {
        if let Action::FaultStarted { fault, .. } = &record.action {
            rounds.injected(timeline, fault);
        }
        let Some(observed) = Observation::read(timeline, record) else {
            continue;
        };
        orphans.take(timeline, verdicts, &observed);
        gathering.take(&observed);
        rounds.take(timeline, verdicts, observed);
    }
    rounds.end(timeline, verdicts);
    orphans.end(verdicts);
    gathering.end(timeline)
}

/// `Observations` under construction.
struct ObservationsBuilder {
    held: Vec<Vec<(Time, Time)>>,
    observed_at: Vec<Vec<Time>>,
    serves: Vec<Option<u32>>,
    prevailing: Option<u32>,
    /// When a node was seen to serve the prevailing view.
    good: Vec<Vec<Time>>,
    changes: Vec<Time>,
}

impl ObservationsBuilder {
    fn new(timeline: &Timeline<'_>) -> Self {
        let nodes = timeline.nodes.len();
        Self {
            held: vec![Vec::new(); timeline.keys.len()],
            observed_at: vec![Vec::new(); nodes],
            serves: vec![None; nodes],
            prevailing: None,
            good: vec![Vec::new(); nodes],
            changes: Vec::new(),
        }
    }

    fn take(&mut self, observed: &Observation) {
        let node = observed.node as usize;
        self.observed_at[node].push(observed.at);
        for &(key, ..) in &observed.entries {
            let held = &mut self.held[key as usize];
            match held.last_mut() {
                Some(last) if observed.from <= last.1 + OBSERVATION_GAP => last.1 = observed.at,
                _ => held.push((observed.from, observed.at)),
            }
        }
        if self.serves[node] != observed.serves {
            self.serves[node] = observed.serves;
            let prevailing = self.most_served();
            if prevailing != self.prevailing {
                self.prevailing = prevailing;
                self.changes.push(observed.at);
            }
        }
        if observed.serves.is_some() && observed.serves == self.prevailing {
            self.good[node].push(observed.at);
        }
    }

    /// The view that most serving nodes serve; on a tie, the known one stays.
    fn most_served(&self) -> Option<u32> {
        let count = |view| self.serves.iter().filter(|&&it| it == view).count();
        let known = self.prevailing;
        let served = self.serves.iter().copied().filter(Option::is_some);
        served.max_by_key(|&view| (count(view), view == known))?
    }

    fn end(self, timeline: &Timeline<'_>) -> Observations {
        let mut unavailable: Vec<Vec<(Time, Time)>> = Vec::new();
        for good in &self.good {
            let mut last = 0;
            let mut spans = Vec::new();
            for &at in good {
                if last == 0 || at > last + MAX_UNOBSERVED {
                    spans.push((last, at + RECONNECT));
                }
                last = at;
            }
            spans.push((last, Time::MAX));
            unavailable.push(spans);
        }
        for injected_fault in &timeline.injected_faults {
            let Some(node) = injected_fault
                .fault
                .node()
                .and_then(|node| timeline.nodes.find(node))
            else {
                continue;
            };
            let good = &self.good[node as usize];
            let next = good.get(good.partition_point(|&at| at < injected_fault.repaired));
            let available = next.map_or(Time::MAX, |&at| at + RECONNECT);
            unavailable[node as usize].push((injected_fault.injected, available));
        }
        let changing = |&at: &Time| (at.saturating_sub(CHANGE), at + RECONNECT);
        Observations {
            held: self.held.into_iter().map(Spans::from_iter).collect(),
            observed_at: self.observed_at,
            unavailable: unavailable.into_iter().map(Spans::from_iter).collect(),
            changing: self.changes.iter().map(changing).collect(),
        }
    }
}

impl Observations {
    /// The first time from `from` on that `node` was inspected.
    pub(super) fn next_observation(&self, node: u32, from: Time) -> Option<Time> {
        let observed_at = &self.observed_at[node as usize];
        observed_at
            .get(observed_at.partition_point(|&at| at < from))
            .copied()
    }

    /// Whether `node` was observed between `from` and `to`.
    pub(super) fn observed_at(&self, node: u32, from: Time, to: Time) -> bool {
        self.next_observation(node, from).is_some_and(|at| at <= to)
    }
}
