//! One attempt to acquire a lock: collects a quorum of grants and agrees on a fencing token (a
//! *fence*), or else releases every entry that the attempt created.
//!
//! # States
//!
//! An [`Attempt`] is in one of three stages:
//!
//! - `Open`: ACQUIRE goes to the key's replica group; in a joint view, to the old group first (G2).
//!   Each grant carries the node's fence counter. If no quorum reports the same value, a second
//!   round, the *write-back*, raises the lower counters (G5).
//! - `Granted`: the lease exists. Late grants are still recorded, for later extends (G8).
//! - `Denied`: the attempt failed or was abandoned. Every node that may have an entry is sent a
//!   RELEASE (G9).
//!
//! # Invariants
//!
//! The outcome is reported at most once. A lease is granted only if:
//!
//! - A majority of every group has granted the key under the same view (O4, G4).
//! - A majority of every group is at exactly the fence's counter value (B2).
//! - The view was confirmed less than `view_lease` before the attempt began, or since (G6).
//! - The lease, measured from before the first request, has not yet expired (G7).

use smallvec::SmallVec;

use crate::lease::FenceBlock;
use crate::node::message::{Answer, Reply, Request};
pub use crate::operation::acquire_terms::{
    AcquireParams, Denied, DenyReason, Grant, created_no_entry,
};
use crate::operation::acquire_terms::{is_lease_lost, was_withdrawn};
use crate::operation::known::{Known, vouches};
use crate::operation::machine::{Effects, Event, Machine, Refusal, Step};
use crate::operation::write_back::WriteBack;
use crate::quorum::{Placement, Voter, VoterSet};
use crate::time::{Instant, valid_until};
use ringlock_ring::NodeIndex;

/// The state machine of one acquire attempt.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Attempt {
    params: AcquireParams,
    valid_until: Instant,
    stage: Stage,
    asked: VoterSet,
    /// The subset of `asked` that certainly has no entry from this attempt.
    untouched: VoterSet,
    granted: VoterSet,
    denied: VoterSet,
    /// The subset of `denied` that replied BUSY or LOST.
    busy: VoterSet,
    /// The voters that an adoption has asked to create a missing entry.
    creating: VoterSet,
    /// Whether the attempt has already failed and released its entries. Outstanding replies only
    /// determine whether the cause is another holder or an outage.
    has_failed: bool,
    /// The counter value of each voter that granted. Up to five voters, which covers the usual
    /// group sizes, need no allocation.
    counters: SmallVec<u64, 5>,
    floor: u64,
    write_back: Option<WriteBack>,
    pending_probes: usize,
    refusals: Vec<(NodeIndex, Refusal)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    Open,
    /// The lease was granted with this counter value.
    Granted(u64),
    Denied,
}

type AttemptEffects = Effects<Result<Grant, Denied>>;

impl Attempt {
    /// Creates an attempt that has not started.
    #[inline]
    pub fn new(params: AcquireParams) -> Self {
        Self {
            valid_until: valid_until(params.t0, params.ttl.get()),
            stage: Stage::Open,
            asked: VoterSet::NONE,
            untouched: VoterSet::NONE,
            granted: VoterSet::NONE,
            denied: VoterSet::NONE,
            busy: VoterSet::NONE,
            creating: VoterSet::NONE,
            has_failed: false,
            counters: std::iter::repeat_n(0, params.placement.nodes().len()).collect(),
            floor: 0,
            write_back: None,
            pending_probes: 0,
            refusals: Vec::new(),
            params,
        }
    }

    /// Returns the attempt's parameters.
    pub fn params(&self) -> &AcquireParams {
        &self.params
    }

    /// Returns the voters that replied or timed out before the outcome, excluding those whose
    /// request was never sent.
    #[inline]
    pub(crate) fn reached(&self) -> VoterSet {
        let unsent = self.untouched.minus(self.busy);
        self.granted.union(self.denied).minus(unsent)
    }

    #[inline]
    fn start(&mut self, probes: Vec<NodeIndex>) -> AttemptEffects {
        // G2: in a joint view, ask the old group first. Otherwise a contender could take the key on
        // the new replicas and keep the current holder from moving its lease there.
        self.asked = self.params.placement.old_group();
        self.pending_probes = probes.len();
        Effects {
            send: Some((Step::Main, self.asked)),
            probe: probes,
            ..Effects::default()
        }
    }

    #[inline]
    fn record_reply(&mut self, from: NodeIndex, step: Step, answer: Answer) {
        let voter = self.params.placement.voter(from);
        match (step, voter) {
            (Step::Main, Some(voter)) => match answer {
                // O5: the whole block must fit in the view's range, or it would overlap the next view's.
                Ok(Reply::Granted { counter }) if self.block(counter).is_some() => {
                    self.granted = self.granted.with(voter);
                    self.counters[voter.get()] = counter;
                }
                // C8: the failed attempt's own release has withdrawn the request. That is no outage.
                Err(error) if self.has_failed && was_withdrawn(&error) => {
                    self.asked = self.asked.without(voter);
                }
                other => self.record_refusal(from, voter, other),
            },
            (Step::WriteBack, Some(voter)) => self.record_write_back(from, voter, answer),
            (Step::Probe | Step::Heal, _) | (_, None) => {
                self.pending_probes = self.pending_probes.saturating_sub(1)
            }
        }
    }

