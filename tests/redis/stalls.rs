//! A process that is starved of CPU does not count that time against any server.
//!
//! Each router here runs on the test's only thread, so sleeping on it stalls the router's tasks.

use std::task::Poll;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use ringlock::unstable::node::redis::inspect::Server;
use ringlock::unstable::node::redis::{RedisNode, RedisOptions};
use ringlock::{Change, Error, Init, NodeConfig, Router, RouterBuilder};
use ringlock_proto::node::message::{Reply, Request};
use ringlock_test_support::fake::{Answers, FakeServer};
use ringlock_test_support::node::{DEADLINE_MARGIN, acquire, ask, serving};
use ringlock_test_support::{Arm, Cluster, RedisServer, TEST_TIMEOUT, is_waiting, ms};

/// Longer than a server may owe an answer.
const STALL_DELAY: Duration = Duration::from_millis(3_200);

/// Runs `call`, and stands still twice: before the router's tasks have seen its request, and
/// while `server` answers.
async fn interrupted<T>(server: &RedisServer, call: impl Future<Output = T>) -> T {
    let mut call = std::pin::pin!(call);
    server.freeze();
    assert!(is_waiting(&mut call).await);
    std::thread::sleep(STALL_DELAY);
    let early = tokio::time::timeout(ms(50), &mut call).await;
    server.thaw();
    if let Ok(early) = early {
        return early;
    }
    std::thread::sleep(STALL_DELAY);
    call.await
}

/// A router that waits for `server` for less than a stall.
fn builder(server: &RedisServer) -> RouterBuilder {
    let builder = Router::builder()
        .on_current_runtime()
        .init(Init::Now)
        .node("a", server.url());
    builder.configure(|config| config.router.connect_timeout = ms(3_000))
}

async fn connects(server: RedisServer) {
    interrupted(&server, builder(&server).connect())
        .await
        .unwrap();
}

async fn plans(server: RedisServer) {
    let member = RedisServer::start();
    let router = builder(&member).connect().await.unwrap();
    let joins = Change::Add(NodeConfig::new("b", server.url()));
    interrupted(&server, router.rebalancer().plan([joins]))
        .await
        .unwrap();
}

async fn finds_who_is_left(server: RedisServer) {
    let mut lost = RedisServer::start();
    let router = builder(&server).node("b", lost.url());
    let router = router.connect().await.unwrap();
    lost.kill();
    let rebalancer = router.rebalancer();
    let outlook = rebalancer.force_outlook(["b".to_owned()], []);
    assert_eq!(interrupted(&server, outlook).await.unwrap().stopped, ["a"]);
}

async fn inspects(server: RedisServer) {
    // Without a database to select, nothing would be asked.
    let url = format!("{}?db=1", server.url());
    let inspected = Server::new(&url, &RedisOptions::default()).unwrap();
    interrupted(&server, inspected.open()).await.unwrap();
}

async fn reads_facts(server: RedisServer) {
    let inspected = Server::new(&server.url(), &RedisOptions::default()).unwrap();
    let mut inspector = inspected.open().await.unwrap();
    interrupted(&server, inspector.facts()).await.unwrap();
}

#[test]
fn no_server_timeout_expires_in_a_stall() {
    std::thread::scope(|scenes| {
        scenes.spawn(|| block_on(connects(RedisServer::start())));
        scenes.spawn(|| block_on(plans(RedisServer::start())));
        scenes.spawn(|| block_on(finds_who_is_left(RedisServer::start())));
        scenes.spawn(|| block_on(inspects(RedisServer::start())));
        scenes.spawn(|| block_on(reads_facts(RedisServer::start())));
    });
}

#[tokio::main(flavor = "current_thread")]
async fn block_on(scene: impl Future<Output = ()>) {
    scene.await;
}

#[tokio::test]
async fn a_process_that_is_always_late_gives_up_on_a_silent_server() {
    let server = RedisServer::start();
    server.freeze();
    let hog = tokio::spawn(async {
        loop {
            std::thread::sleep(ms(150));
            tokio::task::yield_now().await;
        }
    });
    let builder = builder(&server).configure(|config| config.router.connect_timeout = ms(500));
    let connected = tokio::time::timeout(6 * TEST_TIMEOUT, builder.connect()).await;
    hog.abort();
    assert!(
        matches!(connected, Ok(Err(Error::Unreachable { .. }))),
        "{connected:?}"
    );
}

/// This process, not the server, was not running in the time of the attempt.
#[tokio::test]
async fn an_attempt_that_ended_in_a_stall_is_made_again_at_once() {
    let server = RedisServer::start();
    drop(serving(&server.url(), RedisOptions::default()).await);
    let fake = FakeServer::before(&server).await;
    fake.answer(Answers::Nothing);
    let mut options = RedisOptions::default();
    // An attempt has two seconds.
    options.connect_timeout = ms(1_000);
    let node = RedisNode::on_current_runtime(&fake.url(), options).unwrap();
    ask(&node, Request::Status, ms(100)).await.unwrap_err();
    fake.answer(Answers::Truth);
    // Nothing else runs on this runtime, the node's task included.
    std::thread::sleep(ms(2_800));
    let answer = ask(&node, acquire("k", 1), DEADLINE_MARGIN).await;
    assert_eq!(answer, Ok(Reply::Granted { counter: 1 }));
}

