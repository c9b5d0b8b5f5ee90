//! Views: numbered versions of the cluster's configuration, either stable or joint.

mod document;
mod successor;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use ringlock_ring::{NodeIndex, Ring};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use self::document::{ChangeRecord, Document, VersionHeader};
use crate::escape::for_display;
use crate::lease::{Counting, FenceRange, Key};
use crate::membership::configuration::numbering::Numbering;
use crate::membership::configuration::permit_limits::SortedLimits;
use crate::membership::configuration::topology::{
    Layout, Node, RingPosition, Topology, TopologyError,
};
use crate::node::message::{FenceCounterId, Nonce, ViewId};
use crate::quorum::{Placement, blocking_set_size, majority};

/// Minimum number of fence counters over which the keys of one replica count are
/// spread: two concurrent operations then rarely share one, and a quorum's
/// counters rarely differ. Costs a node some 60 bytes each.
const MIN_QUORUM_COUNTERS: usize = 4096;

/// The maximum number of arcs in a joint view's fence counter IDs. Rings of different formats share
/// no arcs, so a counter for every pair of arcs would be too many.
const MAX_JOINT_ARCS: u64 = 1 << 16;

/// The newest format version of the view document. Newer versions are rejected.
///
/// Each document uses the oldest version that can represent it, so that older routers can read it.
/// Version 2 adds semaphores and shared leases, version 3 `on_data_loss = "continue"`, version 4
/// automatic failover, and version 5 a stored range of fences.
pub const DOCUMENT_VERSION: u32 = 5;

/// A set of members, by name.
pub type Names = BTreeSet<String>;

/// The nonce of every member, by name.
pub type Nonces = BTreeMap<String, Nonce>;

/// A numbered version of a cluster's membership and settings. During a change it is a *joint* view,
/// which has both the old and the new topology.
#[derive(Clone)]
pub struct View {
    id: ViewId,
    fences: FenceRange,
    document: Arc<str>,
    members: Vec<Member>,
    layout: Layout,
    next: Option<Next>,
    plans_since: u32,
}

#[derive(Clone)]
struct Member {
    node: Node,
    nonce: Nonce,
}

/// The new topology of a joint view.
#[derive(Clone)]
struct Next {
    layout: Layout,
    /// The member index in the view of each node of the new topology.
    voters: Vec<NodeIndex>,
    since: u32,
}

impl View {
    /// Returns the view's id.
    pub fn id(&self) -> ViewId {
        self.id
    }

    /// Returns the cluster's name.
    pub fn cluster(&self) -> &str {
        &self.topology().cluster
    }

    /// Returns the current topology, which in a joint view is the old one.
    pub fn topology(&self) -> &Topology {
        &self.layout.topology
    }

    /// Returns the members whose keys an automatic failover has moved to their ring successors.
    pub fn out(&self) -> &BTreeSet<String> {
        &self.layout.out
    }

    /// Returns the new topology of a joint view. During an automatic failover it equals the old one.
    pub fn next(&self) -> Option<&Topology> {
        self.next.as_ref().map(|next| &next.layout.topology)
    }

    /// Returns the topology that remains once a change in progress has finished.
    #[doc(hidden)]
    pub fn target(&self) -> &Topology {
        self.next().unwrap_or(self.topology())
    }

    /// Returns the nodes of both topologies: those of the old one, then those that are
    /// only in the new one.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &Node> {
        self.members.iter().map(|member| &member.node)
    }
}

// Applications see this type in `ringlock::rebalancer`, and do not need these functions.
#[doc(hidden)]
impl View {
    /// Creates a stable view of `topology`, with one nonce per node.
    ///
    /// # Errors
    /// Returns [`TopologyError`] if the topology, epoch or nonces are invalid.
    pub fn stable(epoch: u32, topology: Topology, nonces: &Nonces) -> Result<Self, TopologyError> {
        Self::numbered(Numbering::of_epoch(epoch), topology, nonces)
    }

    /// Like [`Self::stable`], with a given range of fences.
    ///
    /// # Errors
    /// Returns [`TopologyError`] if the topology, numbering or nonces are invalid.
    pub fn numbered(
        numbering: Numbering,
        topology: Topology,
        nonces: &Nonces,
    ) -> Result<Self, TopologyError> {
        Self::write(Document::new(
            numbering,
            Cow::Owned(topology.canonical()),
            Cow::Borrowed(nonces),
        ))
    }

