//! Who holds a key: what a majority of its nodes has, without taking anything.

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

/// How often an inspection restarts because the cluster has a newer view.
const MAX_RESTARTS: u32 = 4;

/// A key that is held; see [`Router::inspect`](crate::Router::inspect).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeldKey {
    /// The holder, with its label and its note. Readers have none in common: see
    /// [`Holder::is_shared`].
    pub holder: Holder,
    /// How long the lock lasts unless it is extended; `None`: it never expires, which
    /// [`Holder::never_expires`] reports too.
    pub remaining: Option<Duration>,
    /// Whether its process keeps the lock without a caller. `None`: it may, and that
    /// process alone knows; see `router.retain`.
    pub is_idle: Option<bool>,
    /// Callers of this process that wait for the key.
    pub waiters: usize,
    /// The nodes that have the lock.
    pub on: Vec<Arc<str>>,
    /// The nodes that answered otherwise: the key is free there, or another client has
    /// it. That is normal while a lock is taken or given back, and after a node was
    /// down. Nodes that did not answer are in neither list.
    pub disagreeing: Vec<Arc<str>>,
    /// Whether a majority has it. If not, no client holds a valid lease, but nobody can
    /// take the key at this moment either.
    pub is_quorum: bool,
}

/// What the nodes of a key answered.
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
            self.lifecycle().check()?;
            let view_nodes = self.nodes();
            let answers = self.ask_holders(&view_nodes, key).await?;
            let mut refusals = answers.refusals.iter();
            let is_stale = refusals.any(|(_, refusal)| refusal.is_stale());
            let found = answers.conclude(&view_nodes, key);
            restarts += 1;
            let is_behind = found.is_err() && is_stale && restarts <= MAX_RESTARTS;
            if !(is_behind && view_nodes.catch_up(None).await?) {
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
        Ok(Answers::of(placement, answers))
    }

    /// Adds what this process knows of its own callers.
    fn with_callers(&self, key: &Key, held: HeldKey) -> HeldKey {
        let callers = self.queues.callers(key);
        let is_own = held.holder.recall_id() == Some(self.idle.id());
        let is_idle = match held.holder.may_be_idle() {
            false => Some(false),
            true => is_own.then_some(callers.is_idle),
        };
        HeldKey {
            is_idle,
            waiters: callers.waiting,
            ..held
        }
    }
}

impl Answers {
    fn of(placement: Placement, answers: Vec<(NodeIndex, Answer)>) -> Self {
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
                other => all.refusals.push((node, Refusal::of(other))),
            }
        }
        all
    }

    /// The holder that a majority has. Without one the key is free if a majority is, and
    /// else has the holder whose entry lasts longest.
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
            return match placement.has_quorum(self.free) {
                true => Ok(None),
                false => Err(view_nodes.no_quorum(key, self.free.len(), &placement, self.refusals)),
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

    /// The voters where such a holder was found.
    fn voters(&self, is_meant: impl Fn(&CurrentHolder) -> bool) -> VoterSet {
        let meant = self.holders.iter().filter(|(_, holder)| is_meant(holder));
        meant
            .filter_map(|(node, _)| self.placement.voter(*node))
            .collect()
    }
}
