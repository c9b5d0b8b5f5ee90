//! `ringlock force` when it is repeated, interrupted, or runs beside other processes.

use ringlock::{Config, Init, Router};

use crate::support::operator::FORCE;
use crate::support::operator::raise_epoch;
use crate::support::operator::{change, succeed};
use crate::support::paused_router::PausedRouter;
use crate::support::servers::record;
use crate::support::servers::save;
use crate::support::testbed::Testbed;
use crate::support::testbed::{JOINT, SHORT};

#[test]
fn a_repeated_force_says_that_the_node_may_have_been_removed() {
    let mut testbed = Testbed::short(2, 2, 1);
    testbed.servers[1].kill();
    succeed(&testbed, &format!("{FORCE} --abandon b"));
    let run = testbed.shell(&format!("{FORCE} --abandon b"));
    assert!(
        run.code == 2 && run.stderr.contains("an earlier force"),
        "{run:?}"
    );
}

#[test]
fn status_and_doctor_do_not_advise_starting_the_nodes_of_an_unfinished_force() {
    let mut testbed = Testbed::with_times(2, 2, 1, "max_ttl = \"60s\"");
    testbed.servers[1].kill();
    let arguments = ["force", "--abandon", "b", "--i-promise-they-never-return"];
    testbed.interrupt(&arguments, "waiting for nodes to be readmitted");
    for command in ["status", "doctor"] {
        let (human, _) = testbed.both(&[command], 4);
        assert!(
            human.contains("keep the abandoned nodes down") && !human.contains("start b"),
            "{human}"
        );
    }
}

#[test]
fn a_force_that_leaves_too_few_nodes_names_the_replicas_option() {
    let mut testbed = Testbed::short(3, 3, 3);
    testbed.servers[1..].iter_mut().for_each(|it| it.kill());
    let force = format!("{FORCE} --abandon b --abandon c");
    let run = testbed.shell(&force);
    assert!(
        run.code == 2 && run.stderr.contains("--replicas"),
        "{run:?}"
    );
    succeed(&testbed, &format!("{force} --replicas 1"));
}

