//! The scoped call that keeps the caller's error type.

use std::pin::pin;

use futures_util::FutureExt;
use futures_util::future::join_all;
use ringlock::{Error, Guard, Loss, MemoryNode, Router, RouterBuilder, blocking};
use ringlock_test_support::{Arm, Cluster, KEY, ms};

#[derive(Debug, thiserror::Error)]
enum AppError {
    #[error(transparent)]
    Lock(#[from] Error),
    #[error("insufficient funds")]
    NoFunds,
}

fn no_funds() -> Result<(), AppError> {
    Err(AppError::NoFunds)
}

fn builder() -> RouterBuilder {
    let builder = Router::builder().memory_node(MemoryNode::new("a"));
    builder.permits("api/", 1)
}

fn assert_own_errors(results: [Result<(), AppError>; 3]) {
    let is_own = |result: &_| matches!(result, Err(AppError::NoFunds));
    assert!(results.iter().all(is_own), "{results:?}");
}

fn assert_lost(results: [Result<(), AppError>; 3]) {
    let is_lost = |result: &_| matches!(result, Err(AppError::Lock(Error::Lost { .. })));
    assert!(results.iter().all(is_lost), "{results:?}");
}

#[tokio::test]
async fn the_error_of_the_work_comes_back_unchanged_and_the_lock_is_released() {
    let router = builder().connect().await.unwrap();
    let (keys, permits) = (router.acquire_all(["a", "b"]), router.permits("api/x"));
    assert_own_errors([
        router.scope(KEY, async |_| no_funds()).await,
        keys.scope(async |_| no_funds()).await,
        permits.scope(async |_| no_funds()).await,
    ]);
    assert_eq!(router.stats().held, 0);
}

#[test]
fn blocking_calls_return_the_error_of_the_work_or_the_loss() {
    let router = blocking::Router::build(builder()).unwrap();
    let (keys, permits) = (|| router.acquire_all(["a", "b"]), router.permits("api/x"));
    assert_own_errors([
        router.scope(KEY, |_| no_funds()),
        keys().scope(|_| no_funds()),
        permits.scope(|_| no_funds()),
    ]);
    let (one, permit) = (router.acquire(KEY), permits.acquire());
    let done = |_: Loss| Ok(());
    assert_lost([
        one.max_hold(ms(300)).scope(|lease| done(lease.lost())),
        keys().max_hold(ms(300)).scope(|set| done(set.lost()?.1)),
        permit.max_hold(ms(300)).scope(|permit| done(permit.lost())),
    ]);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_lost_lease_is_never_a_success() {
    let router = builder().connect().await.unwrap();
    let one = || router.acquire(KEY).max_hold(ms(300));
    let keys = router.acquire_all(["a", "b"]).max_hold(ms(300));
    let permit = router.permits("api/x").acquire().max_hold(ms(300));
    let done = |_: Loss| Ok(());
    assert_lost([
        one().scope(async |lease| done(lease.lost().await)).await,
        keys.scope(async |set| done(set.lost().await.1)).await,
        permit.scope(async |permit| done(permit.lost().await)).await,
    ]);
    let failed = one().scope(async |lease| done(lease.lost().await).and(no_funds()));
    assert!(matches!(failed.await, Err(AppError::NoFunds)));
}

#[tokio::test]
async fn anyhow_and_boxed_errors_keep_their_cause_in_a_spawned_task() {
    type Boxed = Box<dyn std::error::Error + Send + Sync>;
    let router = builder().connect().await.unwrap();
    let task = tokio::spawn(async move {
        let any: anyhow::Result<()> = router.scope(KEY, async |_| Ok(no_funds()?)).await;
        let boxed: Result<(), Boxed> = router.scope(KEY, async |_| Ok(no_funds()?)).await;
        let bad_key: anyhow::Result<()> = router.scope("", async |_| Ok(())).await;
        (any.unwrap_err(), boxed.unwrap_err(), bad_key.unwrap_err())
    });
    let (any, boxed, bad_key) = task.await.unwrap();
    assert!(any.is::<AppError>() && boxed.is::<AppError>());
    assert!(matches!(bad_key.downcast_ref(), Some(Error::Key(_))));
}

/// The guide's rule for telling a busy key from an outage. The clock is paused, because a
/// short wait on a busy machine can end before any node has answered.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn every_call_tells_contention_from_an_outage_in_the_same_way() {
    async fn behind_another_reader(router: &Router) -> Error {
        let read = |wait| router.acquire(KEY).shared().wait(ms(wait)).into_future();
        tokio::join!(read(1_000), read(300)).1.unwrap_err()
    }
    async fn errors(router: &Router) -> Vec<Error> {
        let (wait, permits) = (ms(300), router.permits("api/x"));
        let mut many = router.acquire_many([KEY]).wait(wait).outcomes();
        let never = async |_: &Guard| -> ringlock::Result<()> { panic!("it has no lock") };
        vec![
            router.try_acquire(KEY).await.unwrap_err(),
            router.acquire(KEY).wait(wait).await.unwrap_err(),
            router.acquire(KEY).attempts(2).await.unwrap_err(),
            router.acquire(KEY).shared().wait(wait).await.unwrap_err(),
            router.try_acquire(KEY).scope(never).await.unwrap_err(),
            router.acquire_all([KEY]).wait(wait).await.unwrap_err(),
            behind_another_reader(router).await,
            many.next().await.unwrap().1.unwrap_err(),
            permits.try_acquire().await.unwrap_err(),
            permits.acquire().wait(wait).await.unwrap_err(),
        ]
    }
    let mut cluster = Cluster::start(Arm::Memory, 1);
    let connect = || cluster.builder().permits("api/", 1).connect();
    let (holder, router) = (connect().await.unwrap(), connect().await.unwrap());
    let _lease = holder.acquire(KEY).keep_alive().await.unwrap();
    let permit = holder.permits("api/x").acquire().keep_alive();
    let _permit = permit.await.unwrap();
    for error in errors(&router).await {
        assert!(error.is_contention(), "{error:#}");
    }
    cluster.owner(&router, KEY).stop();
    for error in errors(&router).await {
        assert!(!error.is_contention() && error.is_transient(), "{error:#}");
        assert!(!format!("{error:#}").contains("quorum"), "{error:#}");
    }
}

/// Each caller gets its turn when the one before it gives up, with too little time for an answer.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn the_last_of_many_waiters_still_report_contention() {
    let node = MemoryNode::new("a");
    let builder = || Router::builder().memory_node(node.clone());
    let connect = || builder().shared_leases().permits("api/", 1).connect();
    let (holder, router) = (connect().await.unwrap(), connect().await.unwrap());
    let _lease = holder.acquire(KEY).await.unwrap();
    let _permit = holder.permits("api/x").acquire().await.unwrap();
    node.set_delay(ms(10));
    let wait = async |caller: u64| {
        let wait = ms(1_000 + 3 * caller);
        let read = router.acquire(KEY).shared().wait(wait);
        let permit = router.permits("api/x").acquire().wait(wait);
        let (read, permit) = tokio::join!(read, permit);
        [read.unwrap_err(), permit.unwrap_err()]
    };
    for error in join_all((0..20).map(wait)).await.concat() {
        assert!(error.is_contention(), "{error:#}");
    }
}

