//! Extends a lease: raises the TTL of its entries, then creates the missing ones (*healing*).
//!
//! A replica group is *established* if it took part in the lease's grant or last successful extend.
//! A node *vouches* for the lease if it proves that no other client has held the key through it
//! since the grant (see [`Known`]).
//!
//! # States
//!
//! An [`Extend`] is in one of three stages:
//!
//! - `Open`: EXTEND goes to the established groups and creates nothing (X1). Once a majority of
//!   each has kept the entry and vouches, a second EXTEND creates the entry where it is missing,
//!   including in the new group of a joint view.
//! - `Over`: the extend has succeeded (X4), or has failed and left the lease unchanged (X5). Late
//!   replies are still recorded and can still trigger healing.
//! - `Lost`: the entry is missing or belongs to another client on so many nodes of an established
//!   group that no majority remains. The lease ends immediately (X6).
//!
//! # Invariants
//!
//! An extend never shortens a lease, and never undoes a forced release (B14). An operator
//! force-releases a lease by deleting its entries node by node. If an extend simply recreated them,
//! the next extend would find them and revive the lease under its old fence, possibly after another
//! client has held the key. Therefore:
//!
//! - No entry is created before a majority has kept the entry and vouches.
//! - An entry that was just created or first seen does not vouch. It vouches once an extend that
//!   began later finds it alongside a vouching majority (X2). That majority proves that no other
//!   client held the key up to the start of that extend, when the entry already existed.
//!
//! The new group of a joint view is an exception, because its entries are newly created (X3). Its
//! nodes vouch as soon as the extend succeeds, including those that reply later; otherwise losing
//! one of them would end the lease. This assumes that the following do not all happen: an operator
//! force-releases the lease during this extend (up to its last reply), another client acquires and
//! releases the key in the same interval, and the joint phase ends before the next extend.

use std::time::Duration;

use crate::lease::{Counting, Fence, Key, Token, Ttl};
use crate::node::message::{Answer, IfMissing, NodeError, NodeErrorKind, Reply, Request, ViewId};
use crate::operation::known::Known;
use crate::operation::machine::{Effects, Event, Machine, Refusal, Step};
use crate::quorum::{Placement, Voter, VoterSet};
use crate::time::{Instant, valid_until};
use ringlock_ring::NodeIndex;

const UNPROVEN: &str =
    "has the lease, but cannot prove that no other client held the key since the grant";
const NOT_CARRIED_OVER: &str =
    "has the lease, but the key has moved to other nodes since the lease was last extended";

/// The input of an extend.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ExtendParams {
    /// The view that chose the placement.
    pub view: ViewId,
    /// How the values of the key's fence counter map to fences in that view.
    pub counting: Counting,
    /// How long a confirmation of the view is valid.
    pub view_lease: Duration,
    /// The locked key.
    pub key: Key,
    /// The lease's token.
    pub token: Token,
    /// The lease's highest fence.
    pub fence: Fence,
    /// The new TTL of the entries.
    pub ttl: Ttl,
    /// The replica groups that must each reach a quorum.
    pub placement: Placement,
    /// The number of leading groups of the placement that took part in the lease's last success. If
    /// zero, the lease cannot be extended.
    pub established: usize,
    /// The known state of the entries before `t0`.
    pub known: Known,
    /// The lease's expiry if this extend fails.
    pub valid_until: Instant,
    /// The start time, read once before any request is sent.
    pub t0: Instant,
}

/// The outcome of an extend.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ExtendOutcome {
    /// The lease is valid until this instant.
    Extended(Instant),
    /// The extend failed, and the lease keeps its previous expiry. The caller may retry.
    Unchanged {
        /// The number of nodes that count toward a quorum, in the group that has the fewest.
        kept: usize,
        /// Why the other nodes do not count, as far as they have answered.
        refusals: Vec<(NodeIndex, Refusal)>,
    },
    /// The entry is gone, or another client's, on so many nodes that the lease
    /// cannot be recovered.
    Lost {
        /// The nodes' replies: `Gone` for a missing entry, `Busy` for another client's.
        refusals: Vec<(NodeIndex, Refusal)>,
    },
}

