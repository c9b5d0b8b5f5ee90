//! Describes a key from a majority of its nodes, without acquiring it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use ringlock_ring::NodeIndex;

use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::error::Error;
use crate::lease::leases::Leases;
use crate::node;
use crate::node::crowd::{Crowd, KeyWaiter};
use crate::proto::lease::{Holder, Key, Permit};
use crate::proto::node::message::{Answer, CurrentHolder, Reply, Request};
use crate::proto::operation::machine::Refusal;
use crate::proto::quorum::{KeyVerdict, Placement, VoterSet};

/// The maximum number of times that an inspection restarts under a newer view.
const MAX_RESTARTS: u32 = 4;

/// A key that is held; see [`Router::inspect`](crate::Router::inspect).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeldKey {
    /// The holder, with its label and note. Readers have no common label or note; see
    /// [`Holder::is_shared`]. For a semaphore, this field and those about the nodes describe its first
    /// permit that is in use.
    pub holder: Holder,
    /// The holder of the lock, each of up to 1,000 readers, or the holder of each permit that is in use.
    pub holders: Vec<KeyHolder>,
    /// How many permits the key has, if `holders` are those of a semaphore.
    pub permits: Option<u16>,
    /// The first 1,000 processes in the wait queue, in their order. Readers wait while a writer is among them.
    /// A call with `attempts` or `retry_delay` does not queue. Without the ACL's `wait` permissions, the
    /// queue is empty, and all readers are one holder.
    pub queue: Vec<KeyWaiter>,
    /// The time left unless the lock is extended, or `None` if it never expires; see also
    /// [`Holder::never_expires`].
    pub remaining: Option<Duration>,
    /// Whether the lease is idle: retained by its process, but not in use. `None` if it may be
    /// idle, which only that process knows; see `router.retain`.
    pub is_idle: Option<bool>,
    /// The number of callers in this process that wait for the key.
    pub waiters: usize,
    /// The nodes that have the lock.
    pub on: Vec<Arc<str>>,
    /// The nodes on which the key is free or has another holder. This is normal during an acquire
    /// or release, and after a node was down. Nodes that did not reply are in neither list.
    pub disagreeing: Vec<Arc<str>>,
    /// Whether a majority of the nodes has the lock. If not, no client holds a valid lease, but
    /// nobody can acquire the key at this moment either.
    pub is_quorum: bool,
}

/// One lease of a [`HeldKey`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyHolder {
    /// The holder, with its label and note.
    pub holder: Holder,
    /// How long it has held the key, in whole seconds: the time from [`Holder::since`] to this machine's clock.
    pub held_for: Option<Duration>,
    /// The time left unless the lease is extended, or `None` if it never expires.
    pub remaining: Option<Duration>,
    /// The number of the permit, if the lease is one.
    pub permit: Option<u16>,
}

impl KeyHolder {
    fn new(holder: Holder, remaining: Option<Duration>, permit: Option<u16>) -> Self {
        Self {
            held_for: holder.since().map(clock::age),
            holder,
            remaining,
            permit,
        }
    }
}

/// Which replies of a key's nodes to wait for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Replies {
    All,
    /// Only as many as it takes to tell whether the key is free.
    Decisive,
}

/// The replies of a key's nodes.
struct Answers {
    placement: Placement,
    holders: Vec<(NodeIndex, CurrentHolder)>,
    free: VoterSet,
    refusals: Vec<(NodeIndex, Refusal)>,
}

impl Leases {
    /// See [`Router::inspect`](crate::Router::inspect).
    pub(crate) async fn inspect(&self, key: &Key) -> Result<Option<HeldKey>, Error> {
        if let Some(mut lock) = self.find_holder(key, Replies::All).await? {
            self.add_crowd(key, &mut lock).await;
            return Ok(Some(lock));
        }
        let permits = self.nodes().view.permits(key);
        let find = async |number| {
            let key = key.permit(Permit::Number(number));
            self.find_holder(&key, Replies::All).await
        };
        let found = try_join_all((0..permits.unwrap_or(0)).map(find)).await?;
        let mut found = found.into_iter().flatten();
        let Some(mut held) = found.next() else {
            return Ok(None);
        };
        held.holders.extend(found.flat_map(|it| it.holders));
        self.add_crowd(&key.permit(Permit::Any), &mut held).await;
        Ok(Some(HeldKey { permits, ..held }))
    }

    /// Adds the readers and the wait queue of `key`, as far as the nodes that have answered know them.
    pub(super) async fn add_crowd(&self, key: &Key, held: &mut HeldKey) {
        let view_nodes = self.nodes();
        let deadline = view_nodes.deadline(self.defaults.ttl, clock::now(), None);
        let nodes = view_nodes.handles().iter();
        let nodes =
            nodes.filter(|it| held.on.contains(&it.name) || held.disagreeing.contains(&it.name));
        let crowds =
            join_all(nodes.map(|it| {
                clock::within(Some(deadline), it.node.crowd(key, held.holder.is_shared()))
            }))
            .await;
        let mut readers = Vec::new();
        for Crowd {
            readers: own,
            waiters,
        } in crowds.into_iter().flatten().flatten()
        {
            readers = std::cmp::max_by_key(readers, own, Vec::len);
            // A waiter that has moved to another node may have left its old place behind.
            held.queue = std::cmp::max_by_key(std::mem::take(&mut held.queue), waiters, Vec::len);
        }
        if !readers.is_empty() {
            let reader = |(holder, remaining)| KeyHolder::new(holder, Some(remaining), None);
            held.holders = readers.into_iter().map(reader).collect();
        }
    }

