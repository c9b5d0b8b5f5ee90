//! What keys, readers, sets and permits have in common, tested on each of them.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, TryFutureExt};
use ringlock::{Error, Router, RouterBuilder};
use ringlock_test_support::{
    ARMS, Arm, Cluster, KEY, TEST_TIMEOUT, eventually, is_waiting, ms, wait_until,
};
use tokio::time::{Instant, sleep, timeout};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Key,
    Reader,
    Set,
    Permit,
}

pub(crate) const KINDS: [Kind; 4] = [Kind::Key, Kind::Reader, Kind::Set, Kind::Permit];

/// Keeps a lock alive, and returns whether it is still valid.
type Held = Box<dyn Fn() -> bool + Send>;

impl Kind {
    pub(crate) fn lock(
        self,
        router: &Router,
        wait: Duration,
    ) -> BoxFuture<'static, Result<Held, Error>> {
        macro_rules! start {
            ($call:expr) => {{
                let call = $call.wait(wait).keep_alive().into_future();
                call.map_ok(|it| Box::new(move || it.loss().is_none()) as Held)
                    .boxed()
            }};
        }
        match self {
            Self::Key => start!(router.acquire(KEY)),
            Self::Reader => start!(router.acquire(KEY).shared()),
            Self::Set => start!(router.acquire_all(["first", KEY])),
            Self::Permit => start!(router.permits(KEY).acquire()),
        }
    }

    /// Takes the lock that makes this kind wait.
    pub(crate) async fn block(self, router: &Router) -> Held {
        let blocker = if self == Self::Permit {
            self
        } else {
            Self::Key
        };
        blocker.lock(router, TEST_TIMEOUT).await.unwrap()
    }
}

fn builder(cluster: &Cluster) -> RouterBuilder {
    cluster
        .builder()
        .replicas(cluster.nodes.len())
        .permits(KEY, 1)
}

/// Runs `test` for each kind in both modes, with two routers.
pub(crate) async fn for_each_kind(arms: &[Arm], test: impl AsyncFn(Kind, &Cluster, [Router; 2])) {
    for (&arm, nodes) in arms.iter().flat_map(|arm| [(arm, 1), (arm, 3)]) {
        for kind in KINDS {
            println!("{kind:?} on {nodes} nodes, {arm:?}");
            let cluster = Cluster::start(arm, nodes);
            let connect = async || builder(&cluster).connect().await.unwrap();
            test(kind, &cluster, [connect().await, connect().await]).await;
        }
    }
}