/// The state machine of one extend.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Extend {
    params: ExtendParams,
    stage: Stage,
    /// Voters that vouch: those of `params`, and those whose answers to earlier operations
    /// have arrived since.
    vouching: VoterSet,
    /// Whether a vouching majority kept the entry before the lease expired (B14, X8). Never reset.
    is_vouched_for: bool,
    kept: VoterSet,
    made: VoterSet,
    absent: VoterSet,
    foreign: VoterSet,
    failed: VoterSet,
    /// The voters that were asked to create the entry. `heal_failed` is the subset that failed to.
    heal_requested: VoterSet,
    heal_failed: VoterSet,
    /// Voters that vouch because of this extend.
    promoted: VoterSet,
    /// Whether the lease was extended.
    has_succeeded: bool,
    probes_out: usize,
    refusals: Vec<(NodeIndex, Refusal)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    Open,
    /// The lease is valid until this instant; absent entries are still healed.
    Over(Instant),
    Lost,
}

/// What one answer shows about its node's entry.
#[derive(Default)]
struct EntryState {
    has: VoterSet,
    lacks: VoterSet,
}

type ExtendEffects = Effects<ExtendOutcome>;

impl Extend {
    /// Creates an extend that has not started.
    pub fn new(params: ExtendParams) -> Self {
        Self {
            vouching: params.known.vouching,
            params,
            stage: Stage::Open,
            is_vouched_for: false,
            kept: VoterSet::NONE,
            made: VoterSet::NONE,
            absent: VoterSet::NONE,
            foreign: VoterSet::NONE,
            failed: VoterSet::NONE,
            heal_requested: VoterSet::NONE,
            heal_failed: VoterSet::NONE,
            promoted: VoterSet::NONE,
            has_succeeded: false,
            probes_out: 0,
            refusals: Vec::new(),
        }
    }

    /// Returns the extend's parameters.
    pub fn params(&self) -> &ExtendParams {
        &self.params
    }

    /// Records voters that are known to vouch by now (X11). A grant is decided by the first
    /// majority, so the last node's answer often arrives after the extend has begun.
    ///
    /// `seen` is not updated: an entry must have been seen before the extend began (X2).
    pub(crate) fn add_vouching(&mut self, voters: VoterSet) {
        self.vouching = self.vouching.union(voters);
    }

