//! Connects an operation to its lease. The driver passes each event to the operation's state
//! machine, records the result in the [`LeaseState`], and queues the requests and timers that follow.
//!
//! The router, the simulation and the model checker all run this driver. They differ only in how
//! they execute an [`Action`].

use ringlock_ring::NodeIndex;

use crate::lease::{Holder, Loss};
use crate::lease_record::position::ViewHandle;
use crate::lease_record::state::{Ending, LeaseState};
use crate::membership::servers::proof::lease_limit;
use crate::node::message::{Answer, NodeError, NodeErrorKind, Reply, Request};
use crate::operation::known::Known;
use crate::operation::machine::{Effects, Event, Machine, Step};
use crate::operation::running::{Outcome, Running};
use crate::quorum::VoterSet;
use crate::time::{Instant, drift};

/// Drives one operation until its last reply, which may arrive after the outcome and after the
/// lease has ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Driver {
    machine: Running,
    outbox: Outbox,
}

/// The context in which an event is processed.
#[derive(Debug)]
pub struct EventContext<'a, V> {
    /// The view in which the operation runs.
    pub at: &'a V,
    /// The current time.
    pub now: Instant,
    /// As in [`Machine::on`].
    pub confirmed_at: Instant,
    /// Whether the lease is currently shared, possibly after a downgrade.
    pub is_shared: bool,
    /// The jitter for renewals, uniform in [0, 1).
    pub random: f64,
}

/// An action for the driver's caller to execute. Node indexes refer to the operation's view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send the request, and report its reply or error to the driver with this step.
    Ask(NodeIndex, Step, Request),
    /// Send the node a [release with retries](crate::operation::release::ReleaseRetry), preceded by
    /// this request if there is one.
    Release(NodeIndex, Option<Request>),
    /// Wake the lease at this time, although it is not kept alive.
    Wake(Instant),
    /// Call [`LeaseState::take_confirmation`] at this time, and extend the lease by its result.
    Confirm(Instant),
    /// The lease is over.
    End(Ending),
}

/// The pending actions, in execution order. A release comes after every request that may create its
/// entry (C8).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Outbox {
    main: VoterSet,
    write_back: VoterSet,
    heal: VoterSet,
    probe: Vec<NodeIndex>,
    /// The voters on which a failed attempt must be rolled back.
    undo: VoterSet,
    /// The voters that may still have an entry of a lease that has ended.
    release: VoterSet,
    wake: Option<Instant>,
    confirm: Option<Instant>,
    end: Option<Ending>,
}

impl Driver {
    /// Creates a driver. The first event must be [`Event::Start`].
    #[inline]
    pub fn new(machine: Running) -> Self {
        let outbox = Outbox::default();
        Self { machine, outbox }
    }

    /// Returns the operation's state machine.
    #[inline]
    pub fn machine(&self) -> &Running {
        &self.machine
    }

    /// Returns true if the operation is an extend, which implies that the lease was granted.
    #[inline]
    pub fn is_extend(&self) -> bool {
        matches!(self.machine, Running::Extend(_))
    }

