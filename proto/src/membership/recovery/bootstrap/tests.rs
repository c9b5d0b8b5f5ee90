//! A bootstrap against lock tables, with a clock that the test advances.

mod force;
mod promotion;
mod servers;
mod takeover;

use self::servers::Servers;
use super::takeover::OUTDATED_DELAY_FACTOR;
use super::*;
use crate::membership::change::transition::adopt;
use crate::membership::configuration::topology::{PermitLimit, Topology};
use crate::membership::numbering::epoch_from_time;
use crate::membership::recovery::quarantine_record::{QuarantineRecord, joining_nonce};
use crate::node::lock_table::LockTable;
use crate::time::certainly_passed;

const TAKEOVER_DELAY: Duration = Duration::from_millis(500);
const NAMES: [&str; 3] = ["a", "b", "c"];

/// A day in 2026.
const TODAY: Duration = Duration::from_secs(20_500 * 86_400);

fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

/// Returns a topology with a `view_lease` of 10 s.
fn topology(nodes: usize, max_ttl: u64) -> Topology {
    let mut topology = Topology::sample(&NAMES[..nodes], 1).unnamed();
    topology.max_ttl_ms = max_ttl * 1000;
    topology
}

fn with_permits(permits: u16) -> Topology {
    let mut topology = topology(1, 30);
    let prefix = "jobs/".into();
    topology.permits = vec![PermitLimit { prefix, permits }];
    topology
}

fn first(nodes: usize, max_ttl: u64) -> Goal {
    Goal::first(topology(nodes, max_ttl), true, false)
}

fn accept(view: &View, next: &View) -> Request {
    Request::Accept {
        view: view.id(),
        ballot: Ballot {
            round: 5,
            proposer: 9,
        },
        next: next.id(),
        document: next.document().clone(),
    }
}

#[test]
fn a_first_start_waits_like_a_restart_unless_the_operator_waives_it() {
    assert_eq!(
        Servers::new(1).complete(first(1, 30)).1,
        with_drift_margin(secs(30))
    );
    let (view, waited) = Servers::new(3).complete(first(3, 30));
    assert_eq!(view.id().epoch, epoch_from_time(TODAY));
    assert_eq!(waited, with_drift_margin(secs(40)));
    let (_, waited) = Servers::new(3).complete(Goal::first(topology(3, 30), true, true));
    assert_eq!(waited, Duration::ZERO);
}

#[test]
fn the_youngest_data_sets_the_wait_of_a_first_start() {
    let waited = |data_ages: [Option<u64>; 2]| {
        let mut servers = Servers::new(2);
        servers.data_ages = data_ages.map(|age| age.map(secs)).into();
        servers.complete(first(2, 30)).1
    };
    assert_eq!(waited([Some(900), Some(900)]), Duration::ZERO);
    assert_eq!(waited([Some(900), None]), with_drift_margin(secs(40)));
    let expected = with_drift_margin(secs(40)) - certainly_passed(secs(12));
    assert_eq!(waited([Some(900), Some(12)]), expected);
}

#[test]
fn a_restart_adds_view_lease_only_if_there_are_other_members() {
    for (nodes, wait) in [(1, 30), (3, 40)] {
        let mut servers = Servers::new(nodes);
        let lost = servers.lose(first(nodes, 30));
        servers.data_ages.fill(Some(secs(900)));
        let (view, waited) = servers.complete(Goal::restart(&lost, secs(2)));
        assert_eq!(waited, with_drift_margin(secs(wait)));
        assert_eq!(view.id().epoch, lost.id().epoch + BOOTSTRAP_EPOCH_GAP);
        assert_ne!(view.cluster(), lost.cluster());
    }
}

#[test]
fn a_process_that_knows_less_keeps_the_recorded_wait_and_epoch() {
    let mut servers = Servers::new(1);
    let lost = servers.lose(first(1, 60));
    servers.interrupt(Goal::restart(&lost, secs(60)));
    servers.now = servers.now + secs(20);
    let (view, waited) = servers.complete(Goal::first(topology(1, 2), false, true));
    let left = with_drift_margin(secs(60)) - certainly_passed(secs(20));
    assert_eq!(waited, left + TAKEOVER_DELAY * OUTDATED_DELAY_FACTOR);
    assert_eq!(view.id().epoch, lost.id().epoch + BOOTSTRAP_EPOCH_GAP);
}

