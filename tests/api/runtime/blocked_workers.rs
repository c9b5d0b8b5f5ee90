//! Leases are renewed while the application blocks a thread.

use std::sync::mpsc;

use ringlock::{Guard, Loss, Router};
use ringlock_test_support::{
    ARMS, Arm, BRIEF_TTL, Cluster, KEY, RENEWED_TTL, TEST_TIMEOUT, ms, wait_until,
};
use tokio::runtime::Builder;

/// Blocks the thread until `guard` has been renewed three times.
fn block_through_renewals(guard: &Guard) {
    for _ in 0..3 {
        let before = guard.valid_until();
        wait_until(TEST_TIMEOUT, "the lease is renewed", || {
            guard.valid_until() > before
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closure_may_block_at_any_point() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let call = cluster.router(3).await.acquire(KEY).ttl(RENEWED_TTL);
        let scope = call.with(async |guard| {
            // The grant has just woken the scheduler into this worker's LIFO slot.
            block_through_renewals(guard);
            // This worker polls the timers, while the other sleeps.
            tokio::time::sleep(ms(20)).await;
            block_through_renewals(guard);
        });
        tokio::spawn(scope).await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn max_hold_frees_the_key_of_a_blocked_holder() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let call = cluster.router(1).await.acquire(KEY).max_hold(BRIEF_TTL);
    let holder = tokio::spawn(async move {
        let guard = call.keep_alive().await.unwrap();
        wait_until(TEST_TIMEOUT, "the key is free", || {
            cluster.locked().is_empty()
        });
        guard.loss()
    });
    assert_eq!(holder.await.unwrap(), Some(Loss::MaxHold));
}

/// The guide's recipe.
#[test]
fn a_router_on_its_own_runtime_outlasts_a_fully_blocked_one() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let locks = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let router = locks.block_on(cluster.router(1));
    let application = Builder::new_current_thread().enable_all().build().unwrap();
    let scope = router
        .acquire(KEY)
        .ttl(RENEWED_TTL)
        .with(async |guard| block_through_renewals(guard));
    application.block_on(scope).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_do_not_accumulate_while_all_workers_block() {
    let _router = Router::in_memory(1).await.unwrap();
    let (entered, blocked) = mpsc::channel();
    let _resume = [(); 2].map(|()| {
        let (entered, (resume, resumed)) = (entered.clone(), mpsc::channel::<()>());
        tokio::spawn(async move {
            entered.send(()).unwrap();
            resumed.recv()
        });
        blocked.recv().unwrap();
        resume
    });
    std::thread::sleep(ms(1_000));
    // The two that block, the router's two with one successor each, and one that wakes a worker.
    let tasks = tokio::runtime::Handle::current()
        .metrics()
        .num_alive_tasks();
    assert!(tasks <= 7, "{tasks}");
}
