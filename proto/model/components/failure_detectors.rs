//! Routers run the rounds of automatic failover (K3 to K8) once a second, for every fault schedule of a
//! family. Votes are atomic, and a decided view reaches every node that is up.

mod histories;

use std::sync::Arc;
use std::time::Duration;

use ringlock_proto::membership::failover::{Contact, MemberPoll, Outcome, Round};
use ringlock_proto::membership::transition::Action;
use ringlock_proto::membership::view::{Names, View};
use ringlock_proto::node::message::NodeStatus;
use ringlock_proto::node::timer_table::{TimerReport, TimerTable};
use ringlock_proto::time::Instant;

use crate::engine::cluster::{ONE_NODE, Plan, name};
use crate::engine::scenario::at;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// No router rolls a change back.
    NoVeto,
    /// Nobody records that it has reached a member.
    NoVouching,
    /// Nobody records the changes.
    NoRateLimit,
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

/// The timeout, the wait of P3, and a poll after each.
const FAILOVER_SECONDS: u8 = 12;

/// The state of the nodes, which all have the same timers.
struct Nodes {
    view: Arc<View>,
    timers: TimerTable,
    mutant: Option<Mutant>,
}

impl Nodes {
    fn new(mutant: Option<Mutant>, plan: Plan) -> Self {
        let nonces = plan.nonces(&plan, |node| name(node).into());
        let view = View::stable(1, plan.topology().with_failover(true), &nonces).unwrap();
        Self {
            view: Arc::new(view),
            timers: TimerTable::default(),
            mutant,
        }
    }

    /// Runs a round of a router that finds `polls`.
    fn run_round(&mut self, round: &mut Round, now: Instant, polls: &[MemberPoll]) -> Outcome {
        let view = Arc::clone(&self.view);
        round.transition.on_view_decided(Arc::clone(&view));
        let mut statuses = polls.to_vec();
        for (node, poll) in statuses.iter_mut().enumerate() {
            // Only TIMERS shows a refusal.
            if poll.contact == Contact::Refusing {
                (poll.contact, poll.is_suspected) = (Contact::Serving, true);
            }
            let status = (poll.contact == Contact::Serving).then(|| serving(&view, node));
            // A member that serves has answered lock requests too.
            poll.replied_at = status.as_ref().map_or(at(0), |_| now);
            round.transition.on_status(now, name(node), status);
        }
        let mut reports = Vec::new();
        if let Some(mut update) = round.begin(now, now, statuses) {
            update.start.retain(|name| match self.mutant {
                Some(Mutant::NoVouching) => !name.contains("reached"),
                Some(Mutant::NoRateLimit) => !name.contains(":out:") && !name.contains(":in:"),
                _ => true,
            });
            let ages = self.timers.apply(now, &update);
            reports.extend(view.indices().zip(polls).filter_map(|(node, poll)| {
                let accepts_writes = poll.contact == Contact::Serving;
                let ages = Some(ages.clone());
                (accepts_writes || poll.contact == Contact::Refusing).then_some((
                    node,
                    TimerReport {
                        accepts_writes,
                        ages,
                    },
                ))
            }));
        }
        round.finish(now, &reports)
    }

    /// Lets `router` poll at this `second`, and take its step. Returns when it wants to poll again.
    fn poll(
        &mut self,
        (router, round): (usize, &mut Round),
        second: u32,
        polls: &[MemberPoll],
    ) -> Option<Instant> {
        let now = at(0) + Duration::from_secs(second.into());
        let mut outcomes = (0..3).map(|_| self.run_round(round, now, polls));
        let outcome = outcomes.find(|it| !it.has_more).expect("the rounds end");
        let is_back = self.view.next().is_none() && polls[0].contact == Contact::Serving;
        if self.mutant == Some(Mutant::ReturnsEarly) && is_back {
            round.transition.set_wanted_out(Some(Names::new()));
        }
        let Action::Propose(next) = round.transition.next(now, || "unused".into()).unwrap() else {
            return outcome.next_poll;
        };
        let is_rollback = next.out() == self.view.out();
        match self.mutant.filter(|_| next.next().is_none()) {
            Some(Mutant::NoVeto) if is_rollback => {}
            Some(Mutant::OnlyProposerFinishes) if !is_rollback && router > 0 => {}
            _ => self.view = Arc::from(next),
        }
        Some(now)
    }
}

