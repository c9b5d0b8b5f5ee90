//! A change of the permit limit or of shared leases, while clients of the old view still run (P11).
//!
//! The real [`Transition`] coordinates three sharded nodes. It may never reach the key's owner, which
//! then keeps granting under the old view for as long as a client can confirm that view. The main model
//! covers the vote, so a proposal is decided at once.

use std::sync::Arc;

use ringlock_proto::lease::{Mode, Permit, Token};
use ringlock_proto::membership::data_loss::OnDataLoss;
use ringlock_proto::membership::topology::{PermitLimit, Topology};
use ringlock_proto::membership::transition::{Action, Goal, Transition};
use ringlock_proto::membership::view::View;
use ringlock_proto::node::lock_table::LockTable;
use ringlock_proto::node::message::{AcquireAny, Reply, Request};
use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::engine::cluster::{FIRST_NONCE, Plan, home_of, key, name};
use crate::engine::faults::{adopt, quarantine, served, status};
use crate::engine::scenario::{at, span, ttl};

const PLAN: Plan = Plan {
    nodes: (0, 3),
    replicas: 1,
    max_ttl: 1,
    view_lease: 1,
    on_data_loss: OnDataLoss::Wait,
};

/// The last tick, by which a joint phase can have ended.
const HORIZON: u8 = 3;

const OWNER: usize = 0;

/// The permit limits by prefix, and whether shared leases are allowed. The semaphore is `kk`.
type Settings = (&'static [(&'static str, u16)], bool);

/// The settings before and after the change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scenario(Settings, Settings);

pub(crate) const FIRST_LIMIT: Scenario = Scenario((&[], false), (&[("k", 1)], false));
pub(crate) const HIGHER_LIMIT: Scenario = Scenario((&[("k", 1)], false), (&[("k", 2)], false));
pub(crate) const LOWER_LIMIT: Scenario = Scenario((&[("k", 2)], false), (&[("k", 1)], false));
pub(crate) const HIDDEN_LIMIT: Scenario =
    Scenario((&[("k", 2)], false), (&[("k", 2), ("kk", 1)], false));
pub(crate) const READERS_ALLOWED: Scenario = Scenario((&[], false), (&[], true));
pub(crate) const READERS_FORBIDDEN: Scenario = Scenario((&[], true), (&[], false));

/// A change that wrongly skips the joint phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// Every change of these settings.
    AnyChangeAdds,
    /// A change that keeps or raises each entry, whatever new prefixes hide.
    EntriesCompared,
}

