//! A server that was restored from the backup of a running cluster (C19).

use redis::Commands;
use ringlock_test_support::RedisServer;
use ringlock_test_support::proxy::{Mode, Proxy};

use crate::support::servers::save;
use crate::support::testbed::{SHORT, Testbed, until};

#[test]
fn a_copy_is_refused_and_its_password_stays_at_home() {
    let production = Testbed::short(1, 1, 1);
    let original = &production.servers[0];
    save(original);
    let mut copy = RedisServer::start();
    copy.kill();
    let backup = |server: &RedisServer| server.directory().join("dump.rdb");
    std::fs::copy(backup(original), backup(&copy)).unwrap();
    copy.spawn();
    copy.set_user("staging", &["on", ">secret", "~*", "&*", "+@all"]);
    let url = format!(
        "unix://{}?user=staging&pass=secret",
        copy.socket().display()
    );
    let staging = Testbed::from_servers(vec![copy], 1);
    staging.configure(&[url], 1, SHORT);
    let job = ["exec", "billing", "--", "true"];
    for command in [&job[..], &["status"]] {
        let run = staging.run(command);
        assert_ne!(run.code, 0, "{run:?}");
        assert!(
            run.stderr
                .contains("delete its keys ringlock!id ringlock!m ringlock!c"),
            "{run:?}"
        );
    }
    assert_eq!(original.denied(), [""; 0]);
    let () = (staging.servers[0].client())
        .del(&["ringlock!id", "ringlock!m", "ringlock!c"])
        .unwrap();
    assert_eq!(staging.run(&job).code, 0);
}

#[test]
fn a_restarted_server_is_no_copy_of_itself() {
    let mut testbed = Testbed::short(1, 1, 1);
    let tunnel = Proxy::in_mode(testbed.servers[0].socket(), Mode::Pass);
    save(&testbed.servers[0]);
    testbed.servers[0].restart();
    testbed.configure(&[tunnel.url()], 1, SHORT);
    let run = testbed.run(&["exec", "billing", "--", "true"]);
    assert_eq!(run.code, 0, "{run:?}");
}

#[test]
fn an_unrelated_server_at_the_address_in_the_view_is_no_original() {
    let mut testbed = Testbed::short(1, 1, 1);
    save(&testbed.servers[0]);
    testbed.servers[0].kill();
    let mut moved = RedisServer::start();
    moved.kill();
    let backup = |server: &RedisServer| server.directory().join("dump.rdb");
    std::fs::rename(backup(&testbed.servers[0]), backup(&moved)).unwrap();
    moved.spawn();
    testbed.servers[0].spawn();
    testbed.configure(&[moved.url()], 1, SHORT);
    let run = testbed.run(&["exec", "billing", "--", "true"]);
    assert_eq!(run.code, 0, "{run:?}");
}

#[test]
fn the_new_primary_after_a_switchover_is_no_copy() {
    let (old, old_port) = RedisServer::start_on_tcp(&["--repl-diskless-sync-delay", "0"]);
    let (new, new_port) =
        RedisServer::start_on_tcp(&["--replicaof", "127.0.0.1", &old_port.to_string()]);
    let await_link = |replica: &RedisServer| {
        until("the replica is linked", || {
            replica.info("master_link_status").as_deref() == Some("up")
        });
    };
    await_link(&new);
    let testbed = Testbed::from_servers(vec![old], 1);
    let configure = |port| testbed.configure(&[format!("redis://127.0.0.1:{port}")], 1, SHORT);
    configure(old_port);
    assert_eq!(testbed.run(&["init", "--now"]).code, 0);
    let old = &testbed.servers[0];
    until("the failover begins", || {
        redis::cmd("FAILOVER").exec(&mut old.client()).is_ok()
    });
    await_link(old);
    configure(new_port);
    let run = testbed.run(&["readmit", "--wait"]);
    assert_eq!(run.code, 0, "{run:?}");
}
