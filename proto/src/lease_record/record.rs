//! Tracks one lease across view changes.
//!
//! # States
//!
//! A record has up to three kinds of position:
//!
//! - The **base** is the position of the grant or of the last successful extend.
//! - The **trial** is the position in a newer view where the lease is extended next. It becomes the
//!   base when that extend succeeds.
//! - **Former positions** are remembered for the longest TTL, so that a release also reaches their
//!   nodes (R1).
//!
//! # Invariants
//!
//! Replies can arrive after the lease has moved to a newer view. In any order of events:
//!
//! - The base's epoch never decreases, and the trial's epoch is higher than the base's.
//! - A reply from a node updates both the base and the trial, if they contain that node (X7).
//! - An extend never moves `valid_until` backward (X4).

use std::time::Duration;

use ringlock_ring::NodeIndex;

use crate::lease::{Fence, FenceBlock, Key, Token, Ttl};
use crate::lease_record::position::{Position, ViewHandle};
use crate::operation::extend::ExtendParams;
use crate::operation::known::Known;
use crate::quorum::{Placement, VoterSet};
use crate::time::Instant;

/// The fences, expiry and positions of one lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LeaseRecord<V> {
    fences: Option<FenceBlock>,
    valid_until: Instant,
    base: Position<V>,
    /// Boxed: most leases never leave their first view.
    later: Option<Box<MigrationState<V>>>,
}

/// The part of a record that exists once the lease has left its first view.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct MigrationState<V> {
    /// The position in a newer view than the base's.
    trial: Option<Position<V>>,
    /// Former positions, each with the time until which its nodes may have entries. A view change
    /// adds at most one, and removes those that have expired.
    left: Vec<FormerPosition<V>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct FormerPosition<V> {
    at: V,
    placement: Placement,
    until: Instant,
}

impl<V: ViewHandle + Clone> LeaseRecord<V> {
    /// Creates the record of a lease that is not yet granted. `placement` is the key's placement in
    /// `at`.
    pub fn new(at: V, placement: Placement) -> Self {
        Self {
            fences: None,
            valid_until: Instant::default(),
            base: Position::new(at, placement),
            later: None,
        }
    }

    /// Records the grant.
    pub fn granted(&mut self, fences: FenceBlock, valid_until: Instant, known: Known) {
        self.fences = Some(fences);
        self.valid_until = valid_until;
        self.base.known = self.base.known.union(known);
        self.base.establish();
    }

    /// Returns the current holder's fence, or `None` until the lease is granted.
    pub fn fence(&self) -> Option<Fence> {
        self.fences.map(FenceBlock::current)
    }

    /// Returns true if the lease has an unused fence for another caller.
    pub fn has_spare_fence(&self) -> bool {
        self.fences.is_some_and(|fences| fences.next().is_some())
    }

    /// Passes the lease to the next caller in this process without a request, and returns that
    /// caller's fence (I1).
    ///
    /// `lasts_until` is the expiry that the grant guarantees. The caller gets the lease until then
    /// if `keeps_alive` is set, and otherwise for `ttl`.
    ///
    /// Returns `None` if the lease must be released instead: it has no fence left, would not last
    /// for `ttl` (I2), or has moved to a newer view (I5).
    pub fn reuse(
        &mut self,
        lasts_until: Instant,
        (ttl, keeps_alive): (Ttl, bool),
        now: Instant,
    ) -> Option<Fence> {
        let fences = self.fences?.next()?;
        let end = ttl.valid_until(now);
        if self.has_moved() || end > lasts_until {
            return None;
        }
        self.fences = Some(fences);
        self.valid_until = if keeps_alive { lasts_until } else { end };
        Some(fences.current())
    }

    /// Returns the time at which the lease expires unless it is extended.
    pub fn valid_until(&self) -> Instant {
        self.valid_until
    }

    /// Returns the position of the grant or of the last successful extend.
    pub fn base(&self) -> &Position<V> {
        &self.base
    }

    /// Returns true if the lease has moved on from the view of its grant.
    pub fn has_moved(&self) -> bool {
        self.later.is_some()
    }

    /// Returns the position at which to extend the lease.
    pub fn newest(&self) -> &Position<V> {
        let trial = self.later.as_ref().and_then(|later| later.trial.as_ref());
        trial.unwrap_or(&self.base)
    }

