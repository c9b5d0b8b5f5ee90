//! Tracks a sample of locked keys across polls, to see which keys change holders and who holds
//! them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use futures_util::future::join_all;
use ringlock::Key;
use ringlock::unstable::node::redis::inspect::{Cursor, Entry, KeyKind};
use serde::Serialize;

use crate::cluster::{ClusterSnapshot, Health};
use crate::key_state::{KeyState, subject};
use crate::key_text::KeyText;
use crate::locks_view::{LockView, LocksView};
use crate::output::printable;

/// When the sample is full, each poll replaces this many keys whose holder has not changed.
const REPLACED_PER_POLL: usize = 16;

/// This many of those quiet keys are not replaced while they are locked, so that the status page has rows that stay.
const KEPT_KEYS: usize = 32;

/// A key is replaced after being free for this many consecutive polls, unless it is known to change
/// holders.
const MAX_FREE_POLLS: u32 = 3;

/// How many keys with waiters are tracked beyond a full sample.
const MAX_AWAITED_KEYS: usize = 32;

/// No further semaphore is tracked once a poll reads this many permits, unless it has waiters.
const MAX_PERMITS: usize = 1024;

/// How many holders of each key are listed.
const LISTED_HOLDERS: usize = 3;

/// A key's statistics over the last 32 polls.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct FollowedKey {
    #[serde(flatten)]
    pub(crate) key: KeyText,
    /// The number of polls that found a different lease than before.
    pub(crate) changes: u32,
    /// The number of polls that found the key locked.
    pub(crate) seen: u32,
    /// The labels of the most recent labeled holders, newest first.
    pub(crate) holders: Vec<String>,
    /// The nodes that stored the lock when it was last seen.
    pub(crate) nodes: Vec<String>,
    /// The remaining TTL when the lock was last seen; `null` if it has no expiry.
    pub(crate) remaining_ms: Option<u64>,
    /// The key at the last poll.
    pub(crate) state: KeyState,
    /// Whether the key is quiet, and will soon be replaced although it may still be locked.
    #[serde(skip)]
    pub(crate) is_passing: bool,
}

#[derive(Default)]
struct Trace {
    report: FollowedKey,
    /// The lease that was found last.
    last: Option<Entry>,
    /// Whether the scan of this poll has found its wait queue.
    has_queue: bool,
    poll_count: u32,
    /// Bitmaps with one bit per poll, newest lowest: whether the key was locked, and whether its
    /// lease had changed.
    locked: u32,
    changed: u32,
}

/// The tracked keys.
pub(crate) struct FollowedKeys {
    /// The maximum number of tracked keys.
    most: usize,
    traces: BTreeMap<Key, Trace>,
    /// Whether there are more locks than the sample can have.
    is_rotating: bool,
    /// The total number of keys tracked so far.
    pub(crate) total: usize,
    /// Each node's scan cursor for the next sample.
    cursors: BTreeMap<(String, KeyKind), Cursor>,
    /// Why the last poll could not read the keys of some nodes.
    pub(crate) problems: Vec<String>,
}

impl FollowedKeys {
    pub(crate) fn new(max: usize) -> Self {
        Self {
            most: max,
            traces: BTreeMap::new(),
            is_rotating: false,
            total: 0,
            cursors: BTreeMap::new(),
            problems: Vec::new(),
        }
    }

    /// Polls the tracked keys, and replaces free keys with new ones.
    pub(crate) async fn poll(&mut self, snapshot: &mut ClusterSnapshot<'_>, health: &Health) {
        self.make_room();
        self.problems.clear();
        let total = self.most + MAX_AWAITED_KEYS;
        let has_all_queues = self.sample(snapshot, KeyKind::Queues, total).await;
        if snapshot
            .view
            .as_ref()
            .is_some_and(|it| !it.topology().permits.is_empty())
        {
            // Half of the room stays for locks.
            self.sample(
                snapshot,
                KeyKind::Permits,
                self.most.midpoint(self.traces.len()),
            )
            .await;
        }
        let has_all_locks = self.sample(snapshot, KeyKind::Locks, self.most).await;
        let keys: Vec<Key> = self.traces.keys().cloned().collect();
        let may_have_queue = |key: &Key| !has_all_queues || self.traces[key].has_queue;
        let (states, found) = snapshot.key_states(&keys, may_have_queue, health).await;
        let skipped = found.skipped.iter();
        self.problems
            .extend(skipped.map(|it| format!("node {}: {}", it.node, it.reason)));
        self.problems.sort();
        self.problems.dedup();
        let reports = &snapshot.server_reports;
        let name = |&index: &usize| reports[index].name.clone();
        for ((key, trace), state) in self.traces.iter_mut().zip(states) {
            trace.report.key = KeyText::new(key.route());
            trace.has_queue = false;
            trace.report.state = state;
            let lock = main_lock(&found, key);
            trace.record(lock);
            if let Some(lock) = lock {
                trace.report.nodes = lock.on.iter().map(name).collect();
            }
        }
        let locked = self.traces.values().filter(|it| it.is_locked()).count();
        self.is_rotating &= !has_all_locks && locked + 2 * REPLACED_PER_POLL > self.most;
        self.is_rotating |= locked >= self.most;
    }