    /// Returns the groups that took part in the lease's last success.
    fn established(&self) -> impl Iterator<Item = VoterSet> + '_ {
        self.params.placement.groups().take(self.params.established)
    }

    /// Returns the voters that receive the first EXTEND. A lease without an established group
    /// cannot be extended, but its remaining entries are still refreshed.
    fn asked(&self) -> VoterSet {
        if self.params.established == 0 {
            return self.params.placement.voters();
        }
        self.established().fold(VoterSet::NONE, VoterSet::union)
    }

    fn record_reply(&mut self, from: NodeIndex, step: Step, answer: Answer) -> EntryState {
        let voter = self
            .params
            .placement
            .voter(from)
            .filter(|_| step != Step::Probe);
        let Some(here) = voter.map(|voter| VoterSet::NONE.with(voter)) else {
            self.probes_out = self.probes_out.saturating_sub(1);
            return EntryState::default();
        };
        let (has, lacks) = match &answer {
            Ok(Reply::Kept { .. } | Reply::Made { .. }) => (here, VoterSet::NONE),
            Ok(Reply::Lost(_)) => (VoterSet::NONE, here),
            _ => (VoterSet::NONE, VoterSet::NONE),
        };
        let tally = match (step, &answer) {
            // KEPT in reply to a heal counts as created: another request may have just created the
            // entry, so it does not prove that the lease was held throughout.
            (Step::Heal, Ok(Reply::Kept { .. } | Reply::Made { .. })) => &mut self.made,
            (Step::Heal, _) => &mut self.heal_failed,
            (_, Ok(Reply::Kept { .. })) => &mut self.kept,
            (_, Ok(Reply::Made { .. })) => &mut self.made,
            (_, Ok(Reply::Lost(None))) => &mut self.absent,
            (_, Ok(Reply::Lost(Some(_)))) => &mut self.foreign,
            _ => &mut self.failed,
        };
        *tally = tally.union(here);
        if has.is_empty() {
            self.refusals.push((from, Refusal::from_answer(answer)));
        }
        EntryState { has, lacks }
    }

    /// Records which voters now vouch, and requests the creation of missing entries. Also runs for
    /// replies that arrive after the outcome.
    fn heal(&mut self, now: Instant, effects: &mut ExtendEffects) {
        let valid_until = match self.stage {
            Stage::Open => self.params.valid_until,
            Stage::Over(until) => until,
            Stage::Lost => return,
        };
        self.is_vouched_for |= now < self.params.valid_until && self.is_continuous();
        // B14: without a vouching majority, a missing entry may be the result of a forced release.
        if !self.is_vouched_for {
            return;
        }
        // X2: only entries seen before this extend began start to vouch. A newer entry could have
        // been created after the majority replied and another client held the key.
        let promoted = self.kept.intersection(self.params.known.seen);
        effects.vouching = promoted.minus(self.promoted);
        self.promoted = promoted;
        // An entry created for an expired lease would only block the key.
        if now < valid_until {
            let unasked = self.params.placement.voters().minus(self.asked());
            let due = self.absent.union(unasked).minus(self.heal_requested);
            self.heal_requested = self.heal_requested.union(due);
            effects.send = (!due.is_empty()).then_some((Step::Heal, due));
        }
    }

    fn decide(&mut self, now: Instant, confirmed_at: Instant, effects: &mut ExtendEffects) {
        let ExtendParams { placement, t0, .. } = self.params;
        if self.is_lost() {
            self.stage = Stage::Lost;
            let refusals = std::mem::take(&mut self.refusals);
            effects.outcome = Some(ExtendOutcome::Lost { refusals });
            return;
        }
        // X4: an expired lease stays expired, because its holder may already have been told (R3).
        // The view must be confirmed as for a grant, or the key may have moved to other nodes (G6).
        let is_in_time = now < self.params.valid_until;
        let is_confirmed = t0 < confirmed_at + self.params.view_lease;
        let has_quorum = self.is_vouched_for && placement.has_quorum(self.kept.union(self.made));
        if is_in_time && is_confirmed && has_quorum {
            let until = valid_until(t0, self.params.ttl.get()).max(self.params.valid_until);
            self.stage = Stage::Over(until);
            self.has_succeeded = true;
            effects.vouching = effects.vouching.union(self.newly_established());
            effects.outcome = Some(ExtendOutcome::Extended(until));
            return;
        }
        let is_answered = self.unanswered().is_empty();
        // Pending probes are worth waiting for only if the view confirmation is all that is
        // missing.
        let is_over = is_answered && (self.probes_out == 0 || !has_quorum);
        if is_over || !is_in_time {
            self.stage = Stage::Over(self.params.valid_until);
            effects.outcome = Some(self.unchanged());
        }
    }

    /// Returns the outcome of a failure. A node that has the entry and does not vouch is
    /// reported as a cause, and not as a vote.
    fn unchanged(&mut self) -> ExtendOutcome {
        let placement = &self.params.placement;
        let with_entry = self.kept.union(self.made);
        let (counted, groups) = if self.is_vouched_for {
            (with_entry, usize::MAX)
        } else {
            let vouching = self.kept.intersection(self.vouching);
            (vouching, self.params.established)
        };
        let votes = |group: VoterSet| counted.intersection(group).len();
        let kept = placement.groups().take(groups).map(votes).min();
        let (counted, reason) = match kept {
            Some(_) => (counted, UNPROVEN),
            None => (VoterSet::NONE, NOT_CARRIED_OVER),
        };
        let mut refusals = std::mem::take(&mut self.refusals);
        refusals.extend(with_entry.minus(counted).iter().map(|voter| {
            let error = NodeError::new(NodeErrorKind::NotReady, reason);
            (placement.node(voter), Refusal::from_answer(Err(error)))
        }));
        let kept = kept.unwrap_or(0);
        ExtendOutcome::Unchanged { kept, refusals }
    }

    /// Returns true if a majority of every established group vouches that the entry was never
    /// missing.
    ///
    /// In a joint view, a majority of the old group is enough once all nodes have replied and the
    /// new group may still have the entry (X8): no other client can acquire the key without the old
    /// group. Otherwise losing one node would end a lease for which the rest of the new group does
    /// not vouch yet.
    fn is_continuous(&self) -> bool {
        let vouching = self.kept.intersection(self.vouching);
        let mut vouched = self
            .established()
            .map(|group| vouching.has_majority_of(group));
        let is_first_vouched = vouched.next().unwrap_or(false);
        let is_decided = || self.unanswered().is_empty() && !self.is_lost();
        is_first_vouched && (vouched.all(|is_vouched| is_vouched) || is_decided())
    }

    /// Returns true if no vouching majority was found, and some established group no longer has a
    /// majority that may hold the entry (X6).
    fn is_lost(&self) -> bool {
        let gone = self.absent.union(self.foreign);
        let is_blocked = |group: VoterSet| !group.minus(gone).has_majority_of(group);
        !self.is_vouched_for && self.established().any(is_blocked)
    }

    /// Returns the voters that hold the entry in the groups that this extend establishes.
    fn newly_established(&self) -> VoterSet {
        self.added().intersection(self.kept.union(self.made))
    }

    /// Returns the voters of the groups that the lease is being carried over to.
    fn added(&self) -> VoterSet {
        let groups = self.params.placement.groups().skip(self.params.established);
        groups.fold(VoterSet::NONE, VoterSet::union)
    }

    fn unanswered(&self) -> VoterSet {
        let reported = self.kept.union(self.made).union(self.failed);
        let reported = reported.union(self.absent).union(self.foreign);
        let kept = self.asked().minus(reported);
        kept.union(self.heal_requested.minus(self.made).minus(self.heal_failed))
    }
}

