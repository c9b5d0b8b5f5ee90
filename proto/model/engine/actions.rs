//! Executes the actions that a client's driver requests, and ends the client's lease.

use std::sync::Arc;

use ringlock_proto::driver::{Action, Driver, EventContext};
use ringlock_proto::lease::{Loss, Token};
use ringlock_proto::lease_record::state::{Cleanup, Ending, TimerAction};
use ringlock_proto::membership::view::View;
use ringlock_proto::node::message::{Answer, Request};
use ringlock_proto::operation::machine::{Event, Step};
use ringlock_proto::operation::release::{ReleaseOutcome, ReleaseRetry, ReleaseVotes};
use ringlock_proto::operation::running::Outcome;
use ringlock_proto::time::Instant;

use crate::engine::client::{Client, Op, Work};
use crate::engine::cluster::{home, key, member};
use crate::engine::lease::{Hashed, Lease};
use crate::engine::mutations;
use crate::engine::network::Kind;
use crate::engine::outcomes::Context;
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Mutant, span};
use crate::engine::transfer;

/// The effects of one event.
#[derive(Default)]
struct Driven {
    outcome: Option<Outcome>,
    requests: Vec<(usize, Kind, Request)>,
    ending: Option<Ending>,
}

fn drive(
    context: &Context<'_>,
    (driver, at): (&mut Driver, &Arc<View>),
    (Hashed(lease_state), token): (&mut Hashed, &Token),
    confirmed_at: Instant,
    event: Event,
) -> Driven {
    let (scenario, now) = (&context.model.scenario, context.now());
    let moment = EventContext {
        at,
        now,
        confirmed_at,
        is_shared: token.mode().is_shared(),
        random: 0.0,
    };
    let extra_release = mutations::extra_release(scenario, lease_state, &event);
    let skips_restore = transfer::skips_restore(scenario, &event);
    let mut driven = Driven {
        outcome: driver.on(lease_state, &moment, event),
        ..Driven::default()
    };
    mutations::believe(scenario, lease_state, now);
    for action in std::iter::from_fn(|| driver.poll()).chain(extra_release) {
        match action {
            Action::Ask(..)
                if driven.outcome.is_some() && scenario.is(Mutant::NewReplicaNotSwapped) => {}
            Action::Ask(node, step, request) => {
                let request = mutations::asked(scenario, request);
                driven.requests.push((home(at, node), step.into(), request));
            }
            Action::Release(node, undo) => {
                let undo = undo
                    .filter(|_| !skips_restore)
                    .map(|undo| transfer::undone(scenario, undo));
                let request = ReleaseRetry::new(at, undo, now).request(key(), token.clone());
                driven
                    .requests
                    .push((home(at, node), Kind::ReleaseOutcome, request));
            }
            // Every tick wakes every lease.
            Action::Wake(_) => {}
            // A confirmation is a short extend, which a holder may begin at any time.
            Action::Confirm(_) => {}
            Action::End(ending) => driven.ending = Some(ending),
        }
    }
    driven
}

impl Client {
    pub(crate) fn feed(&mut self, context: &mut Context<'_>, mut op: Op, event: Event) {
        let confirmed_at = self.confirmed_at(context, &op);
        let driver = match &mut op.work {
            Work::Driven(driver) => driver,
            Work::Release(placement, votes) => {
                if let Event::Answered { from, answer, .. } = event {
                    votes.count(placement, from, answer);
                }
                return match votes.outcome(placement) {
                    None => self.op = Some(op),
                    Some(ReleaseOutcome::Released) => context.model.see(Seen::Released),
                    Some(_) => context.model.see(Seen::ReleasedTooLate),
                };
            }
        };
        let after = match event {
            Event::Answered { step, .. } => Some(step),
            Event::Start { .. } | Event::Abandoned => None,
        };
        let held = self.lease.as_mut().map(|lease| &mut lease.lease_state);
        let lease = op.lease_state.as_mut().or(held).zip(self.token.as_ref());
        let lease = lease.expect("an operation has a lease");
        let driven = drive(context, (driver, &op.view), lease, confirmed_at, event);
        for (to, kind, request) in driven.requests {
            // On the connection, a leftover extend's request follows the lease's release.
            let kind = match (kind, op.is_left_over()) {
                (Kind::Heal, true) => Kind::LateHeal,
                (Kind::ReleaseOutcome, true) => Kind::LateRelease,
                _ => kind,
            };
            if mutations::is_unsent(&context.model.scenario, &op, (to, kind), after) {
                continue;
            }
            match kind {
                Kind::ReleaseOutcome => {}
                Kind::LateRelease => {
                    context.model.see(Seen::ReleasedAgain);
                    if op.record_cleanup(to)
                        && context
                            .model
                            .scenario
                            .claims
                            .contains(&Claim::ReleaseInTime)
                    {
                        context.broken = Some(Claim::ReleaseInTime);
                    }
                }
                _ => op.waits.push((to, kind)),
            }
            self.send(context, (op.serial, kind), to, request);
        }
        op.waits.sort_unstable();
        match driven.outcome.filter(|_| !op.is_left_over()) {
            None | Some(Outcome::Permits(_)) => self.op = Some(op),
            Some(Outcome::Attempt(result)) => self.conclude(context, op, result),
            Some(Outcome::Extend(extension)) => self.renewed(context, op, &extension),
        }
        self.settle(context, driven.ending);
    }

