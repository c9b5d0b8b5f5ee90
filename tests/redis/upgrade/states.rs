//! What released CLIs left on their servers, one recording for each kind of stored data.

use std::time::{Duration, UNIX_EPOCH};

use redis::Commands;
use ringlock::unstable::node::redis::{RedisNode, RedisOptions};
use ringlock::{Error, Init, OnDataLoss, Router, RouterBuilder};
use ringlock_proto::membership::failover::Delay;
use ringlock_proto::node::message::{FenceCounterId, Reply, Request};
use ringlock_test_support::failover::pending_moves;
use ringlock_test_support::node::ask;
use ringlock_test_support::{RedisServer, TEST_TIMEOUT, eventually, ms, wait_until};
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use super::{MEMBER, NAMES, connect, incarnation, rebuild, rebuilt_from, recorded};

/// The holders' label in the recordings.
const LABEL: Option<&str> = Some("web-1:42");

fn field(server: &RedisServer, name: &str) -> String {
    server.client().hget(MEMBER, name).unwrap()
}

/// Replaces a placeholder in the recorded timers.
fn set_timers(servers: &[RedisServer], placeholder: &str, value: &str) {
    for server in servers {
        let timers = field(server, "timers").replace(placeholder, value);
        let () = server.client().hset(MEMBER, "timers", timers).unwrap();
    }
}

/// Returns the start of a timer of this age.
fn ago(age: Duration) -> String {
    (UNIX_EPOCH.elapsed().unwrap() - age)
        .as_millis()
        .to_string()
}

/// Returns a router's settings for the recordings from 0.2.4 on, whose `max_ttl` is 2 s.
fn builder(servers: &[RedisServer]) -> RouterBuilder {
    let builder = Router::builder().init(Init::Never).ttl(ms(2000));
    let add = |it: RouterBuilder, (name, server): (&str, &RedisServer)| it.node(name, server.url());
    let nodes = NAMES.into_iter().zip(servers);
    nodes.fold(builder.node_timeout(ms(1000)), add)
}

