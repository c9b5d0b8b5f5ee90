//! A client's leases, and the operations of their users and of keep-alive.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use ringlock_proto::backoff::Backoff;
use ringlock_proto::lease::{Loss, Token, Ttl};
use ringlock_proto::lease_record::state::{KeepAlive, LeaseState, Terms, TimerAction};
use ringlock_proto::operation::acquire::{Attempt, Denied, DenyReason, Grant};
use ringlock_proto::operation::extend::{Extend, ExtendOutcome};
use ringlock_proto::operation::machine::Refusal;
use ringlock_proto::operation::running::Running;
use ringlock_proto::time::Instant;

use crate::client::{Alarm, Client, Ending, Plan, ViewNodes};
use crate::core::{Core, Task};
use crate::history::Action;
use crate::server::number;

/// One lease, from before its attempt until after its release.
#[derive(Debug)]
pub(crate) struct Lease {
    pub(crate) plan: Plan,
    pub(crate) token: Token,
    pub(crate) lease_state: LeaseState<Arc<ViewNodes>>,
}

/// As in the router: 5 % of the TTL, within bounds.
pub(crate) fn node_timeout(ttl: Ttl) -> Duration {
    (ttl.get() / 20).clamp(Duration::from_millis(50), Duration::from_secs(1))
}

impl Client {
    pub(crate) fn attempt(&mut self, core: &mut Core, mut plan: Plan) {
        let Some(view_nodes) = self.view_nodes.clone() else {
            let at = core.local(self.host) + Backoff::CONTENTION.cap;
            return core.wake(self.host, at, Alarm::Retry(plan));
        };
        core.tally.attempts += 1;
        plan.attempts += 1;
        let max_ttl = view_nodes.view.max_ttl();
        let ttl = Ttl::new(plan.ttl.min(max_ttl), max_ttl).unwrap();
        let id = core.fresh();
        let token = Token::new(id.into(), None);
        let key = core.keys[plan.key].clone();
        let placement = view_nodes.view.place(&key);
        let t0 = core.local(self.host);
        let keep_alive = KeepAlive::new(ttl.get() / 3, Instant::MAX);
        let terms = Terms {
            ttl,
            keep_alive: plan.keeps_alive.then_some(keep_alive),
            reserve: None,
        };
        let lease_state = LeaseState::new(Arc::clone(&view_nodes), placement, t0, terms);
        let params = lease_state.attempt(key, token.clone());
        let lease = Lease {
            plan,
            token,
            lease_state,
        };
        self.leases.insert(id, lease);
        let key = plan.key;
        core.note(Action::Began { lease: id, key });
        let attempt = Running::Attempt(Attempt::new(params));
        self.begin(core, id, view_nodes, attempt);
    }

    pub(crate) fn granted(&mut self, core: &mut Core, id: u64, grant: &Grant) {
        core.tally.granted += 1;
        let now = core.local(self.host);
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        let is_exclusive = core.is_exclusive(id, &core.keys[lease.plan.key]);
        let until = core.hosts[self.host].clock.when(grant.valid_until);
        core.note(Action::Granted {
            lease: id,
            fence: grant.fences.current().get(),
            until,
            is_exclusive,
        });
        let base = lease.lease_state.base();
        let owner = base.at.server(base.placement.nodes()[0]);
        core.tasks.push(Task::Granted(owner));
        let plan = lease.plan;
        let due = if plan.keeps_alive {
            lease
                .lease_state
                .first_wake(now, node_timeout(lease.lease_state.terms().ttl))
        } else {
            // Its user waits for the loss.
            lease.lease_state.valid_until()
        };
        core.wake(self.host, due, Alarm::CheckLease(id));
        if plan.fidgets {
            core.wake(self.host, now + plan.hold / 3, Alarm::ManualExtend(id));
        }
        if self.sweep.is_some() {
            core.swept += 1;
            core.note(Action::Swept { key: plan.key });
            return self.finish(core, id);
        }
        core.wake(self.host, now + plan.hold, Alarm::Finish(id));
    }

    pub(crate) fn denied(&mut self, core: &mut Core, id: u64, denied: &Denied) {
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        lease.lease_state.abandon();
        let plan = lease.plan;
        let rivals = denied
            .refusals
            .iter()
            .filter_map(|(_, refusal)| match refusal {
                Refusal::Busy(Some(rival)) => rival.remaining,
                _ => None,
            });
        let remaining = rivals.max();
        core.tally.contended += u64::from(remaining.is_some());
        if denied.reason == DenyReason::Unconfirmed || remaining.is_none() {
            self.doubt();
        }
        if plan.attempts >= plan.most_attempts || core.is_healed && self.sweep.is_none() {
            return self.rest(core, 400);
        }
        let random = core.random.random();
        let wait = match remaining {
            // As if it were notified of the end.
            Some(left) => left
                .max(Duration::from_millis(1))
                .min(Backoff::SPLIT.wait(plan.attempts, random)),
            None => Backoff::CONTENTION.wait(plan.attempts, random),
        };
        let at = core.local(self.host) + wait;
        core.wake(self.host, at, Alarm::Retry(plan));
    }