impl Machine for Extend {
    type Outcome = ExtendOutcome;

    fn on(&mut self, now: Instant, confirmed_at: Instant, event: Event) -> ExtendEffects {
        match event {
            Event::Start { probes } => {
                self.probes_out = probes.len();
                let send = Some((Step::Main, self.asked()));
                Effects {
                    send,
                    probe: probes,
                    ..Effects::default()
                }
            }
            Event::Answered { from, step, answer } => {
                let EntryState { has, lacks } = self.record_reply(from, step, answer);
                let mut effects = Effects {
                    acknowledged: has,
                    missing: lacks,
                    ..Effects::default()
                };
                self.heal(now, &mut effects);
                // X3: late replies from the new group vouch too, so that the lease does not depend
                // on a bare majority of that group.
                if self.has_succeeded {
                    let late = self.added().intersection(has);
                    effects.vouching = effects.vouching.union(late);
                }
                if self.stage == Stage::Open {
                    self.decide(now, confirmed_at, &mut effects);
                }
                effects
            }
            // An abandoned extend needs no cleanup: the lease's holder releases the entries.
            Event::Abandoned => Effects::default(),
        }
    }

    fn request(&self, step: Step, _: Voter) -> Request {
        let ExtendParams {
            view,
            key,
            token,
            fence,
            ttl,
            placement,
            ..
        } = &self.params;
        Request::Extend {
            view: *view,
            key: key.clone(),
            token: token.clone(),
            ttl: *ttl,
            slot: placement.slot(),
            // X1: the floor keeps later fences above this lease's block. Counters restart in each
            // view (O6), so a fence from another view is not a floor.
            floor: self.params.counting.counter(*fence),
            if_missing: if step == Step::Heal {
                IfMissing::Recreate
            } else {
                IfMissing::Report
            },
        }
    }

    fn placement(&self) -> &Placement {
        &self.params.placement
    }

