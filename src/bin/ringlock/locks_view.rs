//! The holder of each key, combined from the entries on the nodes.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use ringlock::unstable::node::crowd::MAX_LISTED;
use ringlock::unstable::node::redis::inspect::{Entry, Found, Inspector};
use ringlock::{Key, NodeError};
use ringlock_proto::membership::view::View;
use ringlock_proto::node::message::{FenceCounterId, NodeState};
use ringlock_proto::quorum::{Placement, Voter, VoterSet};
use ringlock_ring::NodeIndex;
use serde::Serialize;

use crate::cluster::{ClusterSnapshot, ServerReport, State};

/// A skipped node, with the reason.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Skipped {
    pub(crate) node: String,
    pub(crate) reason: String,
}

/// One lease, or another program's lock, on all nodes that have it.
#[derive(Clone, Debug)]
pub(crate) struct LockView {
    pub(crate) key: Key,
    /// The entry that expires last.
    pub(crate) entry: Entry,
    /// The indexes of the server reports that have the lock.
    pub(crate) on: Vec<usize>,
}

/// The contents of some keys on the nodes that are suitable for locks.
#[derive(Debug, Default)]
pub(crate) struct LocksView {
    pub(crate) all: Vec<LockView>,
    /// The keys that hold data other than a lock, each with the index of its server report.
    pub(crate) no_locks: Vec<(Key, usize)>,
    pub(crate) skipped: Vec<Skipped>,
    /// A key that may have more readers than were read.
    pub(crate) crowded: Option<Key>,
}

