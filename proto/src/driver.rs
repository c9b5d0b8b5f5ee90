//! What an operation does to its lease: the driver takes an event, records in the [`Tenure`]
//! what the machine makes of it, and names what to send and when to wake.
//!
//! The router, the simulation and the model checker all run this driver. They differ in how
//! they carry out an [`Action`].

use ringlock_ring::NodeIndex;

use crate::lease::{Holder, Loss};
use crate::lease_record::position::InView;
use crate::lease_record::tenure::{Ending, Tenure};
use crate::node::message::{Answer, NodeError, NodeErrorKind, Reply, Request};
use crate::operation::known::Known;
use crate::operation::machine::{Effects, Event, Machine, Step};
use crate::operation::running::{Outcome, Running};
use crate::quorum::VoterSet;
use crate::time::{Instant, drift};

/// One operation of a lease, up to its last answer: that may come after the outcome, and
/// after the end of the lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Driver {
    machine: Running,
    outbox: Outbox,
}

/// What the process knows at an event.
#[derive(Debug)]
pub struct Moment<'a, V> {
    /// The view in which the operation runs.
    pub at: &'a V,
    /// One reading of the clock.
    pub now: Instant,
    /// As in [`Machine::on`].
    pub confirmed_at: Instant,
    /// Whether the lease is a reader's by now.
    pub is_shared: bool,
    /// Uniform in [0, 1): it spreads renewals.
    pub random: f64,
}

/// What a driver asks of its process. Nodes are those of the operation's view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send the request, and feed the answer, or the lack of one, back under this step.
    Ask(NodeIndex, Step, Request),
    /// The node is [owed a release](crate::operation::release::OwedRelease), behind this
    /// request if there is one.
    Release(NodeIndex, Option<Request>),
    /// Wake the lease at this time, although it is not kept alive.
    Wake(Instant),
    /// Call [`Tenure::take_confirmation`] at this time, and extend the lease by its result.
    Confirm(Instant),
    /// The lease is over.
    End(Ending),
}

/// The actions that are not taken yet, in their order: a release follows every request that
/// may make its entry (PROTOCOL C8).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Outbox {
    main: VoterSet,
    write_back: VoterSet,
    heal: VoterSet,
    probe: Vec<NodeIndex>,
    /// Where an attempt that has failed is taken back.
    undo: VoterSet,
    /// Where an entry may be left of a lease that is over.
    release: VoterSet,
    wake: Option<Instant>,
    confirm: Option<Instant>,
    end: Option<Ending>,
}

impl Driver {
    /// An operation that begins with [`Event::Start`].
    #[inline]
    pub fn new(machine: Running) -> Self {
        let outbox = Outbox::default();
        Self { machine, outbox }
    }

    /// Its machine.
    #[inline]
    pub fn machine(&self) -> &Running {
        &self.machine
    }

    /// Whether it extends its lease, which is granted then.
    #[inline]
    pub fn is_extend(&self) -> bool {
        matches!(self.machine, Running::Extend(_))
    }

    /// Takes one event, after which [`Self::poll`] has what follows from it. Returns the
    /// outcome, once; `lease` has recorded it by then.
    #[inline]
    pub fn on<V: InView + Clone>(
        &mut self,
        lease: &mut Tenure<V>,
        moment: &Moment<'_, V>,
        mut event: Event,
    ) -> Option<Outcome> {
        let mut reached = None;
        match &mut event {
            // Before the grant, the attempt itself releases what it has made.
            Event::Answered { from, step, answer } if lease.fence().is_some() => {
                self.end(lease, None, moment.now);
                self.look_after(lease, (*from, *step, answer), moment.now);
                if let Running::Extend(extend) = &mut self.machine {
                    extend.add_vouching(lease.record().vouching_in(moment.at));
                    if moment.is_shared {
                        excuse_readers(answer);
                    }
                } else if !answer.as_ref().is_err_and(NodeError::is_unsent) {
                    reached = self.machine.placement().voter(*from);
                }
            }
            // An extend goes on without a caller.
            Event::Abandoned if !self.is_extend() => lease.abandon(),
            _ => {}
        }
        let mut effects = self.machine.on(moment.now, moment.confirmed_at, event);
        self.outbox.add(&mut effects);
        if lease.ended() == Some(Loss::HandedOver) {
            // Only the one who adopts it may make entries now (H1).
            self.outbox.heal = VoterSet::NONE;
        }
        let is_unconfirmed = self.record(lease, moment, &effects);
        // X12: a node that has answered the attempt and does not vouch will not do so by itself.
        let reached = match (&effects.outcome, &self.machine) {
            (Some(_), Running::Attempt(attempt)) => attempt.reached(),
            (Some(_), Running::Permits(attempt)) => attempt.reached(),
            _ => reached.into_iter().collect(),
        };
        if is_unconfirmed || !reached.minus(lease.base().known.vouching).is_empty() {
            let due = lease.schedule_confirmation(moment.now);
            self.outbox.confirm = self.outbox.confirm.or(due);
        }
        effects.outcome
    }