    /// Processes one event, and queues the resulting actions for [`Self::poll`]. Returns the
    /// outcome once, after recording it in `lease`.
    #[inline]
    pub fn on<V: ViewHandle + Clone>(
        &mut self,
        lease: &mut LeaseState<V>,
        moment: &EventContext<'_, V>,
        mut event: Event,
    ) -> Option<Outcome> {
        let (mut reached, mut is_blocked) = (None, false);
        match &mut event {
            // Before the grant, the attempt releases its own entries.
            Event::Answered { from, step, answer } if lease.fence().is_some() => {
                self.end(lease, None, moment.now);
                self.clean_up_late_entry(lease, (*from, *step, answer), moment.now);
                if let Running::Extend(extend) = &mut self.machine {
                    extend.add_vouching(lease.record().vouching_in(moment.at));
                    if moment.is_shared {
                        ignore_loss_after_downgrade(answer);
                    }
                    is_blocked = matches!(answer, Ok(Reply::Lost(Some(_))));
                } else if !answer.as_ref().is_err_and(NodeError::is_unsent) {
                    reached = self.machine.placement().voter(*from);
                }
            }
            // An extend goes on without a caller.
            Event::Abandoned if !self.is_extend() => lease.abandon(),
            _ => {}
        }
        let mut effects = self.machine.on(moment.now, moment.confirmed_at, event);
        if let Some(outcome) = &mut effects.outcome {
            outcome.end_by(lease_limit(moment.at.view(), moment.confirmed_at));
        }
        self.outbox.add(&mut effects);
        if lease.ended() == Some(Loss::HandedOver) {
            // H1: after a handover, only the adopting process may create entries.
            self.outbox.heal = VoterSet::NONE;
        }
        let is_unconfirmed = self.record(lease, moment, &effects);
        // X12: a node that has answered the attempt and does not vouch will not do so by itself.
        let reached = match (&effects.outcome, &self.machine) {
            (Some(_), Running::Attempt(attempt)) => attempt.reached(),
            (Some(_), Running::Permits(attempt)) => attempt.reached(),
            _ => reached.into_iter().collect(),
        };
        if is_unconfirmed || is_blocked || !reached.minus(lease.base().known.vouching).is_empty() {
            let due = lease.schedule_confirmation(moment.now, is_blocked);
            self.outbox.confirm = self.outbox.confirm.or(due);
        }
        effects.outcome
    }

    /// Returns the next action. Actions must be executed in the order returned.
    #[inline]
    pub fn poll(&mut self) -> Option<Action> {
        let Self { machine, outbox } = self;
        let node = |voter| machine.placement().node(voter);
        let first = |voters: &mut VoterSet, step| Some((voters.take_first()?, step));
        let asked = first(&mut outbox.main, Step::Main)
            .or_else(|| first(&mut outbox.write_back, Step::WriteBack))
            .or_else(|| first(&mut outbox.heal, Step::Heal));
        if let Some((voter, step)) = asked {
            Some(Action::Ask(node(voter), step, machine.request(step, voter)))
        } else if let Some(node) = outbox.probe.pop() {
            Some(Action::Ask(node, Step::Probe, Request::Status))
        } else if let Some(voter) = outbox.undo.take_first() {
            Some(Action::Release(node(voter), machine.undo(voter)))
        } else if let Some(voter) = outbox.release.take_first() {
            Some(Action::Release(node(voter), None))
        } else if let Some(due) = outbox.wake.take() {
            Some(Action::Wake(due))
        } else if let Some(due) = outbox.confirm.take() {
            Some(Action::Confirm(due))
        } else {
            outbox.end.take().map(Action::End)
        }
    }

    fn end<V: ViewHandle + Clone>(
        &mut self,
        lease: &mut LeaseState<V>,
        why: Option<Loss>,
        now: Instant,
    ) {
        if let Some(ending) = lease.end(why, now) {
            self.outbox.end = Some(ending);
        }
    }

    /// Schedules the release of an entry that would otherwise outlive its lease (B5, B12).
    fn clean_up_late_entry<V: ViewHandle + Clone>(
        &mut self,
        lease: &LeaseState<V>,
        (from, step, answer): (NodeIndex, Step, &Answer),
        now: Instant,
    ) {
        let Some(voter) = self.machine.placement().voter(from) else {
            return;
        };
        let leaves_entry = |end| self.machine.leaves_entry(step, answer, end);
        if let Some(end) = lease.ended() {
            let is_kept = lease.kept_until().is_some_and(|until| now < until);
            if leaves_entry(end) && !is_kept {
                self.outbox.release = self.outbox.release.with(voter);
            }
        } else if !self.is_extend() && lease.terms().keep_alive.is_none() {
            // B12: an entry that was created late also expires late. Without keep-alive, no other
            // timer would release it when the lease expires.
            let took = now.saturating_since(self.machine.started_at());
            if took > drift(lease.terms().ttl.get()) && leaves_entry(Loss::Expired) {
                self.outbox.wake = Some(lease.valid_until());
            }
        }
    }

