//! A server that is slow or full costs no lease, and a call that may wait also waits for its reply (X14).

use std::time::Duration;

use ringlock::{Acquire, Guard, Init, Router};
use ringlock_test_support::fake::{Answers, FakeServer};
use ringlock_test_support::proxy::{Mode, Proxy};
use ringlock_test_support::{
    Arm, Cluster, KEY, RedisServer, TEST_TIMEOUT, is_waiting, ms, until_ok,
};
use tokio::task::coop::unconstrained;
use tokio::time::{sleep, timeout};

/// More than the default node timeout, and less than a connection may be silent.
const STALL: Duration = Duration::from_millis(1_600);

/// Runs `call` while the servers stand still for a [`STALL`]. Returns its output, and whether it waited for them.
async fn during_a_stall<T>(cluster: &Cluster, call: impl Future<Output = T>) -> (T, bool) {
    let mut call = std::pin::pin!(call);
    cluster.servers().for_each(RedisServer::freeze);
    let early = timeout(STALL, &mut call).await;
    cluster.servers().for_each(RedisServer::thaw);
    match early {
        Ok(output) => (output, false),
        Err(_) => (call.await, true),
    }
}

async fn waits_for_slow_replies(replicas: usize) {
    let cluster = Cluster::start(Arm::Redis, replicas);
    let router = cluster.router(replicas).await;
    let call = router.acquire(KEY).wait(TEST_TIMEOUT).into_future();
    let (guard, has_waited) = during_a_stall(&cluster, call).await;
    let guard = guard.unwrap();
    assert!(has_waited);
    assert_eq!(router.stats().attempts, 1);

    let (extended, has_waited) = during_a_stall(&cluster, guard.extend()).await;
    assert!(extended.is_ok() && has_waited, "{extended:?}");

    let call = router.try_acquire("other").into_future();
    let (tried, has_waited) = during_a_stall(&cluster, call).await;
    assert!(tried.unwrap_err().is_transient() && !has_waited);
}

#[tokio::test]
async fn only_a_call_that_may_not_wait_gives_up_on_a_slow_reply() {
    tokio::join!(waits_for_slow_replies(1), waits_for_slow_replies(3));
}

/// A new connection to a server that stays slow would not be ready before the lease ends (C7).
#[tokio::test]
async fn a_renewal_outlasts_the_first_long_stall_of_a_fast_server() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let guard = cluster.router(1).await.acquire(KEY).await.unwrap();
    cluster.servers().for_each(RedisServer::freeze);
    let (extended, ()) = tokio::join!(guard.extend(), async {
        sleep(ms(4_000)).await;
        cluster.servers().for_each(RedisServer::thaw);
    });
    extended.unwrap();
}

/// Runs `test` on a lease whose connection dies silently, `age` after an extend. A new connection would work.
///
/// A handshake and a renewal take three round trips here, and about three times as many with Sentinel and TLS.
/// The new connection is that much slower to make up for it.
async fn with_a_dead_connection(
    round_trip: Duration,
    settings: fn(Acquire) -> Acquire,
    age: Duration,
    test: impl AsyncFnOnce(Guard),
) {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.socket(), round_trip);
    let builder = Router::builder().init(Init::Now).node("a", proxy.url());
    let router = builder.connect().await.unwrap();
    let guard = settings(router.acquire(KEY)).await.unwrap();
    guard.extend().await.unwrap();
    sleep(age - round_trip).await;
    proxy.set(Mode::HalfOpen);
    // This timeout shows that the proxy has stopped forwarding.
    assert!(router.try_acquire("other").await.is_err());
    proxy.set(Mode::SlowReplies(3 * round_trip));
    test(guard).await;
}

#[tokio::test]
async fn a_lease_outlasts_a_connection_that_dies_just_before_its_renewal() {
    let test = async |guard: Guard| {
        assert!(guard.renewals().next().await.is_some(), "it was lost");
    };
    let at_distance = |round_trip| with_a_dead_connection(round_trip, |call| call, ms(2_800), test);
    tokio::join!(at_distance(Duration::ZERO), at_distance(ms(250)));
}

