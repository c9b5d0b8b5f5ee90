//! Tracks when each node last confirmed a view. A reply under exactly this view confirms it as of
//! the time at which the request was sent, or of its server's latest
//! [proof](crate::membership::proof) if that is earlier (Y1).
//!
//! Granting or extending a lease requires confirmations from at least half of the nodes within
//! `view_lease` (G6). Any half intersects every majority, so no majority had adopted another view
//! at that time. The router, the model checker and the simulation share this code.

use std::hash::{Hash, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ringlock_ring::NodeIndex;

use crate::membership::configuration::view::View;
use crate::membership::servers::proof::confirmation;
use crate::quorum::Placement;
use crate::time::Instant;

/// The smallest advance that is recorded. Limits writes to timestamps that all threads share.
const MIN_UPDATE_INTERVAL: Duration = Duration::from_millis(1);

/// The times of a STATUS request that is sent to confirm a view (G3).
#[derive(Clone, Copy, Debug)]
pub struct Probe {
    /// The reply confirms the view as of this time, whichever operation reads it.
    pub sent_at: Instant,
    /// When the request times out if the node is silent.
    pub deadline: Instant,
    /// When it times out even though the node answers other requests.
    pub latest: Instant,
}

impl Probe {
    /// Returns true if an operation can wait for this probe instead of sending its `own`: the
    /// reply will be recent enough for G6, and the wait is no longer.
    pub fn can_replace(self, own: Self, view_lease: Duration) -> bool {
        own.sent_at < self.sent_at + view_lease / 2
            && self.deadline <= own.deadline
            && self.latest <= own.latest
    }
}

/// When each node of one view last confirmed it.
#[derive(Debug)]
pub struct Confirmations {
    /// Send time of the newest request that each node answered under the view.
    seen_at: Box<[AtomicU64]>,
    /// The latest proof of each node's server at that answer.
    proven_at: Box<[AtomicU64]>,
    /// The last result of [`Self::confirmed_at`], a lower bound of the next. It
    /// saves a computation and changes no decision.
    confirmed_at: AtomicU64,
}

impl Confirmations {
    /// Creates an empty record for a view with this many nodes.
    pub fn new(nodes: usize) -> Self {
        Self {
            seen_at: (0..nodes).map(|_| AtomicU64::new(0)).collect(),
            proven_at: (0..nodes).map(|_| AtomicU64::new(u64::MAX)).collect(),
            confirmed_at: AtomicU64::new(0),
        }
    }

    /// Records that `node` replied, under exactly this view, to a request sent at `sent_at`. `proof`
    /// returns the latest proof of the server that replied, or [`Instant::MAX`] if it needs none.
    #[inline]
    pub fn record(&self, node: NodeIndex, sent_at: Instant, proof: impl FnOnce() -> Instant) {
        if sent_at > self.seen_at(node) + MIN_UPDATE_INTERVAL {
            self.proven_at[node.get()].store(proof().as_nanos(), Ordering::Relaxed);
            // Whoever reads this time must also read its proof.
            self.seen_at[node.get()].fetch_max(sent_at.as_nanos(), Ordering::Release);
        }
    }

    /// Returns the time as of which the replies of `node` confirm the view.
    fn confirms_as_of(&self, node: NodeIndex) -> Instant {
        self.seen_at(node).min(self.proven_at(node))
    }

    /// Returns the proof that the server of `node` had at its latest reply.
    #[inline]
    pub fn proven_at(&self, node: NodeIndex) -> Instant {
        Instant::from_nanos(self.proven_at[node.get()].load(Ordering::Relaxed))
    }

    /// Returns the latest instant at which half of the nodes are known to have served `view`. It is
    /// computed again only if the last result is before `good_enough`.
    #[inline]
    fn confirmed_at(&self, view: &View, good_enough: Instant) -> Instant {
        let known = Instant::from_nanos(self.confirmed_at.load(Ordering::Relaxed));
        if known >= good_enough {
            return known;
        }
        let confirmed = view.confirmed_at(|node| self.confirms_as_of(node).as_nanos());
        self.confirmed_at.fetch_max(confirmed, Ordering::Relaxed);
        Instant::from_nanos(confirmed)
    }

    /// Returns the confirmation time for an operation that started at `t0`. A cached time is used
    /// if it satisfies G6, because a later one would not change the outcome.
    ///
    /// A single node confirms the view by its reply to the operation, so only its proof matters (Y2).
    #[inline]
    pub fn for_operation(&self, view: &View, t0: Instant) -> Instant {
        if view.len() == 1 {
            return confirmation(view, self.proven_at(NodeIndex::new(0)));
        }
        self.confirmed_at(view, t0 - view.view_lease() + Duration::from_nanos(1))
    }

    /// Returns true if half of the nodes have ever answered under `view`.
    pub fn was_ever_confirmed(&self, view: &View) -> bool {
        view.is_confirmed_by(|node| self.seen_at(node) > Instant::default())
    }

    /// Returns true if `node` has answered a request from about `since` or later.
    pub fn is_seen_since(&self, node: NodeIndex, since: Instant) -> bool {
        self.seen_at(node) + MIN_UPDATE_INTERVAL >= since
    }

    /// Returns the latest instant since which every node has answered under the view.
    pub fn all_seen_at(&self) -> Instant {
        let nodes = (0..self.seen_at.len()).map(|node| NodeIndex::new(node as u16));
        nodes
            .map(|node| self.seen_at(node))
            .min()
            .unwrap_or(Instant::MAX)
    }

    /// Returns the nodes outside `placement` to probe with STATUS for an operation started at `t0`
    /// (G3). The list is empty while half of the view lease remains, because ordinary replies
    /// usually renew the confirmation in time.
    #[inline]
    pub fn probes(&self, view: &View, placement: &Placement, t0: Instant) -> Vec<NodeIndex> {
        let fresh_since = t0 - view.view_lease() / 2;
        if self.confirmed_at(view, fresh_since) >= fresh_since {
            Vec::new()
        } else {
            self.unseen_since(fresh_since, placement)
        }
    }

    /// Returns the nodes outside `placement` that have not confirmed the view since `fresh_since`.
    #[cold]
    fn unseen_since(&self, fresh_since: Instant, placement: &Placement) -> Vec<NodeIndex> {
        let nodes = (0..self.seen_at.len()).map(|node| NodeIndex::new(node as u16));
        nodes
            .filter(|&node| placement.voter(node).is_none())
            .filter(|&node| self.confirms_as_of(node) < fresh_since)
            .collect()
    }

    /// Returns when `node` last replied under the view, or the clock's origin if it never did.
    #[inline]
    pub fn seen_at(&self, node: NodeIndex) -> Instant {
        Instant::from_nanos(self.seen_at[node.get()].load(Ordering::Acquire))
    }

    fn times(&self) -> impl Iterator<Item = u64> + '_ {
        let times = self.seen_at.iter().chain(&self.proven_at);
        times.map(|at| at.load(Ordering::Relaxed))
    }
}

