//! A view from before a total data loss reappears, and has the higher epoch (PROTOCOL T11).

use std::time::Duration;

use ringlock::Init;

use crate::support::operator::{change, raise_epoch, recreate, succeed};
use crate::support::paused_router::PausedRouter;
use crate::support::servers::{lose_stamp, record, restart_with_data, save};
use crate::support::testbed::{SHORT, Testbed, until};

const CONFLICT: &str = "node a has a view with other members";

/// Returns three servers. The first `members` form a cluster whose epoch is far ahead of the clock.
fn raised(members: usize) -> Testbed {
    let testbed = Testbed::short(3, members, 1);
    raise_epoch(&testbed);
    testbed
}

#[test]
fn the_view_of_a_retired_node_does_not_split_the_recreated_cluster() {
    let mut testbed = raised(2);
    succeed(&testbed, "ringlock drain b && cp ringlock.toml old.toml");
    recreate(&testbed, &[0, 2], SHORT);
    restart_with_data(&mut testbed.servers[0]);
    for command in ["exec k -- true", "init", "readmit --wait"] {
        let run = testbed.shell(&format!("ringlock --config old.toml {command}"));
        assert!(run.code == 3 && run.stderr.contains(CONFLICT), "{run:?}");
    }
    let run = testbed.shell("ringlock --config old.toml status");
    assert!(
        run.stdout.contains(CONFLICT) && run.stdout.matches("; max_ttl ").count() == 2,
        "{run:?}"
    );
    succeed(&testbed, "ringlock exec k -- true");
}

#[test]
fn a_snapshot_with_fewer_nodes_does_not_split_the_recreated_cluster() {
    let mut testbed = raised(1);
    save(&testbed.servers[0]);
    recreate(&testbed, &[0, 1], SHORT);
    testbed.servers[0].restart();
    let run = testbed.shell("ringlock init");
    assert!(run.stdout.ends_with("on a, b\n"), "{run:?}");
}

#[test]
fn a_snapshot_with_another_key_prefix_blocks_the_bootstrap_until_it_is_deleted() {
    let mut testbed = raised(3);
    save(&testbed.servers[0]);
    recreate(
        &testbed,
        &[0, 1, 2],
        &format!("{SHORT}\nkey_prefix = \"app:\""),
    );
    testbed.servers[0].restart();
    testbed.servers[1..].iter_mut().for_each(restart_with_data);
    let run = testbed.shell("ringlock exec k -- true");
    assert!(
        run.code == 3 && run.stderr.contains("b, c has key_prefix \"app:\""),
        "{run:?}"
    );
    for command in ["status", "doctor"] {
        let (human, _) = testbed.both(&[command], 4);
        assert!(
            human.contains("conflicting views") && !human.contains("ringlock readmit"),
            "{human}"
        );
    }
    testbed.servers[0].flush();
    succeed(&testbed, "ringlock init");
}

#[test]
fn a_force_of_a_snapshot_waits_for_the_leases_of_the_recreated_cluster() {
    let mut testbed = raised(2);
    save(&testbed.servers[0]);
    recreate(&testbed, &[0, 1], SHORT);
    change(&testbed, "max-ttl 2s");
    testbed.servers[0].restart();
    restart_with_data(&mut testbed.servers[1]);
    succeed(
        &testbed,
        "ringlock force --abandon b --i-promise-they-never-return --risk-two-holders-although-abandoned-nodes-answer",
    );
    assert!(record(&testbed.servers[0]).unwrap().requirements.wait > Duration::from_secs(2));
}

#[test]
fn a_resumed_router_waits_for_the_leases_of_the_recreated_cluster() {
    for (init, is_served) in [(Init::Wait, true), (Init::Never, false)] {
        let mut testbed = raised(2);
        let router = PausedRouter::new(&testbed, init);
        recreate(&testbed, &[0, 1], "max_ttl = \"60s\"");
        testbed.servers[1].restart();
        if !is_served {
            restart_with_data(&mut testbed.servers[0]);
        }
        let required = || record(&testbed.servers[0]).unwrap().requirements;
        router.resume_until("a is quarantined", |_| required().epoch > 0);
        assert!(required().wait > Duration::from_secs(60), "{init:?}");
    }
}