    /// Records a reply to the write-back (G5).
    ///
    /// KEPT counts as the target value, whatever counter it reports. The attempt's entry is still
    /// there, and each request is sent only once, so the node has not granted the key to another
    /// client in between.
    fn record_write_back(&mut self, from: NodeIndex, voter: Voter, answer: Answer) {
        let Some(write_back) = &mut self.write_back else {
            return;
        };
        match answer {
            Ok(Reply::Kept { .. }) => write_back.raised = write_back.raised.with(voter),
            other => {
                write_back.denied = write_back.denied.with(voter);
                if matches!(other, Ok(Reply::Lost(_))) {
                    // The entry is gone, so this node's grant no longer counts.
                    self.granted = self.granted.without(voter);
                    self.record_refusal(from, voter, other);
                } else {
                    self.refusals.push((from, Refusal::from_answer(other)));
                }
            }
        }
    }

    fn record_refusal(&mut self, from: NodeIndex, voter: Voter, answer: Answer) {
        self.denied = self.denied.with(voter);
        if matches!(answer, Ok(Reply::Busy(_) | Reply::Lost(_))) {
            self.busy = self.busy.with(voter);
        }
        if created_no_entry(&answer) {
            self.untouched = self.untouched.with(voter);
        }
        self.refusals.push((from, Refusal::from_answer(answer)));
    }

    #[inline]
    fn decide(&mut self, now: Instant, confirmed_at: Instant) -> AttemptEffects {
        let placement = self.params.placement;
        if placement.is_blocked_by(self.denied) {
            return self.fail_attempt();
        }
        // G7: the first entries may have expired by now, so even a quorum would prove nothing.
        if now >= self.valid_until {
            return self.refuse(DenyReason::Expired);
        }
        if !placement.has_quorum(self.granted) {
            return self.ask_new_group();
        }
        let is_confirmed = self.params.t0 < confirmed_at + self.params.view_lease;
        let counter = self.agreed_counter();
        // H2: an adoption's write-back extends the lease, so it needs a confirmed view too.
        if counter.is_none() && (is_confirmed || !self.params.is_adoption()) {
            return self.write_back();
        }
        // G6: the replicas may be partitioned from a cluster that has since moved the key. A
        // coordinator allows only `view_lease` for such clients (P3, M2), so a grant under an older
        // confirmation could overlap another lease. A pending reply may still confirm the view.
        let Some(counter) = counter.filter(|_| is_confirmed) else {
            let is_waiting = self.pending_probes > 0 || !self.unanswered().is_empty();
            let wait = Effects::default();
            return if is_waiting {
                wait
            } else {
                self.refuse(DenyReason::Unconfirmed)
            };
        };
        match self.block(counter) {
            Some(fences) => self.grant(fences),
            None => self.refuse(DenyReason::Fence),
        }
    }

    /// Returns the attempt's fences for the value `counter`.
    #[inline]
    fn block(&self, counter: u64) -> Option<FenceBlock> {
        self.params.counting.block(counter, self.params.fences)
    }

    /// Fails an attempt that can no longer reach a quorum.
    ///
    /// The entries are released immediately, but the outcome waits until the cause is clear: other
    /// holders alone block the quorum, failed nodes alone block it, or all nodes have replied.
    /// Otherwise the order of the replies could make an outage look like a busy key.
    fn fail_attempt(&mut self) -> AttemptEffects {
        let placement = self.params.placement;
        let is_clear = placement.is_blocked_by(self.busy)
            || placement.is_blocked_by(self.denied.minus(self.busy))
            || self.unanswered().is_empty();
        if is_clear {
            return self.refuse(DenyReason::Votes);
        }
        let release = self.owed_releases();
        self.has_failed = true;
        Effects {
            release,
            ..Effects::default()
        }
    }

    /// Repeats an adoption's SWAP on a node of the new group that has no entry, and creates one.
    ///
    /// The first SWAP creates nothing, so that a failed adoption can restore the entries that it
    /// has found. They are the lease's only ones once the change ends (H5).
    fn create_entry(&mut self, from: NodeIndex) -> Option<AttemptEffects> {
        let voter = self.params.placement.voter(from)?;
        if !self.params.may_create_on(voter) || self.creating.contains(voter) {
            return None;
        }
        if self.has_failed {
            self.denied = self.denied.with(voter);
            return Some(self.fail_attempt());
        }
        self.creating = self.creating.with(voter);
        Some(Effects {
            send: Some((Step::Main, VoterSet::NONE.with(voter))),
            ..Effects::default()
        })
    }