    /// Moves the lease to the view `to`, if that view is newer.
    pub fn move_to(&mut self, to: V, key: &Key, now: Instant) {
        if to.view().id().epoch <= self.newest().at.view().id().epoch {
            return;
        }
        let mut carried = self.base.carry(to, key);
        let later = self.later.get_or_insert_default();
        later.left.retain(|left| left.until > now);
        // The replaced trial never succeeded, so it establishes no group. Its extends may still
        // have created entries, which must be released later (R1).
        if let Some(trial) = later.trial.take() {
            let here = |voters| trial.transfer(voters, &carried);
            carried.known = carried.known.union(trial.known.map(here));
            later.leave(&trial, carried.at.view().longest_ttl(), now);
        }
        later.trial = Some(carried);
    }

    /// Returns the parameters for an extend by `ttl` from `t0` at the newest position, or `None` if
    /// the lease is not granted.
    pub fn extend_params(
        &self,
        key: &Key,
        token: &Token,
        ttl: Ttl,
        t0: Instant,
    ) -> Option<ExtendParams> {
        let position = self.newest();
        let view = position.at.view();
        Some(ExtendParams {
            view: view.id(),
            counting: view.counting(position.placement.slot()),
            view_lease: view.view_lease(),
            key: key.clone(),
            token: token.clone(),
            fence: self.fences?.last(),
            ttl: ttl.at_most(view.max_ttl()),
            placement: position.placement,
            established: position.established.into(),
            known: position.known,
            valid_until: self.valid_until,
            t0,
        })
    }

    /// Records which voters of an operation's placement hold the entry and which do not. Returns
    /// true if this reveals a new entry that does not vouch yet.
    pub fn acknowledge(
        &mut self,
        at: &V,
        placement: &Placement,
        has: Known,
        lacks: VoterSet,
    ) -> bool {
        if has == Known::NONE && lacks.is_empty() {
            return false;
        }
        let before = self.unconfirmed();
        let id = at.view().id();
        let trial = self.later.as_mut().and_then(|later| later.trial.as_mut());
        // X7: apply replies from other views too. If a late LOST were ignored, the node would keep
        // vouching, and an entry recreated by a heal in flight would count as never missing.
        for position in std::iter::once(&mut self.base).chain(trial) {
            let (has, lacks) = if position.at.view().id() == id {
                (has, lacks)
            } else {
                let from = Position::new(at.clone(), *placement);
                let here = |voters| from.transfer(voters, position);
                (has.map(here), here(lacks))
            };
            position.known = position.known.minus(lacks).union(has);
        }
        !self.unconfirmed().minus(before).is_empty()
    }

    /// Returns true if every node of the newest position vouches, so that the lease survives the
    /// loss of any minority.
    pub fn is_vouched_by_all(&self) -> bool {
        let position = self.newest();
        let missing = position.placement.voters().minus(position.known.vouching);
        missing.is_empty()
    }

    /// Returns the voters that vouch in the view `at`. The set is empty if the lease has left that
    /// view.
    pub(crate) fn vouching_in(&self, at: &V) -> VoterSet {
        let mut positions = [&self.base, self.newest()].into_iter();
        let position = positions.find(|position| position.at.view().id() == at.view().id());
        position.map_or(VoterSet::NONE, |position| position.known.vouching)
    }

    /// Returns the voters of the newest position that have an entry but do not vouch yet. An extend
    /// that starts now can make them vouch (X2).
    fn unconfirmed(&self) -> VoterSet {
        let known = self.newest().known;
        known.seen.minus(known.vouching)
    }

