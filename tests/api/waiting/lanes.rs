//! The lane of a busy key: callers that are not polled or are canceled, and changes of the view.

use std::task::Poll;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use ringlock::unstable::node::Node;
use ringlock::{Error, Key, Router};
use ringlock_test_support::{
    ARMS, Arm, Cluster, KEY, TEST_TIMEOUT, eventually, is_waiting, ms, random_fraction,
};
use tokio::task::JoinSet;
use tokio::time::sleep;

type Call = BoxFuture<'static, Result<Box<dyn Send>, Error>>;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Lock,
    Reader,
    Set,
    ReaderOfSet,
    Permit,
    PollingPermit,
}

const KINDS: [Kind; 6] = [
    Kind::Lock,
    Kind::Reader,
    Kind::Set,
    Kind::ReaderOfSet,
    Kind::Permit,
    Kind::PollingPermit,
];

impl Kind {
    fn call(self, router: &Router, wait: Duration) -> Call {
        fn boxed<T: Send + 'static>(
            call: impl IntoFuture<Output = Result<T, Error>, IntoFuture: Send + 'static>,
        ) -> Call {
            (call.into_future().map(|it| Ok(Box::new(it?) as _))).boxed()
        }
        let (lock, permit) = (router.acquire(KEY), router.permits(KEY).acquire());
        let own = format!("z/{}", random_fraction());
        match self {
            Self::Lock => boxed(lock.wait(wait)),
            Self::Reader => boxed(lock.shared().wait(wait)),
            Self::Set => boxed(router.acquire_all([KEY, &own]).wait(wait)),
            Self::ReaderOfSet => boxed(router.acquire_all([own]).reading([KEY]).wait(wait)),
            Self::Permit => boxed(permit.wait(wait)),
            Self::PollingPermit => boxed(permit.retry_delay(ms(10)).wait(wait)),
        }
    }

    /// Returns a kind that excludes this one.
    fn rival(self) -> Self {
        match self {
            Self::Permit | Self::PollingPermit => self,
            _ => Self::Lock,
        }
    }
}

async fn router(cluster: &Cluster) -> Router {
    cluster.builder().permits(KEY, 1).connect().await.unwrap()
}

