//! Bootstraps of servers that have missed a failover or a change.

use super::*;
use crate::membership::servers::former_primary;

#[test]
fn the_quarantine_of_a_stopped_primary_does_not_count() {
    let mut servers = Servers::new(1);
    servers.complete(first(1, 30));
    let stop = former_primary::stop(&servers.status(0), "fresh");
    assert_eq!(servers.tables[0].apply(servers.now, &stop), Reply::Done);
    servers.now = servers.now + secs(3600);
    let (_, waited) = servers.complete(first(1, 30));
    assert!(waited >= with_drift_margin(secs(30)), "{waited:?}");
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
fn the_latest_view_of_a_joining_node_is_not_given_up_for_an_earlier_one() {
    let mut servers = Servers::new(1);
    let known = servers.lose(first(1, 2));
    let successor = |view: &View| Servers::new(1).complete(Goal::restart(view, secs(2))).0;
    let earlier = successor(&known);
    let latest = successor(&earlier);
    let mut bootstrap = servers.begin(Goal::restart(&known, secs(2)));
    bootstrap.learn(latest.clone());
    // The earlier view appears on a second joining node, and another process stores it.
    bootstrap.learn(earlier.clone());
    servers.interrupt(Goal::restart(&earlier, secs(2)));
    servers.run(&mut bootstrap);
    let document = servers.tables[0].apply(servers.now, &Request::Document);
    assert_eq!(document, Reply::Document(Some(latest.document().clone())));
}