impl ClusterSnapshot<'_> {
    /// Reads each of `keys` from the nodes that [can have](Self::can_have) it.
    pub(crate) async fn find(&mut self, keys: &[Key]) -> LocksView {
        let nodes = self.can_have(keys);
        self.find_on(keys, nodes).await
    }

    /// Reads `key` from every node, which also finds entries that no router would see.
    pub(crate) async fn find_everywhere(&mut self, key: &Key) -> LocksView {
        let nodes = vec![(0..self.server_reports.len()).collect()];
        self.find_on(std::slice::from_ref(key), nodes).await
    }

    /// Returns for each key the indexes of the reports of its replicas, and of the nodes on which a scan has seen it.
    /// Where the view or a node's identity is in doubt, that is every node.
    pub(crate) fn can_have(&self, keys: &[Key]) -> Vec<Vec<usize>> {
        let is_certain = self.is_view_confirmed() && !self.has_foreign_node();
        let nodes = |key| {
            let Some(place) = self.place(key).filter(|_| is_certain) else {
                return (0..self.server_reports.len()).collect();
            };
            let replicas = place
                .placement
                .voters()
                .iter()
                .filter_map(|it| place.index(it));
            let seen = self.sightings.get(key).into_iter().flatten().copied();
            Vec::from_iter(BTreeSet::from_iter(replicas.chain(seen)))
        };
        keys.iter().map(nodes).collect()
    }

    /// Returns true if so many nodes serve the view that no later one can be in use.
    fn is_view_confirmed(&self) -> bool {
        self.view.as_ref().is_some_and(|view| {
            view.is_confirmed_by(|node| {
                let status = self.status(&view.member(node).name);
                status.is_some_and(|it| matches!(it.standing(), NodeState::Serving(_)))
            })
        })
    }

    fn has_foreign_node(&self) -> bool {
        self.states().iter().any(|it| it.0 == State::Foreign)
    }

    /// Asks each node about those of `items` that list it in `nodes`. Returns each item's answers with their nodes, and the
    /// nodes that could not answer.
    pub(crate) async fn ask_about<I: Clone, T>(
        &mut self,
        items: &[I],
        nodes: &[Vec<usize>],
        question: impl AsyncFn(&mut Inspector<'_>, &[I]) -> Result<Vec<T>, NodeError>,
    ) -> (Vec<Vec<(usize, T)>>, Vec<(usize, NodeError)>) {
        let mut shares = vec![Vec::new(); self.server_reports.len()];
        for (at, nodes) in nodes.iter().enumerate() {
            nodes.iter().for_each(|&node| shares[node].push(at));
        }
        let ask = async |(report, share): (&mut ServerReport<'_>, &Vec<usize>)| {
            let own: Vec<_> = share.iter().map(|&at| items[at].clone()).collect();
            match &mut report.seen {
                _ if own.is_empty() => Ok(Vec::new()),
                Ok(seen) => question(&mut seen.inspector, &own).await,
                Err(error) => Err(error.clone()),
            }
        };
        let replies = join_all(self.server_reports.iter_mut().zip(&shares).map(ask)).await;
        let (mut answers, mut failures) =
            (Vec::from_iter(items.iter().map(|_| Vec::new())), Vec::new());
        for (node, (reply, share)) in replies.into_iter().zip(shares).enumerate() {
            match reply {
                Ok(all) => share
                    .into_iter()
                    .zip(all)
                    .for_each(|(at, it)| answers[at].push((node, it))),
                Err(error) => failures.push((node, error)),
            }
        }
        (answers, failures)
    }

    /// A node that fails is excluded from later queries.
    async fn find_on(&mut self, keys: &[Key], nodes: Vec<Vec<usize>>) -> LocksView {
        let unsuitable = self.remove_unsuitable();
        let (answers, failures) = self
            .ask_about(keys, &nodes, async |node, keys| node.find(keys).await)
            .await;
        let mut locks = LocksView::default();
        for (index, error) in failures {
            let known = unsuitable
                .iter()
                .find(|it| it.node == self.server_reports[index].name);
            locks.skipped.push(
                known
                    .cloned()
                    .unwrap_or_else(|| self.mark_failed(index, error)),
            );
        }
        for (key, answers) in keys.iter().zip(&answers) {
            let first = locks.all.len();
            for (index, found) in answers {
                match found {
                    Found::Held(entry) => locks.add(first, key, *index, entry),
                    Found::Shared(readers) => {
                        if readers.len() == MAX_LISTED {
                            locks.crowded = Some(key.clone());
                        }
                        for reader in readers {
                            locks.add(first, key, *index, reader);
                        }
                    }
                    Found::NoLock => locks.no_locks.push((key.clone(), *index)),
                    _ => {}
                }
            }
        }
        locks
    }

    /// Removes the nodes that are unreachable or unsuitable for locks.
    pub(crate) fn remove_unsuitable(&mut self) -> Vec<Skipped> {
        let states = self.states();
        let mut skipped = Vec::new();
        for (server_report, (state, reason)) in self.server_reports.iter_mut().zip(states) {
            let is_unfit = matches!(state, State::Unsuitable) || server_report.seen.is_err();
            if let (true, Some(reason)) = (is_unfit, reason) {
                let error = NodeError::new(ringlock::NodeErrorKind::Unsuitable, &*reason);
                if server_report.seen.is_ok() {
                    server_report.seen = Err(error);
                }
                let node = server_report.name.clone();
                skipped.push(Skipped { node, reason });
            }
        }
        skipped
    }

    /// Records that the node did not answer this time.
    pub(crate) fn mark_failed(&mut self, index: usize, error: NodeError) -> Skipped {
        let server_report = &mut self.server_reports[index];
        let reason = format!("{error:#}");
        server_report.seen = Err(error);
        Skipped {
            node: server_report.name.clone(),
            reason,
        }
    }

    /// Queries all nodes concurrently.
    pub(crate) async fn query_all<T>(
        &mut self,
        question: impl AsyncFn(&mut ServerReport<'_>) -> T,
    ) -> Vec<T> {
        let asked = self.server_reports.iter_mut();
        join_all(asked.map(|server_report| question(server_report))).await
    }

    /// The placement of the key in the view, and the reports of its voters.
    pub(crate) fn place(&self, key: &Key) -> Option<KeyPlacement<'_>> {
        let view = self.view.as_ref()?;
        let placement = view.place(key);
        Some(KeyPlacement {
            snapshot: self,
            view,
            placement,
        })
    }

    /// Returns an upper bound on the fencing tokens granted for each key, read from its fence
    /// counter, if the queried nodes can establish one.
    ///
    /// Call this after reading the locks. A majority must still serve the view (in both topologies
    /// of a joint view), so that no token was granted under a newer view. Enough of the key's
    /// replicas must also reply to intersect every quorum.
    pub(crate) async fn fences_at_most(&mut self, keys: &[Key]) -> Vec<Option<u64>> {
        let unknown = keys.iter().map(|_| None).collect();
        let Some(view) = self.view.clone() else {
            return unknown;
        };
        let id = view.id();
        // Many keys share a counter.
        let slots = BTreeSet::from_iter(keys.iter().map(|key| view.place(key).slot()));
        let slots: Vec<FenceCounterId> = slots.into_iter().collect();
        let counts = self.query_all(async |server_report| {
            let seen = server_report.seen.as_mut().ok()?;
            seen.serving().filter(|serving| *serving == id)?;
            seen.inspector.counters(id, &slots).await.ok()?
        });
        let counts = counts.await;
        let has_reported = |node: NodeIndex| {
            let name = &view.member(node).name;
            let mut reported = self.server_reports.iter().zip(&counts);
            reported.any(|(server_report, counts)| counts.is_some() && server_report.name == *name)
        };
        if !view.has_majority(has_reported) {
            return unknown;
        }
        let fence = |key| {
            let place = self.place(key)?;
            let at = slots.binary_search(&place.placement.slot()).ok()?;
            let knows = |index: usize| counts[index].as_ref().map(|counts| counts[at]);
            let known = place.voters(|index| knows(index).is_some());
            let counter = known
                .iter()
                .filter_map(|voter| knows(place.index(voter)?))
                .max()?;
            let is_enough = place.placement.is_blocked_by(known);
            let counting = view.counting(place.placement.slot());
            let count = u64::saturating_sub(counter, counting.base).min(counting.range.size - 1);
            is_enough.then_some(counting.range.floor + count)
        };
        keys.iter().map(fence).collect()
    }
}