    /// Asks the new group of a joint placement once the old one has granted.
    fn ask_new_group(&mut self) -> AttemptEffects {
        let placement = self.params.placement;
        let unasked = placement.voters().minus(self.asked);
        let is_old_won = self
            .granted
            .has_majority_of(self.params.placement.old_group());
        if unasked.is_empty() || !is_old_won {
            return Effects::default();
        }
        self.asked = placement.voters();
        // G2: the floor lets the new group match the old group's counter without a write-back.
        self.floor = self.highest_counter();
        Effects {
            send: Some((Step::Main, unasked)),
            ..Effects::default()
        }
    }

    /// Returns a counter value that a majority of every group has reached exactly, through its
    /// grant or this attempt's write-back (B2). The value becomes the lease's highest fence.
    ///
    /// Two grants of a key therefore never share a fence: their majorities intersect, and the
    /// common node gave the later grant higher values. Nodes with any other value do not count.
    #[inline]
    fn agreed_counter(&self) -> Option<u64> {
        let by_grant = self.granted.iter().map(|voter| self.counters[voter.get()]);
        let by_raise = self.write_back.map(|write_back| write_back.to);
        by_grant
            .chain(by_raise)
            .find(|&counter| self.params.placement.has_quorum(self.voters_at(counter)))
    }

    #[inline]
    fn voters_at(&self, counter: u64) -> VoterSet {
        let granted_at =
            |&voter: &Voter| !self.params.is_adoption() && self.counters[voter.get()] == counter;
        let raised = match self.write_back {
            Some(write_back) if write_back.to == counter => write_back.raised,
            _ => VoterSet::NONE,
        };
        self.granted
            .iter()
            .filter(granted_at)
            .collect::<VoterSet>()
            .union(raised)
    }

    /// Writes the highest counter value back to the nodes that granted a lower one (G5).
    ///
    /// The target is fixed by the first call. Outstanding ACQUIRE replies still count, and the
    /// first value to reach a quorum wins.
    fn write_back(&mut self) -> AttemptEffects {
        let placement = self.params.placement;
        let (highest, is_adoption) = (self.highest_counter(), self.params.is_adoption());
        let write_back = self.write_back.get_or_insert(WriteBack::new(highest));
        let is_low = |&voter: &Voter| {
            let counter = self.counters[voter.get()];
            counter < write_back.to || is_adoption && counter == write_back.to
        };
        let is_high = |&voter: &Voter| self.counters[voter.get()] > write_back.to;
        let low = self
            .granted
            .iter()
            .filter(is_low)
            .collect::<VoterSet>()
            .minus(write_back.asked);
        let high = self.granted.iter().filter(is_high).collect::<VoterSet>();
        write_back.asked = write_back.asked.union(low);
        let useless = self.denied.union(write_back.denied).union(high);
        let is_waiting = !self.unanswered().is_empty();
        if placement.is_blocked_by(useless) && !is_waiting {
            return self.refuse(DenyReason::Fence);
        }
        // G5: overlapping groups can both reach a majority before the whole new group was asked. If
        // agreement needs the remaining nodes, ask them now, or the attempt would never finish.
        let unasked = placement.voters().minus(self.asked);
        if low.is_empty() && placement.is_blocked_by(useless.union(unasked)) {
            return self.ask_new_group();
        }
        let send = (!low.is_empty()).then_some((Step::WriteBack, low));
        Effects {
            send,
            ..Effects::default()
        }
    }

    fn highest_counter(&self) -> u64 {
        self.granted
            .iter()
            .map(|voter| self.counters[voter.get()])
            .max()
            .unwrap_or(0)
    }

    /// Returns the voters that may have an entry, unless their releases were already requested.
    fn owed_releases(&self) -> VoterSet {
        if self.has_failed {
            VoterSet::NONE
        } else {
            self.asked.minus(self.untouched)
        }
    }

    #[inline]
    fn unanswered(&self) -> VoterSet {
        self.asked.minus(self.granted).minus(self.denied)
    }

    #[inline]
    fn grant(&mut self, fences: FenceBlock) -> AttemptEffects {
        debug_assert!(!self.has_failed);
        let counter = self.params.counting.counter(fences.last());
        self.stage = Stage::Granted(counter);
        let vouches = |&voter: &Voter| vouches(self.counters[voter.get()], counter);
        // X12: a confirmation extends the entries that an adoption's write-back has left out.
        let lasting = match self.write_back {
            Some(write_back) if self.params.is_adoption() => self
                .granted
                .intersection(write_back.asked)
                .minus(write_back.denied),
            _ => self.granted,
        };
        let known = Known {
            seen: self.granted,
            vouching: lasting.iter().filter(vouches).collect(),
        };
        let grant = Grant {
            fences,
            valid_until: self.valid_until,
            known,
            wrote_back: self
                .write_back
                .is_some_and(|write_back| write_back.to == counter),
        };
        // H2: a node that keeps the previous token cannot be healed until that entry expires.
        let unasked = self.params.placement.voters().minus(self.asked);
        let send = (self.params.is_adoption() && !unasked.is_empty()).then(|| {
            self.asked = self.params.placement.voters();
            (Step::Main, unasked)
        });
        Effects {
            send,
            acknowledged: known.seen,
            vouching: known.vouching,
            outcome: Some(Ok(grant)),
            ..Effects::default()
        }
    }

