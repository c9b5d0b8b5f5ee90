//! Replica sets: for every segment, the members that keep its keys.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use crate::error::RingError;
use crate::index::Segment;
use crate::member::NodeIndex;
use crate::ring::Ring;

/// The replica set of every segment of a ring: the owner and the members that follow it, under two
/// rules.
///
/// - Two members of a set never share a host.
/// - At most `n − q` members of a set, `q = ⌊n/2⌋ + 1`, share a zone: the loss of a whole zone
///   leaves a quorum. (A set of one survives no loss, and so has no such rule.)
///
/// A member that a rule excludes is skipped, and the walk continues clockwise; every set is full.
/// Members without the label are not limited by it. Cheap to clone.
#[derive(Clone)]
pub struct ReplicaSets {
    ring: Ring,
    replicas: usize,
    /// The set of segment `i` at `i * replicas`, the owner first.
    rows: Arc<[NodeIndex]>,
}

impl Ring {
    /// Returns the replica sets of `n` members for every segment, under the rules for hosts and
    /// zones.
    ///
    /// # Errors
    ///
    /// [`RingError::ReplicasZero`], [`RingError::NotEnoughMembers`], [`RingError::NotEnoughHosts`]
    /// or [`RingError::ZoneRule`] if the members cannot make such sets.
    pub fn replica_sets(&self, n: usize) -> Result<ReplicaSets, RingError> {
        ReplicaSets::new(self, n)
    }
}

impl ReplicaSets {
    pub(crate) fn new(ring: &Ring, replicas: usize) -> Result<Self, RingError> {
        let rules = Constraints::new(ring, replicas)?;
        let rows = if rules.is_unconstrained() {
            plain_rows(ring, replicas)
        } else {
            constrained_rows(ring, &rules)
        };
        Ok(Self {
            ring: ring.clone(),
            replicas,
            rows: rows.into(),
        })
    }

    /// Returns the sets in which the `avoided` members give way to their successors. They stay, last, in a
    /// set that the others cannot fill.
    #[doc(hidden)]
    #[must_use]
    pub fn avoiding(self, avoided: &BTreeSet<String>) -> Self {
        if avoided.is_empty() {
            return self;
        }
        let (rules, owners) = (
            Constraints::number(&self.ring, self.replicas),
            self.ring.owners(),
        );
        let is_avoided: Vec<_> = self
            .ring
            .members()
            .iter()
            .map(|it| avoided.contains(it.name()))
            .collect();
        let (mut rows, mut preferred) = (Vec::with_capacity(self.rows.len()), self.replicas);
        for i in 0..owners.len() {
            let (start, walk) = (rows.len(), owners[i..].iter().chain(&owners[..i]).copied());
            rules.fill(
                &mut rows,
                start,
                preferred,
                walk.clone().filter(|it| !is_avoided[it.get()]),
            );
            // Every walk finds the same number (see `Constraints::new`), so later ones can stop there.
            preferred = rows.len() - start;
            rules.fill(&mut rows, start, self.replicas, walk);
        }
        Self {
            rows: rows.into(),
            ..self
        }
    }

    /// Returns the ring.
    #[must_use]
    pub fn ring(&self) -> &Ring {
        &self.ring
    }

    /// Returns the number of members in each set.
    #[must_use]
    pub fn replicas(&self) -> usize {
        self.replicas
    }

    /// Returns the replica set of `key`, the owner first.
    #[inline]
    #[must_use]
    pub fn of(&self, key: &[u8]) -> &[NodeIndex] {
        self.of_segment(self.ring.segment(key))
    }

    /// Returns the replica set of each key in `segment`, the owner first.
    ///
    /// # Panics
    ///
    /// Panics if `segment` is out of range because it belongs to a larger ring.
    #[inline]
    #[must_use]
    pub fn of_segment(&self, segment: Segment) -> &[NodeIndex] {
        &self.rows[segment.get() * self.replicas..][..self.replicas]
    }

    /// Returns the replica set of every segment, in order; many are equal.
    pub fn sets(&self) -> impl ExactSizeIterator<Item = &[NodeIndex]> {
        self.rows.chunks_exact(self.replicas)
    }

    /// Returns the number of positions that each member replicates, in the order of
    /// [`Ring::members`]. The sum is `replicas · 2⁶⁴`.
    #[must_use]
    pub fn loads(&self) -> Vec<u128> {
        let mut loads = vec![0; self.ring.len()];
        for (segment, _, range) in self.ring.arcs() {
            self.of_segment(segment)
                .iter()
                .for_each(|member| loads[member.get()] += range.width());
        }
        loads
    }
}

impl fmt::Debug for ReplicaSets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicaSets")
            .field("ring", &self.ring)
            .field("replicas", &self.replicas)
            .finish()
    }
}

