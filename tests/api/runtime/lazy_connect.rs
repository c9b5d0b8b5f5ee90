//! A router that connects in the background.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use ringlock::{Error, Router, blocking};
use ringlock_test_support::{
    Arm, Cluster, KEY, MARGIN, RedisServer, TEST_TIMEOUT, eventually, is_waiting, ms,
};

fn stopped_server() -> (RedisServer, String) {
    let (mut server, port) = RedisServer::start_on_tcp(&[]);
    server.kill();
    (
        server,
        format!("redis://127.0.0.1:{port}?max_ttl=2s&node_timeout=1s&connect_timeout=200ms"),
    )
}

#[track_caller]
fn assert_outage(error: &Error) {
    assert!(error.is_transient() && !error.is_contention(), "{error:?}");
}

#[tokio::test]
async fn a_service_starts_without_its_server_and_locks_once_it_is_up() {
    let (mut server, url) = stopped_server();
    let router = Router::connect_lazy(url).unwrap();
    let error = router.check_ready().await.unwrap_err();
    assert!(error.to_string().contains("cannot reach"), "{error}");

    let request = async |index: u64| {
        let (wait, started) = (ms(100 + 10 * index), Instant::now());
        assert_outage(&router.acquire(index % 10).wait(wait).await.unwrap_err());
        started
            .elapsed()
            .checked_sub(wait)
            .expect("a call uses its whole wait")
    };
    let latest = join_all((0..100).map(request))
        .await
        .into_iter()
        .max()
        .unwrap();
    println!("100 calls ended at most {latest:?} after their deadlines");
    assert!(latest < MARGIN);

    let mut waiting = router.acquire(KEY).into_future();
    assert!(is_waiting(&mut waiting).await);
    server.spawn();
    drop(waiting.await.unwrap());
    router.check_ready().await.unwrap();
    redis::cmd("CONFIG")
        .arg(("SET", "maxmemory", 1))
        .exec(&mut server.client())
        .unwrap();
    assert_outage(&router.check_ready().await.unwrap_err());
    server.kill();
    assert_outage(&router.check_ready().await.unwrap_err());
}

#[tokio::test]
async fn every_kind_of_call_reports_the_outage() {
    let (_server, url) = stopped_server();
    let router = Router::connect_lazy(url).unwrap();
    let errors = [
        router.try_acquire(KEY).await.unwrap_err(),
        router.acquire(KEY).shared().wait(ms(10)).await.unwrap_err(),
        router.acquire_all([KEY]).wait(ms(10)).await.unwrap_err(),
        router
            .acquire_many([KEY])
            .wait(ms(10))
            .await
            .remove(0)
            .1
            .unwrap_err(),
        router.permits(KEY).try_acquire().await.unwrap_err(),
        router.permits(KEY).limit().unwrap_err(),
        router.inspect(KEY).await.unwrap_err(),
        router.watch(KEY).next().await.unwrap().unwrap_err(),
        router.route(KEY).unwrap_err(),
    ];
    errors.iter().for_each(assert_outage);
    let rebalancer = router.rebalancer();
    for error in [
        rebalancer.plan([]).await.unwrap_err(),
        rebalancer.seal(["a".into()], |_| ()).await.unwrap_err(),
        rebalancer.force_outlook([], []).await.unwrap_err(),
    ] {
        assert!(error.to_string().contains("not ready"), "{error}");
    }
    assert!(matches!(router.acquire("").await, Err(Error::Key(_))));
}

#[tokio::test]
async fn the_first_call_has_the_settings_of_the_cluster() {
    let server = RedisServer::start();
    let long = Duration::from_secs(90);
    let builder = Router::builder()
        .node("a", server.url())
        .init(ringlock::Init::Now);
    builder
        .max_ttl(long)
        .shared_leases()
        .permits("api", 2)
        .connect()
        .await
        .unwrap();
    let lazy = || Router::connect_lazy(server.url()).unwrap();
    drop(lazy().try_acquire(KEY).ttl(long).shared().await.unwrap());
    drop(lazy().permits("api").try_acquire().await.unwrap());
}

#[tokio::test]
async fn a_minority_may_be_down_in_a_ready_cluster() {
    let cluster = Cluster::start(Arm::Redis, 3);
    let router = cluster.router(1).await;
    cluster.nodes[0].stop();
    router.check_ready().await.unwrap();
    cluster.nodes[1].stop();
    assert_outage(&router.check_ready().await.unwrap_err());
}

#[tokio::test]
async fn a_rejected_login_fails_calls_at_once_and_is_tried_again() {
    let (server, port) = RedisServer::start_on_tcp(&[]);
    let router = Router::connect_lazy(format!("redis://app:pw@127.0.0.1:{port}?init=now")).unwrap();
    let error = router.acquire(KEY).wait(Duration::MAX).await.unwrap_err();
    assert!(matches!(error, Error::Node(_)), "{error:?}");
    server.set_user("app", &["on", ">pw", "~*", "&*", "+@all"]);
    eventually(2 * TEST_TIMEOUT, "the router connects", || {
        router.route(KEY).is_ok()
    })
    .await;
}

#[tokio::test]
async fn a_shutdown_ends_waiting_calls_and_a_drop_ends_every_task() {
    let (_server, url) = stopped_server();
    let router = Router::connect_lazy(&url).unwrap();
    let mut waiting = router.acquire(KEY).wait(Duration::MAX).into_future();
    assert!(is_waiting(&mut waiting).await);
    assert!(router.graceful_shutdown(Duration::MAX).await.is_clean());
    assert!(matches!(waiting.await, Err(Error::Closed)));

    let open = Router::connect_lazy(&url).unwrap();
    open.check_ready().await.unwrap_err();
    drop((router, open));
    let metrics = tokio::runtime::Handle::current().metrics();
    eventually(TEST_TIMEOUT, "no task is left", || {
        metrics.num_alive_tasks() == 0
    })
    .await;
}

#[test]
fn only_a_router_on_the_current_runtime_needs_one() {
    let (mut server, url) = stopped_server();
    let builder = Router::builder().node("a", &url).on_current_runtime();
    assert!(matches!(builder.connect_lazy(), Err(Error::NoRuntime)));
    let plain = Router::connect_lazy(&url).unwrap();
    let invalid = blocking::Router::connect_lazy(format!("{url}&init=maybe"));
    assert!(matches!(invalid, Err(Error::Config(_))));
    let router = blocking::Router::connect_lazy(url).unwrap();
    assert_outage(&router.check_ready().unwrap_err());
    server.spawn();
    router.acquire(KEY).lock().unwrap().release().unwrap();
    drop(pollster::block_on(plain.acquire(KEY).into_future()).unwrap());
    router.check_ready().unwrap();
}
