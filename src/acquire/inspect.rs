//! Finds a key's holder from a majority of its nodes, without acquiring the lock.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ringlock_ring::NodeIndex;

use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::error::Error;
use crate::lease::leases::Leases;
use crate::node;
use crate::proto::lease::{Holder, Key};
use crate::proto::node::message::{Answer, CurrentHolder, Reply, Request};
use crate::proto::operation::machine::Refusal;
use crate::proto::quorum::{Placement, VoterSet};

/// The maximum number of times that an inspection restarts under a newer view.
const MAX_RESTARTS: u32 = 4;

/// A key that is held; see [`Router::inspect`](crate::Router::inspect).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeldKey {
    /// The holder, with its label and note. Readers have no common label or note; see
    /// [`Holder::is_shared`].
    pub holder: Holder,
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
        let mut restarts = 0;
        loop {
            self.connected(None).await?;
            let view_nodes = self.nodes();
            let answers = self.ask_holders(&view_nodes, key).await?;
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

    async fn ask_holders(&self, view_nodes: &ViewNodes, key: &Key) -> Result<Answers, Error> {
        let ttl = self.defaults.ttl.at_most(view_nodes.view.max_ttl());
        let deadline = view_nodes.deadline(ttl, clock::now(), None);
        let placement = view_nodes.view.place(key);
        let ask = async |&node: &NodeIndex| {
            let (view, key) = (view_nodes.view.id(), key.clone());
            let request = Request::Inspect { view, key };
            let handle = view_nodes.handle(node);
            (node, node::call(&*handle.node, request, deadline).await)
        };
        let answers = join_all(placement.nodes().iter().map(ask)).await;
        Ok(Answers::new(placement, answers))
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
    fn new(placement: Placement, answers: Vec<(NodeIndex, Answer)>) -> Self {
        let mut all = Self {
            placement,
            holders: Vec::new(),
            free: VoterSet::NONE,
            refusals: Vec::new(),
        };
        for (node, answer) in answers {
            match answer {
                Ok(Reply::Holder(Some(holder))) => all.holders.push((node, holder)),
                Ok(Reply::Holder(None)) => {
                    all.free = placement
                        .voter(node)
                        .map_or(all.free, |voter| all.free.with(voter));
                }
                other => all.refusals.push((node, Refusal::from_answer(other))),
            }
        }
        all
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
        let Some((_, strongest)) = strongest.filter(|_| placement.is_blocked_by(all)) else {
            return if placement.has_quorum(self.free) {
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
        Ok(Some(HeldKey {
            holder: strongest.holder.clone().unwrap_or_default(),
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