    /// Starts an extend to `ttl`.
    fn extend(&mut self, core: &mut Core, id: u64, ttl: Duration) {
        let now = core.local(self.host);
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        let lease_state = &mut lease.lease_state;
        if now >= lease_state.valid_until() {
            return;
        }
        let key = &core.keys[lease.plan.key];
        let newest = self.view_nodes.clone();
        let longest = newest.as_ref().unwrap_or(&lease_state.record().newest().at);
        let max_ttl = longest.view.max_ttl();
        let ttl = Ttl::new(ttl.min(max_ttl), max_ttl).unwrap();
        let Some(params) = lease_state.extend(newest, (key, &lease.token), ttl, now) else {
            return;
        };
        let position = lease_state.record().newest();
        let view_nodes = Arc::clone(&position.at);
        core.tally.extends += 1;
        for voter in position.known.seen.iter() {
            let node = position.placement.node(voter);
            core.note(Action::Relied {
                lease: id,
                node: view_nodes.server(node),
                nonce: number(view_nodes.view.nonce(node)),
            });
        }
        let extend = Running::Extend(Extend::new(params));
        self.begin(core, id, view_nodes, extend);
    }

    pub(crate) fn renewed(
        &mut self,
        core: &mut Core,
        id: u64,
        view_nodes: &Arc<ViewNodes>,
        t0: Instant,
        extension: &ExtendOutcome,
    ) {
        let lease = &self.leases[&id];
        let granted = lease.lease_state.fence();
        match extension {
            ExtendOutcome::Lost { .. } => core.tally.lost += 1,
            _ if !lease.lease_state.is_held() => {}
            ExtendOutcome::Extended(_) => {
                core.tally.extended += 1;
                core.tally.carried += u64::from(
                    granted
                        .and_then(|it| view_nodes.view.fences().count_of(it))
                        .is_none(),
                );
                let until = lease.lease_state.valid_until();
                let is_exclusive = core.is_exclusive(id, &core.keys[lease.plan.key]);
                let clock = &core.hosts[self.host].clock;
                let (began, until) = (clock.when(t0), clock.when(until));
                core.note(Action::Extended {
                    lease: id,
                    began,
                    until,
                    is_exclusive,
                });
            }
            ExtendOutcome::Unchanged { .. } => self.doubt(),
        }
    }

    /// A random held lease, its key and its token.
    pub(crate) fn any_held(&self) -> Option<(u64, usize, Token)> {
        let mut held = self.leases.iter();
        let (id, lease) = held.find(|(_, lease)| lease.lease_state.is_held())?;
        Some((*id, lease.plan.key, lease.token.clone()))
    }

    fn is_held(&self, id: u64) -> bool {
        self.leases
            .get(&id)
            .is_some_and(|lease| lease.lease_state.is_held())
    }

    /// The timer of a lease has fired.
    pub(crate) fn check_lease(&mut self, core: &mut Core, id: u64) {
        self.end(core, id, None);
        let now = core.local(self.host);
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        let ttl = lease.lease_state.terms().ttl;
        let due = lease.lease_state.take_due(now, node_timeout(ttl));
        if let Some(next) = lease.lease_state.wake_at(now) {
            let next = next.max(now + Duration::from_millis(1));
            core.wake(self.host, next, Alarm::CheckLease(id));
        }
        if due == Some(TimerAction::Extend) && lease.plan.keeps_alive {
            self.extend(core, id, ttl.get());
        }
    }

    pub(crate) fn extend_manually(&mut self, core: &mut Core, id: u64) {
        let Some(lease) = self.leases.get(&id) else {
            return;
        };
        if !lease.lease_state.is_held() || !lease.plan.fidgets {
            return;
        }
        let most = lease
            .lease_state
            .record()
            .newest()
            .at
            .view
            .max_ttl()
            .as_millis() as u64;
        let (least, most_pause) = if self.is_eager { (most, 60) } else { (60, 400) };
        let ttl = Duration::from_millis(core.between(least, most));
        self.extend(core, id, ttl);
        let pause = Duration::from_millis(core.between(5, most_pause));
        let at = core.local(self.host) + pause;
        core.wake(self.host, at, Alarm::ManualExtend(id));
    }

    /// The user has finished with a lease.
    pub(crate) fn finish(&mut self, core: &mut Core, id: u64) {
        if !self.is_held(id) {
            return;
        }
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        match lease.plan.ending {
            Ending::Lapse => {
                lease.plan.keeps_alive = false;
                lease.plan.fidgets = false;
            }
            Ending::Release => {
                core.tally.releases += 1;
                self.end(core, id, Some(Loss::Released));
            }
        }
    }

    /// Ends a lease because it has expired, or otherwise because of `why`.
    fn end(&mut self, core: &mut Core, id: u64, why: Option<Loss>) {
        let now = core.local(self.host);
        let lease = self.leases.get_mut(&id);
        if lease
            .and_then(|lease| lease.lease_state.end(why, now))
            .is_some()
        {
            self.settle(core, id);
        }
    }

    /// The lease is over: every node that may have an entry gets a RELEASE.
    pub(crate) fn settle(&mut self, core: &mut Core, id: u64) {
        core.note(Action::Ended { lease: id });
        let record = self.leases[&id].lease_state.record();
        let mut nodes =
            record.other_nodes_with_entries(core.local(self.host), |at, node| at.server(node));
        let here = record.base().placement.nodes().iter();
        nodes.extend(here.map(|&node| (Arc::clone(&record.base().at), node)));
        for (at, node) in nodes {
            self.release_at(core, id, (&at, node), None);
        }
        if !self.operations.values().any(|other| other.lease == id) {
            self.leases.remove(&id);
        }
        self.rest(core, 300);
    }
}
