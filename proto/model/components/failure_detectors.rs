//! Routers run the rules of automatic failover (K3 to K8) once a second, for every fault schedule of a
//! family. Votes are atomic, and a decided view reaches every node that is up.

use std::sync::Arc;

use ringlock_proto::membership::failover::{Contact, Detector};
use ringlock_proto::membership::transition::{Action, Goal, Transition};
use ringlock_proto::membership::view::View;
use ringlock_proto::node::message::NodeStatus;

use crate::engine::cluster::{ONE_NODE, Plan, name};
use crate::engine::scenario::{at, span};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// No router rolls a change back.
    NoVeto,
    /// A router forgets its false alarms.
    NoBackOff,
    /// A member returns as soon as it serves.
    ReturnsEarly,
    /// Only the router that began a change completes it.
    OnlyProposerFinishes,
}

pub(crate) const DETECTORS: Plan = Plan {
    nodes: (0, 3),
    max_ttl: 6,
    view_lease: 3,
    ..ONE_NODE
};

const ROUTERS: usize = 4;
const SECONDS: u8 = 80;

/// The patience, the wait of P3, and a poll after each.
const FAILOVER_SECONDS: u8 = 12;

/// Returns the view after each second. `reaches` gets the second, a router and a node.
fn run(
    mutant: Option<Mutant>,
    plan: Plan,
    reaches: impl Fn(u8, usize, usize) -> bool,
) -> Vec<Arc<View>> {
    let nonces = plan.nonces(&plan, |node| name(node).into());
    let mut view = Arc::new(View::stable(1, plan.topology().with_failover(true), &nonces).unwrap());
    let mut connected = Detector::new(Arc::clone(&view));
    plan.homes()
        .for_each(|node| connected.on_reply(name(node), at(0)));
    let mut routers = vec![(connected, Transition::new(Goal::Keep, Arc::clone(&view))); ROUTERS];
    let mut step = |second| {
        for (router, (detector, transition)) in routers.iter_mut().enumerate() {
            if mutant == Some(Mutant::NoBackOff) && *transition.view() != view {
                *detector = Detector::new(Arc::clone(&view));
                plan.homes()
                    .for_each(|node| detector.on_reply(name(node), at(0)));
            }
            transition.on_view_decided(Arc::clone(&view));
            let poll = |node| {
                let is_up = reaches(second, router, node);
                transition.on_status(at(second), name(node), is_up.then(|| serving(&view, node)));
                if is_up {
                    Contact::Serving
                } else {
                    Contact::Silent
                }
            };
            detector.on_poll(
                &view,
                at(second),
                &plan.homes().map(poll).collect::<Vec<_>>(),
            );
            let is_early = mutant == Some(Mutant::ReturnsEarly) && !view.out().is_empty();
            let out = detector
                .verdict(at(second) + span(7) * u32::from(is_early))
                .out;
            transition.set_wanted_out(out.filter(|out| match mutant {
                Some(Mutant::NoVeto) => out != view.out(),
                Some(Mutant::OnlyProposerFinishes) => out != view.target_out() || router == 0,
                _ => true,
            }));
            if let Action::Propose(next) = transition.next(at(second), || "unused".into()).unwrap()
            {
                view = Arc::from(next);
            }
        }
        Arc::clone(&view)
    };
    (0..SECONDS).map(&mut step).collect()
}

fn serving(view: &View, node: usize) -> NodeStatus {
    NodeStatus {
        serving: Some(view.id()),
        nonce: Some(name(node).into()),
        stamped: Some("run".into()),
        incarnation: "run".into(),
    }
}

/// Returns every pattern of six slots that are up or down, for slots of 2 and 5 seconds.
fn patterns() -> impl Iterator<Item = impl Fn(u8) -> bool> {
    (0..64)
        .flat_map(|bits| [2, 5].map(|slot| move |second: u8| bits >> (second / slot % 6) & 1 == 1))
}

fn epochs(views: &[Arc<View>]) -> u32 {
    views.last().unwrap().id().epoch - 1
}

/// Every router but the second has a bad link, so some of them see neither alarm nor veto.
fn bad_links_eject_nothing(mutant: Option<Mutant>, plan: Plan) -> bool {
    patterns().all(|is_up| {
        let views = run(mutant, plan, |second, router, node| {
            node > 0 || router == 1 || is_up(second)
        });
        views.iter().all(|it| it.out().is_empty()) && epochs(&views) <= 4
    })
}

/// The router that raises the alarm exits soon afterward.
fn a_death_costs_one_change_each_way(mutant: Option<Mutant>, plan: Plan) -> bool {
    (1..5)
        .flat_map(|death| (20..40).map(move |back| (death, back)))
        .all(|(death, back)| {
            let views = run(mutant, plan, |second, router, node| {
                (node > 0 || !(death..back).contains(&second)) && (router > 0 || second < 8)
            });
            let out =
                &views[usize::from(death + FAILOVER_SECONDS)..=usize::from(back + plan.max_ttl)];
            out.iter()
                .all(|it| it.next().is_none() && it.out().contains(name(0)))
                && views.last().unwrap().out().is_empty()
                && epochs(&views) == 4
        })
}

pub(crate) fn is_caught(mutant: Mutant, plan: Plan) {
    assert!(
        !(bad_links_eject_nothing(Some(mutant), plan)
            && a_death_costs_one_change_each_way(Some(mutant), plan))
    );
}

#[test]
fn routers_with_a_bad_link_eject_nothing() {
    assert!(bad_links_eject_nothing(None, DETECTORS));
}

#[test]
fn a_dead_node_goes_out_and_returns_in_time() {
    assert!(a_death_costs_one_change_each_way(None, DETECTORS));
}

/// The most changes come from a server that is down for long enough to go out, and up for long enough to
/// return: three times here.
#[test]
fn a_flapping_server_causes_few_changes() {
    for is_up in patterns() {
        let views = run(None, DETECTORS, |second, _, node| node > 0 || is_up(second));
        let has_gone_out = views.iter().any(|it| !it.out().is_empty());
        assert!(epochs(&views) <= if has_gone_out { 12 } else { 4 });
    }
}

#[test]
fn fewer_than_half_of_the_nodes_are_out_and_the_dead_one_ends_up_among_them() {
    for nodes in [(0, 3), (0, 4)] {
        for (back, next_death) in
            (2..30).flat_map(|back| (1..40).step_by(3).map(move |it| (back, it)))
        {
            let is_up = |second, node| [second >= back, second < next_death, true, true][node];
            let views = run(
                None,
                Plan { nodes, ..DETECTORS },
                |second, _, node: usize| is_up(second, node),
            );
            assert!(views.iter().all(|it| 2 * it.out().len() < it.len()));
            assert!(
                views.last().unwrap().out().contains(name(1)),
                "{back} {next_death}"
            );
        }
    }
}

#[test]
fn earlier_rollbacks_do_not_delay_that_of_a_return() {
    let views = run(None, DETECTORS, |second, _, node| {
        node > 0 || matches!(second, 0 | 4 | 30..40 | 48..60)
    });
    for failure in [40, 60] {
        let (before, after) = (&views[failure - 1], &views[failure + 1]);
        assert!(before.is_automatic_change() && before.target_out().is_empty());
        assert!(after.next().is_none() && after.out().contains(name(0)));
    }
}

#[test]
fn one_bad_link_does_not_keep_a_recovered_node_out() {
    let views = run(None, DETECTORS, |second, router, node| {
        node > 0 || second > 15 && router > 0
    });
    assert!(views.last().unwrap().out().is_empty() && epochs(&views) <= 10);
}