    /// Records that an extend under `at` has succeeded: the lease is valid until
    /// `until`.
    pub fn extended(&mut self, at: &V, placement: &Placement, until: Instant, now: Instant) {
        self.valid_until = self.valid_until.max(until);
        if at.view().id().epoch <= self.base.at.view().id().epoch {
            return;
        }
        let later = self.later.get_or_insert_default();
        let (mut succeeded, trial) = match later.trial.take() {
            Some(trial) if trial.at.view().id() == at.view().id() => (trial, None),
            // X7: the lease moved to a newer view while the extend was in flight. The success still
            // counts, because it may be the only one that established the new group.
            trial => {
                let mut succeeded = Position::new(at.clone(), *placement);
                let known =
                    |from: &Position<V>| from.known.map(|voters| from.transfer(voters, &succeeded));
                succeeded.known = trial
                    .as_ref()
                    .map(known)
                    .unwrap_or_default()
                    .union(known(&self.base));
                (succeeded, trial)
            }
        };
        succeeded.establish();
        later.trial = trial.map(|trial| Position {
            established: succeeded.established_groups_in(&trial),
            ..trial
        });
        later.leave(&self.base, at.view().longest_ttl(), now);
        self.base = succeeded;
    }

    /// Returns the distinct nodes outside the base's placement that may have an entry (R1).
    /// `connection` must return equal values if two views reach a node through the same connection.
    pub fn other_nodes_with_entries<C: PartialEq>(
        &self,
        now: Instant,
        connection: impl Fn(&V, NodeIndex) -> C,
    ) -> Vec<(V, NodeIndex)> {
        let mut elsewhere = Vec::new();
        if !self.has_moved() {
            return elsewhere;
        }
        let here = self.base.placement.nodes().iter();
        let mut known: Vec<C> = here.map(|&node| connection(&self.base.at, node)).collect();
        for (at, node) in self.entries(now) {
            let connection = connection(at, node);
            if !known.contains(&connection) {
                known.push(connection);
                elsewhere.push((at.clone(), node));
            }
        }
        elsewhere
    }

    /// Returns the nodes that may have an entry, once for each view that places the key on them.
    fn entries(&self, now: Instant) -> impl Iterator<Item = (&V, NodeIndex)> {
        let later = self.later.as_deref();
        let trial = later.and_then(|later| later.trial.as_ref());
        let left = later.into_iter().flat_map(|later| &later.left);
        std::iter::once(&self.base)
            .chain(trial)
            .map(|position| (&position.at, &position.placement))
            .chain(
                left.filter(move |left| left.until > now)
                    .map(|left| (&left.at, &left.placement)),
            )
            .flat_map(|(at, placement)| placement.nodes().iter().map(move |&node| (at, node)))
    }
}

impl<V> Default for MigrationState<V> {
    fn default() -> Self {
        Self {
            trial: None,
            left: Vec::new(),
        }
    }
}