#[test]
fn a_process_that_knows_the_view_takes_over_before_one_that_does_not() {
    let mut servers = Servers::new(3);
    let lost = servers.lose(first(3, 30));
    servers.interrupt(Goal::restart(&lost, secs(30)));
    let mut takeover = |goal| match servers.interrupt(goal) {
        Step::Wait(at) => at,
        other => panic!("{other:?}"),
    };
    let with_view = takeover(Goal::restart(&lost, secs(30)));
    // The delays of two processes differ by up to `TAKEOVER_DELAY`.
    assert!(with_view + TAKEOVER_DELAY < takeover(first(3, 30)));
}

#[test]
fn a_process_that_knows_more_takes_over_at_once() {
    let mut servers = Servers::new(3);
    let lost = servers.lose(first(3, 30));
    let mut joining_node = servers.begin(first(3, 2));
    servers.run(&mut joining_node);
    let mut veteran = servers.begin(Goal::restart(&lost, secs(30)));
    servers.run(&mut veteran);
    assert!(veteran.is_leader());
    // The newcomer's driver must read the view that the veteran has stored.
    let stop = Step::Stop(StopReason::Superseded);
    assert_eq!(servers.run(&mut joining_node), stop);
    assert_eq!(servers.finish(&mut veteran).1, with_drift_margin(secs(40)));
}

#[test]
fn a_server_that_is_flushed_during_the_wait_starts_it_again() {
    let mut servers = Servers::new(2);
    let mut bootstrap = servers.begin(first(2, 30));
    servers.run(&mut bootstrap);
    servers.now = servers.now + secs(31);
    servers.tables[1] = LockTable::new("run-1");
    assert_eq!(
        servers.finish(&mut bootstrap).1,
        with_drift_margin(secs(40))
    );
}

#[test]
fn a_spare_gets_no_credit_for_its_earlier_quarantine() {
    for is_during_wait in [false, true] {
        let mut servers = Servers::new(1);
        let lost = servers.lose(first(1, 30));
        let mut spare = LockTable::new("spare");
        let request = Request::Quarantine {
            expected_nonce: None,
            expected_view: None,
            nonce: joining_nonce("spare", lost.id().epoch),
        };
        assert_eq!(spare.apply(servers.now, &request), Reply::Done);
        servers.now = servers.now + secs(900);
        let goal = Goal::restart(&lost, secs(30));
        let mut bootstrap = servers.begin(goal.clone());
        servers.run(&mut bootstrap);
        servers.tables[0] = spare;
        if !is_during_wait {
            bootstrap = servers.begin(goal);
        }
        let (_, waited) = servers.finish(&mut bootstrap);
        assert_eq!(waited, with_drift_margin(secs(30)), "{is_during_wait}");
    }
}

#[test]
fn part_of_a_cluster_does_not_become_a_cluster() {
    let refused = Step::Stop(StopReason::LargerCluster(0));
    let mut servers = Servers::new(3);
    let lost = servers.lose(first(3, 30));
    servers.interrupt(Goal::restart(&lost, secs(30)));
    assert_eq!(servers.interrupt(first(1, 30)), refused);

    // The process of a first start is given its time.
    let mut servers = Servers::new(3);
    servers.interrupt(first(3, 30));
    let mut partial = servers.begin(Goal::first(topology(1, 30), false, false));
    let Step::Wait(overdue) = servers.run(&mut partial) else {
        panic!("it waits");
    };
    servers.now = overdue;
    assert_eq!(servers.run(&mut partial), refused);
}

#[test]
fn a_quarantine_by_an_earlier_version_is_given_its_full_wait() {
    let mut servers = Servers::new(1);
    servers.data_ages.fill(Some(secs(900)));
    let request = quarantine(&servers.status(0), "no record".into());
    assert_eq!(servers.tables[0].apply(servers.now, &request), Reply::Done);
    let by_url = servers.interrupt(Goal::first(topology(1, 30), false, false));
    assert_eq!(by_url, Step::Stop(StopReason::LargerCluster(0)));
    let (_, waited) = servers.complete(first(1, 30));
    assert_eq!(waited, with_drift_margin(secs(30)) + TAKEOVER_DELAY);
}