/// Connects, and asserts that the router has taken the view as it is stored.
async fn connect_unchanged(builder: RouterBuilder, server: &RedisServer, format: u32) -> Router {
    let stored = field(server, "doc");
    assert!(stored.starts_with(&format!(r#"{{"ringlock":{format},"#)));
    let router = builder.connect().await.unwrap();
    assert_eq!(**router.view().document(), stored);
    router
}

/// Node c has failed over and restarted empty. The last process has stored its wait, and exited.
#[tokio::test]
async fn a_router_goes_on_where_0_2_2_left_off() {
    let servers = rebuilt_from("state-0.2.2.json");
    let router = connect(&servers).await.unwrap();
    let view = router.view();
    assert!(view.topology().failover() && view.out().contains("c"));
    let guard = router.acquire("orders/42").await.unwrap();
    assert!(guard.fence().get() > view.fences().floor);
    assert_ne!(&*router.route("orders/42").unwrap().owner, "c");
    wait_until(Duration::from_secs(30), "node c is readmitted", || {
        servers[2].client().exists("ringlock!id").unwrap()
    });
}

/// Node c is dead. A short job has begun its failover, which takes five minutes, and stored the timers.
#[tokio::test]
async fn a_router_credits_the_timers_of_0_2_3() {
    let mut servers = rebuilt_from("state-0.2.3.json");
    servers[2].kill();
    set_timers(&servers[..2], "<started>", &ago(Duration::from_secs(600)));
    let router = connect(&servers).await.unwrap();
    eventually(TEST_TIMEOUT, "the failover is complete", || {
        let view = router.view();
        view.next().is_none() && view.out().contains("c")
    })
    .await;
}

/// A lock with one waiter, a reader, and one of two permits. Their processes have died.
#[tokio::test]
async fn holders_and_waiters_are_respected() {
    for (version, format, waiter) in [("0.2.4", 2, None), ("0.3.0", 5, LABEL)] {
        let servers = rebuilt_from(&format!("state-{version}-holders.json"));
        let router = connect_unchanged(builder(&servers), &servers[0], format).await;
        for key in ["orders/2", "docs/7", "api/x"] {
            let held = router.inspect(key).await.unwrap().unwrap();
            let labels = held.holders.iter().map(|it| it.holder.label());
            assert_eq!(Vec::from_iter(labels), [LABEL], "{version}: {key}");
            assert_eq!(held.holders[0].held_for.is_some(), waiter.is_some());
        }
        let queue = router.inspect("orders/2").await.unwrap().unwrap().queue;
        let labels = queue.iter().map(|it| it.label.as_deref());
        assert_eq!(Vec::from_iter(labels), [waiter], "{version}");

        for key in ["orders/2", "docs/7"] {
            assert!(router.try_acquire(key).await.unwrap_err().is_contention());
        }
        drop(router.acquire("docs/7").shared().await.unwrap());
        let permits = router.permits("api/x");
        let _second = permits.acquire().await.unwrap();
        assert!(permits.try_acquire().await.unwrap_err().is_contention());

        for server in &servers {
            let () = server.client().del("ringlock:orders/2").unwrap();
        }
        let owner = router
            .view()
            .index_of(&router.route("orders/2").unwrap().owner);
        let mut owner = servers[owner.unwrap().get()].client();
        let counted: u64 = owner.hget("ringlock!c", "1/0/0").unwrap();
        let last = router
            .view()
            .counting(FenceCounterId::SINGLE)
            .block(counted, 1);
        let guard = router.acquire("orders/2").await.unwrap();
        assert!(guard.fence() > last.unwrap().last());
    }
}

#[tokio::test]
async fn a_cluster_of_0_2_4_that_continues_still_does() {
    let servers = rebuilt_from("state-0.2.4-continue.json");
    let continuing = builder(&servers).on_data_loss(OnDataLoss::Continue);
    let router = connect_unchanged(continuing, &servers[0], 3).await;
    let guard = router.acquire("k").await.unwrap();
    assert_eq!(
        guard.fence().get() >> 44,
        u64::from(router.view().id().epoch)
    );
}

/// Node c has been sealed and restarted with its data.
#[tokio::test]
async fn a_seal_of_0_2_4_still_proves_that_a_node_has_its_entries() {
    let servers = rebuilt_from("state-0.2.4-seal.json");
    let sealed = field(&servers[2], "nonce");
    let (before, _) = sealed.split_once('>').unwrap();
    let router = builder(&servers).connect().await.unwrap();
    let rebalancer = router.rebalancer();
    rebalancer.readmit(["c".into()], |_| {}).await.unwrap();
    let listed = &router.view().nonces()["c"];
    assert!(listed.starts_with(&format!("{before}>")), "{listed}");
}

/// Node c has frozen three times, and answers again.
#[tokio::test]
async fn the_failover_records_of_0_2_4_still_count() {
    let servers = rebuilt_from("state-0.2.4-failover.json");
    let life = format!(
        "{} {}",
        field(&servers[2], "nonce"),
        incarnation(&servers[2])
    );
    set_timers(&servers, "<life>", &xxh3_64(life.as_bytes()).to_string());
    set_timers(&servers, "<started>", &ago(Duration::from_secs(60)));
    let router = connect_unchanged(builder(&servers), &servers[0], 4).await;
    let moves = pending_moves(&router.view(), &servers).await;
    let delays = moves.iter().map(|it| (&*it.name, it.delay));
    assert_eq!(Vec::from_iter(delays), [("c", Some(Delay::RateLimit))]);
}

/// The only node's replica has gone silent, and the server has forgotten it.
#[tokio::test]
async fn a_stored_silence_still_stops_its_node() {
    let servers = [RedisServer::start()];
    // Only a server that has had a replica is asked for its record.
    let sync = redis::cmd("SYNC").get_packed_command();
    servers[0].client().send_packed_command(&sync).unwrap();
    wait_until(TEST_TIMEOUT, "a replica has come and gone", || {
        let counts = ["sync_full", "connected_slaves"].map(|it| servers[0].info(it).unwrap());
        counts == ["1", "0"]
    });
    let state: Value = serde_json::from_str(&recorded("state-0.3.0-silent-replica.json")).unwrap();
    rebuild(&servers[0], &state["a"]);
    let router = connect_unchanged(builder(&servers), &servers[0], 5).await;
    let error = router.try_acquire("k").await.unwrap_err();
    assert!(matches!(error, Error::Unconfirmed { .. }), "{error}");
    assert!(error.to_string().contains("is silent"), "{error}");
}

#[tokio::test]
async fn a_quarantine_of_an_earlier_release_keeps_the_epoch_that_it_has_served() {
    let server = RedisServer::start();
    let node = RedisNode::new(&server.url(), RedisOptions::default()).unwrap();
    let stored = [("nonce", "first"), ("past", "90"), ("served", "7")];
    let () = server.client().hset_multiple(MEMBER, &stored).unwrap();
    let epoch = async || match ask(&node, Request::PriorState, TEST_TIMEOUT).await {
        Ok(Reply::PriorState(state)) => state.epoch,
        other => panic!("{other:?}"),
    };
    assert_eq!(epoch().await, 7);
    let quarantine = Request::Quarantine {
        expected_nonce: Some("first".into()),
        expected_view: None,
        nonce: "second".into(),
    };
    assert_eq!(ask(&node, quarantine, TEST_TIMEOUT).await, Ok(Reply::Done));
    assert_eq!(epoch().await, 7);
}