impl LocksView {
    /// Records that `index` has this entry too; the key's other locks begin
    /// at `first`.
    fn add(&mut self, first: usize, key: &Key, index: usize, entry: &Entry) {
        let known = self.all[first..].iter_mut();
        match known.into_iter().find(|h| h.entry.is_of_lease(entry)) {
            Some(holding) => {
                holding.on.push(index);
                if lasts(entry) > lasts(&holding.entry) {
                    holding.entry = entry.clone();
                }
            }
            None => self.all.push(LockView {
                key: key.clone(),
                entry: entry.clone(),
                on: vec![index],
            }),
        }
    }
}

fn lasts(entry: &Entry) -> std::time::Duration {
    entry.remaining().unwrap_or(std::time::Duration::MAX)
}

/// How many replicas of one group have an entry.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct EntryCount {
    pub(crate) on: usize,
    pub(crate) of: usize,
    pub(crate) is_quorum: bool,
}

/// The placement of a key, in terms of a snapshot.
#[derive(Debug)]
pub(crate) struct KeyPlacement<'a> {
    snapshot: &'a ClusterSnapshot<'a>,
    view: &'a View,
    pub(crate) placement: Placement,
}

impl KeyPlacement<'_> {
    /// Returns the voters whose server reports satisfy `is_wanted`.
    pub(crate) fn voters(&self, is_wanted: impl Fn(usize) -> bool) -> VoterSet {
        let voters = self.placement.voters().iter();
        voters
            .filter(|&voter| self.index(voter).is_some_and(&is_wanted))
            .collect()
    }

    /// Returns the index of the server report for `voter`.
    fn index(&self, voter: Voter) -> Option<usize> {
        let name = &self.view.member(self.placement.node(voter)).name;
        let mut server_reports = self.snapshot.server_reports.iter();
        server_reports.position(|server_report| server_report.name == *name)
    }

    /// The names of the key's nodes, the owner first.
    pub(crate) fn names(&self) -> Vec<String> {
        let names = self.placement.nodes().iter();
        names
            .map(|&node| self.view.member(node).name.clone())
            .collect()
    }

    /// Counts `voters` per replica set: one set, or the old and the new one during a membership
    /// change.
    pub(crate) fn votes(&self, voters: VoterSet) -> Vec<EntryCount> {
        let groups = self.placement.groups();
        let votes = groups.map(|group| EntryCount {
            on: voters.intersection(group).len(),
            of: group.len(),
            is_quorum: voters.has_majority_of(group),
        });
        votes.collect()
    }
}