#[test]
fn a_change_that_a_survivor_has_accepted_is_looked_for_on_its_new_nodes() {
    for is_served in [false, true] {
        let mut servers = Servers::new(3);
        let (view, _) = servers.complete(first(3, 30));
        let epoch = view.id().epoch + 1;
        let (from, mut to) = (view.topology().clone(), view.topology().clone());
        to.nodes[2].name = "joining".into();
        to.max_ttl_ms = 60_000;
        let mut nonces = view.nonces();
        nonces.insert("joining".into(), "its nonce".into());
        let joint = View::joint(epoch, from, to.clone(), epoch, &nonces).unwrap();
        let accept = accept(&view, &joint);
        assert_eq!(servers.tables[2].apply(servers.now, &accept), Reply::Done);
        servers.tables[..2].fill(LockTable::new("run-2"));
        let mut bootstrap = servers.begin(Goal::restart(&view, secs(30)));
        let step = servers.run(&mut bootstrap);
        assert_eq!(step, Step::AskJoining(vec![to.nodes[2].clone()]));
        assert_eq!(servers.status(2).served(), Some(view.id()));
        bootstrap.on_joining_nodes(is_served.then_some(joint));
        if is_served {
            let step = servers.run(&mut bootstrap);
            assert_eq!(step, Step::Stop(StopReason::Superseded));
        } else {
            assert_eq!(
                servers.finish(&mut bootstrap).1,
                with_drift_margin(secs(70))
            );
        }
    }
}

#[test]
fn the_epoch_is_above_a_view_that_a_survivor_has_only_accepted() {
    let mut servers = Servers::new(2);
    let (view, _) = servers.complete(first(2, 30));
    let epoch = view.id().epoch + 100;
    let raised = View::stable(epoch, view.topology().clone(), &view.nonces()).unwrap();
    assert_eq!(
        servers.tables[1].apply(servers.now, &accept(&view, &raised)),
        Reply::Done
    );
    servers.tables[0] = LockTable::new("run-2");
    let (restarted, _) = servers.complete(Goal::restart(&view, secs(30)));
    assert_eq!(restarted.id().epoch, epoch + BOOTSTRAP_EPOCH_GAP);
}

#[test]
fn most_clocks_must_agree_with_this_process_at_a_first_start() {
    let year = secs(365 * 86_400);
    let epoch = |clocks: &[Duration], is_unused| {
        let mut servers = Servers::new(clocks.len());
        servers.clocks = clocks.into();
        servers.data_ages.fill(Some(secs(900)));
        match servers.interrupt(Goal::first(topology(clocks.len(), 30), true, is_unused)) {
            Step::Adopt(view) => Ok(view.id().epoch),
            Step::Stop(StopReason::ClocksDisagree(servers)) => Err(servers),
            other => panic!("{other:?}"),
        }
    };
    let (slow, fast, today) = (TODAY - year, TODAY + year, epoch_from_time(TODAY));
    assert_eq!(epoch(&[TODAY, slow, TODAY], false), Ok(today));
    assert_eq!(epoch(&[TODAY, TODAY, fast], false), Ok(today));
    assert_eq!(epoch(&[slow, TODAY, slow], false), Err(vec![0, 2]));
    assert_eq!(epoch(&[fast], false), Err(vec![0]));
    // The operator asserts that there are no earlier fences to stay above.
    assert_eq!(epoch(&[slow], true), Ok(epoch_from_time(slow)));
    assert_eq!(epoch(&[fast], true), Ok(today));
}

#[test]
fn a_file_replaces_a_stored_view_only_if_it_has_no_less() {
    let stored = Servers::new(2).complete(first(2, 60)).0;
    assert_eq!(Goal::configured(&stored, topology(1, 60)), None);
    let goal = Goal::configured(&stored, topology(3, 2)).unwrap();
    let (view, waited) = Servers::new(3).complete(goal);
    assert_eq!((view.len(), waited), (3, with_drift_margin(secs(70))));
    assert_eq!(view.topology().max_ttl(), secs(60));

    let mut quorum = first(3, 30);
    quorum.topology.replicas = 3;
    let stored = Servers::new(3).complete(quorum).0;
    assert_eq!(Goal::configured(&stored, topology(3, 30)), None);
}

#[test]
fn a_file_with_more_permits_does_not_replace_a_stored_view() {
    let goal = Goal::first(with_permits(2), true, true);
    let stored = Servers::new(1).complete(goal).0;
    let is_used = |file| Goal::configured(&stored, file).is_some();
    assert!(is_used(with_permits(1)) && is_used(with_permits(2)));
    assert!(!is_used(with_permits(3)) && !is_used(topology(1, 30)));
}

#[test]
fn each_semaphore_keeps_the_lower_of_the_stored_and_the_configured_count() {
    let with = |limits: &[(&str, u16)]| {
        let limits = limits.iter().map(|&(prefix, permits)| PermitLimit {
            prefix: prefix.into(),
            permits,
        });
        Topology {
            permits: limits.collect(),
            ..topology(1, 30)
        }
        .canonical()
    };
    let stored = with(&[("api/", 2), ("db/", 3), ("old/", 4)]);
    let stored = Servers::new(1).complete(Goal::first(stored, true, true)).0;
    let mut goal = Goal::restart(&stored, secs(30));
    goal.limit_permits(&with(&[
        ("api/", 5),
        ("api/x", 1),
        ("api/y", 9),
        ("db/", 1),
    ]));
    let lowest = with(&[
        ("api/", 2),
        ("api/x", 1),
        ("api/y", 2),
        ("db/", 1),
        ("old/", 4),
    ]);
    assert_eq!(goal.topology.permits, lowest.permits);
}