    /// Describes the lock or the permit `key`, without its readers and its wait queue.
    pub(super) async fn find_holder(
        &self,
        key: &Key,
        replies: Replies,
    ) -> Result<Option<HeldKey>, Error> {
        let mut restarts = 0;
        loop {
            self.connected(None).await?;
            let view_nodes = self.nodes();
            let answers = self.ask_holders(&view_nodes, key, replies).await;
            let refusals = answers.refusals.clone();
            // With a replica down, the others disagree while a grant or release is on its way.
            let is_changing = !answers.holders.is_empty() && !answers.free.is_empty();
            let found = answers.conclude(&view_nodes, key);
            restarts += 1;
            let may_restart = found.is_err() && restarts <= MAX_RESTARTS;
            if !(may_restart && (view_nodes.prepare_retry(&refusals, None).await? || is_changing)) {
                return Ok(found?.map(|held| self.with_callers(key, held)));
            }
        }
    }

    async fn ask_holders(&self, view_nodes: &ViewNodes, key: &Key, replies: Replies) -> Answers {
        let ttl = self.defaults.ttl.at_most(view_nodes.view.max_ttl());
        let now = clock::now();
        // The request queues behind this router's acquires.
        let busy = view_nodes.reply_timeout(ttl, now, Some(now + ttl.get()));
        let limits = (view_nodes.deadline(ttl, now, None), busy);
        let placement = view_nodes.view.place(key);
        let ask = async |&node: &NodeIndex| {
            let (view, key) = (view_nodes.view.id(), key.clone());
            let request = Request::Inspect { view, key };
            let handle = view_nodes.handle(node);
            let answer = node::call_and_inspect(&*handle.node, request, limits, |_| {});
            (node, answer.await)
        };
        let mut pending: FuturesUnordered<_> = placement.nodes().iter().map(ask).collect();
        let mut answers = Answers::new(placement);
        while !(replies == Replies::Decisive && answers.are_decisive())
            && let Some((node, answer)) = pending.next().await
        {
            answers.add(node, answer);
        }
        answers
    }

    /// Adds the local waiter count and idle state to `held`.
    fn with_callers(&self, key: &Key, held: HeldKey) -> HeldKey {
        let callers = self.queues.callers(key);
        let is_own = held.holder.recall_id() == Some(self.idle.id());
        let is_idle = if held.holder.may_be_idle() {
            is_own.then_some(callers.is_idle)
        } else {
            Some(false)
        };
        HeldKey {
            is_idle,
            waiters: callers.waiting,
            ..held
        }
    }
}

impl Answers {
    fn new(placement: Placement) -> Self {
        Self {
            placement,
            holders: Vec::new(),
            free: VoterSet::NONE,
            refusals: Vec::new(),
        }
    }

    fn add(&mut self, node: NodeIndex, answer: Answer) {
        match answer {
            Ok(Reply::Holder(Some(holder))) => self.holders.push((node, holder)),
            Ok(Reply::Holder(None)) => {
                let voter = self.placement.voter(node);
                self.free = voter.map_or(self.free, |voter| self.free.with(voter));
            }
            other => self.refusals.push((node, Refusal::from_answer(other))),
        }
    }

    /// Returns true if further replies cannot change whether the key is free.
    fn are_decisive(&self) -> bool {
        self.verdict() != KeyVerdict::Unknown
    }

    fn verdict(&self) -> KeyVerdict {
        self.placement.judge(self.voters(|_| true), self.free)
    }

    /// Returns the holder on a majority of the nodes. Without one, returns `None` if a majority is
    /// free, or the longest-lasting holder if entries block a quorum. Otherwise too few replied.
    fn conclude(self, view_nodes: &ViewNodes, key: &Key) -> Result<Option<HeldKey>, Error> {
        let placement = self.placement;
        let has_quorum = |voters: VoterSet| {
            let mut groups = placement.groups();
            groups.any(|group| voters.has_majority_of(group))
        };
        let all = self.voters(|_| true);
        let lasts = |(_, holder): &&(NodeIndex, CurrentHolder)| {
            (holder.remaining.is_none(), holder.remaining)
        };
        let is_of = |other: &CurrentHolder| self.voters(|own| own.holder == other.holder);
        let strongest = self
            .holders
            .iter()
            .max_by_key(|held| (has_quorum(is_of(&held.1)), lasts(held)));
        let Some((_, strongest)) = strongest.filter(|_| self.verdict() == KeyVerdict::Held) else {
            return if self.verdict() == KeyVerdict::Free {
                Ok(None)
            } else {
                Err(view_nodes.no_quorum(key, self.free.len(), &placement, self.refusals))
            };
        };
        let on = is_of(strongest);
        let names = |voters: VoterSet| {
            let names = voters.iter().map(|voter| placement.node(voter));
            names
                .map(|node| Arc::clone(&view_nodes.handle(node).name))
                .collect()
        };
        let holder = strongest.holder.clone().unwrap_or_default();
        let permit = match key.as_permit() {
            Some(Permit::Number(number)) => Some(number),
            _ => None,
        };
        Ok(Some(HeldKey {
            holders: vec![KeyHolder::new(holder.clone(), strongest.remaining, permit)],
            holder,
            permits: None,
            queue: Vec::new(),
            remaining: strongest.remaining,
            is_idle: None,
            waiters: 0,
            on: names(on),
            disagreeing: names(all.union(self.free).minus(on)),
            is_quorum: has_quorum(on),
        }))
    }

    /// Returns the voters whose holder matches the predicate.
    fn voters(&self, is_meant: impl Fn(&CurrentHolder) -> bool) -> VoterSet {
        let meant = self.holders.iter().filter(|(_, holder)| is_meant(holder));
        meant
            .filter_map(|(node, _)| self.placement.voter(*node))
            .collect()
    }
}
