//! Identity checks that the clients of a server share (C17).

use std::time::Instant;

use redis::{InfoDict, Script, cmd};
use ringlock::unstable::node::redis::{RedisNode, RedisOptions};
use ringlock_proto::node::message::Reply;
use ringlock_test_support::edition::Edition;
use ringlock_test_support::node::{DEADLINE_MARGIN, acquire, ask, serving};
use ringlock_test_support::{RedisServer, TEST_TIMEOUT};

const SCRIPT: &str = include_str!("../../src/node/redis/codec/lua/identity.lua");

/// Acquires free keys until `is_done`. Each must be granted.
async fn lock_until(node: &RedisNode, is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + 4 * TEST_TIMEOUT;
    while !is_done() {
        let key = rand::random::<u64>().to_string();
        let answer = ask(node, acquire(&key, 1), DEADLINE_MARGIN).await;
        assert!(matches!(answer, Ok(Reply::Granted { .. })), "{answer:?}");
        assert!(
            Instant::now() < deadline,
            "the expected checks were not sent"
        );
    }
}

#[test]
fn a_result_is_shared_for_its_ttl_and_is_not_logged() {
    for edition in Edition::configured() {
        let server = RedisServer::start_edition(edition, &["--appendonly", "yes"]);
        let check = |ttl: u32| -> String {
            Script::new(SCRIPT)
                .key("shared")
                .arg(ttl)
                .invoke(&mut server.client())
                .unwrap()
        };
        let log_size = || -> u64 {
            let info: InfoDict = cmd("INFO").query(&mut server.client()).unwrap();
            info.get("aof_current_size").unwrap()
        };
        // Redis 6.2 logs the loading of a script.
        Script::new(SCRIPT).load(&mut server.client()).unwrap();
        let size = log_size();
        let first = check(600_000);
        assert_eq!(first.lines().count(), 5, "{edition:?}: {first}");
        cmd("CONFIG")
            .arg(&["SET", "maxmemory-policy", "allkeys-lru"])
            .exec(&mut server.client())
            .unwrap();
        assert_eq!(check(600_000), first);
        // The stored result has too much time left, as after a backward step of the clock.
        assert!(check(60_000).ends_with("allkeys-lru"), "{edition:?}");
        assert_eq!(log_size(), size, "{edition:?}");
    }
}

#[tokio::test]
async fn a_busy_connection_keeps_using_shared_checks() {
    for edition in Edition::configured() {
        let server = RedisServer::start_edition(edition, &[]);
        let node = serving(&server.url(), RedisOptions::default()).await;
        // Only the check sends PTTL here. A check that fails is not repeated.
        lock_until(&node, || server.call_count("pttl") >= 3).await;
        cmd("SCRIPT")
            .arg("FLUSH")
            .exec(&mut server.client())
            .unwrap();
        lock_until(&node, || server.call_count("pttl") >= 6).await;
    }
}

#[tokio::test]
async fn a_user_who_may_not_share_checks_still_locks() {
    let server = RedisServer::start();
    let node = serving(&server.admin_url(), RedisOptions::default()).await;
    server.set_user("default", &["-pttl"]);
    lock_until(&node, || !server.denied().is_empty()).await;
    cmd("ACL")
        .arg(&["LOG", "RESET"])
        .exec(&mut server.client())
        .unwrap();
    // The clock is read at most once a millisecond, so this spans several checks.
    let readings = server.call_count("time");
    lock_until(&node, || server.call_count("time") > readings + 150).await;
    assert!(server.denied().is_empty());
}