    /// Handles a late reply to the most recently finished operation.
    pub(crate) fn hear_late(
        &mut self,
        context: &mut Context<'_>,
        (from, step): (usize, Step),
        answer: Answer,
    ) {
        let Some(lease) = &mut self.lease else { return };
        let known = lease.record().newest().known;
        let Some((serial, driver, view)) = &mut lease.tail else {
            return;
        };
        let Some(from) = member(view, from) else {
            return;
        };
        let (serial, event) = (*serial, Event::Answered { from, step, answer });
        let held = (&mut lease.lease_state, &lease.token);
        let driven = drive(context, (driver, view), held, context.now(), event);
        assert!(driven.outcome.is_none(), "an outcome is given once");
        if self.op.is_some() && context.model.scenario.is(Mutant::LateGrantVouches) {
            mutations::vouch_for_seen(&mut lease.lease_state.0, context.now());
        }
        if lease.record().newest().known.seen.len() > known.seen.len() {
            context.model.see(Seen::LateAcknowledged);
        }
        // On a real connection, a request sent now arrives after those of any extend that has
        // started since. The model orders requests by extend and would deliver this one first, so
        // it is treated as lost instead.
        if self.op.is_none() {
            for (to, kind, request) in driven.requests {
                self.send(context, (serial, kind), to, request);
            }
        }
        self.settle(context, driven.ending);
    }

    /// Fires the lease's timer; during an extend, the next reply does that. Releases an idle lease
    /// once no caller could reuse it.
    pub(crate) fn read_clock(&mut self, context: &mut Context<'_>) {
        let (scenario, now) = (&context.model.scenario, context.now());
        if self.op.is_some() {
            return;
        }
        self.end(context, None);
        let Some(lease) = &mut self.lease else { return };
        let is_due = match lease.idle_since {
            None => lease.lease_state.0.take_due(now, span(1)) == Some(TimerAction::Release),
            Some(_) if scenario.sleeps => false,
            Some(_) if scenario.is(Mutant::RetainedTooLong) => now >= lease.record().valid_until(),
            Some(_) => !lease.is_of_use(context.ttl(), now),
        };
        if is_due {
            context.model.see(Seen::Lapsed);
            self.release(context);
        }
    }

    /// Ends the lease because it has expired, or otherwise because of `why`.
    pub(crate) fn end(&mut self, context: &mut Context<'_>, why: Option<Loss>) {
        let lease = self.lease.as_mut();
        let ending = lease.and_then(|lease| lease.lease_state.0.end(why, context.now()));
        self.settle(context, ending);
    }

    /// The holder has finished with its lease.
    pub(crate) fn leave(&mut self, context: &mut Context<'_>) {
        self.end(context, Some(Loss::Released));
    }

    fn settle(&mut self, context: &mut Context<'_>, ending: Option<Ending>) {
        let Some(Ending { loss, cleanup }) = ending else {
            return;
        };
        let has_lapsed = loss == Loss::Expired;
        if has_lapsed {
            context.model.see(Seen::Lapsed);
        }
        match (cleanup, context.model.scenario.mutant) {
            (Cleanup::Released, Some(Mutant::LapseUnreleased)) if has_lapsed => {
                drop(self.let_go(context))
            }
            (Cleanup::Released, _) => self.release(context),
            (Cleanup::KeptUntil(_), Some(Mutant::ReleasedInGrace)) => self.release_entries(context),
            (Cleanup::KeptUntil(_), _) => {}
            (Cleanup::HandedOver, _) => drop(self.let_go(context)),
        }
    }

    /// Takes the lease from the client. With `ends_mid_extend`, an extend in flight continues.
    fn let_go(&mut self, context: &Context<'_>) -> Option<Lease> {
        let lease = self.lease.take()?;
        match self
            .op
            .as_mut()
            .filter(|_| context.model.scenario.ends_mid_extend)
        {
            Some(op) => op.lease_state = Some(lease.lease_state.clone()),
            None => (self.op, self.token) = (None, None),
        }
        Some(lease)
    }

    /// Releases a lease that has ended. A client that waits for the replies learns whether the
    /// release was in time.
    pub(crate) fn release(&mut self, context: &mut Context<'_>) {
        let Some(lease) = self.let_go(context) else {
            return;
        };
        let (record, base) = (lease.record(), lease.record().base());
        let here = base
            .placement
            .nodes()
            .iter()
            .map(|&node| home(&base.at, node));
        let serial = self.op.as_ref().map_or(self.serial, |op| op.serial);
        let mut kind = Kind::ReleaseOutcome;
        if context.model.scenario.awaits_release && self.op.is_none() {
            kind = Kind::Main;
            let work = Work::Release(base.placement, ReleaseVotes::default());
            let mut op = self.next_op(context, work, Arc::clone(&base.at));
            op.waits.extend(here.clone().map(|to| (to, kind)));
            self.op = Some(op);
        }
        let elsewhere = record.other_nodes_with_entries(context.now(), |at, node| home(at, node));
        let elsewhere = elsewhere
            .iter()
            .map(|(at, node)| (home(at, *node), Kind::ReleaseOutcome));
        for (to, kind) in here.map(|to| (to, kind)).chain(elsewhere) {
            let (key, token) = (key(), lease.token.clone());
            self.send(context, (serial, kind), to, Request::Release { key, token });
        }
    }
}
