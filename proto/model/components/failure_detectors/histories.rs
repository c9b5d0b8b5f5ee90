//! Hours of failures at the default times: they delay a return, and no failover (K7).

use super::*;

const DEFAULTS: Plan = Plan {
    max_ttl: 30,
    view_lease: 10,
    ..DETECTORS
};

/// When a router's processes run: each starts at a multiple of `every` seconds, and `lasts` that long.
#[derive(Clone, Copy, Debug)]
struct Schedule {
    every: u32,
    lasts: u32,
}

const fn runs(every: u32, lasts: u32) -> Schedule {
    Schedule { every, lasts }
}

const SERVICE: Schedule = runs(u32::MAX, u32::MAX);
const JOBS: Schedule = runs(6, 6);
const CRON: Schedule = runs(60, 6);

/// Every pair of a router with a bad link and another one.
fn fleets() -> impl Iterator<Item = [Schedule; 2]> {
    let others = [SERVICE, runs(300, 300), CRON, runs(900, 1)];
    [SERVICE, CRON]
        .into_iter()
        .flat_map(move |it| others.map(|other| [it, other]))
}

/// The period of a link's outages and their length, in seconds.
const LINKS: [(u32, u32); 4] = [(1, 1), (20, 7), (170, 60), (1300, 700)];

/// Returns the view after each second. `contact` gets the second, a router and a node.
fn simulate(
    mutant: Option<Mutant>,
    fleet: &[Schedule],
    seconds: u32,
    contact: impl Fn(u32, usize, usize) -> Contact,
) -> Vec<Arc<View>> {
    let mut nodes = Nodes::new(mutant, DEFAULTS);
    let mut routers = vec![Round::new(Arc::clone(&nodes.view)); fleet.len()];
    let mut step = |second| {
        for ((router, round), schedule) in routers.iter_mut().enumerate().zip(fleet) {
            if second % schedule.every == 0 {
                *round = Round::new(Arc::clone(&nodes.view));
            }
            if second % schedule.every < schedule.lasts {
                let polls = [0, 1, 2].map(|node| match contact(second, router, node) {
                    Contact::Silent => SILENT,
                    other => answer(other, 0),
                });
                nodes.poll((router, round), second, &polls);
            }
        }
        Arc::clone(&nodes.view)
    };
    (0..seconds).map(&mut step).collect()
}

fn silent_if(is_down: bool) -> Contact {
    if is_down {
        Contact::Silent
    } else {
        Contact::Serving
    }
}

/// Returns for how long the keys of the node that dies at `death` are unavailable.
fn pause(views: &[Arc<View>], node: usize, death: u32) -> usize {
    let has_moved = |it: &Arc<View>| it.next().is_none() && it.out().contains(name(node));
    views[death as usize..].iter().position(has_moved).unwrap()
}

/// A server that is down for a minute in every five would pause its keys each time.
pub(super) fn a_flapping_node_stays_out(mutant: Option<Mutant>) -> bool {
    let views = simulate(mutant, &[SERVICE], 3_600, |second, _, node| {
        silent_if(node == 0 && second % 300 < 60)
    });
    let returns = views
        .windows(2)
        .filter(|it| it[0].out().len() > it[1].out().len());
    // Two are free, and each further one waits for twenty minutes.
    (3..=5).contains(&returns.count())
}

#[test]
fn a_flapping_node_returns_once_in_twenty_minutes() {
    assert!(a_flapping_node_stays_out(None));
}

/// The node that dies is the one behind the link, or another one for which that must make room.
#[test]
fn no_history_delays_a_failover_by_more_than_one_change() {
    let mut longest = 0;
    for (fleet, (period, outage)) in fleets().flat_map(|fleet| LINKS.map(|link| (fleet, link))) {
        for (dead, death) in (0..12).map(|it| (it as usize % 2, 600 + 137 * it)) {
            let fleet = [fleet[0], fleet[1], JOBS];
            let views = simulate(None, &fleet, death + 100, |second, router, node| {
                let is_cut_off = (router, node) == (0, 0) && second % period < outage;
                // The jobs reach no node until the death.
                silent_if(if second < death {
                    is_cut_off || router == 2
                } else {
                    node == dead
                })
            });
            longest = longest.max(pause(&views, dead, death));
        }
    }
    println!("the longest pause is {longest} s");
    // A change that is in progress at the death ends first.
    assert!(longest <= 2 * 45, "{longest}");
}

#[test]
fn four_brief_outages_do_not_delay_the_failover_of_short_jobs() {
    for failure in [Contact::Silent, Contact::Refusing] {
        let views = simulate(None, &[JOBS], 300, |second, _, node| match second {
            0..6 | 48..54 | 96..102 | 144..150 if node == 0 => failure,
            _ => silent_if(node == 0 && second >= 156),
        });
        assert!(epochs(&views[..156]) == 8 && pause(&views, 0, 156) <= 60);
    }
}

#[test]
fn a_deploy_inherits_no_delay_from_a_broken_link() {
    for repair in [550, 4500, 36_000] {
        let (fleet, death) = ([runs(repair, repair); 2], repair + 30);
        let views = simulate(None, &fleet, death + 100, |second, router, node| {
            silent_if(node == 0 && (router == 0 && second < repair || second >= death))
        });
        assert!(pause(&views, 0, death) <= 60);
    }
}

/// A lease that was handed over meanwhile could not renew beside its last holder's entries.
#[test]
fn a_server_that_renews_leases_gets_no_change_within_the_lifetime_of_an_entry() {
    for fleet in [SERVICE, JOBS] {
        for (period, outage) in [(18, 12), (30, 20), (50, 25), (120, 12)] {
            let views = simulate(None, &[fleet], 600, |second, _, node| {
                if node == 0 && second % period < outage {
                    Contact::Refusing
                } else {
                    Contact::Serving
                }
            });
            let phases = views.chunk_by(|a, b| a.id() == b.id()).collect::<Vec<_>>();
            assert!(phases.len() > 3);
            for stable in phases[1..phases.len() - 1]
                .iter()
                .filter(|it| it[0].next().is_none())
            {
                assert!(stable.len() >= 33, "{fleet:?} {period}: {}", stable.len());
            }
        }
    }
}

/// An idle service has not seen the outage that a job has met.
#[test]
fn one_brief_outage_does_not_delay_a_later_failover() {
    for failure in [Contact::Silent, Contact::Refusing] {
        let pause_after = |has_outage: bool| {
            let views = simulate(
                None,
                &[JOBS, SERVICE],
                200,
                |second, router, node| match second {
                    0..6 if has_outage && (router, node) == (0, 0) => failure,
                    60.. if node == 0 => failure,
                    _ => Contact::Serving,
                },
            );
            pause(&views, 0, 60)
        };
        assert_eq!(pause_after(true), pause_after(false));
    }
}

#[test]
fn a_node_that_is_held_out_makes_room_in_the_same_change() {
    let views = simulate(None, &[SERVICE], 1000, |second, _, node| match node {
        0 => silent_if(second < 500 && second % 200 < 60),
        _ => silent_if(node == 1 && second >= 800),
    });
    assert!(views[799].out().contains(name(0)) && pause(&views, 1, 800) <= 46);
}

#[test]
fn sealed_restarts_do_not_delay_a_failover() {
    let views = simulate(None, &[JOBS], 700, |second, _, node| match second % 60 {
        0..6 | 12..18 if node == 0 && second < 600 => Contact::Sealed,
        part => silent_if(node == 0 && (second >= 600 || (6..12).contains(&part))),
    });
    assert!(epochs(&views[..600]) >= 10 && pause(&views, 0, 600) <= 60);
}