#[tokio::test]
async fn a_set_returns_the_lease_of_each_key() {
    let router = builder().connect().await.unwrap();
    let set = router.acquire_all(["b", "a", "b"]).await.unwrap();
    assert_eq!(set.len(), 2);
    assert_eq!(set.get("b").unwrap().key().as_bytes(), b"b");
    assert!(set.get("c").is_none());
}

#[tokio::test]
async fn work_does_not_start_under_a_grant_that_expired_before_it_was_polled() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let builder = || cluster.builder().permits("api/", 1).shared_leases();
    let (router, other) = (
        builder().on_current_runtime().connect().await.unwrap(),
        builder().connect().await.unwrap(),
    );
    let work = || Err(AppError::NoFunds);
    let (ttl, permits) = (ms(1_500), router.permits("api/x"));
    let key = |key| router.acquire(key).ttl(ttl);
    let plain = async {
        let _guard = key("c").await?;
        work()
    };
    let mut calls = pin!(join_all([
        key("a").scope(async |_| work()).boxed_local(),
        key("b").shared().scope(async |_| work()).boxed_local(),
        plain.boxed_local(),
        permits
            .acquire()
            .ttl(ttl)
            .scope(async |_| work())
            .boxed_local(),
    ]));
    assert!(calls.as_mut().now_or_never().is_none());
    // The server answers in order, so the four calls have been granted before this one.
    drop(router.acquire("d").await.unwrap());
    let _keys = other.acquire_all(["a", "b", "c"]).await.unwrap();
    let _permit = other.permits("api/x").acquire().await.unwrap();
    let results: Vec<Result<(), AppError>> = calls.await;
    let is_too_slow = |result: &_| matches!(result, Err(AppError::Lock(Error::TooSlow { .. })));
    assert!(results.iter().all(is_too_slow), "{results:?}");
}

#[tokio::test]
async fn a_silent_server_is_an_outage_for_the_shared_keys_of_a_set() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let router = cluster.builder().shared_leases().connect().await.unwrap();
    let server = cluster.server(0);
    server.freeze();
    let set = router.acquire_all(["b"]).reading(["a"]).wait(ms(100));
    let error = set.await.unwrap_err();
    assert!(error.is_transient() && !error.is_contention(), "{error}");
}