    fn refuse(&mut self, reason: DenyReason) -> AttemptEffects {
        self.stage = Stage::Denied;
        let denied = Denied {
            reason,
            granted: self.granted.len(),
            refusals: std::mem::take(&mut self.refusals),
        };
        // G9: include nodes that did not reply. The request may have reached them, and the entry
        // would block the key until it expires.
        let release = self.owed_releases();
        Effects {
            release,
            outcome: Some(Err(denied)),
            ..Effects::default()
        }
    }
}

impl Machine for Attempt {
    type Outcome = Result<Grant, Denied>;

    #[inline]
    fn on(&mut self, now: Instant, confirmed_at: Instant, event: Event) -> AttemptEffects {
        match (self.stage, event) {
            (Stage::Open, Event::Start { probes }) => self.start(probes),
            (Stage::Open, Event::Answered { from, step, answer }) => {
                if let (Step::Main, Ok(Reply::Lost(None))) = (step, &answer)
                    && let Some(effects) = self.create_entry(from)
                {
                    return effects;
                }
                self.record_reply(from, step, answer);
                self.decide(now, confirmed_at)
            }
            (Stage::Open | Stage::Granted(_), Event::Abandoned) => {
                self.stage = Stage::Denied;
                Effects {
                    release: self.asked,
                    ..Effects::default()
                }
            }
            // X11: record grants that arrive after the quorum. Otherwise the lease would rest on a
            // bare majority, and one node failure would prevent its extension.
            (
                Stage::Granted(fence),
                Event::Answered {
                    from,
                    step: Step::Main,
                    answer: Ok(Reply::Granted { counter }),
                },
            ) => {
                let voter: VoterSet = self.params.placement.voter(from).into_iter().collect();
                let vouching = if vouches(counter, fence) && !self.params.is_adoption() {
                    voter
                } else {
                    VoterSet::NONE
                };
                Effects {
                    acknowledged: voter,
                    vouching,
                    ..Effects::default()
                }
            }
            _ => Effects::default(),
        }
    }

    fn request(&self, step: Step, to: Voter) -> Request {
        match step {
            Step::WriteBack => self
                .params
                .write_back_request(self.write_back.map_or(0, |it| it.to)),
            _ => self
                .params
                .main_request(self.floor, self.creating.contains(to)),
        }
    }