    /// Creates a joint view of two topologies. `since` is the first epoch of the joint phase, the
    /// uninterrupted sequence of joint views that lead to `to`.
    ///
    /// # Errors
    /// Returns [`TopologyError`] if a topology, an epoch or the nonces are invalid.
    pub fn joint(
        epoch: u32,
        from: Topology,
        to: Topology,
        since: u32,
        nonces: &Nonces,
    ) -> Result<Self, TopologyError> {
        let joint = Some(ChangeRecord {
            to: Cow::Owned(to.canonical()),
            since,
            out: Names::new(),
        });
        Self::write(Document {
            joint,
            ..Document::new(
                Numbering::of_epoch(epoch),
                Cow::Owned(from.canonical()),
                Cow::Borrowed(nonces),
            )
        })
    }

    fn write(mut parsed: Document<'_>) -> Result<Self, TopologyError> {
        let epoch = parsed.epoch;
        parsed.ringlock = parsed.form();
        let text: Arc<str> = serde_json::to_string(&parsed)
            .map_err(|error| damaged(ViewId { epoch, digest: 0 }, &error))?
            .into();
        let id = ViewId {
            epoch,
            digest: xxh3_128(text.as_bytes()),
        };
        Self::assemble(id, text, parsed)
    }

    /// Reads the document of view `id`.
    ///
    /// # Errors
    /// Returns [`TopologyError::Document`] if the document is malformed or does not match `id`, and
    /// other variants for an unsupported format version or an invalid topology.
    pub fn read(id: ViewId, text: &str) -> Result<Self, TopologyError> {
        if xxh3_128(text.as_bytes()) != id.digest {
            return Err(damaged(id, &"the digest differs"));
        }
        // Check the format version first, so that a newer version's fields are not reported as
        // corruption.
        let VersionHeader { ringlock: form } =
            serde_json::from_str(text).map_err(|error| damaged(id, &error))?;
        if !(1..=DOCUMENT_VERSION).contains(&form) {
            return Err(TopologyError::Form {
                view: id,
                form,
                known: DOCUMENT_VERSION,
            });
        }
        let parsed: Document<'_> =
            serde_json::from_str(text).map_err(|error| damaged(id, &error))?;
        if parsed.epoch != id.epoch {
            return Err(damaged(id, &format_args!("epoch {}", parsed.epoch)));
        }
        if form != parsed.form() {
            return Err(damaged(id, &format_args!("format version {form}")));
        }
        let next = parsed.joint.as_ref().map(|joint_phase| &joint_phase.to);
        for topology in std::iter::once(&parsed.stable).chain(next) {
            if Topology::clone(topology).canonical() != **topology {
                return Err(damaged(id, &"not in canonical order"));
            }
        }
        Self::assemble(id, text.into(), parsed)
    }

    fn assemble(
        id: ViewId,
        document: Arc<str>,
        parsed: Document<'_>,
    ) -> Result<Self, TopologyError> {
        let Some(fences) = parsed.valid_fences() else {
            return Err(damaged(id, &"its epoch or its fences are out of range"));
        };
        if !parsed.has_valid_failover() {
            return Err(damaged(id, &"its failover state does not fit its topology"));
        }
        let layout = Layout::new(parsed.stable.into_owned(), parsed.out)?;
        let mut nodes = layout.topology.nodes.clone();
        let next = match parsed.joint {
            Some(joint_phase) if (1..=id.epoch).contains(&joint_phase.since) => {
                let layout = Layout::new(joint_phase.to.into_owned(), joint_phase.out)?;
                let voters = layout
                    .topology
                    .nodes
                    .iter()
                    .map(|node| voter(&mut nodes, node));
                let voters = voters.collect();
                Some(Next {
                    layout,
                    voters,
                    since: joint_phase.since,
                })
            }
            Some(_) => {
                return Err(damaged(
                    id,
                    &"its joint phase starts at an epoch that is out of range",
                ));
            }
            None => None,
        };
        let nonces = parsed.nonces;
        let with_nonce = |node: Node| {
            let nonce = nonces.get(&node.name).map(Arc::clone)?;
            Some(Member { node, nonce })
        };
        let members: Option<Vec<Member>> = nodes.into_iter().map(with_nonce).collect();
        match members {
            Some(members) if members.len() == nonces.len() => Ok(Self {
                id,
                fences,
                document,
                members,
                layout,
                next,
                plans_since: parsed.plans_since.unwrap_or(id.epoch),
            }),
            _ => Err(damaged(id, &"not one nonce per node")),
        }
    }

    /// Returns the view's epoch and its range of fences.
    #[inline]
    pub fn numbering(&self) -> Numbering {
        Numbering {
            epoch: self.id.epoch,
            fences: self.fences,
        }
    }

    /// Returns the fences that the view may grant.
    #[inline]
    pub fn fences(&self) -> FenceRange {
        self.fences
    }

    /// Returns how the values of the fence counter `slot` map to fences.
    #[inline]
    pub fn counting(&self, slot: FenceCounterId) -> Counting {
        self.numbering().counting(slot)
    }