#[test]
fn an_interrupted_start_from_a_larger_file_does_not_block_the_cluster() {
    let mut servers = Servers::new(3);
    let lost = servers.lose(first(1, 30));
    let larger = Goal::configured(&lost, topology(3, 30)).unwrap();
    let mut larger = servers.begin(larger);
    servers.run(&mut larger);
    assert_eq!(larger.adopts_first(), Some("a"));
    assert_eq!(servers.complete(Goal::restart(&lost, secs(30))).0.len(), 1);
}

#[test]
fn an_interrupted_restart_leaves_its_view_unless_a_later_one_is_stored() {
    let mut servers = Servers::new(1);
    let earlier = servers.lose(first(1, 30));
    let later = servers.lose(Goal::restart(&earlier, secs(30)));
    for (known, stored) in [(&earlier, &earlier), (&later, &later), (&earlier, &later)] {
        let mut bootstrap = servers.begin(Goal::restart(known, secs(30)));
        while let (Step::Wait(until), false) = (servers.run(&mut bootstrap), bootstrap.is_leader())
        {
            servers.now = until;
        }
        let document = servers.tables[0].apply(servers.now, &Request::Document);
        assert_eq!(document, Reply::Document(Some(stored.document().clone())));
    }
}

#[test]
fn a_view_diverges_from_nodes_that_are_neither_fewer_nor_more() {
    let view = Servers::new(2).complete(first(2, 30)).0;
    let nodes = |names: &'static str| Vec::from_iter(names.split(' ').map(|name| (name, "")));
    for (names, expected) in [
        ("a", false),
        ("a b", false),
        ("a b c", false),
        ("a c", true),
        ("c", true),
    ] {
        assert_eq!(diverges(&view, &nodes(names)), expected, "{names}");
    }
}

#[test]
fn urls_do_not_take_over_a_first_start_with_a_shorter_wait() {
    let mut servers = Servers::new(3);
    let mut by_file = servers.begin(first(3, 2));
    servers.run(&mut by_file);
    let mut by_urls = servers.begin(Goal::first(topology(3, 30), false, false));
    servers.run(&mut by_urls);
    assert_eq!(servers.finish(&mut by_file).1, with_drift_margin(secs(12)));
}

#[test]
fn a_later_view_of_a_former_primary_is_stored_for_the_next_bootstrap() {
    let mut servers = Servers::new(1);
    let known = servers.lose(first(1, 2));
    let later = Servers::new(3)
        .complete(Goal::force(&known, topology(3, 60)))
        .0;
    servers.interrupt(Goal::restart(&known, secs(2)));
    servers.now = servers.now + secs(3600);
    let mut bootstrap = servers.begin(Goal::restart(&known, secs(2)));
    bootstrap.learn(later.clone());
    assert_eq!(
        servers.run(&mut bootstrap),
        Step::Stop(StopReason::Superseded)
    );
    let document = servers.tables[0].apply(servers.now, &Request::Document);
    assert_eq!(document, Reply::Document(Some(later.document().clone())));
    let record = QuarantineRecord::from_status(&servers.status(0)).unwrap();
    assert_eq!(record.requirements, Requirements::from_view(&later));
    assert_eq!(record.skipped, Some(secs(3600)));
}

#[test]
fn a_server_that_is_emptied_during_the_wait_does_not_adopt_first() {
    let mut servers = Servers::new(3);
    let (view, _) = servers.complete(first(3, 30));
    servers.tables[1] = LockTable::new("run-2");
    servers.tables[2].restart("run-2");
    let mut goal = Goal::restart(&view, secs(30));
    let mut tunneled = topology(3, 30);
    tunneled.nodes[2].address = "redis://127.0.0.1:7000".into();
    goal.cover_missed_change(&tunneled);
    let mut bootstrap = servers.begin(goal);
    servers.run(&mut bootstrap);
    assert_eq!(bootstrap.adopts_first(), Some("a"));
    servers.tables[0] = LockTable::new("run-2");
    servers.run(&mut bootstrap);
    assert_eq!(bootstrap.adopts_first(), Some("c"));
}