    /// Records the effects in the lease, whether or not a caller is waiting. Returns true if they
    /// reveal an entry that does not vouch yet.
    #[inline]
    fn record<V: ViewHandle + Clone>(
        &mut self,
        lease: &mut LeaseState<V>,
        moment: &EventContext<'_, V>,
        effects: &Effects<Outcome>,
    ) -> bool {
        let &EventContext {
            at, now, random, ..
        } = moment;
        let placement = self.machine.placement();
        match (&effects.outcome, &self.machine) {
            // A grant contains what its attempt had learned by then.
            (Some(Outcome::Attempt(Ok(grant))), _) => lease.granted(grant, now, random),
            (Some(Outcome::Permits(Ok(permits))), Running::Permits(attempt)) => {
                if !attempt.is_for_any() {
                    lease.granted(&permits.grant, now, random);
                }
            }
            (outcome, machine) => {
                let (seen, vouching) = (effects.acknowledged, effects.vouching);
                let news = (Known { seen, vouching }, effects.missing);
                let is_unconfirmed = lease.acknowledge(at, placement, news, now);
                if let (Some(Outcome::Extend(outcome)), Running::Extend(extend)) =
                    (outcome, machine)
                {
                    let times = (extend.params().ttl, machine.started_at(), now);
                    let lost = lease.extended(at, placement, outcome, times, random);
                    self.end(lease, lost, now);
                }
                return is_unconfirmed;
            }
        }
        false
    }
}

impl Outbox {
    #[inline]
    fn add(&mut self, effects: &mut Effects<Outcome>) {
        if let Some((step, voters)) = effects.send {
            let unsent = match step {
                Step::Main | Step::Probe => &mut self.main,
                Step::WriteBack => &mut self.write_back,
                Step::Heal => &mut self.heal,
            };
            *unsent = unsent.union(voters);
        }
        self.probe.append(&mut effects.probe);
        self.undo = self.undo.union(effects.release);
    }
}