    fn started_at(&self) -> Instant {
        self.params.t0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::message::{CurrentHolder, FenceCounterId, NodeError, NodeErrorKind};

    const VIEW: ViewId = ViewId {
        epoch: 3,
        digest: 33,
    };
    const TTL: Duration = Duration::from_secs(10);
    /// The lease was granted at 100 s, for 10 s; its extend starts at 105 s.
    const T0: Instant = Instant::from_nanos(105_000_000_000);
    const OLD_END: Instant = Instant::from_nanos(109_898_000_000);

    fn nodes(indices: &[u16]) -> Vec<NodeIndex> {
        indices.iter().copied().map(NodeIndex::new).collect()
    }

    fn group(n: u16) -> Placement {
        Placement::stable(FenceCounterId::SINGLE, &nodes(&(0..n).collect::<Vec<_>>()))
    }

    fn voters(placement: &Placement, of: &[u16]) -> VoterSet {
        nodes(of)
            .into_iter()
            .filter_map(|node| placement.voter(node))
            .collect()
    }

    /// Returns the parameters for a lease that these nodes vouch for.
    fn params(placement: Placement, acknowledged: &[u16]) -> ExtendParams {
        ExtendParams {
            view: VIEW,
            view_lease: Duration::from_secs(5),
            key: Key::new("k").unwrap(),
            token: Token::new(7, None),
            counting: Counting::SAMPLE,
            fence: Counting::SAMPLE.fence(12),
            ttl: Ttl::new(TTL, TTL).unwrap(),
            placement,
            established: 1,
            known: Known::vouched(voters(&placement, acknowledged)),
            valid_until: OLD_END,
            t0: T0,
        }
    }

    struct Script {
        renewal: Extend,
        now: Instant,
        confirmed_at: Instant,
    }

    impl Script {
        fn on(params: ExtendParams) -> Self {
            Self::probing(params, T0, &[])
        }

        fn probing(params: ExtendParams, confirmed_at: Instant, probes: &[u16]) -> Self {
            let mut renewal = Extend::new(params);
            let probes = nodes(probes);
            let effects = renewal.on(T0, confirmed_at, Event::Start { probes });
            assert_eq!(effects.send, Some((Step::Main, renewal.asked())));
            Self {
                renewal,
                now: T0,
                confirmed_at,
            }
        }

        fn hears(&mut self, from: u16, step: Step, answer: Answer) -> Effects<ExtendOutcome> {
            let from = NodeIndex::new(from);
            let event = Event::Answered { from, step, answer };
            self.renewal.on(self.now, self.confirmed_at, event)
        }

        fn hears_kept(&mut self, from: u16) -> Effects<ExtendOutcome> {
            let effects = self.hears(from, Step::Main, Ok(Reply::Kept { counter: 12 }));
            let voter = self.voters(&[from]);
            assert_eq!(
                (effects.acknowledged, effects.missing),
                (voter, VoterSet::NONE)
            );
            effects
        }

        fn kept(&mut self, from: u16) -> Option<ExtendOutcome> {
            self.hears_kept(from).outcome
        }

        fn voters(&self, of: &[u16]) -> VoterSet {
            voters(self.renewal.placement(), of)
        }

        /// Returns the voters that `effects` heals. Panics if there are none.
        fn heal_requested(&self, effects: &Effects<ExtendOutcome>) -> VoterSet {
            let (step, to) = effects.send.expect("a request");
            assert_eq!(step, Step::Heal);
            let first = to.iter().next().expect("a voter");
            let request = self.renewal.request(step, first);
            let Request::Extend {
                if_missing, floor, ..
            } = request
            else {
                panic!("{request:?}");
            };
            assert_eq!((if_missing, floor), (IfMissing::Recreate, 12));
            to
        }

        fn made(&mut self, from: u16) -> Option<ExtendOutcome> {
            let effects = self.hears(from, Step::Heal, Ok(Reply::Made { counter: 12 }));
            let voter = self.voters(&[from]);
            assert_eq!(
                (effects.acknowledged, effects.missing),
                (voter, VoterSet::NONE)
            );
            effects.outcome
        }

        fn hears_lost(
            &mut self,
            from: u16,
            holder: Option<CurrentHolder>,
        ) -> Effects<ExtendOutcome> {
            let effects = self.hears(from, Step::Main, Ok(Reply::Lost(holder)));
            let voter = self.voters(&[from]);
            assert_eq!(
                (effects.acknowledged, effects.missing),
                (VoterSet::NONE, voter)
            );
            effects
        }

        fn gone(&mut self, from: u16) -> Option<ExtendOutcome> {
            let effects = self.hears_lost(from, None);
            assert_eq!(effects.send, None);
            effects.outcome
        }

        fn lost(&mut self, from: u16) -> Option<ExtendOutcome> {
            let holder = CurrentHolder {
                holder: None,
                remaining: None,
            };
            self.hears_lost(from, Some(holder)).outcome
        }

        fn silent(&mut self, from: u16) -> Option<ExtendOutcome> {
            let timeout = NodeError::new(NodeErrorKind::Timeout, "no answer");
            self.hears(from, Step::Main, Err(timeout)).outcome
        }
    }

    fn extended() -> Option<ExtendOutcome> {
        Some(ExtendOutcome::Extended(valid_until(T0, TTL)))
    }

    fn is_unchanged(outcome: Option<ExtendOutcome>, with: usize) -> bool {
        matches!(outcome, Some(ExtendOutcome::Unchanged { kept, .. }) if kept == with)
    }

    #[test]
    fn a_majority_that_kept_the_entry_extends_the_lease_and_heals_the_rest() {
        let mut script = Script::on(params(group(3), &[0, 1]));
        assert_eq!(script.kept(0), None);
        assert_eq!(script.kept(1), extended());
        // The third answers late: it is healed, with no second outcome.
        let late = script.hears_lost(2, None);
        assert_eq!(
            (script.heal_requested(&late), late.outcome),
            (script.voters(&[2]), None)
        );
        assert_eq!(script.made(2), None);
    }

    #[test]
    fn nothing_is_made_before_a_majority_vouches() {
        let mut script = Script::on(params(group(5), &[0, 1, 2, 3, 4]));
        assert_eq!(script.gone(3), None);
        assert_eq!(script.kept(0), None);
        assert_eq!(script.gone(4), None);
        assert_eq!(script.kept(1), None);
        let effects = script.hears_kept(2);
        assert_eq!(script.heal_requested(&effects), script.voters(&[3, 4]));
        assert_eq!(effects.outcome, extended());
        // Each node is healed only once.
        assert_eq!(script.made(3), None);
        let refused = script.hears(4, Step::Heal, Ok(Reply::Lost(None)));
        assert_eq!((refused.send, refused.outcome), (None, None));
    }

    #[test]
    fn an_entry_that_was_not_seen_before_does_not_vouch() {
        // A late request created the entry, possibly after another client held the key.
        for known in [
            Known::vouched(VoterSet::NONE),
            Known {
                seen: voters(&group(3), &[2]),
                vouching: VoterSet::NONE,
            },
        ] {
            let mut params = params(group(3), &[0, 1]);
            params.known = params.known.union(known);
            let mut script = Script::on(params);
            assert_eq!(script.kept(0), None);
            assert_eq!(script.hears_kept(2).vouching, VoterSet::NONE);
            let Some(ExtendOutcome::Unchanged { kept, refusals }) = script.silent(1) else {
                panic!("the extend must fail");
            };
            let nodes: Vec<_> = refusals.iter().map(|(node, _)| node.get()).collect();
            assert_eq!((kept, nodes), (1, vec![1, 2]));
        }
    }

    #[test]
    fn an_entry_seen_twice_vouches_once_a_majority_does() {
        let known = |seen: &[u16]| Known {
            seen: voters(&group(5), seen),
            vouching: voters(&group(5), &[0, 1, 2]),
        };
        let on = |seen: &[u16]| {
            let mut params = params(group(5), &[]);
            params.known = known(seen);
            Script::on(params)
        };
        let mut script = on(&[0, 1, 2, 3]);
        // Before the majority, with it, and after it.
        assert_eq!(script.hears_kept(3).vouching, VoterSet::NONE);
        assert_eq!(script.hears_kept(0).vouching, VoterSet::NONE);
        assert_eq!(script.hears_kept(1).vouching, VoterSet::NONE);
        let effects = script.hears_kept(2);
        assert_eq!(effects.vouching, script.voters(&[0, 1, 2, 3]));
        assert_eq!(effects.outcome, extended());
        assert_eq!(script.hears_kept(4).vouching, VoterSet::NONE);
        let mut script = on(&[0, 1, 2, 4]);
        for node in [0, 1, 2] {
            let _ = script.hears_kept(node);
        }
        assert_eq!(script.hears_kept(4).vouching, script.voters(&[4]));
        // An entry that was just created was not seen before.
        let _ = script.hears_lost(3, None);
        let made = script.hears(3, Step::Heal, Ok(Reply::Made { counter: 12 }));
        assert_eq!(made.vouching, VoterSet::NONE);
    }

    #[test]
    fn forced_out_is_lost_at_once_and_nothing_is_made() {
        let mut script = Script::on(params(group(3), &[0, 1, 2]));
        assert_eq!(script.gone(2), None);
        let outcome = script.gone(0).expect("an outcome");
        assert!(matches!(&outcome, ExtendOutcome::Lost { refusals } if refusals.len() == 2));
        // Later answers create nothing either, and do not vouch.
        let late = script.hears_kept(1);
        assert_eq!((late.send, late.vouching), (None, VoterSet::NONE));
    }

    #[test]
    fn a_minority_that_keeps_what_was_deleted_elsewhere_heals_nothing() {
        // One of three still has it, one is silent: whether there was another holder is
        // unknown.
        let mut script = Script::on(params(group(3), &[0, 1, 2]));
        assert_eq!(script.kept(0), None);
        assert_eq!(script.gone(1), None);
        assert!(is_unchanged(script.silent(2), 1));
    }

    #[test]
    fn a_lease_that_is_over_is_not_healed() {
        let mut script = Script::on(params(group(3), &[0, 1, 2]));
        assert_eq!(script.kept(0), None);
        assert_eq!(script.kept(1), extended());
        script.now = valid_until(T0, TTL);
        assert_eq!(script.gone(2), None);
    }

    #[test]
    fn a_reply_after_the_old_validity_changes_nothing() {
        for (now, is_extended) in [(OLD_END - Duration::from_nanos(1), true), (OLD_END, false)] {
            let mut script = Script::on(params(group(1), &[0]));
            script.now = now;
            let outcome = script.kept(0);
            if is_extended {
                assert_eq!(outcome, extended());
            } else {
                assert!(is_unchanged(outcome, 1));
            }
        }
    }

    #[test]
    fn a_shorter_extend_never_shortens() {
        let mut params = params(group(1), &[0]);
        params.ttl = Ttl::new(Duration::from_secs(1), TTL).unwrap();
        let mut script = Script::on(params);
        assert_eq!(script.kept(0), Some(ExtendOutcome::Extended(OLD_END)));
    }

    #[test]
    fn lost_from_a_blocking_set_is_reported_at_once() {
        let mut script = Script::on(params(group(5), &[0, 1, 2]));
        assert_eq!(script.gone(0), None);
        assert_eq!(script.kept(1), None);
        assert_eq!(script.lost(2), None);
        let outcome = script.gone(3).expect("an outcome");
        assert!(
            matches!(&outcome, ExtendOutcome::Lost { refusals } if refusals.len() == 3),
            "{outcome:?}"
        );
    }

    #[test]
    fn silence_is_no_loss() {
        let mut script = Script::on(params(group(3), &[0, 1, 2]));
        assert_eq!(script.silent(0), None);
        assert_eq!(script.silent(1), None);
        assert!(is_unchanged(script.kept(2), 1));
    }

    #[test]
    fn a_single_owner_keeps_or_has_lost() {
        let mut script = Script::on(params(group(1), &[0]));
        assert!(matches!(script.gone(0), Some(ExtendOutcome::Lost { .. })));
        let owner = voters(&group(1), &[0]).take_first().unwrap();
        let request = Extend::new(params(group(1), &[0])).request(Step::Main, owner);
        assert!(matches!(
            request,
            Request::Extend {
                if_missing: IfMissing::Report,
                floor: 12,
                ..
            }
        ));
    }

    #[test]
    fn from_one_owner_to_another() {
        // The old owner must keep the entry before it is created on the new owner.
        let joint = Placement::joint(FenceCounterId::SINGLE, &nodes(&[0]), &nodes(&[1]));
        let mut script = Script::on(params(joint, &[0]));
        let effects = script.hears_kept(0);
        assert_eq!(
            (script.heal_requested(&effects), effects.outcome),
            (script.voters(&[1]), None)
        );
        let made = script.hears(1, Step::Heal, Ok(Reply::Made { counter: 12 }));
        assert_eq!(made.outcome, extended());
        assert_eq!(made.vouching, script.voters(&[1]));
        // From then on, both have to keep it.
        let mut both = params(joint, &[0, 1]);
        both.established = 2;
        let mut script = Script::on(both);
        assert_eq!(script.kept(0), None);
        assert!(matches!(script.gone(1), Some(ExtendOutcome::Lost { .. })));
    }

    #[test]
    fn a_fence_of_another_epoch_is_no_floor() {
        let mut params = params(group(3), &[0]);
        params.fence = Fence::try_from(Counting::SAMPLE.range.floor - 12).unwrap();
        let owner = params.placement.voter(NodeIndex::new(0)).unwrap();
        let request = Extend::new(params).request(Step::Main, owner);
        assert!(matches!(request, Request::Extend { floor: 0, .. }));
    }

    #[test]
    fn a_new_group_is_made_once_the_old_one_has_kept() {
        let joint = Placement::joint(
            FenceCounterId::SINGLE,
            &nodes(&[0, 1, 2]),
            &nodes(&[2, 3, 4]),
        );
        let mut script = Script::on(params(joint, &[0, 1]));
        assert_eq!(script.kept(2), None);
        assert_eq!(script.kept(0), None);
        let effects = script.hears_kept(1);
        assert_eq!(script.heal_requested(&effects), script.voters(&[3, 4]));
        assert_eq!(effects.outcome, None);
        let made = script.hears(3, Step::Heal, Ok(Reply::Made { counter: 12 }));
        assert_eq!(made.outcome, extended());
        assert_eq!(made.vouching, script.voters(&[2, 3]));
        // Created in the new group after the success: it vouches as well; otherwise the
        // loss of one of the others would end the lease.
        let late = script.hears(4, Step::Heal, Ok(Reply::Made { counter: 12 }));
        assert_eq!(late.acknowledged, script.voters(&[4]));
        let four = script.voters(&[4]);
        assert_eq!((late.vouching, late.outcome), (four, None));
    }

    #[test]
    fn a_new_group_that_others_block_does_not_end_the_lease() {
        let joint = Placement::joint(FenceCounterId::SINGLE, &nodes(&[0]), &nodes(&[1]));
        let mut script = Script::on(params(joint, &[0]));
        assert_eq!(script.kept(0), None);
        let busy = Ok(Reply::Lost(Some(CurrentHolder {
            holder: None,
            remaining: None,
        })));
        assert!(is_unchanged(script.hears(1, Step::Heal, busy).outcome, 0));
    }

    #[test]
    fn the_old_group_vouches_in_a_joint_view_once_all_have_answered() {
        let (old, new) = (nodes(&[0, 1, 2]), nodes(&[3, 4, 5]));
        let joint = Placement::joint(FenceCounterId::SINGLE, &old, &new);
        for (vouching, is_extended) in [(&[0, 1], true), (&[3, 4], false)] {
            let mut both = params(joint, vouching);
            both.established = 2;
            let mut script = Script::on(both);
            for node in [3, 4, 5, 0, 1] {
                assert_eq!(script.kept(node), None);
            }
            let outcome = script.kept(2);
            if is_extended {
                assert_eq!(outcome, extended())
            } else {
                assert!(is_unchanged(outcome, 0))
            }
        }
    }

    #[test]
    fn a_node_lost_early_in_a_joint_view_does_not_end_the_lease() {
        // The new group's other newcomer does not have the entry yet.
        let (old, new) = (nodes(&[0, 1, 2]), nodes(&[1, 2, 3]));
        let joint = Placement::joint(FenceCounterId::SINGLE, &old, &new);
        let mut both = params(joint, &[0, 1, 2]);
        both.established = 2;
        let mut script = Script::on(both);
        assert_eq!(script.kept(0), None);
        assert_eq!(script.kept(2), None);
        assert_eq!(script.gone(3), None);
        let effects = script.hears(1, Step::Main, Ok(Reply::Stale(None)));
        assert_eq!(script.heal_requested(&effects), script.voters(&[3]));
        let made = script.hears(3, Step::Heal, Ok(Reply::Made { counter: 12 }));
        assert_eq!(made.outcome, extended());
    }

    #[test]
    fn a_lease_that_no_group_vouches_for_cannot_be_extended() {
        let mut params = params(group(3), &[0, 1, 2]);
        params.established = 0;
        let mut script = Script::on(params);
        assert_eq!(script.kept(0), None);
        assert_eq!(script.kept(1), None);
        assert!(is_unchanged(script.kept(2), 0));
    }

    #[test]
    fn an_unconfirmed_view_waits_for_its_probes() {
        let old = T0 - Duration::from_secs(5);
        let mut script = Script::probing(params(group(1), &[0]), old, &[1, 2]);
        assert_eq!(script.kept(0), None);
        let status = || Ok(Reply::Status(Box::default()));
        assert_eq!(script.hears(1, Step::Probe, status()).outcome, None);
        let outcome = script.hears(2, Step::Probe, status()).outcome;
        assert!(is_unchanged(outcome, 1));

        let mut script = Script::probing(params(group(1), &[0]), old, &[1, 2]);
        assert_eq!(script.kept(0), None);
        script.confirmed_at = T0;
        let outcome = script.hears(1, Step::Probe, status()).outcome;
        assert_eq!(outcome, extended());
    }

    #[test]
    fn stale_replies_never_count() {
        let mut script = Script::on(params(group(3), &[0, 1, 2]));
        let stale = || Ok(Reply::Stale(None));
        assert_eq!(script.kept(0), None);
        assert_eq!(script.hears(1, Step::Main, stale()).outcome, None);
        let effects = script.hears(2, Step::Main, stale());
        assert_eq!((effects.acknowledged, effects.missing), Default::default());
        assert!(is_unchanged(effects.outcome, 1));
    }
}