impl<V: ViewHandle + Clone> MigrationState<V> {
    /// Records that the nodes of `position` may have entries for the longest TTL of its view, or
    /// for `longest_ttl`, that of the newer view, if this is longer.
    fn leave(&mut self, position: &Position<V>, longest_ttl: Duration, now: Instant) {
        let view = position.at.view();
        let until = now + view.longest_ttl().max(longest_ttl);
        let mut known = self.left.iter_mut();
        match known.find(|left| left.at.view().id() == view.id()) {
            Some(left) => left.until = left.until.max(until),
            None => self.left.push(FormerPosition {
                at: position.at.clone(),
                placement: position.placement,
                until,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::lease_record::samples::*;
    use crate::membership::configuration::view::View;
    use crate::time;

    const T0: Instant = Instant::from_nanos(1_000_000_000_000);
    const SECOND: Duration = Duration::from_secs(1);

    type Record = LeaseRecord<Arc<View>>;

    fn voters(position: &Position<Arc<View>>, names: &[&str]) -> VoterSet {
        let voter = |&name: &&str| {
            let node = position.at.index_of(name)?;
            position.placement.voter(node)
        };
        names.iter().filter_map(voter).collect()
    }

    fn names(position: &Position<Arc<View>>, voters: VoterSet) -> String {
        let name = |voter| &position.at.member(position.placement.node(voter)).name[..];
        let mut names: Vec<&str> = voters.iter().map(name).collect();
        names.sort_unstable();
        names.concat()
    }

    /// Returns a lease granted in `view`, with entries on the named nodes.
    fn granted(view: &Arc<View>, by: &[&str]) -> Record {
        let mut record = Record::new(Arc::clone(view), view.place(&key(0)));
        let known = Known::vouched(voters(record.base(), by));
        let fence = Fence::try_from(view.fences().floor + 1).unwrap();
        record.granted(FenceBlock::new(fence, 1).unwrap(), T0 + SECOND, known);
        record
    }

    /// Returns the names of the nodes that may have entries.
    fn entries(record: &Record, now: Instant) -> Vec<String> {
        let names = record.entries(now);
        let mut names: Vec<String> = names
            .map(|(view, node)| view.member(node).name.to_string())
            .collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    #[test]
    fn a_lease_is_handed_over_while_it_has_fences_and_time() {
        let (view, half) = (stable(&OLD), Ttl::new(SECOND / 2, SECOND).unwrap());
        let fence = |count| Fence::try_from(view.fences().floor + count).unwrap();
        let next = |record: &mut Record, keeps_alive, now| {
            record.reuse(T0 + SECOND, (half, keeps_alive), now)
        };
        let mut record = granted(&view, &OLD);
        assert_eq!(next(&mut record, false, T0), None, "it has one fence");
        let block = FenceBlock::new(fence(9), 4).unwrap();
        record.granted(block, T0 + SECOND, Known::NONE);
        assert_eq!(record.fence(), Some(fence(6)));
        let late = T0 + SECOND * 3 / 4;
        assert_eq!(next(&mut record, true, late), None);
        let now = T0 + SECOND / 4;
        assert_eq!(next(&mut record, false, now), Some(fence(7)));
        assert_eq!(record.fence(), Some(fence(7)));
        assert_eq!(record.valid_until(), time::valid_until(now, half.get()));
        assert_eq!(next(&mut record, true, now), Some(fence(8)));
        assert_eq!(record.valid_until(), T0 + SECOND);
        // Later leases of any holder get higher fences than the last.
        let token = Token::new(1, None);
        let params = record.extend_params(&key(0), &token, half, T0).unwrap();
        assert_eq!(params.fence, fence(9));
        record.move_to(stable_at(10, &OLD, &[]), &key(0), T0);
        assert_eq!(next(&mut record, true, now), None, "there is a newer view");
    }

    #[test]
    fn a_lease_without_a_grant_has_no_extend() {
        let view = stable(&OLD);
        let token = Token::new(1, None);
        let ttl = Ttl::new(SECOND, view.max_ttl()).unwrap();
        let record = Record::new(Arc::clone(&view), view.place(&key(0)));
        assert_eq!(record.extend_params(&key(0), &token, ttl, T0), None);
        let record = granted(&view, &OLD);
        let params = record.extend_params(&key(0), &token, ttl, T0).unwrap();
        assert_eq!((params.view, params.established), (view.id(), 1));
        assert_eq!(params.known, record.base().known);
        assert_eq!(params.valid_until, T0 + SECOND);
    }

    #[test]
    fn a_lease_moves_to_newer_views_only() {
        let (old, joint) = (stable(&OLD), stable_at(10, &OLD, &[]));
        let mut record = granted(&old, &OLD);
        record.move_to(Arc::clone(&old), &key(0), T0);
        assert!(!record.has_moved());
        record.move_to(Arc::clone(&joint), &key(0), T0);
        assert_eq!(record.newest().at, joint);
        assert_eq!(record.base().at, old, "not extended there yet");
        record.move_to(old, &key(0), T0);
        assert_eq!(record.newest().at, joint);
    }

    #[test]
    fn an_extend_in_a_newer_view_makes_it_the_base() {
        let (old, new) = (stable(&OLD), stable_at(10, &OLD, &[]));
        let mut record = granted(&old, &["b", "c"]);
        record.move_to(Arc::clone(&new), &key(0), T0);
        let position = record.newest().clone();
        assert_eq!(names(&position, position.known.vouching), "bc");
        let has = Known::vouched(voters(&position, &["d"]));
        record.acknowledge(&new, &position.placement, has, voters(&position, &["b"]));
        let until = T0 + 2 * SECOND;
        record.extended(&new, &position.placement, until, T0);
        assert_eq!((&record.base().at, record.valid_until()), (&new, until));
        assert_eq!(record.newest(), record.base());
        assert_eq!(names(record.base(), record.base().known.seen), "cd");
    }

    #[test]
    fn an_earlier_end_never_shortens_the_lease() {
        let view = stable(&OLD);
        let mut record = granted(&view, &OLD);
        let placement = record.base().placement;
        record.extended(&view, &placement, T0, T0);
        assert_eq!(record.valid_until(), T0 + SECOND);
    }

    #[test]
    fn an_answer_counts_in_every_view_that_has_the_node() {
        let (old, new) = (stable(&OLD), stable_at(10, &OLD, &[]));
        let mut record = granted(&old, &["b", "c"]);
        let before = record.base().clone();
        record.move_to(Arc::clone(&new), &key(0), T0);
        // A late answer to an extend in the old view: d has the entry, b lacks it.
        let has = Known {
            seen: voters(&before, &["d"]),
            vouching: VoterSet::NONE,
        };
        record.acknowledge(&old, &before.placement, has, voters(&before, &["b"]));
        for position in [record.base(), record.newest()] {
            assert_eq!(names(position, position.known.seen), "cd");
            assert_eq!(names(position, position.known.vouching), "c");
        }
        // A restart in between makes it another node.
        let restarted = stable_at(11, &OLD, &["d"]);
        record.move_to(restarted, &key(0), T0);
        assert_eq!(names(record.newest(), record.newest().known.seen), "c");
    }

    #[test]
    fn an_entry_that_does_not_vouch_yet_is_to_be_confirmed() {
        let (old, new) = (stable(&OLD), stable_at(10, &OLD, &["b"]));
        let mut record = granted(&old, &OLD);
        assert!(record.is_vouched_by_all());
        record.move_to(Arc::clone(&new), &key(0), T0);
        assert!(!record.is_vouched_by_all(), "b has no entry");
        let placement = record.newest().placement;
        let b = voters(record.newest(), &["b"]);
        let mut answered = |has| record.acknowledge(&new, &placement, has, VoterSet::NONE);
        let seen = Known {
            seen: b,
            vouching: VoterSet::NONE,
        };
        assert!(answered(seen));
        assert!(!answered(seen), "it is known");
        assert!(!answered(Known::vouched(b)));
        assert!(record.is_vouched_by_all());
    }

    /// The router has moved on to the last view of a change while an extend in the
    /// joint view was in flight.
    #[test]
    fn a_late_success_in_the_joint_view_counts() {
        let (old, joint) = (stable(&OLD), joint_at(10, &OLD, &NEW, &[]));
        let new = stable_at(11, &NEW, &[]);
        let mut record = granted(&old, &OLD);
        record.move_to(Arc::clone(&joint), &key(0), T0);
        let within = record.newest().clone();
        let has = Known::vouched(voters(&within, &ALL));
        record.acknowledge(&joint, &within.placement, has, VoterSet::NONE);
        record.move_to(Arc::clone(&new), &key(0), T0);
        assert_eq!(
            record.newest().established,
            0,
            "only the joint view leads there"
        );
        record.extended(&joint, &within.placement, T0 + SECOND, T0);
        assert_eq!((&record.base().at, &record.newest().at), (&joint, &new));
        assert_eq!(record.newest().established, 1);
        assert_eq!(names(record.newest(), record.newest().known.seen), "abc");
        // A success in the view before no longer changes anything.
        let placement = old.place(&key(0));
        record.extended(&old, &placement, T0 + SECOND, T0);
        assert_eq!(record.base().at, joint);
    }

    #[test]
    fn entries_are_released_wherever_they_may_be() {
        let (old, joint) = (stable(&OLD), joint_at(10, &OLD, &NEW, &[]));
        let new = stable_at(11, &NEW, &[]);
        let mut record = granted(&old, &OLD);
        assert_eq!(entries(&record, T0), OLD);
        record.move_to(Arc::clone(&joint), &key(0), T0);
        assert_eq!(entries(&record, T0), ALL);
        let placement = record.newest().placement;
        record.extended(&joint, &placement, T0 + SECOND, T0);
        record.move_to(Arc::clone(&new), &key(0), T0);
        let placement = record.newest().placement;
        record.extended(&new, &placement, T0 + SECOND, T0);
        let longest = joint.longest_ttl();
        assert_eq!(entries(&record, T0 + longest - SECOND), ALL);
        assert_eq!(
            entries(&record, T0 + longest),
            NEW,
            "the ttl has ended the others"
        );
    }
}