    /// Returns the view's canonical document.
    pub fn document(&self) -> &Arc<str> {
        &self.document
    }

    /// Returns the first epoch of the joint phase that leads to [`next`](Self::next), or the view's
    /// own epoch if the view is stable.
    pub fn since(&self) -> u32 {
        self.next.as_ref().map_or(self.id.epoch, |next| next.since)
    }

    /// Returns the members that are out once a change in progress has finished.
    pub fn target_out(&self) -> &Names {
        self.next
            .as_ref()
            .map_or(self.out(), |next| &next.layout.out)
    }

    /// Returns true if a change is in progress that only takes members out or returns them (K1).
    pub fn is_automatic_change(&self) -> bool {
        self.out() != self.target_out() && self.topology() == self.target()
    }

    /// Returns true if an automatic change is moving the keys of the member `name`.
    pub fn is_moving(&self, name: &str) -> bool {
        self.out().contains(name) != self.target_out().contains(name) && self.is_automatic_change()
    }

    /// Returns true if the member `name` is out, and no replica set needs it.
    pub fn has_no_keys_on(&self, name: &str) -> bool {
        let mut used = self.layout.tables().flat_map(|it| it.sets()).flatten();
        self.next.is_none()
            && self.out().contains(name)
            && used.all(|&node| self.member(node).name != name)
    }

    /// Returns the new topology of an operator's change.
    pub fn planned_next(&self) -> Option<&Topology> {
        self.next().filter(|_| !self.is_automatic_change())
    }

    /// Returns the first epoch whose plans are still valid (K10).
    pub fn plans_since(&self) -> u32 {
        self.plans_since
    }

    /// Returns the current topology and any next one, each with the members that are out.
    pub fn sides(&self) -> impl Iterator<Item = (&Topology, &Names)> {
        let next = self.next().map(|next| (next, self.target_out()));
        std::iter::once((self.topology(), self.out())).chain(next)
    }

    /// Returns the width of the ring that each node of the current topology owns now.
    pub fn shares(&self) -> Vec<u128> {
        let owners = self.ring().replica_sets(1);
        owners.map_or_else(
            |_| self.ring().shares(),
            |it| it.avoiding(self.out()).loads(),
        )
    }

    /// Returns the member at index `node`.
    pub fn member(&self, node: NodeIndex) -> &Node {
        &self.members[node.get()].node
    }

    /// Returns the index of the member with this name.
    pub fn index_of(&self, name: &str) -> Option<NodeIndex> {
        let position = self.members().position(|node| node.name == name);
        position.map(|index| NodeIndex::new(index as u16))
    }

    /// Returns the nonce under which `node` is a member.
    pub fn nonce(&self, node: NodeIndex) -> &Nonce {
        &self.members[node.get()].nonce
    }

    /// Returns the nonces of all members.
    pub fn nonces(&self) -> Nonces {
        let pair = |member: &Member| (member.node.name.clone(), Arc::clone(&member.nonce));
        self.members.iter().map(pair).collect()
    }

    /// Returns the index of every member.
    #[doc(hidden)]
    pub fn indices(&self) -> impl Iterator<Item = NodeIndex> + use<> {
        (0..self.len()).map(|node| NodeIndex::new(node as u16))
    }

    /// Returns the number of members.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Returns false, because a view always has members.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns the Paxos acceptors for the next view: the nodes of the current (old) topology (V1).
    pub fn acceptors(&self) -> impl ExactSizeIterator<Item = NodeIndex> {
        (0..self.layout.topology.nodes.len()).map(|index| NodeIndex::new(index as u16))
    }

    /// Returns true if `set_state` holds for a majority of the nodes of each topology.
    pub fn has_majority(&self, is_in: impl Fn(NodeIndex) -> bool) -> bool {
        let has_most = |group: &mut dyn Iterator<Item = NodeIndex>, n: usize| {
            group.filter(|&node| is_in(node)).count() >= majority(n)
        };
        has_most(&mut self.acceptors(), self.acceptors().len())
            && self
                .next
                .as_ref()
                .is_none_or(|next| has_most(&mut next.voters.iter().copied(), next.voters.len()))
    }

    /// Returns the latest time since which at least half of each topology's members were seen to
    /// serve the view. No majority can have left the view before then (G6). Times are in
    /// nanoseconds.
    pub fn confirmed_at(&self, seen_at: impl Fn(NodeIndex) -> u64) -> u64 {
        let enough_since = |seen: &mut Vec<u64>| {
            seen.sort_unstable_by(|a, b| b.cmp(a));
            seen[blocking_set_size(seen.len()) - 1]
        };
        let old = enough_since(&mut self.acceptors().map(&seen_at).collect());
        let new = self.next.as_ref().map(|next| {
            let mut seen = next.voters.iter().copied().map(&seen_at).collect();
            enough_since(&mut seen)
        });
        new.map_or(old, |new| new.min(old))
    }