/// The lease has too little time left to wait as long as for a stalled server.
#[tokio::test]
async fn a_late_extend_leaves_time_to_replace_a_dead_connection() {
    let test = async |guard: Guard| until_ok(TEST_TIMEOUT, || guard.extend()).await;
    with_a_dead_connection(Duration::ZERO, |call| call.ttl(ms(10_000)), ms(5_000), test).await;
}

/// The attempt has entries that a rival may need, and its next one can do better.
#[tokio::test]
async fn a_contended_attempt_does_not_wait_for_a_silent_node() {
    let cluster = Cluster::start(Arm::Redis, 3);
    let router = cluster.router(3).await;
    let servers: Vec<_> = cluster.servers().collect();
    let mut rival = servers[0].client();
    redis::cmd("SET")
        .arg(KEY)
        .arg("rival")
        .exec(&mut rival)
        .unwrap();
    servers[1].freeze();
    let call = router.acquire(KEY).wait(TEST_TIMEOUT).into_future();
    let leaves = async {
        sleep(STALL / 4).await;
        redis::cmd("DEL").arg(KEY).exec(&mut rival).unwrap();
    };
    // The silent node's connection would be closed after three seconds.
    let (guard, ()) = tokio::join!(timeout(STALL * 7 / 4, call), leaves);
    servers[1].thaw();
    drop(guard.unwrap().unwrap());
}

#[tokio::test]
async fn a_server_that_refuses_to_load_scripts_when_full_still_renews() {
    let server = RedisServer::start();
    let relay = FakeServer::before(&server).await;
    let builder = Router::builder().init(Init::Now).node("a", relay.url());
    let router = builder.connect().await.unwrap();
    let guard = router.acquire(KEY).await.unwrap();
    let loads = server.call_count("script|load");
    relay.lie(|reply| match reply.strip_prefix(b"$40\r\n") {
        Some(_digest) => b"-OOM command not allowed when used memory > 'maxmemory'.\r\n".into(),
        None => reply,
    });
    relay.lead_to(&server, false);
    until_ok(TEST_TIMEOUT, async || {
        guard.extend().await.map_err(|error| error.to_string())?;
        let has_reconnected = server.call_count("script|load") > loads;
        has_reconnected
            .then_some(())
            .ok_or("the old connection".to_owned())
    })
    .await;
}

#[tokio::test]
async fn a_silent_server_is_not_said_to_hide_its_identity() {
    let silent = FakeServer::answering(Answers::Nothing).await;
    let builder = Router::builder().node("a", silent.url());
    let builder = builder.configure(|config| config.router.connect_timeout = STALL / 4);
    let error = builder.connect().await.unwrap_err().to_string();
    assert!(
        error.contains("does not answer") && !error.contains("identi"),
        "{error}"
    );
}

#[tokio::test]
async fn a_lease_that_is_not_renewed_does_not_arrive_half_spent() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let (router, ttl) = (cluster.router(1).await, 4 * STALL);
    let call = router.acquire(KEY).ttl(ttl).wait(TEST_TIMEOUT);
    let (guard, has_waited) = during_a_stall(&cluster, call.into_future()).await;
    assert!(has_waited && guard.unwrap().remaining() > ttl - STALL);
}

#[tokio::test]
async fn an_inspection_outlasts_the_acquires_that_are_ahead_of_it() {
    let server = RedisServer::start();
    let network = Proxy::in_mode(server.socket(), Mode::SlowReplies(STALL / 10));
    let builder = Router::builder().node("a", network.url()).init(Init::Now);
    // It reads no reply before the test waits.
    let router = builder.on_current_runtime().connect().await.unwrap();
    let set = |name| router.acquire_all((0..1_000).map(move |key| format!("{name}/{key}")));
    let mut sets = Vec::from_iter((0..16).map(|name| set(name).into_future()));
    for set in &mut sets {
        assert!(is_waiting(&mut unconstrained(set)).await);
    }
    let start = std::time::Instant::now();
    assert!(router.inspect(KEY).await.unwrap().is_none());
    assert!(
        start.elapsed() > Duration::from_millis(500),
        "it has not queued"
    );
}