/// Builds the replica sets of a ring without host or zone constraints.
///
/// A point's set is its owner, followed by the next point's set without that owner. So one walk is
/// enough, followed by one step per point from last to first.
fn plain_rows(ring: &Ring, replicas: usize) -> Vec<NodeIndex> {
    let owners = ring.owners();
    let mut rows = vec![NodeIndex::new(0); owners.len() * replicas];
    let mut row: Vec<_> = ring
        .successors_of(ring.segment_at(0))
        .take(replicas)
        .collect();
    // The walk above is the row of segment 0, which follows the last segment.
    for (i, &owner) in owners.iter().enumerate().rev() {
        let displaced = row
            .iter()
            .position(|&member| member == owner)
            .unwrap_or(replicas - 1);
        row[..=displaced].rotate_right(1);
        row[0] = owner;
        rows[i * replicas..][..replicas].copy_from_slice(&row);
    }
    rows
}

/// Builds the replica sets under host and zone constraints, by walking clockwise from every point.
fn constrained_rows(ring: &Ring, rules: &Constraints) -> Vec<NodeIndex> {
    let owners = ring.owners();
    let mut rows = Vec::with_capacity(owners.len() * rules.replicas);
    for i in 0..owners.len() {
        let (start, walk) = (rows.len(), owners[i..].iter().chain(&owners[..i]).copied());
        rules.fill(&mut rows, start, rules.replicas, walk);
    }
    rows
}

/// The host and zone constraints for one ring and replica count.
struct Constraints {
    replicas: usize,
    /// How many members of a set may share a zone.
    zone_limit: usize,
    /// The host ID of each member. A member without a host label has a unique ID.
    hosts: Vec<usize>,
    /// The zone ID of each member.
    zones: Vec<Option<usize>>,
}

impl Constraints {
    /// Creates the constraints, and checks that a walk from any point can satisfy them.
    ///
    /// The ring builder ensures that each host lies in one zone, so the allowed sets form a laminar
    /// matroid: a greedy walk finds a set of maximum size wherever it starts. Only that size needs
    /// checking. Each zone contributes its hosts, up to the limit.
    fn new(ring: &Ring, replicas: usize) -> Result<Self, RingError> {
        if replicas == 0 {
            return Err(RingError::ReplicasZero);
        }
        if replicas > ring.len() {
            return Err(RingError::NotEnoughMembers {
                replicas,
                members: ring.len(),
            });
        }
        let rules = Self::number(ring, replicas);
        let hosts: BTreeMap<_, _> = rules.hosts.iter().zip(&rules.zones).collect();
        if replicas > hosts.len() {
            return Err(RingError::NotEnoughHosts {
                replicas,
                hosts: hosts.len(),
            });
        }
        let mut per_zone = BTreeMap::<_, usize>::new();
        hosts
            .values()
            .for_each(|zone| *per_zone.entry(*zone).or_default() += 1);
        let limit = rules.zone_limit;
        let reachable = match limit {
            // Two replicas tolerate no failure, so no member with a zone can be in a set, even as
            // the owner.
            0 if rules.zones.iter().any(Option::is_some) => 0,
            _ => per_zone
                .into_iter()
                .map(|(zone, hosts)| zone.map_or(hosts, |_| hosts.min(limit)))
                .sum(),
        };
        if reachable < replicas {
            return Err(RingError::ZoneRule {
                replicas,
                limit,
                reachable,
            });
        }
        Ok(rules)
    }

    fn number(ring: &Ring, replicas: usize) -> Self {
        let members = ring.members();
        let number_of = |names: BTreeSet<&str>| -> BTreeMap<String, usize> {
            names.into_iter().map(str::to_owned).zip(0..).collect()
        };
        let hosts = number_of(members.iter().filter_map(|member| member.host()).collect());
        let zones = number_of(members.iter().filter_map(|member| member.zone()).collect());
        let quorum = replicas / 2 + 1;
        Self {
            replicas,
            zone_limit: if replicas == 1 { 1 } else { replicas - quorum },
            hosts: members
                .iter()
                .enumerate()
                .map(|(i, member)| member.host().map_or(hosts.len() + i, |host| hosts[host]))
                .collect(),
            zones: members
                .iter()
                .map(|member| member.zone().map(|zone| zones[zone]))
                .collect(),
        }
    }

    /// Returns true if no member carries a label that could exclude it.
    fn is_unconstrained(&self) -> bool {
        let distinct: BTreeSet<_> = self.hosts.iter().collect();
        distinct.len() == self.hosts.len() && self.zones.iter().all(Option::is_none)
    }

    /// Adds members of `walk` to the set at `rows[start..]`, until it has `size` of them.
    fn fill(
        &self,
        rows: &mut Vec<NodeIndex>,
        start: usize,
        size: usize,
        mut walk: impl Iterator<Item = NodeIndex>,
    ) {
        while rows.len() < start + size
            && let Some(member) = walk.next()
        {
            if self.admit(&rows[start..], member) {
                rows.push(member);
            }
        }
    }

    /// Returns true if `member` may join `set`. The host check also rejects duplicates.
    fn admit(&self, set: &[NodeIndex], member: NodeIndex) -> bool {
        let host = self.hosts[member.get()];
        let zone = self.zones[member.get()];
        let in_zone = || {
            set.iter()
                .filter(|other| self.zones[other.get()] == zone)
                .count()
        };
        set.iter().all(|other| self.hosts[other.get()] != host)
            && (zone.is_none() || in_zone() < self.zone_limit)
    }
}