    /// Returns true if the members for which `answers` is true can confirm the view.
    pub fn is_confirmed_by(&self, answers: impl Fn(NodeIndex) -> bool) -> bool {
        self.confirmed_at(|node| u64::from(answers(node))) > 0
    }

    /// Returns how many members of the larger topology are needed to confirm the view.
    pub fn confirming(&self) -> usize {
        let new = self.next.as_ref().map_or(0, |next| next.voters.len());
        blocking_set_size(self.acceptors().len().max(new))
    }

    /// Returns the size of a majority of the larger topology.
    pub fn majority(&self) -> usize {
        let new = self.next.as_ref().map_or(0, |next| next.voters.len());
        majority(self.acceptors().len().max(new))
    }

    /// Returns the maximum TTL that may be granted. A joint view uses the shorter of its two
    /// limits, so that a wait based on either topology covers every lease (V4).
    #[inline]
    pub fn max_ttl(&self) -> Duration {
        self.topology().max_ttl().min(self.target().max_ttl())
    }

    /// Returns true if shared leases are allowed. In a joint view, both topologies must allow them.
    pub fn has_shared_leases(&self) -> bool {
        self.topology().shared_leases && self.next().is_none_or(|next| next.shared_leases)
    }

    /// Returns how long a confirmation of the view is valid; in a joint view, the shorter of both
    /// values.
    #[inline]
    pub fn view_lease(&self) -> Duration {
        self.topology().view_lease().min(self.target().view_lease())
    }

    /// Returns true if any key has several replicas in either topology.
    pub fn has_quorums(&self) -> bool {
        self.topology().has_quorums() || self.next().is_some_and(Topology::has_quorums)
    }

    /// Returns the longest `max_ttl` of the view's topologies. Waits use it to cover earlier leases
    /// (V4).
    pub fn longest_ttl(&self) -> Duration {
        self.topology().max_ttl().max(self.target().max_ttl())
    }

    /// Returns the longest `view_lease` of the view's topologies. Waits use it to cover clients
    /// that rely on an earlier view (V4).
    pub fn longest_view_lease(&self) -> Duration {
        self.topology().view_lease().max(self.target().view_lease())
    }

    /// Returns the hash ring, which in a joint view is the old one.
    pub fn ring(&self) -> &Ring {
        &self.layout.ring
    }

    /// Returns the replica count of `key` in the current (old) topology, using the longest matching
    /// override.
    pub fn replicas(&self, key: &Key) -> usize {
        self.layout.position(key).replicas
    }

    /// Returns the number of permits of the semaphore `key`, or `None` if a topology does not
    /// define it.
    ///
    /// A joint view uses the lower number: removed permits are no longer granted, and added ones
    /// are not granted yet (Q1).
    pub fn permits(&self, key: &Key) -> Option<u16> {
        let permits = |it: &Topology| SortedLimits::presorted(&it.permits).permits_of(key.route());
        // `None` is less than any number.
        topologies(self).map(permits).min()?
    }

    /// Returns the nodes that hold `key`.
    pub fn place(&self, key: &Key) -> Placement {
        let position = self.layout.position(key);
        let set = self.layout.set(&position);
        match &self.next {
            None => Placement::stable(self.slot(&position), set),
            Some(next) => next.place(key, &position, set, self.parts()),
        }
    }

    fn slot(&self, position: &RingPosition) -> FenceCounterId {
        if position.replicas == 1 {
            return FenceCounterId::SINGLE;
        }
        FenceCounterId {
            replicas: position.replicas as u8,
            arc: position.segment.get() as u32,
            part: part_of(position.position, self.parts()),
        }
    }

    fn parts(&self) -> usize {
        MIN_QUORUM_COUNTERS.div_ceil(self.layout.ring.segments())
    }

    /// Returns true if the nodes that fail `is_reached` have no quorum for any key in the old
    /// topology (P4).
    pub fn is_cut_off(&self, is_reached: impl Fn(NodeIndex) -> bool) -> bool {
        let is_blocked = |set: &[NodeIndex]| {
            let unreached = set.iter().filter(|&&node| !is_reached(node)).count();
            unreached < majority(set.len())
        };
        self.layout.tables().all(|sets| sets.sets().all(is_blocked))
    }
}

