//! Bootstraps of servers that have missed a failover or a change.

use super::*;
use crate::membership::servers::former_primary;

#[test]
fn a_replica_that_was_promoted_during_a_first_start_waits_again_and_gets_a_higher_epoch() {
    let mut servers = Servers::new(1);
    servers.interrupt(first(1, 30));
    let mut promoted = Servers::new(1);
    promoted.tables.clone_from(&servers.tables);
    promoted.tables[0].restart("run-2");
    let stop = former_primary::stop(&promoted.status(0), "fresh").unwrap();
    assert_eq!(promoted.tables[0].apply(promoted.now, &stop), Reply::Done);
    let (served, _) = servers.complete(first(1, 30));
    promoted.now = servers.now + secs(11);
    let (view, waited) = promoted.complete(first(1, 30));
    assert!(waited >= with_drift_margin(secs(30)), "{waited:?}");
    assert!(view.id().epoch > served.id().epoch);
}

#[test]
fn a_force_covers_a_change_that_the_remaining_nodes_have_missed() {
    let (missed, _) = Servers::new(1).complete(Goal::first(with_permits(3), true, true));
    let mut configured = with_permits(1);
    configured.max_ttl_ms = 90_000;
    let mut goal = Goal::force(&missed, missed.topology().clone());
    goal.cover_configuration(&configured, &[]);
    assert_eq!(goal.requirements.wait, secs(90 + 10));
    for goal in [goal, Goal::finish_force(&missed, configured)] {
        assert_eq!(goal.topology.permits_of("jobs/"), Some(1));
    }
}

#[test]
fn an_outdated_file_does_not_lower_the_replicas_of_an_interrupted_force() {
    let names = ["a", "b", "c", "d", "e"];
    let nonces = names.map(|name| (name.into(), name.into())).into();
    let view = View::stable(7, Topology::sample(&names, 5), &nonces).unwrap();
    for (nodes, replicas) in [(1, 1), (2, 1), (3, 3)] {
        let goal = Goal::finish_force(&view, topology(nodes, 30));
        assert_eq!(goal.topology.replicas, replicas);
    }
}

#[test]
fn a_force_during_a_change_does_not_exceed_the_configured_permits() {
    let nonces = [("a".into(), "a".into())].into();
    let joint = View::joint(8, with_permits(1), with_permits(3), 8, &nonces).unwrap();
    let mut goal = Goal::force(&joint, with_permits(3));
    goal.cover_configuration(&with_permits(1), &[]);
    assert_eq!(goal.topology.permits_of("jobs/"), Some(1));
}

#[test]
fn the_view_lease_of_a_one_node_file_counts_if_the_view_has_more_nodes() {
    for (nodes, wait) in [(1, 30), (3, 40)] {
        let view = Servers::new(nodes).lose(first(nodes, 2));
        assert_eq!(Goal::wait_after(&view, &topology(1, 30)), secs(wait));
    }
}

#[test]
fn the_latest_view_of_a_former_primary_is_not_given_up_for_an_earlier_one() {
    let mut servers = Servers::new(1);
    let known = servers.lose(first(1, 2));
    let successor = |view: &View| Servers::new(1).complete(Goal::restart(view, secs(2))).0;
    let earlier = successor(&known);
    let latest = successor(&earlier);
    let mut bootstrap = servers.begin(Goal::restart(&known, secs(2)));
    bootstrap.learn(latest.clone());
    // The earlier view appears on a second former primary, and another process stores it.
    bootstrap.learn(earlier.clone());
    servers.interrupt(Goal::restart(&earlier, secs(2)));
    servers.run(&mut bootstrap);
    let document = servers.tables[0].apply(servers.now, &Request::Document);
    assert_eq!(document, Reply::Document(Some(latest.document().clone())));
}

#[test]
fn a_reported_demotion_prolongs_the_wait_only_after_a_gap_in_the_checks() {
    for (gap, wait) in [(4, 26), (6, 30)] {
        let mut servers = Servers::new(1);
        let mut bootstrap = servers.begin(first(1, 30));
        let mut checks = PromotionChecks::default();
        servers.run(&mut bootstrap);
        // No sentinel answers the second check.
        for (pause, last_seen) in [(0, Some(900)), (gap / 2, None), (gap / 2, Some(0))] {
            servers.now = servers.now + secs(pause);
            let result = CheckResult {
                last_seen: vec![last_seen.map(secs)],
                ..CheckResult::default()
            };
            checks.record(&mut bootstrap, result, servers.now, servers.now);
        }
        assert_eq!(servers.finish(&mut bootstrap).1.as_secs(), wait);
    }
}

#[test]
fn a_bootstrap_retries_until_the_result_of_a_check_is_stored_or_has_expired() {
    for (has_view, limit) in [(false, with_drift_margin(secs(2))), (true, secs(60))] {
        let mut servers = Servers::new(1);
        let goal = Goal::restart(&servers.lose(first(1, 2)), secs(2));
        let result = CheckResult {
            was_serving: true,
            view: has_view.then(|| Servers::new(1).complete(goal.clone()).0),
            ..CheckResult::default()
        };
        let mut bootstrap = servers.begin(goal);
        let (mut checks, now) = (PromotionChecks::default(), servers.now);
        assert!(!checks.must_retry(&bootstrap, now));
        checks.record(&mut bootstrap, result, now, now);
        assert!(checks.must_retry(&bootstrap, now));
        assert!(checks.must_retry(&bootstrap, now + (limit - secs(1))));
        assert!(!checks.must_retry(&bootstrap, now + limit));
        servers.run(&mut bootstrap);
        assert!(!checks.must_retry(&bootstrap, now));
    }
}
