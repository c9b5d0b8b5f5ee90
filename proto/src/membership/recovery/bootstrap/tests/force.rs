//! Bootstraps by `force`, and by the processes that finish one.

use super::*;

#[test]
fn force_discards_earlier_time_in_quarantine_for_every_process() {
    let mut servers = Servers::new(3);
    let lost = servers.lose(first(3, 30));
    servers.interrupt(Goal::restart(&lost, secs(30)));
    servers.now = servers.now + secs(3600);
    let step = servers.interrupt(Goal::force(&lost, topology(1, 30)));
    assert_eq!(step, Step::Wait(servers.now + with_drift_margin(secs(40))));
    let (view, waited) = servers.complete(Goal::finish_force(&lost, topology(1, 30)));
    assert_eq!(waited, with_drift_margin(secs(40)) + TAKEOVER_DELAY);
    assert_eq!(view.id().epoch, lost.id().epoch + FORCE_EPOCH_GAP);
}

#[test]
fn a_record_that_was_read_still_applies_when_its_server_loses_it() {
    let mut servers = Servers::new(3);
    let lost = servers.lose(first(3, 30));
    servers.interrupt(Goal::force(&lost, topology(1, 30)));
    let mut bootstrap = servers.begin(Goal::finish_force(&lost, topology(1, 30)));
    servers.run(&mut bootstrap);
    servers.tables[0] = LockTable::new("run-3");
    let (view, waited) = servers.finish(&mut bootstrap);
    assert_eq!(waited, with_drift_margin(secs(40)));
    assert_eq!(view.id().epoch, lost.id().epoch + FORCE_EPOCH_GAP);
}

#[test]
fn a_file_that_finishes_a_force_keeps_the_permits_and_max_ttl() {
    let mut servers = Servers::new(3);
    let mut goal = first(3, 60);
    goal.topology.permits = with_permits(1).permits;
    let lost = servers.lose(goal);
    servers.interrupt(Goal::force(&lost, topology(1, 60)));
    let (view, _) = servers.complete(Goal::finish_force(&lost, with_permits(3)));
    assert_eq!(view.topology().permits, lost.topology().permits);
    assert_eq!(view.topology().max_ttl(), secs(60));
    assert_eq!((view.cluster(), view.len()), (lost.cluster(), 1));
}

#[test]
fn a_force_stores_a_later_view_of_a_joining_node_and_cannot_be_finished() {
    let mut servers = Servers::new(3);
    let known = servers.lose(first(3, 2));
    let (later, _) = Servers::new(3).complete(Goal::restart(&known, secs(2)));
    let mut force = servers.begin(Goal::force(&known, topology(1, 2)));
    servers.run(&mut force);
    force.learn(later.clone());
    assert_eq!(servers.run(&mut force), Step::Stop(StopReason::Superseded));
    let record = QuarantineRecord::from_status(&servers.status(0)).unwrap();
    assert_eq!(record.requirements, Requirements::from_view(&later));
}

#[test]
fn a_force_continues_after_a_router_of_the_same_view_has_quarantined_its_server() {
    let mut servers = Servers::new(3);
    let known = servers.lose(first(3, 2));
    let mut force = servers.begin(Goal::force(&known, topology(1, 2)));
    servers.interrupt(Goal::restart(&known, secs(2)));
    assert_eq!(servers.finish(&mut force).0.len(), 1);
}

#[test]
fn a_file_that_finishes_a_force_applies_the_lower_permits_of_a_change() {
    let nonces = [("a".into(), "a".into())].into();
    let joint = View::joint(2, with_permits(3), with_permits(1), 2, &nonces).unwrap();
    let goal = Goal::finish_force(&joint, with_permits(3));
    assert_eq!(goal.topology.permits, with_permits(1).permits);
}

#[test]
fn a_file_that_finishes_a_force_keeps_as_many_replicas_as_its_hosts_allow() {
    let names = ["a", "b", "c", "d", "e", "f"];
    let nonces = names.map(|name| (name.into(), name.into())).into();
    let stored = View::stable(1, Topology::sample(&names, 5), &nonces).unwrap();
    let mut remaining = Topology::sample(&names[..5], 1);
    for (index, node) in remaining.nodes.iter_mut().enumerate() {
        node.host = Some(format!("host-{}", index / 2));
    }
    assert_eq!(Goal::finish_force(&stored, remaining).topology.replicas, 3);
}