impl Next {
    /// Returns the joint placement of `key`. A key whose single replica does not change keeps the
    /// shared single-replica counter. Other keys share a counter if they lie on the same arc in
    /// both rings, and so have the same replicas.
    fn place(
        &self,
        key: &Key,
        old: &RingPosition,
        old_set: &[NodeIndex],
        parts: usize,
    ) -> Placement {
        let new = self.layout.position(key);
        let voters: Vec<NodeIndex> = self
            .layout
            .set(&new)
            .iter()
            .map(|node| self.voters[node.get()])
            .collect();
        let slot = if old.replicas == 1 && voters == old_set {
            FenceCounterId::SINGLE
        } else {
            let mut pair = [0; 16];
            pair[..8].copy_from_slice(&(old.segment.get() as u64).to_le_bytes());
            pair[8..].copy_from_slice(&(new.segment.get() as u64).to_le_bytes());
            FenceCounterId {
                replicas: (old.replicas << 4 | new.replicas) as u8,
                arc: (xxh3_64(&pair) % MAX_JOINT_ARCS) as u32,
                part: part_of(old.position, parts),
            }
        };
        Placement::joint(slot, old_set, &voters)
    }
}

/// Returns the next topology of a joint `view`, and then the current one.
pub fn topologies(view: &View) -> impl Iterator<Item = &Topology> {
    view.next().into_iter().chain([view.topology()])
}

/// Inserts `node` into `nodes` and returns its index. A node that is in both topologies gets the
/// address from the new one.
fn voter(nodes: &mut Vec<Node>, node: &Node) -> NodeIndex {
    let found = nodes.iter().position(|other| other.name == node.name);
    let index = found.unwrap_or(nodes.len());
    match found {
        Some(index) => nodes[index] = node.clone(),
        None => nodes.push(node.clone()),
    }
    NodeIndex::new(index as u16)
}

/// Returns the part of an arc that `position` belongs to. Uses a multiplicative hash, because the
/// position's high bits have already selected the arc.
fn part_of(position: u64, parts: usize) -> u16 {
    let spread = position.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 40;
    (spread as usize % parts) as u16
}

/// The id identifies the whole view.
impl PartialEq for View {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl Eq for View {}

impl Hash for View {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.id.hash(state);
    }
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("View")
            .field("id", &self.id)
            .field("nodes", &self.len())
            .finish()
    }
}

/// Maximum length of an error detail about a document, which may quote it.
const MAX_DETAIL: usize = 300;

fn damaged(view: ViewId, detail: &dyn fmt::Display) -> TopologyError {
    TopologyError::Document {
        view,
        detail: for_display(detail.to_string().as_bytes(), MAX_DETAIL),
    }
}

#[cfg(test)]
mod tests {
    use ringlock_ring::RingError;

    use super::*;
    use crate::lease::Permit;
    use crate::membership::configuration::topology::{Override, PermitLimit};

    fn topology(nodes: &[&str], replicas: usize) -> Topology {
        Topology {
            overrides: vec![Override {
                prefix: "billing/".into(),
                replicas: 3,
            }],
            ..Topology::sample(nodes, replicas)
        }
    }

    fn nonces(nodes: &[&str]) -> Nonces {
        let nonce = |&name: &&str| (name.into(), format!("nonce of {name}").into());
        nodes.iter().map(nonce).collect()
    }

    fn stable(nodes: &[&str], replicas: usize) -> Result<View, TopologyError> {
        View::stable(1, topology(nodes, replicas), &nonces(nodes))
    }

    fn joint(old: &[&str], new: &[&str], replicas: usize) -> View {
        let all: Vec<&str> = old.iter().chain(new).copied().collect();
        let (from, to) = (topology(old, replicas), topology(new, replicas));
        View::joint(2, from, to, 2, &nonces(&all)).unwrap()
    }

    #[test]
    fn a_document_reads_back_as_its_view() {
        let view = stable(&["b", "a", "c"], 1).unwrap();
        let read = View::read(view.id(), view.document()).unwrap();
        assert_eq!((read.id(), read.document()), (view.id(), view.document()));
        assert_eq!(read.topology().nodes[0].name, "a");
        let tampered = view.document().replace("\"a\"", "\"z\"");
        assert!(matches!(
            View::read(view.id(), &tampered),
            Err(TopologyError::Document { .. })
        ));
    }

    #[test]
    fn the_order_of_nodes_changes_nothing() {
        let one = stable(&["a", "b", "c"], 1).unwrap();
        let other = stable(&["c", "a", "b"], 1).unwrap();
        assert_eq!(one.id(), other.id());
    }

    #[test]
    fn overrides_choose_the_replicas() {
        let view = stable(&["a", "b", "c"], 1).unwrap();
        let place = |key| view.place(&Key::new(key).unwrap());
        assert_eq!(place("orders/1").nodes().len(), 1);
        assert_eq!(place("orders/1").slot(), FenceCounterId::SINGLE);
        assert_eq!(place("billing/1").nodes().len(), 3);
    }

