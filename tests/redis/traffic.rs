//! What operations cost in round trips, commands and bytes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ringlock::unstable::node::Node;
use ringlock::unstable::node::redis::{RedisNode, RedisOptions};
use ringlock::{Init, Router};
use ringlock_proto::lease;
use ringlock_proto::node::lock_table::LockTable;
use ringlock_proto::node::message::{Reply, Request};
use ringlock_test_support::edition::Edition;
use ringlock_test_support::node::{
    Inbox, acquire, adopt, ask, now, quarantine, release, serving, submit_together,
};
use ringlock_test_support::proxy::{Mode, Proxy};
use ringlock_test_support::{RedisServer, TEST_TIMEOUT, eventually, ms};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UnixStream};

use crate::encodings::{calls, count, is_granted, keys, stats, together, without_shared_checks};

const LONG: Duration = Duration::from_secs(60);

/// Asserts that `total` acquires reach a distant server before the client has read any reply.
/// The node's task gets to run after each `burst` of them.
async fn assert_one_round_trip(total: usize, burst: usize) {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.socket(), ms(100));
    let node: RedisNode = serving(&proxy.url(), RedisOptions::default()).await;
    proxy.set(Mode::Late);
    let inbox = Inbox::new(total);
    for index in 0..total {
        let request = acquire(&format!("k{index}"), index as u128);
        node.submit(request, now() + LONG, inbox.slot(index));
        if (index + 1) % burst == 0 {
            tokio::task::yield_now().await;
        }
    }
    eventually(TEST_TIMEOUT, "the server has every lock", || {
        keys(&server).len() == total
    })
    .await;
    assert_eq!(inbox.missing(), total);
    proxy.set(Mode::Pass);
    assert!(inbox.all(LONG).await.iter().all(is_granted));
}

#[tokio::test]
async fn a_burst_takes_one_round_trip() {
    assert_one_round_trip(10, 10).await;
}

/// They exceed the rate limit of flushes, so a timer sends the last ones.
#[tokio::test]
async fn independent_requests_take_one_round_trip() {
    assert_one_round_trip(40, 1).await;
}

#[tokio::test]
async fn thousands_of_requests_are_in_flight_to_a_distant_server() {
    assert_one_round_trip(2_500, 2_500).await;
}

/// What a client has sent on one connection.
#[derive(Default)]
struct Traffic {
    /// How often the client began to send, at first or after a reply.
    round_trips: AtomicUsize,
    bytes: AtomicUsize,
}

/// Relays one connection to `server` and counts its traffic. Returns the URL to connect to.
async fn metered(server: &RedisServer) -> (String, Arc<Traffic>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    let mut server = UnixStream::connect(server.socket()).await.unwrap();
    let traffic = Arc::new(Traffic::default());
    let counted = Arc::clone(&traffic);
    tokio::spawn(async move {
        let (mut client, _) = listener.accept().await.unwrap();
        client.set_nodelay(true).unwrap();
        let (mut request, mut reply) = (vec![0; 1 << 16], vec![0; 1 << 16]);
        let mut has_reply = true;
        loop {
            let written = tokio::select! {
                Ok(len @ 1..) = client.read(&mut request) => {
                    let begins = std::mem::take(&mut has_reply);
                    counted.round_trips.fetch_add(begins.into(), Ordering::Relaxed);
                    counted.bytes.fetch_add(len, Ordering::Relaxed);
                    server.write_all(&request[..len]).await
                }
                Ok(len @ 1..) = server.read(&mut reply) => {
                    has_reply = true;
                    client.write_all(&reply[..len]).await
                }
                else => return,
            };
            if written.is_err() {
                return;
            }
        }
    });
    (url, traffic)
}

async fn connect(url: &str) -> Router {
    let builder = Router::builder().init(Init::Now).node("a", url);
    builder.connect().await.unwrap()
}

#[tokio::test]
async fn a_connect_sends_neither_the_scripts_nor_the_view_again() {
    for edition in Edition::configured() {
        let server = RedisServer::start_edition(edition, &["--save", ""]);
        drop(connect(&server.url()).await);
        let (url, traffic) = metered(&server).await;
        let router = connect(&url).await;
        let _guard = router.acquire("k").await.unwrap();
        let round_trips = traffic.round_trips.load(Ordering::Relaxed);
        let bytes = traffic.bytes.load(Ordering::Relaxed);
        println!("{edition:?}: {round_trips} round trips, {bytes} bytes");
        // The TCP handshake is the seventh.
        assert!(round_trips <= 6 && bytes < 1_800);
    }
}

/// The server has many scripts, and some of ours, as after a router of another version.
#[tokio::test]
#[ignore = "needs Valkey: scripts/check.sh"]
async fn missing_scripts_are_uploaded_at_connect() {
    let server = RedisServer::start_edition(Edition::Valkey, &["--save", ""]);
    let ours = [
        include_str!("../../src/node/redis/codec/lua/allowed.lua"),
        include_str!("../../src/node/redis/codec/lua/status.lua"),
    ];
    let others = (0..30).map(|number| format!("return {number}"));
    for script in others.chain(ours.map(String::from)) {
        let mut load = redis::cmd("SCRIPT");
        load.arg("LOAD")
            .arg(script)
            .exec(&mut server.client())
            .unwrap();
    }
    let router = connect(&server.url()).await;
    router.acquire("k").await.unwrap().release().await.unwrap();
    let stats = stats(&server);
    assert_eq!(count(&stats, "multi"), 0, "a request met a missing script");
    assert!(count(&stats, "script|load") > 10);
    connect(&server.url()).await;
    assert_eq!(calls(&server, "script|load"), 1);
}