impl Clone for Confirmations {
    fn clone(&self) -> Self {
        let copy = |at: &AtomicU64| AtomicU64::new(at.load(Ordering::Relaxed));
        Self {
            seen_at: self.seen_at.iter().map(copy).collect(),
            proven_at: self.proven_at.iter().map(copy).collect(),
            confirmed_at: copy(&self.confirmed_at),
        }
    }
}

impl PartialEq for Confirmations {
    fn eq(&self, other: &Self) -> bool {
        self.times().eq(other.times())
    }
}

impl Eq for Confirmations {}

impl Hash for Confirmations {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.times().for_each(|at| at.hash(state));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::lease::Key;
    use crate::membership::configuration::topology::Topology;

    const T0: Instant = Instant::from_nanos(1_000_000_000_000);

    /// Five nodes, three replicas a key.
    fn view() -> View {
        let names = ["a", "b", "c", "d", "e"];
        let nonces: BTreeMap<_, _> = names
            .iter()
            .map(|&name| (name.into(), format!("nonce of {name}").into()))
            .collect();
        View::stable(1, Topology::sample(&names, 3), &nonces).unwrap()
    }

    fn node(index: u16) -> NodeIndex {
        NodeIndex::new(index)
    }

    #[test]
    fn half_of_the_nodes_confirm_as_of_their_oldest_request() {
        let (view, seen) = (view(), Confirmations::new(5));
        let ms = Duration::from_millis;
        for (index, later) in [(0, 30), (1, 10)] {
            seen.record(node(index), T0 + ms(later), || Instant::MAX);
        }
        assert_eq!(seen.confirmed_at(&view, T0), Instant::default());
        seen.record(node(4), T0 + ms(20), || Instant::MAX);
        assert_eq!(seen.confirmed_at(&view, T0), T0 + ms(10));
        // An earlier result is enough.
        seen.record(node(2), T0 + ms(40), || Instant::MAX);
        assert_eq!(seen.confirmed_at(&view, T0), T0 + ms(10));
        assert_eq!(seen.confirmed_at(&view, T0 + ms(11)), T0 + ms(20));
        assert!(seen.all_seen_at() < T0);
        seen.record(node(3), T0, || Instant::MAX);
        assert!(seen.all_seen_at() >= T0);
    }

    #[test]
    fn nodes_are_probed_once_half_of_the_view_lease_is_over() {
        let (view, seen) = (view(), Confirmations::new(5));
        let placement = view.place(&Key::new("k").unwrap());
        let outside = (0..5)
            .map(node)
            .filter(|&node| placement.voter(node).is_none());
        let outside: Vec<NodeIndex> = outside.collect();
        assert_eq!(outside.len(), 2);
        assert_eq!(seen.probes(&view, &placement, T0), outside);
        (0..5).for_each(|index| seen.record(node(index), T0, || Instant::MAX));
        let half = T0 + view.view_lease() / 2;
        assert_eq!(seen.probes(&view, &placement, half), []);
        let later = half + MIN_UPDATE_INTERVAL;
        assert_eq!(seen.probes(&view, &placement, later), outside);
        seen.record(outside[0], later, || Instant::MAX);
        assert_eq!(seen.probes(&view, &placement, later), outside[1..]);
    }

    #[test]
    fn a_reply_confirms_only_as_of_its_servers_proof() {
        let (view, seen) = (view(), Confirmations::new(5));
        let placement = view.place(&Key::new("k").unwrap());
        let (later, latest) = (T0 + view.view_lease(), T0 + 2 * view.view_lease());
        (0..5).for_each(|index| seen.record(node(index), later, || T0));
        assert_eq!(seen.for_operation(&view, later), T0);
        assert!(seen.all_seen_at() >= later);
        assert_eq!(seen.probes(&view, &placement, later).len(), 2);
        (0..3).for_each(|index| seen.record(node(index), latest, || Instant::MAX));
        assert_eq!(seen.for_operation(&view, later), latest);
    }

    #[test]
    fn cached_results_do_not_affect_equality() {
        let (view, seen) = (view(), Confirmations::new(5));
        (0..5).for_each(|index| seen.record(node(index), T0, || Instant::MAX));
        let other = seen.clone();
        let _ = seen.confirmed_at(&view, T0);
        assert_eq!(seen, other);
        other.record(node(0), T0 + 2 * MIN_UPDATE_INTERVAL, || Instant::MAX);
        assert_ne!(seen, other);
    }
}