    #[test]
    fn bad_replica_counts_are_refused() {
        let build = |nodes: &[&str], replicas| stable(nodes, replicas).map(|_| ());
        let four = &["a", "b", "c", "d"];
        assert_eq!(
            build(four, 2),
            Err(TopologyError::EvenReplicas { replicas: 2 })
        );
        assert_eq!(
            build(four, 0),
            Err(TopologyError::EvenReplicas { replicas: 0 })
        );
        assert_eq!(
            build(four, 11),
            Err(TopologyError::TooManyReplicas { replicas: 11 })
        );
        assert!(matches!(build(four, 5), Err(TopologyError::Ring(_))));
        assert!(matches!(
            build(&[], 1),
            Err(TopologyError::Ring(RingError::NoMembers))
        ));
    }

    #[test]
    fn a_joint_view_reads_back_and_names_each_node_once() {
        let view = joint(&["b", "c", "d"], &["a", "b", "c"], 1);
        let read = View::read(view.id(), view.document()).unwrap();
        let names: Vec<&str> = read.members().map(|node| node.name.as_str()).collect();
        assert_eq!(names, ["b", "c", "d", "a"]);
        assert_eq!((read.since(), read.acceptors().len()), (2, 3));
        assert_eq!(read.next(), view.next());
        let key = Key::new("k").unwrap();
        assert_eq!(read.place(&key), view.place(&key));
    }

    #[test]
    fn a_joint_view_asks_the_sets_of_both_topologies() {
        let (old, new) = (["a", "b", "c", "d", "e"], ["a", "b", "c", "d", "f"]);
        for replicas in [1, 3, 5] {
            let names = |view: &View, nodes: &[NodeIndex]| -> Vec<String> {
                let name = |&node: &NodeIndex| view.member(node).name.clone();
                nodes.iter().map(name).collect()
            };
            let (before, after) = (stable(&old, replicas), stable(&new, replicas));
            let (before, after) = (before.unwrap(), after.unwrap());
            let view = joint(&old, &new, replicas);
            for key in 0..500 {
                let key = Key::new(format!("key-{key}")).unwrap();
                let joint = view.place(&key);
                let group = |voters: crate::quorum::VoterSet| {
                    let nodes: Vec<_> = voters.iter().map(|voter| joint.node(voter)).collect();
                    let mut names = names(&view, &nodes);
                    names.sort();
                    names
                };
                let sorted = |view: &View| {
                    let mut names = names(view, view.place(&key).nodes());
                    names.sort();
                    names
                };
                let mut sets = vec![sorted(&before), sorted(&after)];
                sets.dedup();
                let groups: Vec<_> = joint.groups().map(group).collect();
                assert_eq!(groups, sets, "{replicas} replicas of {key}");
                assert_eq!(
                    joint.nodes().len() == 1,
                    joint.slot() == FenceCounterId::SINGLE
                );
            }
        }
    }