#[tokio::test]
async fn a_loop_that_never_waits_lets_other_tasks_run() {
    for_each_kind(&[Arm::Memory], async |kind, _, [router, _]| {
        let other = tokio::spawn(async {});
        for _ in 0..300 {
            drop(kind.lock(&router, TEST_TIMEOUT).await.unwrap());
        }
        assert!(other.is_finished());
    })
    .await;
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_call_ends_at_its_deadline_with_the_true_reason() {
    for_each_kind(&[Arm::Memory], async |kind, cluster, [router, other]| {
        let _held = kind.block(&other).await;
        let _ahead = tokio::spawn(kind.lock(&router, ms(60_000)));
        for is_down in [false, true] {
            sleep(ms(100)).await;
            let started = Instant::now();
            let error = kind.lock(&router, ms(700)).await.err().unwrap();
            assert!((ms(400)..ms(705)).contains(&started.elapsed()), "{error:#}");
            assert!(
                error.is_transient() && error.is_contention() != is_down,
                "{error:#}"
            );
            cluster.nodes.iter().for_each(|node| node.stop());
            sleep(ms(11_000)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_canceled_waiter_leaves_nothing() {
    for_each_kind(&ARMS, async |kind, cluster, [router, other]| {
        let held = kind.block(&other).await;
        let mut call = kind.lock(&router, 6 * TEST_TIMEOUT);
        tokio::select! {
            _ = &mut call => panic!("it does not wait"),
            () = eventually(TEST_TIMEOUT, "it waits", || router.stats().waiting > 0) => {}
        }
        drop((held, call));
        eventually(TEST_TIMEOUT, "all is free", || cluster.locked().is_empty()).await;
        assert_eq!(router.stats().waiting, 0);
        drop(kind.block(&other).await);
    })
    .await;
}

#[tokio::test]
async fn a_call_waits_for_a_lazy_connect() {
    for_each_kind(&[Arm::Memory], async |kind, cluster, _| {
        cluster.nodes.iter().for_each(|node| node.stop());
        let router = builder(cluster).connect_lazy().unwrap();
        let error = kind.lock(&router, ms(20)).await.err().unwrap();
        assert!(error.is_transient() && !error.is_contention(), "{error:#}");
        let call = tokio::spawn(kind.lock(&router, TEST_TIMEOUT));
        cluster.nodes.iter().for_each(|node| node.start());
        assert!(call.await.unwrap().unwrap()());
    })
    .await;
}

#[tokio::test]
async fn a_shutdown_ends_waiting_and_later_calls() {
    for_each_kind(&ARMS, async |kind, _, [router, other]| {
        let _held = kind.block(&other).await;
        let call = tokio::spawn(kind.lock(&router, 6 * TEST_TIMEOUT));
        eventually(TEST_TIMEOUT, "it waits", || router.stats().waiting > 0).await;
        assert!(router.graceful_shutdown(TEST_TIMEOUT).await.is_clean());
        assert!(matches!(
            timeout(TEST_TIMEOUT, call).await,
            Ok(Ok(Err(Error::Closed)))
        ));
        assert!(matches!(
            kind.lock(&router, TEST_TIMEOUT).await,
            Err(Error::Closed)
        ));
    })
    .await;
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_slow_consumer_gets_a_valid_lease() {
    for has_waited in [false, true] {
        for_each_kind(&[Arm::Memory], async |kind, cluster, [router, other]| {
            let mut call = kind.lock(&router, ms(15_000));
            if has_waited {
                let _held = kind.block(&other).await;
                assert!(timeout(ms(100), &mut call).await.is_err());
            } else {
                (0..cluster.nodes.len()).for_each(|node| cluster.memory(node).set_delay(ms(5)));
                assert!(is_waiting(&mut call).await);
            }
            sleep(ms(12_000)).await;
            assert!(call.await.unwrap()());
            assert_eq!(router.stats().lost, 0, "no work has lost its lock");
        })
        .await;
    }
}

/// Two holders have one of three entries each.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_split_vote_near_the_deadline_is_reported_as_contention() {
    for (kind, wait) in KINDS
        .into_iter()
        .flat_map(|kind| (20..120).step_by(7).map(move |wait| (kind, wait)))
    {
        let cluster = Cluster::start(Arm::Memory, 3);
        let mut holders = Vec::new();
        for kept in 0..2 {
            (0..kept).for_each(|node| cluster.memory(node).stop());
            holders.push(
                kind.block(&builder(&cluster).connect().await.unwrap())
                    .await,
            );
            // X12: an early renewal would notice the missing entries.
            sleep(ms(700)).await;
            for node in (kept + 1..3).map(|node| cluster.memory(node)) {
                node.locked().iter().for_each(|(key, _)| node.delete(key));
            }
        }
        cluster.memory(0).start();
        let router = builder(&cluster).connect().await.unwrap();
        (0..3).for_each(|node| cluster.memory(node).set_delay(ms(20)));
        let error = kind.lock(&router, ms(wait)).await.err().unwrap();
        assert!(error.is_contention(), "{kind:?}, {wait} ms: {error:#}");
    }
}

/// The callers meet while each blocks a worker.
#[tokio::test(flavor = "multi_thread", worker_threads = 6)]
async fn holders_that_block_do_not_hold_up_those_who_may_join_them() {
    for kind in [Kind::Reader, Kind::Permit] {
        let cluster = Cluster::start(Arm::Redis, 1);
        let connect = async || cluster.builder().permits(KEY, 4).connect().await.unwrap();
        let (router, other) = (connect().await, connect().await);
        let held = (
            other.acquire(KEY).await,
            other.permits(KEY).acquire().weight(4).await,
        );
        let entered = Arc::new(AtomicUsize::new(0));
        let mut jobs = tokio::task::JoinSet::new();
        for _ in 0..4 {
            let (call, entered) = (kind.lock(&router, 3 * TEST_TIMEOUT), entered.clone());
            jobs.spawn(async move {
                let _held = call.await.unwrap();
                entered.fetch_add(1, SeqCst);
                wait_until(TEST_TIMEOUT, "all four hold it", || {
                    entered.load(SeqCst) == 4
                });
            });
        }
        eventually(TEST_TIMEOUT, "all wait", || router.stats().waiting == 4).await;
        drop(held);
        jobs.join_all().await;
    }
}

/// Awaits `call`, and then blocks until the task that was last in this worker's LIFO slot has run.
///
/// Only a task that another thread wakes can find that slot full. That is how a lone call is woken,
/// because ringlock relays only batches of replies.
async fn block_after<T>(call: impl Future<Output = T>) -> T {
    let (mut call, mut polls) = (FuturesUnordered::from_iter([call]), 0);
    let (output, bystander) = std::future::poll_fn(|context| {
        polls += 1;
        let bystander = tokio::spawn(async {});
        call.poll_next_unpin(context)
            .map(|it| (it.unwrap(), bystander))
    })
    .await;
    // A call that has not waited cannot have overtaken a task.
    wait_until(TEST_TIMEOUT, "the other task runs", || {
        polls == 1 || bystander.is_finished()
    });
    output
}

impl Kind {
    /// Holds the lock until `work` is done, and awaits the release.
    async fn with(self, router: Router, work: impl Future<Output = ()>) {
        match self {
            Self::Key => router.with(KEY, async |_| work.await).await,
            Self::Reader => {
                router
                    .acquire(KEY)
                    .shared()
                    .with(async |_| work.await)
                    .await
            }
            Self::Set => {
                router
                    .acquire_all(["first", KEY])
                    .with(async |_| work.await)
                    .await
            }
            Self::Permit => router.permits(KEY).with(async |_| work.await).await,
        }
        .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_that_blocks_after_any_wait_stalls_no_other_task() {
    for_each_kind(&ARMS, async |kind, cluster, [_, other]| {
        // Replies are relayed only to the runtime that has connected, and those to a set can be a batch.
        let connect = builder(cluster).connect();
        let connect = || tokio::runtime::Runtime::new().unwrap().block_on(connect);
        let router = std::thread::spawn(connect).join().unwrap().unwrap();
        let lock = |router| tokio::spawn(block_after(kind.lock(router, TEST_TIMEOUT)).map_ok(drop));
        let lazy = builder(cluster).connect_lazy().unwrap();
        lock(&lazy).await.unwrap().unwrap();
        lock(&router).await.unwrap().unwrap();
        for holder in [&other, &router] {
            let held = kind.block(holder).await;
            let timeout = tokio::spawn(block_after(kind.lock(&router, ms(20))));
            assert!(timeout.await.unwrap().is_err());
            let waiter = lock(&router);
            eventually(TEST_TIMEOUT, "it waits", || router.stats().waiting > 0).await;
            drop(held);
            waiter.await.unwrap().unwrap();
        }
        let released = block_after(kind.with(router, async {}));
        tokio::spawn(released).await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_that_blocks_after_any_other_call_stalls_no_other_task() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let calls = async move {
        let router = block_after(cluster.builder().connect()).await.unwrap();
        let guards = block_after(router.acquire_many(["a", "b"]).into_future()).await;
        block_after(guards[0].1.as_ref().unwrap().extend())
            .await
            .unwrap();
        let mut outcomes = router.acquire_many(["c"]).outcomes();
        let guard = block_after(outcomes.next()).await.unwrap().1.unwrap();
        block_after(guard.downgrade()).await.unwrap();
        let term = block_after(router.election("e").campaign(""))
            .await
            .unwrap();
        block_after(router.inspect("e")).await.unwrap();
        block_after(router.watch("e").next())
            .await
            .unwrap()
            .unwrap();
        block_after(term.resign()).await.unwrap();
        block_after(router.check_ready()).await.unwrap();
        block_after(router.rebalancer().resume(|_| ()))
            .await
            .unwrap_err();
        block_after(router.graceful_shutdown(ms(0))).await;
    };
    tokio::spawn(calls).await.unwrap();
}

/// In memory, the release does not wait, and wakes the next caller on the same worker.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_that_blocks_after_its_release_does_not_stall_the_next_holder() {
    for_each_kind(&ARMS, async |kind, _, [router, _]| {
        for is_awaited in [true, false] {
            let router = router.clone();
            let holder = async move {
                let mut next = None;
                let queue = async {
                    let other = router.clone();
                    next = Some(tokio::spawn(async move { drop(kind.block(&other).await) }));
                    eventually(TEST_TIMEOUT, "it waits", || router.stats().waiting > 0).await;
                };
                if is_awaited {
                    kind.with(router.clone(), queue).await;
                } else {
                    let _held = kind.lock(&router, TEST_TIMEOUT).await.unwrap();
                    queue.await;
                }
                let next = next.unwrap();
                wait_until(TEST_TIMEOUT, "the next caller gets it", || {
                    next.is_finished()
                });
            };
            tokio::spawn(holder).await.unwrap();
        }
    })
    .await;
}

/// The routers are connected elsewhere, because with `test-util` they would run all their tasks on the
/// test's runtime.
#[test]
fn in_memory_a_release_reaches_its_waiter_without_another_thread() {
    let elsewhere = tokio::runtime::Runtime::new().unwrap();
    let settle = async || {
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
    };
    let cases = [1, 3].map(|nodes| KINDS.map(|kind| [0, 1].map(|holder| (nodes, kind, holder))));
    for (nodes, kind, holder) in cases.concat().concat().repeat(10) {
        let cluster = Cluster::start(Arm::Memory, nodes);
        let routers = [(); 2].map(|()| elsewhere.block_on(builder(&cluster).connect()).unwrap());
        let mut test = tokio::runtime::Builder::new_current_thread();
        test.enable_time().build().unwrap().block_on(async {
            let held = kind.block(&routers[holder]).await;
            let waiter = tokio::spawn(kind.lock(&routers[0], TEST_TIMEOUT));
            settle().await;
            assert!(!waiter.is_finished());
            drop(held);
            settle().await;
            assert!(
                waiter.is_finished(),
                "{kind:?} on {nodes} nodes, held by router {holder}"
            );
        });
    }
}

#[test]
fn in_memory_an_idle_runtime_holds_up_no_caller_of_another() {
    let elsewhere = tokio::runtime::Runtime::new().unwrap();
    for kind in KINDS {
        let cluster = Cluster::start(Arm::Memory, 1);
        let router = elsewhere.block_on(builder(&cluster).connect()).unwrap();
        let held = elsewhere.block_on(kind.block(&router));
        let mut idle = tokio::runtime::Builder::new_current_thread();
        let idle = idle.enable_time().build().unwrap();
        assert!(
            idle.block_on(async { kind.lock(&router, ms(10)).await })
                .is_err()
        );
        drop(held);
        let next = async { kind.lock(&router, TEST_TIMEOUT).now_or_never() };
        assert!(elsewhere.block_on(next).unwrap().is_ok(), "{kind:?}");
    }
}