    /// Returns the request that rolls back a failed adoption. It normally restores the previous
    /// token, so that the lease can be adopted again (H5).
    ///
    /// An entry that this attempt may have created is released, because restoring it could revive
    /// the lease after another client has held the key. So is every entry if the old group has lost
    /// the lease.
    fn undo(&self, to: Voter) -> Option<Request> {
        let restore = self.params.restore_request()?;
        if !is_lease_lost(&self.params.placement, self.busy) && !self.creating.contains(to) {
            return Some(restore);
        }
        let (key, token) = (self.params.key.clone(), self.params.token.clone());
        Some(Request::Release { key, token })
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
    use crate::lease::{Counting, Fence};
    use std::time::Duration;

    use super::*;
    use crate::lease::{Key, Token, Ttl};
    use crate::node::message::{
        CurrentHolder, FenceCounterId, IfMissing, NodeError, NodeErrorKind, ViewId,
    };

    const VIEW: ViewId = ViewId {
        epoch: 3,
        digest: 33,
    };
    const T0: Instant = Instant::from_nanos(100_000_000_000);
    const TTL: Duration = Duration::from_secs(10);

    fn nodes(indices: &[u16]) -> Vec<NodeIndex> {
        indices.iter().copied().map(NodeIndex::new).collect()
    }

    /// Returns two groups of three with one node in common.
    fn overlapping() -> Placement {
        let (old, new) = (nodes(&[0, 1, 2]), nodes(&[2, 3, 4]));
        Placement::joint(FenceCounterId::SINGLE, &old, &new)
    }

    fn params(placement: Placement) -> AcquireParams {
        AcquireParams {
            counting: Counting::SAMPLE,
            view: VIEW,
            view_lease: Duration::from_secs(5),
            key: Key::new("k").unwrap(),
            token: Token::new(7, None),
            previous_token: None,
            ttl: Ttl::new(TTL, TTL).unwrap(),
            fences: 1,
            placement,
            t0: T0,
        }
    }

    /// An attempt that was just started, with its view confirmed by default.
    struct Script {
        attempt: Attempt,
        now: Instant,
        confirmed_at: Instant,
        first: AttemptEffects,
    }

    impl Script {
        fn on(placement: Placement) -> Self {
            Self::probing(placement, T0, &[])
        }

        fn among(n: u16) -> Self {
            let group = nodes(&(0..n).collect::<Vec<_>>());
            Self::on(Placement::stable(FenceCounterId::SINGLE, &group))
        }

        fn probing(placement: Placement, confirmed_at: Instant, probes: &[u16]) -> Self {
            let mut attempt = Attempt::new(params(placement));
            let probes = nodes(probes);
            let first = attempt.on(T0, confirmed_at, Event::Start { probes });
            Self {
                attempt,
                now: T0,
                confirmed_at,
                first,
            }
        }

        fn hears(&mut self, from: u16, step: Step, answer: Answer) -> AttemptEffects {
            let from = NodeIndex::new(from);
            let event = Event::Answered { from, step, answer };
            self.attempt.on(self.now, self.confirmed_at, event)
        }

        fn granted(&mut self, from: u16, counter: u64) -> AttemptEffects {
            self.hears(from, Step::Main, Ok(Reply::Granted { counter }))
        }

        fn busy(&mut self, from: u16) -> AttemptEffects {
            self.hears(from, Step::Main, Ok(Reply::Busy(rival())))
        }

        fn silent(&mut self, from: u16, step: Step) -> AttemptEffects {
            let timeout = NodeError::new(NodeErrorKind::Timeout, "no answer");
            self.hears(from, step, Err(timeout))
        }

        fn kept(&mut self, from: u16, counter: u64) -> AttemptEffects {
            self.hears(from, Step::WriteBack, Ok(Reply::Kept { counter }))
        }

        fn request(&self, step: Step) -> Request {
            let owner = self.voters(&[0]).take_first().unwrap();
            self.attempt.request(step, owner)
        }

        fn voters(&self, of: &[u16]) -> VoterSet {
            let placement = self.attempt.placement();
            nodes(of)
                .into_iter()
                .filter_map(|node| placement.voter(node))
                .collect()
        }
    }

    fn rival() -> CurrentHolder {
        CurrentHolder {
            holder: None,
            remaining: None,
        }
    }

    fn fence(counter: u64) -> Fence {
        Counting::SAMPLE.fence(counter)
    }

    fn grant(effects: AttemptEffects) -> Grant {
        effects.outcome.expect("an outcome").expect("a grant")
    }

    fn refusal(effects: AttemptEffects) -> Denied {
        effects.outcome.expect("an outcome").expect_err("a refusal")
    }

    fn nothing(effects: &AttemptEffects) -> bool {
        *effects == AttemptEffects::default()
    }

    #[test]
    fn an_unsent_acquire_needs_no_release() {
        let mut script = Script::among(3);
        let unsent = NodeError::new(NodeErrorKind::Timeout, "never sent").unsent();
        let effects = script.hears(0, Step::Main, Err(unsent));
        assert_eq!(effects.outcome, None);
        let effects = script.silent(1, Step::Main);
        assert!(matches!(effects.outcome, Some(Err(_))));
        assert_eq!(effects.release, script.voters(&[1, 2]));
    }

    #[test]
    fn a_single_owner_grants_alone() {
        let mut script = Script::among(1);
        assert_eq!(script.first.send, Some((Step::Main, script.voters(&[0]))));
        let grant = grant(script.granted(0, 9));
        assert_eq!(
            (grant.fences.current(), grant.wrote_back),
            (fence(9), false)
        );
        assert_eq!(grant.valid_until, valid_until(T0, TTL));
        assert_eq!(grant.known, Known::vouched(script.voters(&[0])));
    }

    #[test]
    fn five_with_equal_counters_grant_at_the_third_answer() {
        let mut script = Script::among(5);
        assert!(nothing(&script.granted(4, 2)));
        assert!(nothing(&script.granted(0, 2)));
        let grant = grant(script.granted(2, 2));
        assert_eq!(
            (grant.fences.current(), grant.wrote_back),
            (fence(2), false)
        );
        assert_eq!(grant.known, Known::vouched(script.voters(&[0, 2, 4])));
    }

    #[test]
    fn unequal_counters_are_written_back_and_the_highest_is_the_fence() {
        let mut script = Script::among(3);
        assert!(nothing(&script.granted(0, 4)));
        let effects = script.granted(1, 9);
        assert_eq!(effects.send, Some((Step::WriteBack, script.voters(&[0]))));
        assert_eq!(effects.outcome, None);
        match script.request(Step::WriteBack) {
            Request::Extend {
                floor,
                if_missing,
                token,
                ..
            } => assert_eq!(
                (floor, if_missing, &token),
                (9, IfMissing::Report, &script.attempt.params().token)
            ),
            other => panic!("{other:?}"),
        }
        let grant = grant(script.kept(0, 9));
        assert_eq!((grant.fences.current(), grant.wrote_back), (fence(9), true));
    }

    #[test]
    fn an_equal_trio_among_unequal_replies_needs_no_write_back() {
        let mut script = Script::among(5);
        assert!(nothing(&script.granted(0, 4)));
        assert!(nothing(&script.granted(1, 8)));
        // Three that differ: a write-back is sent, but need not be waited for.
        assert_eq!(
            script.granted(2, 4).send,
            Some((Step::WriteBack, script.voters(&[0, 2])))
        );
        let grant = grant(script.granted(3, 4));
        assert_eq!(
            (grant.fences.current(), grant.wrote_back),
            (fence(4), false)
        );
    }

    #[test]
    fn a_write_back_to_a_late_and_low_node_is_sent_too() {
        let mut script = Script::among(5);
        for (node, counter) in [(0, 4), (1, 8)] {
            assert!(nothing(&script.granted(node, counter)));
        }
        assert!(script.granted(2, 5).send.is_some());
        let effects = script.granted(3, 6);
        assert_eq!(effects.send, Some((Step::WriteBack, script.voters(&[3]))));
        assert!(nothing(&script.kept(0, 8)));
        assert_eq!(grant(script.kept(3, 8)).fences.current(), fence(8));
    }

    #[test]
    fn a_write_back_that_finds_another_token_grants_nothing() {
        let mut script = Script::among(3);
        let _ = script.granted(0, 4);
        let _ = script.granted(1, 9);
        let _ = script.silent(2, Step::Main);
        let lost = Ok(Reply::Lost(Some(rival())));
        let effects = script.hears(0, Step::WriteBack, lost);
        assert_eq!(effects.release, script.voters(&[0, 1, 2]));
        assert_eq!(refusal(effects).reason, DenyReason::Votes);
    }

    #[test]
    fn a_failed_write_back_still_waits_for_a_third_node() {
        let mut script = Script::among(3);
        let _ = script.granted(0, 4);
        let _ = script.granted(1, 9);
        assert!(nothing(&script.silent(0, Step::WriteBack)));
        assert_eq!(grant(script.granted(2, 9)).fences.current(), fence(9));
    }

    #[test]
    fn a_refusal_releases_all_but_busy_nodes_silent_ones_included() {
        let mut script = Script::among(5);
        let _ = script.granted(1, 1);
        assert!(nothing(&script.busy(0)));
        assert!(nothing(&script.busy(2)));
        let effects = script.busy(3);
        assert_eq!(effects.release, script.voters(&[1, 4]));
        let denied = refusal(effects);
        assert_eq!((denied.reason, denied.granted), (DenyReason::Votes, 1));
        assert_eq!(denied.refusals.len(), 3);
        // Node 4 replies after the outcome. Its RELEASE is already in flight.
        assert!(nothing(&script.granted(4, 1)));
    }

    #[test]
    fn holders_and_silence_together_release_at_once_and_blame_when_it_is_clear() {
        let mut script = Script::among(5);
        let _ = script.granted(1, 1);
        let _ = script.busy(0);
        let _ = script.silent(2, Step::Main);
        let failed = script.busy(3);
        assert_eq!(failed.release, script.voters(&[1, 2, 4]));
        assert_eq!(failed.outcome, None);
        let decided = script.silent(4, Step::Main);
        assert!(decided.release.is_empty());
        assert_eq!(refusal(decided).refusals.len(), 4);
    }

    #[test]
    fn abandoning_releases_whether_it_was_granted_or_not() {
        let mut open = Script::among(3);
        let effects = open.attempt.on(T0, T0, Event::Abandoned);
        assert_eq!(effects.release, open.voters(&[0, 1, 2]));
        assert!(nothing(&open.granted(0, 1)));
        assert!(nothing(&open.granted(1, 1)));

        let mut granted = Script::among(1);
        let _ = grant(granted.granted(0, 1));
        let effects = granted.attempt.on(T0, T0, Event::Abandoned);
        assert_eq!(effects.release, granted.voters(&[0]));
        // The first release is enough.
        assert!(nothing(&granted.attempt.on(T0, T0, Event::Abandoned)));
    }

    #[test]
    fn a_grant_that_comes_after_the_validity_is_refused() {
        let end = valid_until(T0, TTL);
        for (now, is_granted) in [(end - Duration::from_nanos(1), true), (end, false)] {
            let mut script = Script::among(1);
            script.now = now;
            let effects = script.granted(0, 1);
            if is_granted {
                assert_eq!(grant(effects).fences.current(), fence(1));
            } else {
                assert_eq!(effects.release, script.voters(&[0]));
                assert_eq!(refusal(effects).reason, DenyReason::Expired);
            }
        }
    }

    #[test]
    fn an_unconfirmed_view_waits_for_its_probes_and_then_refuses() {
        let single = Placement::stable(FenceCounterId::SINGLE, &nodes(&[0]));
        let long_ago = T0 - Duration::from_secs(5);
        let mut script = Script::probing(single, long_ago, &[1, 2]);
        assert_eq!(script.first.probe, nodes(&[1, 2]));
        assert!(nothing(&script.granted(0, 1)));
        assert!(nothing(&script.silent(1, Step::Probe)));
        let status = Ok(Reply::Status(Box::default()));
        let effects = script.hears(2, Step::Probe, status);
        assert_eq!(effects.release, script.voters(&[0]));
        assert_eq!(refusal(effects).reason, DenyReason::Unconfirmed);
    }

    #[test]
    fn a_probe_that_confirms_the_view_lets_the_grant_pass() {
        let single = Placement::stable(FenceCounterId::SINGLE, &nodes(&[0]));
        let mut script = Script::probing(single, Instant::default(), &[1, 2]);
        assert!(nothing(&script.granted(0, 1)));
        script.confirmed_at = T0;
        let status = Ok(Reply::Status(Box::default()));
        assert_eq!(
            grant(script.hears(1, Step::Probe, status)).fences.current(),
            fence(1)
        );
    }

    #[test]
    fn the_view_lease_is_counted_to_the_instant() {
        let lease = Duration::from_secs(5);
        for (confirmed_at, is_granted) in [
            (T0 - lease, false),
            (T0 - lease + Duration::from_nanos(1), true),
        ] {
            let single = Placement::stable(FenceCounterId::SINGLE, &nodes(&[0]));
            let mut script = Script::probing(single, confirmed_at, &[]);
            let outcome = script.granted(0, 1).outcome.unwrap();
            assert_eq!(outcome.is_ok(), is_granted);
        }
    }

    #[test]
    fn stale_replies_never_count() {
        let mut script = Script::among(3);
        let other = ViewId {
            epoch: 4,
            digest: 44,
        };
        let _ = script.granted(0, 1);
        assert!(nothing(&script.hears(
            1,
            Step::Main,
            Ok(Reply::Stale(Some(other)))
        )));
        let effects = script.hears(2, Step::Main, Ok(Reply::Stale(None)));
        let denied = refusal(effects);
        assert_eq!((denied.reason, denied.granted), (DenyReason::Votes, 1));
        assert_eq!(
            denied.refusals,
            [
                (NodeIndex::new(1), Refusal::Stale(Some(other))),
                (NodeIndex::new(2), Refusal::Stale(None))
            ]
        );
    }

    #[test]
    fn a_repeated_grant_is_one_vote() {
        let mut script = Script::among(3);
        assert!(nothing(&script.granted(0, 1)));
        assert!(nothing(&script.granted(0, 1)));
        assert!(nothing(&script.granted(0, 2)));
    }

    #[test]
    fn a_non_member_has_no_vote() {
        let mut script = Script::among(3);
        assert!(nothing(&script.granted(0, 1)));
        assert!(nothing(&script.granted(8, 1)));
        assert!(nothing(&script.granted(9, 1)));
    }

    #[test]
    fn a_counter_beyond_its_limit_is_refused() {
        let mut script = Script::among(1);
        let effects = script.granted(0, Counting::SAMPLE.range.size);
        assert_eq!(refusal(effects).reason, DenyReason::Votes);
    }

    #[test]
    fn a_joint_placement_asks_the_old_group_first_and_the_new_one_from_its_count() {
        let placement = overlapping();
        let mut script = Script::on(placement);
        assert_eq!(
            script.first.send,
            Some((Step::Main, script.voters(&[0, 1, 2])))
        );
        assert!(nothing(&script.granted(0, 6)));
        let effects = script.granted(1, 6);
        assert_eq!(effects.send, Some((Step::Main, script.voters(&[3, 4]))));
        assert!(matches!(
            script.request(Step::Main),
            Request::Acquire { floor: 6, .. }
        ));
        assert!(nothing(&script.granted(3, 6)));
        let grant = grant(script.granted(2, 6));
        assert_eq!(grant.fences.current(), fence(6));
    }

    /// Lets an adoption win the old group of `overlapping`, and find no entry on node 3.
    fn reach_new_group(attempt: &mut Attempt) {
        let granted = Reply::Granted { counter: 1 };
        let sent =
            [(0, granted.clone()), (1, granted), (3, Reply::Lost(None))].map(|(from, reply)| {
                let (from, step, answer) = (NodeIndex::new(from), Step::Main, Ok(reply));
                let effects = attempt.on(T0, T0, Event::Answered { from, step, answer });
                effects.send.map_or(0, |(_, voters)| voters.len())
            });
        assert_eq!(sent, [0, 2, 1]);
    }

    #[test]
    fn an_adoption_extends_nothing_in_an_unconfirmed_view() {
        let params = params(Placement::stable(FenceCounterId::SINGLE, &nodes(&[0])));
        let t0 = T0 + params.view_lease;
        for (confirmed_at, is_extended) in [(T0, false), (t0, true)] {
            let mut attempt = Attempt::new(AcquireParams {
                previous_token: Some(Token::new(6, None)),
                t0,
                ..params.clone()
            });
            let _ = attempt.on(t0, T0, Event::Start { probes: Vec::new() });
            let (from, step) = (NodeIndex::new(0), Step::Main);
            let answer = Ok(Reply::Granted { counter: 1 });
            let effects = attempt.on(t0, confirmed_at, Event::Answered { from, step, answer });
            assert_eq!(effects.send.is_some(), is_extended);
        }
    }

    #[test]
    fn a_lease_that_is_taken_over_must_be_in_the_old_group() {
        let placement = overlapping();
        let from = Token::new(6, None);
        let mut attempt = Attempt::new(AcquireParams {
            previous_token: Some(from.clone()),
            ..params(placement)
        });
        let _ = attempt.on(T0, T0, Event::Start { probes: Vec::new() });
        reach_new_group(&mut attempt);
        for (node, expected) in [
            (4, IfMissing::Report),
            (2, IfMissing::Report),
            (3, IfMissing::Recreate),
        ] {
            let voter = placement.voter(NodeIndex::new(node)).unwrap();
            let request = attempt.request(Step::Main, voter);
            let Request::Swap(swap) = request else {
                panic!("{request:?}")
            };
            assert_eq!((&swap.from, swap.if_missing), (&from, expected));
        }
        let mut attempt = Attempt::new(attempt.params);
        let _ = attempt.on(T0, T0, Event::Start { probes: Vec::new() });
        let mut lost = |from| {
            let (from, answer) = (NodeIndex::new(from), Ok(Reply::Lost(None)));
            let step = Step::Main;
            attempt.on(T0, T0, Event::Answered { from, step, answer })
        };
        assert!(nothing(&lost(0)));
        let denied = refusal(lost(1));
        assert_eq!(denied.refusals[0].1, Refusal::Gone);
    }

    #[test]
    fn a_lease_that_was_not_taken_over_is_given_back_where_it_was() {
        let placement = overlapping();
        let before = Token::new(6, None);
        let mut attempt = Attempt::new(AcquireParams {
            previous_token: Some(before.clone()),
            ..params(placement)
        });
        let _ = attempt.on(T0, T0, Event::Start { probes: Vec::new() });
        let undo = |attempt: &Attempt, node| {
            let undo = attempt.undo(placement.voter(NodeIndex::new(node)).unwrap());
            undo.and_then(|undo| match undo {
                Request::Release { .. } => None,
                Request::Swap(swap) if swap.if_missing == IfMissing::Report => {
                    Some((swap.from, swap.token))
                }
                other => panic!("{other:?}"),
            })
        };
        let unanswered = attempt.clone();
        reach_new_group(&mut attempt);
        for node in [0, 1, 2, 4] {
            let back = (attempt.params().token.clone(), before.clone());
            assert_eq!(undo(&attempt, node), Some(back));
        }
        // There, the attempt itself may have created the entry.
        assert_eq!(undo(&attempt, 3), None);
        attempt = unanswered;
        for from in [0, 1] {
            let (from, answer) = (NodeIndex::new(from), Ok(Reply::Lost(None)));
            let step = Step::Main;
            let _ = attempt.on(T0, T0, Event::Answered { from, step, answer });
        }
        assert_eq!(undo(&attempt, 2), None);
        let ordinary = Attempt::new(params(placement));
        assert_eq!(undo(&ordinary, 0), None);
    }

    #[test]
    fn a_joint_placement_that_the_old_group_refuses_never_reaches_the_new_one() {
        let placement = Placement::joint(FenceCounterId::SINGLE, &nodes(&[0]), &nodes(&[1]));
        let mut script = Script::on(placement);
        let effects = script.busy(0);
        assert!(effects.release.is_empty());
        assert_eq!(refusal(effects).reason, DenyReason::Votes);
    }

    #[test]
    fn a_joint_placement_with_a_leading_new_owner_raises_the_old_one() {
        let placement = Placement::joint(FenceCounterId::SINGLE, &nodes(&[0]), &nodes(&[1]));
        let mut script = Script::on(placement);
        let effects = script.granted(0, 3);
        assert_eq!(effects.send, Some((Step::Main, script.voters(&[1]))));
        let effects = script.granted(1, 5);
        assert_eq!(effects.send, Some((Step::WriteBack, script.voters(&[0]))));
        assert_eq!(grant(script.kept(0, 5)).fences.current(), fence(5));
    }

    #[test]
    fn a_grant_received_after_the_decision_is_acknowledged() {
        let mut script = Script::among(3);
        let _ = script.granted(0, 1);
        let _ = grant(script.granted(1, 1));
        let effects = script.granted(2, 1);
        assert_eq!(effects.acknowledged, script.voters(&[2]));
        assert_eq!(effects.vouching, script.voters(&[2]));
        assert_eq!(effects.outcome, None);
        assert!(nothing(&script.busy(2)));
    }

    #[test]
    fn a_count_above_the_fence_does_not_vouch() {
        // Before the outcome: the third node's counter is above the fence.
        let mut script = Script::among(5);
        for (node, counter) in [(0, 4), (1, 4), (2, 9)] {
            assert_eq!(script.granted(node, counter).outcome, None);
        }
        let grant = grant(script.granted(3, 4));
        let known = Known {
            seen: script.voters(&[0, 1, 2, 3]),
            vouching: script.voters(&[0, 1, 3]),
        };
        assert_eq!((grant.fences.current(), grant.known), (fence(4), known));
        // After the outcome: another client may have held the key on that node in between.
        let late = script.granted(4, 5);
        assert_eq!(late.acknowledged, script.voters(&[4]));
        assert_eq!(late.vouching, VoterSet::NONE);
    }
}