    #[test]
    fn both_topologies_must_confirm_a_joint_view() {
        let view = joint(&["a", "b", "c"], &["c", "d", "e"], 1);
        let among = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(|&name| name.into()).collect();
            let view = view.clone();
            move |node| names.contains(&view.member(node).name)
        };
        assert!(view.has_majority(among(&["a", "c", "d"])));
        assert!(!view.has_majority(among(&["a", "b", "c"])));
        assert!(!view.has_majority(among(&["c", "d", "e"])));
        // a b c at 5 4 3, d e at 2 1: a majority of the new topology is known since 2.
        let seen = [5, 4, 3, 2, 1];
        assert_eq!(view.confirmed_at(|node| seen[node.get()]), 2);
    }

    #[test]
    fn a_joint_view_grants_the_shorter_ttl_and_waits_for_the_longer() {
        let names = ["a", "b", "c"];
        let mut longer = topology(&names, 1);
        longer.max_ttl_ms = 60_000;
        longer.view_lease_ms = 1_000;
        let joint = View::joint(2, topology(&names, 1), longer, 2, &nonces(&names)).unwrap();
        let secs = Duration::from_secs;
        assert_eq!((joint.max_ttl(), joint.longest_ttl()), (secs(30), secs(60)));
        assert_eq!(
            (joint.view_lease(), joint.longest_view_lease()),
            (secs(1), secs(10))
        );
    }

    #[test]
    fn a_joint_view_has_quorums_if_either_topology_does() {
        let names = ["a", "b", "c"];
        for (old, new) in [(1, 3), (3, 1)] {
            let (old, new) = (topology(&names, old), topology(&names, new));
            let joint = View::joint(2, old, new, 2, &nonces(&names)).unwrap();
            assert!(joint.has_quorums());
        }
    }

    #[test]
    fn a_joint_view_has_the_fewer_permits() {
        let names = ["a", "b", "c"];
        let with = |limits: &[(&str, u16)]| {
            let mut topology = topology(&names, 1);
            let limit = |&(prefix, permits): &(&str, u16)| PermitLimit {
                prefix: prefix.into(),
                permits,
            };
            topology.permits = limits.iter().map(limit).collect();
            topology
        };
        let of = |view: &View, key: &str| view.permits(&Key::new(key).unwrap());
        let (few, many) = (
            with(&[("a/", 2), ("a/b/", 9)]),
            with(&[("a/", 5), ("c/", 1)]),
        );
        let stable = View::stable(1, few.clone(), &nonces(&names)).unwrap();
        let found = ["a/x", "a/b/c", "c/x"].map(|key| of(&stable, key));
        assert_eq!(found, [Some(2), Some(9), None]);
        for (old, new) in [(few.clone(), many.clone()), (many, few)] {
            let joint = View::joint(2, old, new, 2, &nonces(&names)).unwrap();
            let found = ["a/x", "a/b/c", "c/x"].map(|key| of(&joint, key));
            assert_eq!(found, [Some(2), Some(5), None]);
        }
    }

    #[test]
    fn limits_of_permits_are_checked() {
        for (limits, is_valid) in [
            (&[("a/", 1), ("b/", 1024)][..], true),
            (&[("a/", 0)], false),
            (&[("a/", 1025)], false),
            (&[("", 1)], false),
            (&[("a/", 1), ("a/", 2)], false),
        ] {
            let mut topology = topology(&["a", "b", "c"], 1);
            topology.permits = limits
                .iter()
                .map(|&(prefix, permits)| PermitLimit {
                    prefix: prefix.into(),
                    permits,
                })
                .collect();
            let view = View::stable(1, topology, &nonces(&["a", "b", "c"]));
            assert_eq!(view.is_ok(), is_valid, "{limits:?}");
        }
    }

    #[test]
    fn permits_go_where_their_semaphore_goes() {
        let view = stable(&["a", "b", "c"], 1).unwrap();
        for key in 0..50 {
            let key = Key::new(format!("billing/{key}")).unwrap();
            let permit = key.permit(Permit::Number(7));
            assert_eq!(view.place(&permit), view.place(&key));
        }
    }

    #[test]
    fn a_key_is_cut_off_where_the_unreached_cannot_agree_on_it() {
        let is_cut_off = |replicas, reached: &[usize]| {
            let mut topology = topology(&["a", "b", "c", "d", "e"], replicas);
            topology.overrides.clear();
            let view = View::stable(1, topology, &nonces(&["a", "b", "c", "d", "e"])).unwrap();
            view.is_cut_off(|node| reached.contains(&node.get()))
        };
        assert!(is_cut_off(1, &[0, 1, 2, 3, 4]));
        assert!(!is_cut_off(1, &[0, 1, 2, 3]));
        assert!(is_cut_off(3, &[0, 1, 2, 3]));
        assert!(!is_cut_off(3, &[0, 1, 2]));
        assert!(is_cut_off(5, &[0, 1, 2]));
        assert!(!is_cut_off(5, &[0, 1]));
    }

    #[test]
    fn a_document_that_contradicts_itself_is_refused() {
        let view = joint(&["a", "b", "c"], &["a", "b", "d"], 1);
        for (part, other) in [
            ("\"since\":2", "\"since\":3"),
            ("\"since\":2", "\"since\":0"),
            ("\"epoch\":2", "\"epoch\":3"),
            ("nonces\":{\"a\"", "nonces\":{\"x\""),
            ("nonces\":{", "nonces\":{\"x\":\"y\","),
        ] {
            assert!(view.document().contains(part), "{part}");
            let text = view.document().replacen(part, other, 1);
            let id = ViewId {
                digest: xxh3_128(text.as_bytes()),
                ..view.id()
            };
            let refused = View::read(id, &text);
            assert!(
                matches!(refused, Err(TopologyError::Document { .. })),
                "{other}"
            );
        }
    }

    #[test]
    fn a_document_of_another_format_is_reported_by_its_format_version() {
        let view = stable(&["a", "b", "c"], 1).unwrap();
        for (part, other) in [
            ("\"ringlock\":1", "\"ringlock\":6"),
            ("\"ringlock\":1", "\"ringlock\":6,\"quorums\":{\"a\":[1]}"),
            ("{\"ringlock\":1", "{\"shards\":null,\"ringlock\":6"),
        ] {
            let text = view.document().replacen(part, other, 1);
            let id = ViewId {
                digest: xxh3_128(text.as_bytes()),
                ..view.id()
            };
            let refused = View::read(id, &text).unwrap_err();
            assert!(
                matches!(
                    refused,
                    TopologyError::Form {
                        form: 6,
                        known: DOCUMENT_VERSION,
                        ..
                    }
                ),
                "{refused}"
            );
            assert!(
                refused.to_string().contains("format version 6"),
                "{refused}"
            );
        }
    }

    #[test]
    fn a_view_of_format_5_stores_a_valid_range() {
        let names = ["a", "b", "c"];
        let view = View::stable(1 << 28, topology(&names, 1), &nonces(&names)).unwrap();
        let FenceRange { floor, size } = view.fences();
        let range = format!(r#""fences":{{"floor":{floor},"size":{size}}},"#);
        let start = format!(r#"{{"ringlock":5,"epoch":268435456,{range}"stable":"#);
        assert!(view.document().starts_with(&start), "{}", view.document());
        let read = |other: &str| {
            let text = view.document().replacen(&range, other, 1);
            let digest = xxh3_128(text.as_bytes());
            View::read(
                ViewId {
                    digest,
                    ..view.id()
                },
                &text,
            )
            .map(|it| it.fences())
        };
        assert_eq!(read(&range), Ok(view.fences()));
        for other in [
            "",
            r#""fences":{"floor":1,"size":0},"#,
            r#""fences":{"floor":1,"size":17592186044417},"#,
            r#""fences":{"floor":9223372036854775807,"size":2},"#,
        ] {
            assert!(read(other).is_err(), "{other}");
        }
    }

    /// Routers of earlier versions read what they can serve, and nothing else.
    #[test]
    fn a_document_has_the_oldest_format_that_can_express_it() {
        let names = ["a", "b", "c"];
        let topology = |shared_leases| Topology {
            shared_leases,
            ..topology(&names, 1)
        };
        let with_permits = Topology {
            permits: vec![PermitLimit {
                prefix: "a/".into(),
                permits: 2,
            }],
            ..topology(false)
        };
        let joint = |old, new| View::joint(2, topology(old), topology(new), 2, &nonces(&names));
        let stable = |is_on| View::stable(1, topology(is_on), &nonces(&names));
        for (view, form, is_on) in [
            (View::stable(1, with_permits, &nonces(&names)), 2, false),
            (stable(false), 1, false),
            (stable(true), 2, true),
            (joint(false, true), 2, false),
            (joint(true, false), 2, false),
            (joint(true, true), 2, true),
        ] {
            let view = view.unwrap();
            let start = format!("{{\"ringlock\":{form},");
            assert!(view.document().starts_with(&start), "{}", view.document());
            assert_eq!(view.has_shared_leases(), is_on);
            let read = View::read(view.id(), view.document()).unwrap();
            assert_eq!(
                (read.topology(), read.next()),
                (view.topology(), view.next())
            );
            // The same document is rejected under any other format version.
            let other = view.document().replacen(
                &start,
                &start.replace(&form.to_string(), &(3 - form).to_string()),
                1,
            );
            let id = ViewId {
                digest: xxh3_128(other.as_bytes()),
                ..view.id()
            };
            let refused = View::read(id, &other).unwrap_err();
            assert!(
                matches!(refused, TopologyError::Document { .. }),
                "{refused}"
            );
        }
    }

    #[test]
    fn unprintable_text_is_refused() {
        let with = |change: fn(&mut Topology)| {
            let mut topology = topology(&["a", "b", "c"], 1);
            change(&mut topology);
            let nonces = topology.nodes.iter();
            let nonces = nonces.map(|node| (node.name.clone(), "n".into())).collect();
            View::stable(1, topology, &nonces).unwrap_err()
        };
        let unfit: [fn(&mut Topology); 6] = [
            |topology| topology.nodes[0].name = "a\u{1b}[31m".into(),
            |topology| topology.nodes[0].name = "a".repeat(1000),
            |topology| topology.nodes[1].address = "redis://h\r\n".into(),
            |topology| topology.nodes[1].zone = Some("\u{9b}".into()),
            |topology| topology.cluster = "\0".into(),
            |topology| topology.nodes[2].host = Some("\t".into()),
        ];
        for change in unfit {
            let error = with(change);
            assert!(matches!(error, TopologyError::Text { .. }), "{error}");
            let message = error.to_string();
            assert!(message.len() < 700 && !message.contains(char::is_control));
        }
        let endless = with(|topology| topology.max_ttl_ms = u64::MAX);
        assert!(matches!(endless, TopologyError::Span { .. }), "{endless}");
    }
}
