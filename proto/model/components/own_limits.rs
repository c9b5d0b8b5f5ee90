//! A router keeps to the limit that it has asked for, beside another program and a data loss (P12).
//!
//! The router runs the real [`Additions`]. It asks for one permit of the semaphore `kk`, while the other
//! program adds two, for `k` or for `kk`. The main model covers the vote, so a proposal is decided at once.

use std::sync::Arc;

use ringlock_proto::lease::Key;
use ringlock_proto::membership::additions::{Addition, Additions};
use ringlock_proto::membership::data_loss::OnDataLoss;
use ringlock_proto::membership::topology::PermitLimit;
use ringlock_proto::membership::view::View;
use stateright::{Checker, Model, Property};

use crate::engine::cluster::{FIRST_NONCE, Plan};

const PLAN: Plan = Plan {
    nodes: (0, 1),
    replicas: 1,
    max_ttl: 1,
    view_lease: 1,
    on_data_loss: OnDataLoss::Wait,
};

const CLAIM: &str = "P12 the router keeps to its limit";

/// The prefix for which the other program adds its limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scenario(&'static str);

pub(crate) const SHORTER_PREFIX: Scenario = Scenario("k");
pub(crate) const SAME_PREFIX: Scenario = Scenario("kk");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// The router asks for nothing if a shorter prefix has a limit.
    InheritedLimitCounts,
    /// Calls use the view's limit while the router's own is missing.
    PendingIgnored,
    /// The router takes a bootstrap for an operator's change.
    LossIgnored,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    cluster: Arc<View>,
    is_lost: bool,
    known: Arc<View>,
    additions: Additions,
    has_asked: bool,
    /// Whether the router has been told that another process has decided a higher limit first.
    is_told: bool,
    was_in_force: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Act {
    Ask,
    Propose,
    Follow,
    OtherAdds,
    Lose,
}

struct Explored(Scenario, Option<Mutant>);

fn limit(prefix: &str, permits: u16) -> Addition {
    let prefix = prefix.into();
    Addition::Permits(PermitLimit { prefix, permits })
}

fn empty_view(epoch: u32, cluster: &str) -> Arc<View> {
    let nonces = PLAN.nonces(&PLAN, |_| FIRST_NONCE.into());
    let topology = PLAN.topology().unnamed().named(cluster);
    Arc::new(View::stable(epoch, topology, &nonces).unwrap())
}

impl Explored {
    /// Returns the number of permits that the router's calls use.
    fn permits(&self, world: &World) -> Option<u16> {
        let key = Key::new("kk").unwrap();
        match self.1 {
            Some(Mutant::PendingIgnored) => world.known.permits(&key),
            _ => world.additions.permits(&world.known, &key).ok()?,
        }
    }
}

impl Model for Explored {
    type State = World;
    type Action = Act;

    fn init_states(&self) -> Vec<World> {
        vec![World {
            cluster: empty_view(1, "first"),
            is_lost: false,
            known: empty_view(1, "first"),
            additions: Additions::default(),
            has_asked: false,
            is_told: false,
            was_in_force: false,
        }]
    }

    fn actions(&self, world: &World, acts: &mut Vec<Act>) {
        acts.extend((!world.has_asked).then_some(Act::Ask));
        acts.extend((!world.is_lost).then_some(Act::Lose));
        acts.push(Act::OtherAdds);
        let is_current = world.known == world.cluster;
        acts.push(if is_current {
            Act::Propose
        } else {
            Act::Follow
        });
    }

    fn next_state(&self, world: &World, act: Act) -> Option<World> {
        let mut next = world.clone();
        match act {
            Act::Ask => {
                next.has_asked = true;
                let is_covered = world.known.topology().permits_of("k").is_some();
                if !(is_covered && self.1 == Some(Mutant::InheritedLimitCounts)) {
                    next.additions.insert(limit("kk", 1));
                    next.additions.settle(&world.known);
                }
            }
            Act::Propose => next.cluster = world.additions.next_view(&world.known)?.into(),
            Act::Follow => {
                let previous = match self.1 {
                    Some(Mutant::LossIgnored) => &world.cluster,
                    _ => &world.known,
                };
                next.additions = world.additions.followed_by(previous, &world.cluster);
                next.known = Arc::clone(&world.cluster);
            }
            Act::OtherAdds => {
                let other = Some(limit(self.0.0, 2)).filter(|it| !it.is_in(&world.cluster))?;
                next.cluster = other.added_to(&world.cluster).unwrap().into();
            }
            Act::Lose => {
                next.is_lost = true;
                next.cluster = empty_view(world.cluster.id().epoch + 1, "second");
            }
        }
        // This is the result of the router's call.
        if next.has_asked && !next.was_in_force && !next.is_told {
            let in_force = next.additions.permits_of_prefix(&next.known, "kk");
            (next.was_in_force, next.is_told) = (in_force == Ok(1), in_force == Ok(2));
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(CLAIM, |model: &Self, world: &World| {
                !world.has_asked || world.is_told || model.permits(world) <= Some(1)
            }),
            Property::sometimes("restored", |model: &Self, world: &World| {
                world.known.cluster() == "second"
                    && world.was_in_force
                    && model.permits(world) == Some(1)
            }),
        ]
    }
}

pub(crate) fn is_caught(mutant: Mutant, scenario: Scenario) {
    let checker = Explored(scenario, Some(mutant)).checker();
    checker.spawn_bfs().join().assert_any_discovery(CLAIM);
}

#[test]
fn a_router_never_exceeds_its_limit_without_being_told() {
    for scenario in [SHORTER_PREFIX, SAME_PREFIX] {
        let checker = Explored(scenario, None).checker();
        checker.spawn_bfs().join().assert_properties();
    }
}