impl Mutant {
    fn skips(self, from: &Topology, to: &Topology) -> bool {
        let is_kept = |old: &PermitLimit| to.permits_of(&old.prefix) >= Some(old.permits);
        self == Self::AnyChangeAdds || from.permits.iter().all(is_kept)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Lease {
    Permit(u16),
    Reader,
    Writer,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Client {
    view: Arc<View>,
    /// The tick in which half of the nodes last confirmed that view.
    confirmed_at: Option<u8>,
    /// The client's only lease, and the tick for which it is valid.
    lease: Option<(Lease, u8)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    tick: u8,
    nodes: Vec<LockTable>,
    coordinator: Transition,
    reaches_owner: bool,
    /// The tick in which the coordinator reported the change as finished.
    finished_at: Option<u8>,
    clients: [Client; 2],
    /// Whether something that the new settings forbid was granted after that.
    has_late_grant: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Act {
    Tick,
    Coordinate,
    /// A client follows the newest served view, if the flag is set, and tries to confirm its view.
    Poll(usize, bool),
    Acquire(usize, Lease),
}

struct Explored {
    from: Topology,
    to: Topology,
    mutant: Option<Mutant>,
}

fn topology((limits, shared_leases): Settings) -> Topology {
    let limit = |&(prefix, permits): &(&str, u16)| PermitLimit {
        prefix: prefix.into(),
        permits,
    };
    let mut topology = PLAN.topology();
    topology.permits = limits.iter().map(limit).collect();
    topology.shared_leases = shared_leases;
    topology
}

fn allows(topology: &Topology, lease: Lease) -> bool {
    match lease {
        Lease::Permit(number) => topology.permits_of("kk") > Some(number),
        Lease::Reader => topology.shared_leases,
        Lease::Writer => true,
    }
}

impl Explored {
    /// Polls the nodes, and takes the coordinator's next step. Of several requests, one arrives.
    fn coordinate(&self, world: &mut World) {
        let now = at(world.tick);
        for home in PLAN.homes() {
            let is_reached = home != OWNER || world.reaches_owner;
            let reply = is_reached.then(|| status(&world.nodes[home]));
            world.coordinator.on_status(now, name(home), reply);
        }
        match world.coordinator.next(now, || unreachable!()).unwrap() {
            Action::Send(requests) => {
                let (node, request) = &requests[requests.len() - 1];
                assert_eq!(world.nodes[home_of(node)].apply(now, request), Reply::Done);
            }
            Action::Propose(view) => {
                let skips = self.mutant.is_some_and(|it| it.skips(&self.from, &self.to));
                let direct = View::stable(view.id().epoch, self.to.clone(), &view.nonces());
                let decided = if skips { direct.unwrap() } else { *view };
                world.coordinator.on_view_decided(Arc::new(decided));
            }
            Action::Done => world.finished_at = Some(world.tick),
            _ => {}
        }
    }

    fn acquire(&self, world: &mut World, who: usize, lease: Lease) -> Option<()> {
        let view = Arc::clone(&world.clients[who].view);
        let (token, slot) = (Token::new(who as u128 + 1, None), view.place(&key()).slot());
        let (view, ttl) = (view.id(), ttl(1, span(1)));
        let lock = |token| Request::Acquire {
            view,
            key: key(),
            token,
            ttl,
            slot,
            floor: 0,
            count: 1,
        };
        let request = match lease {
            Lease::Writer => lock(token),
            Lease::Reader => lock(token.in_mode(Mode::Shared)),
            Lease::Permit(first) => Request::AcquireAny(Box::new(AcquireAny {
                view,
                key: key().permit(Permit::Number(first)),
                limit: first + 1,
                first,
                weight: 1,
                token,
                ttl,
                slot,
                floor: 0,
            })),
        };
        let reply = world.nodes[OWNER].apply(at(world.tick), &request);
        matches!(reply, Reply::Granted { .. } | Reply::Permits { .. }).then_some(())?;
        world.clients[who].lease = Some((lease, world.tick));
        world.has_late_grant |= world.finished_at.is_some() && !allows(&self.to, lease);
        Some(())
    }
}

impl World {
    /// Returns the two clients' leases, if both are valid.
    fn both_leases(&self) -> Option<[Lease; 2]> {
        let valid = |it: &Client| it.lease.filter(|&(_, tick)| tick == self.tick);
        Some([valid(&self.clients[0])?.0, valid(&self.clients[1])?.0])
    }
}

impl Model for Explored {
    type State = World;
    type Action = Act;

    fn init_states(&self) -> Vec<World> {
        let nonces = PLAN.nonces(&PLAN, |_| FIRST_NONCE.into());
        let view = Arc::new(View::stable(1, self.from.clone(), &nonces).unwrap());
        let node = |home| {
            let mut table = LockTable::new("run-1");
            quarantine(&mut table, at(0), FIRST_NONCE);
            adopt(&mut table, &view, home);
            table
        };
        let (from, to) = (self.from.clone(), self.to.clone());
        let client = Client {
            view: Arc::clone(&view),
            confirmed_at: Some(0),
            lease: None,
        };
        let world = |reaches_owner| World {
            tick: 0,
            nodes: PLAN.homes().map(node).collect(),
            coordinator: Transition::new(
                Goal::Reach {
                    from: from.clone(),
                    to: to.clone(),
                },
                Arc::clone(&view),
            ),
            reaches_owner,
            finished_at: None,
            clients: [client.clone(), client.clone()],
            has_late_grant: false,
        };
        vec![world(true), world(false)]
    }

    fn actions(&self, world: &World, acts: &mut Vec<Act>) {
        acts.extend((world.tick < HORIZON).then_some(Act::Tick));
        acts.extend(world.finished_at.is_none().then_some(Act::Coordinate));
        let clients = world.clients.iter().enumerate();
        for (who, client) in clients.filter(|(_, it)| it.lease.is_none()) {
            // The first client never learns of the change.
            acts.push(Act::Poll(who, who > 0));
            let leases = [0, 1].map(Lease::Permit).into_iter();
            let leases = leases.chain([Lease::Reader, Lease::Writer]);
            let is_allowed = |lease| client.view.sides().all(|(it, _)| allows(it, lease));
            // G6: `view_lease` is one tick.
            let leases =
                leases.filter(|&it| is_allowed(it) && client.confirmed_at == Some(world.tick));
            acts.extend(leases.map(|lease| Act::Acquire(who, lease)));
        }
    }

    fn next_state(&self, world: &World, act: Act) -> Option<World> {
        let mut next = world.clone();
        match act {
            Act::Tick => {
                next.tick += 1;
                next.nodes[OWNER].sweep(at(next.tick));
                next.clients
                    .iter_mut()
                    .for_each(|it| it.confirmed_at = None);
            }
            Act::Coordinate => self.coordinate(&mut next),
            Act::Poll(who, follows) => {
                let serving = |view: &View| {
                    let nodes = world.nodes.iter();
                    nodes.filter(|it| served(it) == Some(view.id())).count()
                };
                let (client, newest) = (&mut next.clients[who], world.coordinator.view());
                if follows && serving(newest) > 0 {
                    client.view = Arc::clone(newest);
                }
                client.confirmed_at = (serving(&client.view) >= 2).then_some(world.tick);
            }
            Act::Acquire(who, lease) => self.acquire(&mut next, who, lease)?,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("S1 one holder of each", |_, world: &World| {
                world.both_leases().is_none_or(|leases| match leases {
                    [Lease::Permit(one), Lease::Permit(other)] => one != other,
                    [Lease::Permit(_), _] | [_, Lease::Permit(_)] => true,
                    locks => locks == [Lease::Reader; 2],
                })
            }),
            Property::always("S1q a finished change applies", |_, world: &World| {
                !world.has_late_grant
            }),
            Property::sometimes("finished", |_, world: &World| world.finished_at.is_some()),
            Property::sometimes("finished at once", |_, world: &World| {
                world.finished_at == Some(0)
            }),
        ]
    }
}

fn explore(Scenario(from, to): Scenario, mutant: Option<Mutant>) -> impl Checker<Explored> {
    let (from, to) = (topology(from), topology(to));
    let checker = Explored { from, to, mutant }.checker();
    checker
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join()
}

pub(crate) fn is_caught(mutant: Mutant, scenario: Scenario) {
    explore(scenario, Some(mutant)).assert_any_discovery("S1q a finished change applies");
}

#[test]
fn only_a_change_that_adds_finishes_at_once_and_none_breaks_a_claim() {
    for (scenario, only_adds) in [
        (FIRST_LIMIT, true),
        (HIGHER_LIMIT, true),
        (READERS_ALLOWED, true),
        (LOWER_LIMIT, false),
        (HIDDEN_LIMIT, false),
        (READERS_FORBIDDEN, false),
    ] {
        let checker = explore(scenario, None);
        checker.assert_no_discovery("S1 one holder of each");
        checker.assert_no_discovery("S1q a finished change applies");
        checker.assert_any_discovery("finished");
        let is_immediate = checker.discovery("finished at once").is_some();
        assert_eq!(is_immediate, only_adds, "{scenario:?}");
        println!("{scenario:?}: {} states", checker.unique_state_count());
    }
}

/// A router lowers a limit in one vote (P12). Only the clients of the old view are late to obey.
#[test]
fn a_lower_limit_in_one_vote_gives_no_permit_two_holders() {
    for Scenario(from, to) in [LOWER_LIMIT, HIDDEN_LIMIT] {
        let (from, to, mutant) = (topology(from), topology(to), Some(Mutant::AnyChangeAdds));
        let checker = Explored { from, to, mutant }.checker().spawn_bfs().join();
        checker.assert_any_discovery("finished at once");
        checker.assert_no_discovery("S1 one holder of each");
    }
}