fn as_reader(mut request: Request) -> Request {
    if let Request::Acquire { token, .. } | Request::Release { token, .. } = &mut request {
        *token = token.in_mode(lease::Mode::Shared);
    }
    request
}

#[tokio::test]
async fn a_reader_of_a_free_key_costs_five_commands() {
    let server = RedisServer::start();
    without_shared_checks(&server);
    let node = serving(&server.url(), RedisOptions::default()).await;
    stats(&server);
    assert!(is_granted(
        &ask(&node, as_reader(acquire("k", 1)), LONG).await
    ));
    assert_eq!(
        ask(&node, as_reader(release("k", 1)), LONG).await,
        Ok(Reply::Released)
    );
    let stats = stats(&server);
    // The last two are per batch, not per key.
    for command in [
        "pttl",
        "zadd",
        "pexpireat",
        "zcard",
        "zrem",
        "get",
        "hincrby",
    ] {
        assert_eq!(count(&stats, command), 1, "{command}");
    }
    for command in ["zrange", "zscore", "zremrangebyscore"] {
        assert_eq!(count(&stats, command), 0, "{command}");
    }
}

#[tokio::test]
async fn a_canceled_call_reads_only_the_permits_that_exist() {
    let server = RedisServer::start();
    let builder = Router::builder().node("a", server.url()).init(Init::Now);
    let builder = builder.permits("api/", 10).on_current_runtime();
    let router = builder.connect().await.unwrap();
    let permits = router.permits("api/x");
    let reads = || {
        let info: redis::InfoDict = redis::cmd("INFO").query(&mut server.client()).unwrap();
        let counts = ["keyspace_hits", "keyspace_misses"].map(|it| info.get::<u64>(it).unwrap());
        counts.iter().sum::<u64>()
    };
    let (before, mut call) = (reads(), permits.acquire().weight(10).into_future());
    assert!(futures_util::poll!(&mut call).is_pending());
    eventually(TEST_TIMEOUT, "it is granted", || reads() >= before + 10).await;
    drop(call);
    assert!(router.drained().await);
    assert!(reads() - before < 100, "{} reads", reads() - before);
    drop(permits.try_acquire().weight(10).await.unwrap());
}

/// The batches of the differential test give each key a counter of its own.
#[tokio::test]
async fn readers_that_share_an_increment_get_the_specified_counts() {
    let server = RedisServer::start();
    let node = serving(&server.url(), RedisOptions::default()).await;
    let mut table = LockTable::new("run");
    for request in [quarantine(), adopt()] {
        assert_eq!(table.apply(now(), &request), Reply::Done);
    }
    let runs = [(0, 1), (0, 9), (100, 2), (107, 2), (5, 1)];
    let requests = (0..3 * runs.len()).map(|index| {
        let mut request = as_reader(acquire(&format!("k{index}"), index as u128));
        if let Request::Acquire { floor, count, .. } = &mut request {
            (*floor, *count) = runs[index / 3];
        }
        request
    });
    let expected: Vec<_> = requests
        .clone()
        .map(|request| Ok(table.apply(now(), &request)))
        .collect();
    stats(&server);
    assert_eq!(together(&node, requests).await, expected);
    assert_eq!(calls(&server, "hincrby"), runs.len());
}

/// B11. The release must not count as a reading for the acquire right behind it.
#[tokio::test]
async fn the_clock_is_read_for_an_acquire_and_not_for_a_release() {
    for edition in Edition::configured() {
        let server = RedisServer::start_edition(edition, &["--save", ""]);
        without_shared_checks(&server);
        let node = serving(&server.url(), RedisOptions::default()).await;
        let rounds = [
            (vec![acquire("k", 1)], 1),
            (vec![release("k", 1), acquire("k", 2)], 1),
            (vec![release("k", 2)], 0),
        ];
        stats(&server);
        for (requests, readings) in rounds {
            // A reading lasts for a millisecond.
            tokio::time::sleep(ms(2)).await;
            let inbox = submit_together(&node, requests, LONG);
            assert!(inbox.all(LONG).await.iter().all(Result::is_ok));
            assert_eq!(calls(&server, "time"), readings, "{edition:?}");
        }
    }
}

#[tokio::test]
async fn a_small_set_is_acquired_in_one_write_and_released_in_another() {
    let server = RedisServer::start();
    let router = Router::builder().node("a", server.url()).init(Init::Now);
    let router = router.connect().await.unwrap();
    router
        .acquire("first")
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
    // Each batch has one increment of the fence counter, or one deletion.
    let batches = || ["hincrby", "del"].map(|command| server.call_count(command));
    let before = batches();
    router
        .acquire_all(0..10)
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
    drop(router.try_acquire_some(0..10).await.unwrap());
    assert!(router.drained().await);
    assert_eq!(batches(), before.map(|count| count + 2));
}