#[tokio::test]
async fn waiters_that_nobody_polls_delay_others_for_a_moment() {
    for (arm, kind) in ARMS.into_iter().flat_map(|arm| KINDS.map(|it| (arm, it))) {
        let cluster = Cluster::start(arm, 1);
        let (router, other) = (router(&cluster).await, router(&cluster).await);
        let held = kind.rival().call(&other, TEST_TIMEOUT).await.unwrap();
        // One after the other, their grants would take 5 s.
        let count = 50;
        let mut calls = Vec::from_iter((0..count).map(|_| kind.call(&router, 4 * TEST_TIMEOUT)));
        eventually(TEST_TIMEOUT, "they wait", || {
            assert!(calls.iter_mut().all(|it| it.now_or_never().is_none()));
            router.stats().waiting == count
        })
        .await;
        drop(held);
        for caller in [&router, &other] {
            let granted = kind.rival().call(caller, ms(2_000)).await;
            assert!(granted.is_ok(), "{arm:?} {kind:?}: {:?}", granted.err());
        }
        for call in calls {
            drop(call.await.unwrap());
        }
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_call_that_is_not_polled_after_its_first_attempt_causes_no_outage() {
    for wait in [ms(20), ms(2_000)] {
        let cluster = Cluster::start(Arm::Memory, 1);
        let (router, other) = (router(&cluster).await, router(&cluster).await);
        let held = other.acquire(KEY).await.unwrap();
        cluster.memory(0).set_delay(ms(1));
        let mut stalled = router.acquire(KEY).into_future();
        assert!((&mut stalled).now_or_never().is_none());
        sleep(ms(5)).await;
        held.release().await.unwrap();
        drop(router.acquire(KEY).wait(wait).await.unwrap());
        drop(stalled.await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn callers_that_are_canceled_at_any_point_leave_nothing_behind() {
    let pick = |count: usize| (random_fraction() * count as f64) as usize;
    let cluster = Cluster::start(Arm::Memory, 1);
    let node = cluster.memory(0);
    let routers = [router(&cluster).await, router(&cluster).await];
    let mut grants = 0;
    for round in 0..100 {
        node.set_delay(ms(round % 3));
        let (mut calls, mut held) = (Vec::new(), Vec::new());
        for _ in 0..60 {
            match pick(6) {
                0 | 1 => calls.push(KINDS[pick(6)].call(&routers[pick(2)], ms(pick(300) as u64))),
                2 if !calls.is_empty() => drop(calls.remove(pick(calls.len()))),
                3 if !held.is_empty() => drop(held.remove(pick(held.len()))),
                _ => sleep(ms([0, 1, 2, 60][pick(4)])).await,
            }
            calls.retain_mut(|call| match (pick(3) > 0).then(|| call.now_or_never()) {
                Some(Some(result)) => {
                    grants += usize::from(result.is_ok());
                    held.extend(result.ok());
                    false
                }
                _ => true,
            });
        }
        drop((calls, held));
        // Shorter than any timer that could repair a leak.
        sleep(ms(20)).await;
        assert_eq!((node.locked(), node.watched()), (Vec::new(), 0), "{round}");
        let queues = node.wait_queues().unwrap();
        let key = Key::new(KEY).unwrap();
        assert_eq!(queues.may_have_waiters(&key, false), Some(false), "{round}");
        for (router, kind) in routers.iter().zip([Kind::Lock, Kind::Permit]) {
            assert_eq!(router.stats().waiting, 0, "{round}");
            // A place that was left behind would make this call wait.
            let began = tokio::time::Instant::now();
            drop(kind.call(router, TEST_TIMEOUT).await.unwrap());
            assert!(began.elapsed() < ms(20), "{round}");
        }
    }
    assert!(grants > 200, "{grants}");
}

#[tokio::test]
async fn a_newer_view_costs_no_waiter_its_place() {
    for (arm, kind) in ARMS
        .map(|arm| [(arm, Kind::Lock), (arm, Kind::Permit)])
        .concat()
    {
        let cluster = Cluster::start(arm, 1);
        let holder = router(&cluster).await;
        let held = kind.call(&holder, TEST_TIMEOUT).await.unwrap();
        let queue = async || holder.inspect(KEY).await.unwrap().unwrap().queue.len();
        let (mut routers, mut calls) = (Vec::new(), Vec::new());
        for count in 1..=3 {
            routers.push(router(&cluster).await);
            let mut call = kind.call(&routers[count - 1], 4 * TEST_TIMEOUT);
            while queue().await < count {
                assert!(is_waiting(&mut call).await);
            }
            calls.push(call);
        }
        // The first waiter alone learns of the view, and so would go to the tail.
        let attempts = routers[0].stats().attempts;
        routers[0].ensure_permits("other/", 1).await.unwrap();
        let has_attempted = || routers[0].stats().attempts > attempts;
        eventually(TEST_TIMEOUT, "it attempts", has_attempted).await;
        assert!(is_waiting(&mut calls[0]).await);
        drop(held);
        let (_, first, _) = futures_util::future::select_all(calls).await;
        assert_eq!(first, 0, "{arm:?} {kind:?}");
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_grant_that_its_caller_never_gets_leaves_no_trace() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let (router, other) = (router(&cluster).await, router(&cluster).await);
    for (holder, pause) in [(&router, 30), (&router, 300), (&other, 30), (&other, 300)] {
        let held = holder.acquire(KEY).await.unwrap();
        let mut call = router.acquire(KEY).at_least(ms(20_000)).into_future();
        assert!(is_waiting(&mut call).await);
        drop(held);
        sleep(ms(pause)).await;
        drop(call);
        other
            .try_acquire(KEY)
            .await
            .unwrap()
            .release()
            .await
            .unwrap();
    }
    let stats = router.stats();
    assert_eq!((stats.granted, stats.released, stats.held), (2, 2, 0));
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_waiter_that_is_polled_rarely_misses_one_grant() {
    for kind in KINDS {
        let cluster = Cluster::start(Arm::Memory, 1);
        let router = router(&cluster).await;
        let held = kind.rival().call(&router, TEST_TIMEOUT).await.unwrap();
        let mut call = kind.call(&router, Duration::MAX);
        assert!(is_waiting(&mut call).await);
        cluster.memory(0).set_delay(ms(1));
        drop(held);
        sleep(ms(6_000)).await;
        assert!(is_waiting(&mut call).await);
        sleep(ms(6_000)).await;
        assert_eq!(router.stats().held, 1, "{kind:?}");
        drop(call.await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_writer_that_nobody_polls_keeps_no_reader_out() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let (writer, readers) = (
        router(&cluster).await,
        [router(&cluster).await, router(&cluster).await],
    );
    let read = readers[0].acquire(KEY).shared().await.unwrap();
    let mut write = writer.acquire(KEY).into_future();
    assert!(is_waiting(&mut write).await);
    sleep(ms(1_500)).await;
    drop((readers[1].try_acquire(KEY).shared().await.unwrap(), read));
    drop(write.await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_with_a_slow_loop_keeps_its_next_job_from_blocking_the_key() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let (router, other) = (router(&cluster).await, router(&cluster).await);
    let job = |_| router.acquire(KEY).with(async |_| sleep(ms(10)).await);
    let mut results = stream::iter(0..2).map(job).buffer_unordered(2);
    results.next().await.unwrap().unwrap();
    drop(other.acquire(KEY).wait(ms(2_000)).await.unwrap());
    results.next().await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn waiters_that_were_late_once_delay_a_punctual_one_for_a_moment() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = router(&cluster).await;
    let held = router.acquire(KEY).await.unwrap();
    cluster.memory(0).set_delay(ms(1));
    let mut calls = [(); 3].map(|()| router.acquire(KEY).into_future());
    let mut poll = || calls.iter_mut().all(|it| it.now_or_never().is_none());
    assert!(poll());
    drop(held);
    sleep(ms(1_500)).await;
    assert!(poll());
    drop(router.acquire(KEY).wait(ms(300)).await.unwrap());
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_waiter_in_a_slow_loop_does_not_starve_behind_punctual_ones() {
    // Calls that poll for permits have no order (U8).
    let ordered = KINDS.into_iter().filter(|&it| it != Kind::PollingPermit);
    let unlimited = ordered.flat_map(|it| [200, 2_000].map(|body| (it, body, Duration::MAX)));
    for (kind, body, wait) in unlimited.chain([(Kind::Lock, 2_000, ms(3_000))]) {
        let cluster = Cluster::start(Arm::Memory, 1);
        let router = router(&cluster).await;
        cluster.memory(0).set_delay(ms(1));
        let mut rivals = JoinSet::new();
        for router in [(); 3].map(|()| router.clone()) {
            rivals.spawn(async move {
                loop {
                    let _held = kind.rival().call(&router, Duration::MAX).await.unwrap();
                    sleep(ms(5)).await;
                }
            });
        }
        sleep(ms(50)).await;
        let mut call = kind.call(&router, wait);
        let mut polls = 1;
        while (&mut call).now_or_never().map(Result::unwrap).is_none() {
            assert!(polls < 10, "{kind:?} starves with a body of {body} ms");
            polls += 1;
            sleep(ms(body)).await;
        }
    }
}

/// Tokio takes a task that another thread has woken once in 31 polls, so each wake-up needs 0.15 s here.
#[tokio::test]
async fn tasks_on_a_busy_runtime_keep_their_turns() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let router = cluster.router(1).await;
    let mut calls = JoinSet::new();
    for router in [(); 8].map(|()| router.clone()) {
        calls.spawn(async move { router.with(KEY, async |_| ()).await.is_ok() });
    }
    tokio::spawn(std::future::poll_fn(|context| {
        std::thread::sleep(ms(5));
        context.waker().wake_by_ref();
        Poll::<()>::Pending
    }));
    assert_eq!(calls.join_all().await, [true; 8]);
    assert!(router.stats().attempts <= 16, "{:?}", router.stats());
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn tasks_that_have_set_their_calls_aside_delay_others_for_one_second_in_all() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let (router, other) = (router(&cluster).await, router(&cluster).await);
    for holder in [&router, &other] {
        let held = holder.acquire(KEY).await.unwrap();
        let mut tasks = JoinSet::new();
        for mut call in [(); 10].map(|()| router.acquire(KEY).into_future()) {
            tasks.spawn(async move {
                assert!(tokio::time::timeout(ms(50), &mut call).await.is_err());
                sleep(ms(5_000)).await;
                call.await.is_ok()
            });
        }
        sleep(ms(100)).await;
        drop(held);
        drop(router.acquire(KEY).wait(ms(1_200)).await.unwrap());
        assert_eq!(tasks.join_all().await, [true; 10]);
    }
}
