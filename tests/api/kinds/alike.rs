//! What keys, readers, sets and permits have in common, tested on each of them.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use ringlock::{Error, Router, RouterBuilder};
use ringlock_test_support::{ARMS, Arm, Cluster, KEY, TEST_TIMEOUT, eventually, is_waiting, ms};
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