/// Returns the view after each second. `reaches` gets the second, a router and a node.
fn run(
    mutant: Option<Mutant>,
    plan: Plan,
    reaches: impl Fn(u8, usize, usize) -> bool,
) -> Vec<Arc<View>> {
    run_with_lives(mutant, plan, SECONDS, |second, router, node| {
        let life = reaches(second, router, node).then_some(0);
        life.map_or(SILENT, |life| answer(Contact::Serving, life))
    })
}

/// Like [`run`], but each router is replaced by a new process after `life` seconds.
fn run_with_lives(
    mutant: Option<Mutant>,
    plan: Plan,
    life: u8,
    poll: impl Fn(u8, usize, usize) -> MemberPoll,
) -> Vec<Arc<View>> {
    run_with_skips(mutant, plan, life, |_, _| false, poll)
}

/// Like [`run_with_lives`], but a router `skips` some seconds, unless its last round has asked for a poll.
fn run_with_skips(
    mutant: Option<Mutant>,
    plan: Plan,
    life: u8,
    skips: impl Fn(u8, usize) -> bool,
    poll: impl Fn(u8, usize, usize) -> MemberPoll,
) -> Vec<Arc<View>> {
    let mut nodes = Nodes::new(mutant, plan);
    let mut routers = vec![(Round::new(Arc::clone(&nodes.view)), None); ROUTERS];
    let mut step = |second| {
        for (router, (round, due)) in routers.iter_mut().enumerate() {
            if second % life == 0 {
                *round = Round::new(Arc::clone(&nodes.view));
            }
            if !skips(second, router) || due.is_some_and(|it| it <= at(second)) {
                let polls: Vec<_> = plan
                    .homes()
                    .map(|node| poll(second, router, node))
                    .collect();
                *due = nodes.poll((router, round), second.into(), &polls);
            }
        }
        Arc::clone(&nodes.view)
    };
    (0..SECONDS).map(&mut step).collect()
}

const SILENT: MemberPoll = MemberPoll {
    incarnation: None,
    ..answer(Contact::Silent, 0)
};

const fn answer(contact: Contact, incarnation: u8) -> MemberPoll {
    MemberPoll {
        contact,
        incarnation: Some(incarnation as u64),
        replied_at: Instant::from_nanos(0),
        is_suspected: false,
        was_clock_stepped: false,
        has_moved: false,
    }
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

/// The other routers poll only every few seconds, so the link can heal before they have seen its alarm.
fn a_flapping_link_uses_few_epochs(mutant: Option<Mutant>, plan: Plan) -> bool {
    let is_bounded = |outage: u8, interval: u8, first_poll: u8| {
        let skips = |second: u8, router: usize| match router {
            0 => second < first_poll,
            _ => !second.is_multiple_of(interval),
        };
        let views = run_with_skips(mutant, plan, SECONDS, skips, |second, router, node| {
            if (router, node) == (0, 0) && second % 10 >= 10 - outage {
                SILENT
            } else {
                answer(Contact::Serving, 0)
            }
        });
        // The link may end one change by itself, unseen by the others.
        views.iter().all(|it| it.out().is_empty()) && epochs(&views) <= 6
    };
    // The others have vetoed the first alarm before the outage ends.
    (4..9)
        .flat_map(|outage| [(outage, 2), (outage, 3)])
        .filter(|&(outage, interval)| outage > interval + 1)
        // A busy router skips its polls until the link fails.
        .flat_map(|(outage, interval)| [0, 10 - outage].map(|first| (outage, interval, first)))
        .all(|(outage, interval, first_poll)| is_bounded(outage, interval, first_poll))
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
            && a_death_costs_one_change_each_way(Some(mutant), plan)
            && histories::a_flapping_node_stays_out(Some(mutant)))
    );
}

#[test]
fn routers_with_a_bad_link_eject_nothing() {
    assert!(bad_links_eject_nothing(None, DETECTORS));
}