    /// The next action. They must be carried out in this order.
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

    fn end<V: InView + Clone>(&mut self, lease: &mut Tenure<V>, why: Option<Loss>, now: Instant) {
        if let Some(ending) = lease.end(why, now) {
            self.outbox.end = Some(ending);
        }
    }

    /// Sees to it that no entry outlives the lease for long (B5, B12).
    fn look_after<V: InView + Clone>(
        &mut self,
        lease: &Tenure<V>,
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
            // The entry of a late grant ends as much later than the lease, and nothing else
            // would wake the lease at its lapse.
            let took = now.saturating_since(self.machine.started_at());
            if took > drift(lease.terms().ttl.get()) && leaves_entry(Loss::Expired) {
                self.outbox.wake = Some(lease.valid_until());
            }
        }
    }

    /// Records what the machine has learned, with or without a caller that waits. Returns true
    /// if a node was found to have an entry that does not vouch yet.
    #[inline]
    fn record<V: InView + Clone>(
        &mut self,
        lease: &mut Tenure<V>,
        moment: &Moment<'_, V>,
        effects: &Effects<Outcome>,
    ) -> bool {
        let &Moment {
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
            (outcome, _) => {
                let (seen, vouching) = (effects.acknowledged, effects.vouching);
                let news = (Known { seen, vouching }, effects.disowned);
                let is_unconfirmed = lease.acknowledge(at, placement, news, now);
                if let Some(Outcome::Extend(outcome)) = outcome {
                    let lost = lease.extended(at, placement, outcome, now, random);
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

/// An extend that began before its lease became a reader's may arrive after that. It then
/// finds readers, of whom the lease is one: that is no loss.
fn excuse_readers(answer: &mut Answer) {
    if let Ok(Reply::Lost(Some(rival))) = answer
        && rival.holder.as_ref().is_some_and(Holder::is_shared)
    {
        let message = "the lease has become a reader's since the extend began";
        *answer = Err(NodeError::new(NodeErrorKind::NotReady, message));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::lease::Token;
    use crate::lease_record::samples::{SECOND, T0, asked, held, key, terms};
    use crate::membership::view::View;
    use crate::node::message::CurrentHolder;
    use crate::operation::acquire::Attempt;
    use crate::operation::extend::Extend;

    const GRANTED: Reply = Reply::Granted { counter: 1 };
    const KEPT: Reply = Reply::Kept { counter: 1 };

    /// An operation at three nodes.
    struct Run {
        driver: Driver,
        lease: Tenure<Arc<View>>,
        now: Instant,
        is_shared: bool,
    }

    impl Run {
        /// Extends `lease` if it is granted, and else asks for it.
        fn of(mut lease: Tenure<Arc<View>>) -> Self {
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
            let moment = Moment {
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
            let mut run = Run::of(asked(terms()));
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
            let mut attempt = Run::of(asked(terms()));
            attempt.hears(0, GRANTED);
            attempt.hears(1, GRANTED);
            let mut extend = Run::of(attempt.lease.clone());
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
                let mut run = Run::of(asked(terms()));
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
            let mut run = Run::of(held(terms()));
            run.lease.end(end, T0);
            assert_eq!(run.hears(0, KEPT), []);
            assert_eq!(run.hears(1, KEPT), []);
            assert_eq!(run.hears(2, Reply::Lost(None)).len(), heals);
        }
    }

    #[test]
    fn a_lease_that_has_become_a_reader_s_is_not_lost_to_readers() {
        for (is_shared, end) in [(true, None), (false, Some(Loss::TakenOver))] {
            let mut run = Run::of(held(terms()));
            run.is_shared = is_shared;
            for node in 0..3 {
                let readers = CurrentHolder::new(Holder::readers(), None);
                run.hears(node, Reply::Lost(Some(readers)));
            }
            assert_eq!(run.lease.ended(), end);
        }
    }
}