/// Converts LOST to a transient error if the key is held by readers. An exclusive EXTEND can arrive
/// after its lease was downgraded (W5). The lease is then one of those readers, and is not lost.
fn ignore_loss_after_downgrade(answer: &mut Answer) {
    if let Ok(Reply::Lost(Some(holder))) = answer
        && holder.holder.as_ref().is_some_and(Holder::is_shared)
    {
        let message = "the lease was downgraded to a shared lease during the extend";
        *answer = Err(NodeError::new(NodeErrorKind::NotReady, message));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::lease::Token;
    use crate::lease_record::samples::{SECOND, T0, asked, held, key, terms};
    use crate::membership::configuration::view::View;
    use crate::node::message::CurrentHolder;
    use crate::operation::acquire::Attempt;
    use crate::operation::extend::Extend;

    const GRANTED: Reply = Reply::Granted { counter: 1 };
    const KEPT: Reply = Reply::Kept { counter: 1 };

    /// An operation at three nodes.
    struct Run {
        driver: Driver,
        lease: LeaseState<Arc<View>>,
        now: Instant,
        is_shared: bool,
    }

    impl Run {
        /// Extends `lease` if it is granted, and else asks for it.
        fn new(mut lease: LeaseState<Arc<View>>) -> Self {
            let token = Token::new(1, None);
            let machine = match lease.extend(None, (&key(0), &token), terms().ttl, T0) {
                Some(params) => Running::Extend(Extend::new(params)),
                None => Running::Attempt(Attempt::new(lease.attempt(key(0), token))),
            };
            let mut run = Self {
                driver: Driver::new(machine),
                lease,
                now: T0,
                is_shared: false,
            };
            assert_eq!(run.on(Event::Start { probes: Vec::new() }).len(), 3);
            run
        }

        fn on(&mut self, event: Event) -> Vec<Action> {
            let moment = EventContext {
                at: &Arc::clone(&self.lease.base().at),
                now: self.now,
                confirmed_at: T0,
                is_shared: self.is_shared,
                random: 0.0,
            };
            self.driver.on(&mut self.lease, &moment, event);
            std::iter::from_fn(|| self.driver.poll()).collect()
        }

        fn hears(&mut self, from: u16, reply: Reply) -> Vec<Action> {
            let (from, step, answer) = (NodeIndex::new(from), Step::Main, Ok(reply));
            self.on(Event::Answered { from, step, answer })
        }
    }

    #[test]
    fn a_late_grant_has_the_lease_woken_at_its_lapse_or_ends_it() {
        let third_after = |delay| {
            let mut run = Run::new(asked(terms()));
            run.hears(0, GRANTED);
            run.hears(1, GRANTED);
            run.now = T0 + delay;
            run.hears(2, GRANTED)
        };
        assert_eq!(third_after(SECOND / 1000), []);
        assert_eq!(
            third_after(SECOND / 2),
            [Action::Wake(terms().ttl.valid_until(T0))]
        );
        let after_the_end = third_after(SECOND);
        assert!(matches!(
            after_the_end[..],
            [Action::Release(..), Action::End(_)]
        ));
    }

    #[test]
    fn a_grant_that_arrives_during_an_extend_vouches_by_its_count() {
        for (counter, is_extended) in [(1, true), (2, false)] {
            let mut attempt = Run::new(asked(terms()));
            attempt.hears(0, GRANTED);
            attempt.hears(1, GRANTED);
            let mut extend = Run::new(attempt.lease.clone());
            attempt.hears(2, Reply::Granted { counter });
            extend.lease = attempt.lease;
            extend.hears(0, Reply::Lost(None));
            extend.hears(1, KEPT);
            // Only a vouching majority heals the first node.
            let heals = extend.hears(2, KEPT);
            let is_healed = matches!(heals[..], [Action::Ask(_, Step::Heal, _)]);
            assert_eq!(is_healed, is_extended, "{heals:?}");
        }
    }

    #[test]
    fn a_node_that_does_not_vouch_has_the_lease_confirmed_once() {
        let busy = Reply::Busy(CurrentHolder::new(Holder::readers(), None));
        for odd in [Reply::Granted { counter: 2 }, busy] {
            for position in 0..3 {
                let mut run = Run::new(asked(terms()));
                let reply = |node| {
                    if node == position {
                        odd.clone()
                    } else {
                        GRANTED
                    }
                };
                let actions = (0..3).flat_map(|node| run.hears(node, reply(node)));
                let due = actions.filter_map(|action| match action {
                    Action::Confirm(due) => Some(due),
                    _ => None,
                });
                let [due] = due.collect::<Vec<_>>()[..] else {
                    panic!("{odd:?} at {position}");
                };
                let ttl = run.lease.take_confirmation(due).unwrap();
                assert!(ttl.valid_until(due) <= run.lease.valid_until());
                run.lease.end(Some(Loss::Released), due);
                assert_eq!(run.lease.take_confirmation(due), None);
            }
        }
    }

    #[test]
    fn a_lease_that_was_handed_over_is_not_healed() {
        for (end, heals) in [(None, 1), (Some(Loss::HandedOver), 0)] {
            let mut run = Run::new(held(terms()));
            run.lease.end(end, T0);
            assert_eq!(run.hears(0, KEPT), []);
            assert_eq!(run.hears(1, KEPT), []);
            assert_eq!(run.hears(2, Reply::Lost(None)).len(), heals);
        }
    }

    #[test]
    fn a_lease_that_has_become_a_reader_s_is_not_lost_to_readers() {
        for (is_shared, end) in [(true, None), (false, Some(Loss::TakenOver))] {
            let mut run = Run::new(held(terms()));
            run.is_shared = is_shared;
            for node in 0..3 {
                let readers = CurrentHolder::new(Holder::readers(), None);
                run.hears(node, Reply::Lost(Some(readers)));
            }
            assert_eq!(run.lease.ended(), end);
        }
    }
}
