//! A follower takes over from a leader.

use super::*;

#[test]
fn a_follower_takes_over_if_the_leader_leaves_the_record_of_a_rival() {
    let mut servers = Servers::new(2);
    let lost = servers.lose(first(2, 30));
    servers.interrupt(first(2, 2));
    let with_rival = servers.tables[1].clone();
    servers.interrupt(Goal::restart(&lost, secs(30)));
    servers.tables[1] = with_rival;
    let mut follower = servers.begin(Goal::restart(&lost, secs(30)));
    let overdue = servers.now + TAKEOVER_DELAY;
    assert_eq!(servers.run(&mut follower), Step::Wait(overdue));
    servers.now = overdue;
    servers.run(&mut follower);
    let record = QuarantineRecord::from_status(&servers.status(1)).unwrap();
    assert_eq!(record.requirements.epoch, lost.id().epoch);
}

#[test]
fn a_late_takeover_begins_where_the_leader_sends_its_view_first() {
    for (lost, contested) in [(2, 2), (3, 0)] {
        let mut servers = Servers::new(3);
        let (view, _) = servers.complete(first(3, 30));
        servers.tables[..lost].fill(LockTable::new("run-2"));
        let [leader, mut follower] = [(); 2].map(|()| {
            let mut bootstrap = servers.begin(Goal::restart(&view, secs(30)));
            servers.run(&mut bootstrap);
            bootstrap
        });
        assert_eq!(leader.contested_node(), Some(NAMES[contested]));
        servers.now = servers.now + secs(60);
        servers.observe(&mut follower);
        let step = follower.next(|| "late".into()).unwrap();
        assert!(
            matches!(step, Step::Send(at, _) if at == contested),
            "{step:?}"
        );
        assert_eq!(servers.finish(&mut follower).1, Duration::ZERO);
    }
}

#[test]
fn the_delay_doubles_with_every_takeover_up_to_a_limit() {
    let mut servers = Servers::new(2);
    let goal = Goal::restart(&servers.lose(first(2, 30)), secs(30));
    let mut deposed = servers.begin(goal.clone());
    servers.run(&mut deposed);
    for factor in [2, 4, 8, 16, 16] {
        let mut next = servers.begin(goal.clone());
        servers.now = servers.now + secs(60);
        assert!(matches!(servers.run(&mut next), Step::Adopt(_)));
        let overdue = servers.now + TAKEOVER_DELAY * factor;
        assert_eq!(servers.run(&mut deposed), Step::Wait(overdue));
    }
}

#[test]
fn a_new_process_continues_the_delay_for_a_distant_leader() {
    let mut servers = Servers::new(2);
    let goal = Goal::restart(&servers.lose(first(2, 30)), secs(30));
    servers.interrupt(goal.clone());
    servers.now = servers.now + secs(60);
    let distant_delay = |servers: &mut Servers| {
        servers.round_trip = Duration::from_millis(200);
        let Step::Wait(overdue) = servers.interrupt(goal.clone()) else {
            panic!("a new process follows");
        };
        servers.round_trip = Duration::ZERO;
        overdue.saturating_since(servers.now)
    };
    assert_eq!(distant_delay(&mut servers), TAKEOVER_DELAY);

    let mut leader = servers.begin(goal.clone());
    servers.run(&mut leader);
    servers.now = servers.now + TAKEOVER_DELAY;
    assert!(matches!(servers.run(&mut leader), Step::Adopt(_)));
    for left in [secs(4), secs(2), TAKEOVER_DELAY] {
        assert_eq!(distant_delay(&mut servers), left);
        servers.now = servers.now + secs(2);
    }
}