    fn make_room(&mut self) {
        self.traces.retain(|_, trace| {
            let is_free = trace.locked.trailing_zeros() >= MAX_FREE_POLLS;
            trace.changed != 0 || trace.poll_count < MAX_FREE_POLLS || !is_free
        });
        if self.traces.len() < self.most {
            return;
        }
        for key in self.replaceable().iter().take(REPLACED_PER_POLL) {
            self.traces.remove(key);
        }
    }

    /// Returns the quiet keys that are not kept, oldest first.
    fn replaceable(&self) -> Vec<Key> {
        let is_quiet = |trace: &Trace| trace.changed == 0 && trace.report.state.waiting.is_empty();
        let mut quiet = Vec::from_iter(self.traces.iter().filter(|it| is_quiet(it.1)));
        quiet.sort_by_key(|(_, trace)| Reverse(trace.poll_count));
        let kept = quiet.extract_if(.., |it| it.1.is_locked()).take(KEPT_KEYS);
        kept.for_each(drop);
        quiet.iter().map(|it| it.0.clone()).collect()
    }

    /// Fills the sample up to `total` keys, with the same number of a `kind` from each node. Returns
    /// whether that has covered every key of the kind.
    async fn sample(
        &mut self,
        snapshot: &mut ClusterSnapshot<'_>,
        kind: KeyKind,
        total: usize,
    ) -> bool {
        let room = total.saturating_sub(self.traces.len());
        if room == 0 {
            return false;
        }
        let mut is_complete = true;
        let max = room.div_ceil(snapshot.server_reports.len().max(1));
        let cursors = &self.cursors;
        let samples = snapshot.server_reports.iter_mut().map(async |report| {
            let place = (report.name.clone(), kind);
            let from = cursors.get(&place).cloned().unwrap_or_default();
            let sample = report
                .seen
                .as_mut()
                .ok()?
                .inspector
                .sample(kind, from, max)
                .await;
            Some((place, sample))
        });
        for (place, sample) in join_all(samples).await.into_iter().flatten() {
            let (keys, next) = match sample {
                Ok(sample) => sample,
                Err(error) => {
                    self.problems.push(format!("node {}: {error:#}", place.0));
                    is_complete = false;
                    continue;
                }
            };
            is_complete &= next == Cursor::default();
            let from = self.cursors.insert(place, next).unwrap_or_default();
            is_complete &= from == Cursor::default();
            let (before, end) = (self.traces.len(), total.min(self.traces.len() + max));
            for key in keys.iter().map(subject) {
                if self.traces.len() >= end
                    || kind == KeyKind::Permits && self.permits(snapshot) >= MAX_PERMITS
                {
                    is_complete = false;
                    break;
                }
                self.traces.entry(key).or_default().has_queue |= kind == KeyKind::Queues;
            }
            self.total += self.traces.len() - before;
        }
        is_complete
    }

    /// Returns how many permits a poll reads.
    fn permits(&self, snapshot: &ClusterSnapshot<'_>) -> usize {
        let semaphores = self.traces.keys().filter(|it| it.as_permit().is_some());
        semaphores
            .filter_map(|it| snapshot.permit_limit(it))
            .map(usize::from)
            .sum()
    }

    /// Returns each key's statistics: first by waiters, then by holder changes, then by age.
    pub(crate) fn reports(&self) -> Vec<FollowedKey> {
        let replaceable = self.replaceable();
        let report = |(key, trace): (_, &Trace)| FollowedKey {
            is_passing: self.is_rotating && replaceable.contains(key),
            ..trace.report.clone()
        };
        let mut reports = Vec::from_iter(self.traces.iter().map(report));
        // The sort is stable, so ties stay in name order.
        reports.sort_by_key(|key| {
            Reverse((
                key.state.waiting.len(),
                key.changes,
                key.state.held_ms(),
                key.seen,
            ))
        });
        reports
    }
}

/// Returns the lock that is on the most nodes, if several clients have entries.
fn main_lock<'a>(found: &'a LocksView, key: &Key) -> Option<&'a LockView> {
    let own = found.all.iter().filter(|lock| subject(&lock.key) == *key);
    own.max_by_key(|lock| lock.on.len())
}

impl Trace {
    fn is_locked(&self) -> bool {
        self.locked & 1 == 1
    }

    fn record(&mut self, lock: Option<&LockView>) {
        self.poll_count += 1;
        self.locked <<= 1;
        self.changed <<= 1;
        let report = &mut self.report;
        if let Some(LockView { entry, .. }) = lock {
            let last = self.last.as_ref();
            let is_new = last.is_none_or(|last| !last.is_of_lease(entry));
            self.locked |= 1;
            self.changed |= u32::from(is_new && last.is_some());
            if let Some(label) = entry.holder().label().filter(|_| is_new) {
                let label = printable(label.as_bytes());
                report.holders.retain(|known| *known != label);
                report.holders.insert(0, label);
                report.holders.truncate(LISTED_HOLDERS);
            }
            let remaining = entry.remaining();
            report.remaining_ms =
                remaining.map(|left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX));
            self.last = Some(entry.clone());
        }
        report.changes = self.changed.count_ones();
        report.seen = self.locked.count_ones();
    }
}