#[test]
fn a_resumed_router_with_fewer_nodes_keeps_the_conflicting_view_until_it_is_deleted() {
    let mut testbed = raised(1);
    let router = PausedRouter::new(&testbed, Init::Wait);
    recreate(&testbed, &[0, 1], SHORT);
    restart_with_data(&mut testbed.servers[0]);
    let server = &testbed.servers[0];
    router.resume_until("a is quarantined", |_| {
        record(server).unwrap().requirements.epoch > 0
    });
    router.resume_until("the conflict is reported", |error| {
        error.unwrap().contains(CONFLICT)
    });
    let document: String = redis::Cmd::hget("ringlock!m", "doc")
        .query(&mut server.client())
        .unwrap();
    assert!(document.contains("\"name\":\"b\""), "{document}");
    testbed.servers[1].kill();
    testbed.servers[0].flush();
    router.resume_until("the key is granted", |error| error.is_none());
}

#[test]
fn init_and_status_report_a_member_that_serves_another_cluster() {
    let testbed = raised(3);
    recreate(&testbed, &[0], SHORT);
    testbed.configure(&testbed.urls(), 1, SHORT);
    let (status, _) = testbed.both(&["status"], 4);
    assert!(status.contains("a key can have two holders"), "{status}");
    let run = testbed.shell("ringlock init");
    assert!(
        run.code == 3 && run.stderr.contains("another cluster"),
        "{run:?}"
    );
}

#[test]
fn an_interrupted_bootstrap_keeps_the_lower_permit_limit_of_the_recreated_cluster() {
    let mut testbed = raised(2);
    change(&testbed, "permits jobs/ 3");
    save(&testbed.servers[0]);
    let settings =
        "max_ttl = \"3s\"\nview_lease = \"300ms\"\n[[permits]]\nprefix = \"jobs/\"\npermits = 1";
    recreate(&testbed, &[0, 1], settings);
    testbed.servers[0].restart();
    restart_with_data(&mut testbed.servers[1]);
    testbed.interrupt(&["init"], "waiting until all earlier locks");
    testbed.configure(&testbed.urls()[..2], 1, SHORT);
    let view = PausedRouter::new(&testbed, Init::Wait).router.view();
    assert_eq!(view.topology().permits_of("jobs/"), Some(1));
}

#[test]
fn a_connect_keeps_its_wait_when_the_server_loads_a_snapshot_of_the_earlier_cluster() {
    let mut testbed = raised(1);
    save(&testbed.servers[0]);
    recreate(&testbed, &[0], "max_ttl = \"60s\"");
    lose_stamp(&testbed.servers[0]);
    testbed.configure(&testbed.urls()[..1], 1, SHORT);
    let _init = testbed.begin(&["init"], "waiting until all earlier locks");
    let server = &mut testbed.servers[0];
    let current = record(server).unwrap().requirements;
    server.restart();
    let required = || record(server).unwrap().requirements;
    until("the snapshot is quarantined", || {
        required().epoch > current.epoch
    });
    assert!(required().wait >= current.wait);
}

#[test]
fn a_split_is_reported_although_the_other_servers_have_restarted() {
    let mut testbed = raised(3);
    testbed.servers[1..].iter_mut().for_each(restart_with_data);
    recreate(&testbed, &[0], SHORT);
    testbed.configure(&testbed.urls(), 1, SHORT);
    for command in ["status", "doctor"] {
        let (human, _) = testbed.both(&[command], 4);
        assert!(
            human.contains("Two clusters") && !human.contains("remove it"),
            "{human}"
        );
    }
    let run = testbed.shell("ringlock exec k -- true");
    assert!(
        run.code != 0 && run.stderr.contains("different clusters"),
        "{run:?}"
    );
    let run = testbed.shell("ringlock locks");
    assert!(run.stderr.contains("another cluster"), "{run:?}");
    testbed.servers[0].flush();
    succeed(&testbed, "ringlock readmit --wait && ringlock status");
}