/// It stands still for longer than a server may take to accept a connection.
#[tokio::test]
async fn a_process_that_stalled_while_it_connected_blames_no_server() {
    let server = RedisServer::start();
    let node = RedisNode::on_current_runtime(&server.url(), RedisOptions::default()).unwrap();
    server.freeze();
    let mut status = std::pin::pin!(ask(&node, Request::Status, 4 * TEST_TIMEOUT));
    assert!(tokio::time::timeout(ms(20), &mut status).await.is_err());
    server.thaw();
    std::thread::sleep(STALL_DELAY);
    status.await.unwrap();
}

/// The answers are there when the process continues: the server was not at fault.
#[tokio::test]
async fn a_process_that_stalled_keeps_its_connections() {
    let server = RedisServer::start();
    let builder = Router::builder()
        .on_current_runtime()
        .init(Init::Now)
        .node("a", server.url());
    let router = builder.connect().await.unwrap();
    let mut client = server.client();
    let mut connections = || -> usize {
        let info: String = redis::cmd("INFO").arg("stats").query(&mut client).unwrap();
        let (_, rest) = info.split_once("total_connections_received:").unwrap();
        rest.lines().next().unwrap().parse().unwrap()
    };
    let before = connections();
    let mut acquire = std::pin::pin!(router.acquire("k").wait(6 * STALL_DELAY).into_future());
    let is_asked = std::future::poll_fn(|context| Poll::Ready(acquire.as_mut().poll(context)));
    assert!(is_asked.await.is_pending());
    std::thread::sleep(STALL_DELAY);
    acquire.await.unwrap().release().await.unwrap();
    assert_eq!(connections(), before);
}

/// A process that gets no processor for longer than a node may take does not blame the node.
#[tokio::test]
async fn an_answer_that_has_arrived_counts() {
    for replicas in [1, 3] {
        let cluster = Cluster::start(Arm::Redis, 3);
        let router = cluster
            .builder()
            .on_current_runtime()
            .replicas(replicas)
            .node_timeout(ms(300));
        let router = router.connect().await.unwrap();
        for _ in 0..3 {
            let mut attempt = std::pin::pin!(router.try_acquire("k").into_future());
            let is_asked =
                std::future::poll_fn(|context| Poll::Ready(attempt.as_mut().poll(context)));
            if let Poll::Ready(early) = is_asked.await {
                early.unwrap().release().await.unwrap();
                continue;
            }
            std::thread::sleep(ms(400));
            attempt.await.unwrap().release().await.unwrap();
        }
    }
}

/// Behind large batches a request waits for the node's task, which sends it after the stall.
#[tokio::test]
async fn a_server_is_not_silent_before_it_is_asked() {
    let server = RedisServer::start();
    let router = builder(&server).node_timeout(ms(1_000));
    let router = router.connect().await.unwrap();
    let acquire = |key: usize| {
        let call = router.acquire(key.to_string()).ttl(ms(30_000));
        call.wait(4 * TEST_TIMEOUT).into_future()
    };
    let _held = try_join_all((1..2_000).map(acquire)).await.unwrap();
    // The last answer is no sign of life any more.
    tokio::time::sleep(ms(1_100)).await;
    let before = router.stats().attempts;
    let mut call = std::pin::pin!(acquire(0));
    server.freeze();
    assert!(is_waiting(&mut call).await);
    std::thread::sleep(ms(1_500));
    assert!(tokio::time::timeout(ms(50), &mut call).await.is_err());
    server.thaw();
    drop(call.await.unwrap());
    assert_eq!(router.stats().attempts - before, 1);
}

/// More callers than may be in flight: the others wait in the queue.
const FLOOD: usize = 1_000;

/// The answers lie in the socket for a good part of the time that the callers have. Taken for
/// the server's pace, that would make it hopeless to send what waits.
#[tokio::test]
async fn a_stall_does_not_make_a_server_slow() {
    const TTL: Duration = Duration::from_secs(30);

    let server = RedisServer::start();
    let router = builder(&server).connect().await.unwrap();
    let acquire = |key: usize| router.acquire(key.to_string()).ttl(TTL).wait(TTL);
    let begun = Instant::now();
    let mut calls: Vec<_> = (0..FLOOD).map(|key| acquire(key).into_future()).collect();
    for call in &mut calls {
        assert!(is_waiting(&mut tokio::task::unconstrained(call)).await);
    }
    std::thread::sleep((TTL / 5).saturating_sub(begun.elapsed()));
    let _held = try_join_all(calls).await.unwrap();
    assert_eq!(router.stats().attempts, FLOOD as u64);
}

/// The stall begins while the node's task, woken by an earlier timer, waits for last
/// replies.
#[tokio::test]
async fn a_process_that_is_late_says_so() {
    let server = RedisServer::start();
    let router = builder(&server).node_timeout(ms(1_000));
    let router = router.connect().await.unwrap();
    // Whatever comes of it, it leaves a timer.
    drop(router.try_acquire("earlier").ttl(ms(400)).await);
    server.freeze();
    std::thread::sleep(ms(250));
    let mut attempt = router.try_acquire("k").into_future();
    assert!(is_waiting(&mut attempt).await);
    // One turn for the timer to fire, and one for the task.
    tokio::task::yield_now().await;
    tokio::task::yield_now().await;
    std::thread::sleep(STALL_DELAY);
    let error = format!("{:#}", attempt.await.unwrap_err());
    let cause = "the router's tasks have recently run up to";
    assert!(error.contains(cause), "{error}");
    assert!(router.stats().late_ms >= 2_000, "{:?}", router.stats());
}