#[test]
fn a_router_does_not_excuse_its_own_flapping_link() {
    assert!(a_flapping_link_uses_few_epochs(None, DETECTORS));
    assert!(!a_flapping_link_uses_few_epochs(
        Some(Mutant::NoVouching),
        DETECTORS
    ));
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

/// The lives of processes: jobs, and services.
const LIVES: [u8; 3] = [2, 5, SECONDS];

/// Runs routers that all see the first node as `first` says.
fn run_first_node(life: u8, first: impl Fn(u8) -> MemberPoll) -> Vec<Arc<View>> {
    run_with_lives(None, DETECTORS, life, |second, _, node| match node {
        0 => first(second),
        _ => answer(Contact::Serving, 0),
    })
}

fn is_out(view: &View) -> bool {
    view.next().is_none() && view.out().contains(name(0))
}

#[test]
fn any_processes_fail_over_a_node_that_cannot_grant_and_return_it() {
    for life in LIVES {
        for failure in [Contact::Silent, Contact::Refusing, Contact::Unusable] {
            let views = run_first_node(life, |second| {
                answer(
                    if (4..30).contains(&second) {
                        failure
                    } else {
                        Contact::Serving
                    },
                    0,
                )
            });
            // A credit is a tenth shorter than the time on the servers, and a new process starts its timeout anew.
            let out =
                &views[usize::from(4 + FAILOVER_SECONDS + 2)..=usize::from(30 + DETECTORS.max_ttl)];
            assert!(out.iter().all(|it| is_out(it)), "{life} {failure:?}");
            assert!(views.last().unwrap().out().is_empty() && epochs(&views) == 4);
        }
    }
}

#[test]
fn the_jobs_behind_one_bad_link_share_their_back_off() {
    for life in LIVES {
        let views = run_with_lives(None, DETECTORS, life, |_, router, node| {
            match (router, node) {
                (0, 0) => SILENT,
                _ => answer(Contact::Serving, 0),
            }
        });
        // A service vouches for the node after two rollbacks. Jobs try again `view_lease` after each.
        let attempts = if life == SECONDS {
            2
        } else {
            SECONDS / (DETECTORS.view_lease + 1)
        };
        assert!(views.iter().all(|it| it.out().is_empty()));
        assert!(epochs(&views) <= 2 * u32::from(attempts), "{life}");
    }
}

#[test]
fn neither_an_outage_nor_a_bad_link_delays_the_next_failover() {
    for death in 10..40 {
        let is_down = |second| (2..6).contains(&second) || second >= death;
        let after_outage = run(None, DETECTORS, |second, _, node| {
            node > 0 || !is_down(second)
        });
        let after_alarms = run(None, DETECTORS, |second, router, node| {
            node > 0 || router > 0 && second < death
        });
        for views in [after_outage, after_alarms] {
            assert!(
                is_out(&views[usize::from(death + FAILOVER_SECONDS)]),
                "{death}"
            );
        }
    }
}

#[test]
fn a_crash_loop_costs_one_failover() {
    for life in LIVES {
        // A durable server is down for 4 s of every 8 s. Another one restarts empty at once.
        let durable = run_first_node(life, |second| match second % 8 {
            0..4 => SILENT,
            _ => answer(Contact::Serving, second / 8),
        });
        let empty = run_first_node(life, |second| answer(Contact::Empty, second / 8));
        for views in [durable, empty] {
            let from_third_crash = &views[usize::from(16 + FAILOVER_SECONDS + 2)..];
            assert!(from_third_crash.iter().all(|it| is_out(it)), "{life}");
        }
    }
}

#[test]
fn a_quarantine_counts_as_hold_down() {
    let views = run_first_node(SECONDS, |second| match second {
        0..3 => SILENT,
        3..14 => answer(Contact::Empty, 1),
        _ => answer(Contact::Serving, 1),
    });
    assert!(is_out(&views[13]) && views[14].is_automatic_change());
}

#[test]
fn no_node_goes_out_if_all_are_full() {
    let views = run_with_lives(None, DETECTORS, SECONDS, |_, _, _| {
        answer(Contact::Refusing, 0)
    });
    assert_eq!(epochs(&views), 0);
}