#[test]
fn a_force_on_an_empty_node_needs_the_whole_file_and_makes_jobs_wait() {
    let mut testbed = Testbed::with_times(2, 2, 1, "max_ttl = \"60s\"");
    testbed.servers[1].kill();
    testbed.servers[0].restart();
    let run = testbed.shell(&format!(
        "{FORCE} --abandon b --nodes {}",
        testbed.urls()[0]
    ));
    assert!(
        run.code == 2 && run.stderr.contains("b is not configured"),
        "{run:?}"
    );
    assert!(run.stderr.contains("with the current file"), "{run:?}");
    let arguments = ["force", "--abandon", "b", "--i-promise-they-never-return"];
    testbed.interrupt(&arguments, "waiting until all earlier locks");
    testbed.configure(&testbed.urls()[..1], 1, SHORT);
    let run = testbed.shell("ringlock exec k --wait 100ms -- true");
    assert!(run.code == 3 && run.stderr.contains("not ready"), "{run:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_router_does_not_undo_a_force_whose_abandoned_node_answers() {
    let testbed = Testbed::short(3, 3, 1);
    let router = Router::connect(Config::load(testbed.file()).unwrap())
        .await
        .unwrap();
    let risks = "--stop-all-locks-although-a-vote-is-possible --risk-two-holders-although-abandoned-nodes-answer";
    succeed(&testbed, &format!("{FORCE} --abandon a {risks}"));
    let _guard = router.acquire("k").await.unwrap();
    assert_eq!(router.view().index_of("a"), None);
}

#[test]
fn a_force_continues_from_the_view_on_an_abandoned_node() {
    let mut testbed = Testbed::short(2, 2, 1);
    change(&testbed, "max-ttl 2s");
    save(&testbed.servers[1]);
    testbed
        .servers
        .iter_mut()
        .for_each(|server| server.restart());
    succeed(
        &testbed,
        &format!("{FORCE} --abandon b --risk-two-holders-although-abandoned-nodes-answer"),
    );
    succeed(
        &testbed,
        &format!(
            "ringlock exec --nodes {} k --ttl 2s -- true",
            testbed.urls()[0]
        ),
    );
}

#[test]
fn a_server_at_its_client_limit_is_not_abandoned() {
    let testbed = Testbed::short(2, 2, 1);
    let mut client = testbed.servers[1].client();
    redis::cmd("CONFIG")
        .arg(&["SET", "maxclients", "1"])
        .exec(&mut client)
        .unwrap();
    let run = testbed.shell(&format!("{FORCE} --abandon b"));
    assert!(
        run.code == 2 && run.stderr.contains("--risk-two-holders"),
        "{run:?}"
    );
}

#[test]
fn a_server_that_rejects_the_login_can_be_abandoned_with_the_override() {
    let testbed = Testbed::short(3, 3, 1);
    for server in &testbed.servers[1..] {
        redis::cmd("CONFIG")
            .arg(&["SET", "requirepass", "other"])
            .exec(&mut server.client())
            .unwrap();
    }
    let (force, flag) = (
        format!("{FORCE} --abandon b --abandon c"),
        "--risk-two-holders-although-abandoned-nodes-answer",
    );
    let run = testbed.shell(&force);
    assert!(run.code == 2 && run.stderr.contains(flag), "{run:?}");
    succeed(&testbed, &format!("{force} {flag}"));
}

#[test]
fn only_the_nodes_that_stay_can_finish_a_force_that_began_during_a_change() {
    let mut testbed = Testbed::with_times(3, 2, 1, "max_ttl = \"3s\"\nview_lease = \"300ms\"");
    let urls = testbed.urls();
    let plan = testbed.plan(&["replace", "a", "--by", "c", "--url", &urls[2]]);
    testbed.interrupt(&["apply", &plan], JOINT);
    testbed.servers[1].kill();
    let force = ["force", "--abandon", "b", "--i-promise-they-never-return"];
    testbed.interrupt(&force, "waiting for nodes to be readmitted");
    testbed.configure(&urls[..1], 1, SHORT);
    let run = testbed.shell("ringlock exec k -- true");
    assert!(run.code == 3 && run.stderr.contains(&urls[1]), "{run:?}");
    succeed(&testbed, &format!("{FORCE} --abandon b"));
}

#[test]
fn a_job_that_finishes_a_force_waits_as_long_as_its_file_requires() {
    let mut testbed = Testbed::with_times(2, 2, 1, "max_ttl = \"2s\"\nview_lease = \"300ms\"");
    testbed.servers[1].kill();
    let force = ["force", "--abandon", "b", "--i-promise-they-never-return"];
    testbed.interrupt(&force, "waiting for nodes to be readmitted");
    testbed.configure(&testbed.urls()[..1], 1, "max_ttl = \"60s\"");
    let (status, _) = testbed.both(&["status"], 4);
    assert!(
        status.contains("a force has not finished") && !status.contains("could vote"),
        "{status}"
    );
    let run = testbed.shell("ringlock exec --no-init k -- true");
    assert!(
        run.code == 3 && run.stderr.contains("a force has not finished"),
        "{run:?}"
    );
    let run = testbed.shell("ringlock exec k --wait 1s -- true");
    assert!(run.code == 3 && run.stderr.contains("not ready"), "{run:?}");
}

#[test]
fn a_router_that_knows_a_later_view_ends_a_force_of_a_snapshot() {
    let mut testbed = Testbed::with_times(2, 2, 1, "max_ttl = \"60s\"");
    save(&testbed.servers[0]);
    raise_epoch(&testbed);
    let router = PausedRouter::new(&testbed, Init::Wait);
    testbed.servers[1].kill();
    testbed.servers[0].restart();
    let force = ["force", "--abandon", "b", "--i-promise-they-never-return"];
    let running = testbed.begin(&force, "waiting for nodes to be readmitted");
    router.resume_until("the record is replaced", |_| {
        !record(&testbed.servers[0]).unwrap().requirements.is_forced
    });
    let run = running.end();
    assert!(
        run.code == 5 && run.stderr.contains("a later view"),
        "{run:?}"
    );
    let repeated = testbed.interrupt(&force, "waiting for nodes to be readmitted");
    let required = record(&testbed.servers[0]).unwrap().requirements;
    assert_eq!(
        (required.is_forced, required.epoch),
        (true, router.router.view().id().epoch),
        "{repeated:?}"
    );
}

#[test]
fn a_force_of_a_snapshot_keeps_the_on_data_loss_of_the_file() {
    let mut testbed =
        Testbed::with_times(2, 2, 1, &format!("{SHORT}\non_data_loss = \"continue\""));
    save(&testbed.servers[0]);
    change(&testbed, "on-data-loss wait");
    testbed.configure(&testbed.urls(), 1, SHORT);
    testbed.servers[1].kill();
    testbed.servers[0].restart();
    let run = testbed.shell(&format!("{FORCE} --abandon b"));
    assert!(
        run.code == 0 && run.stderr.contains("restart every router"),
        "{run:?}"
    );
    assert_eq!(
        testbed.run(&["status", "--json"]).json()["on_data_loss"],
        "wait"
    );
}

#[test]
fn a_router_that_cannot_follow_a_force_says_that_it_needs_a_restart() {
    let mut testbed = Testbed::short(3, 3, 3);
    let router = PausedRouter::new(&testbed, Init::Wait);
    testbed.servers[1..].iter_mut().for_each(|it| it.kill());
    testbed.servers[0].restart();
    succeed(
        &testbed,
        &format!("{FORCE} --abandon b --abandon c --replicas 1"),
    );
    router.resume_until("the error has the advice", |error| {
        error.unwrap().contains("restart this process")
    });
}

#[test]
fn a_force_exceeds_an_epoch_that_the_remaining_node_has_only_voted_for() {
    let mut testbed = Testbed::short(2, 2, 1);
    let accepted = testbed.epoch() + 400_000;
    redis::Cmd::hset("ringlock!m", "next", format!("{accepted}:{:032x}", 0))
        .exec(&mut testbed.servers[0].client())
        .unwrap();
    testbed.servers[1].kill();
    succeed(&testbed, &format!("{FORCE} --abandon b"));
    assert!(testbed.epoch() > accepted);
}
