//! Blocking calls: from plain threads, from blocking threads of a runtime, and in async
//! tasks.

use std::cell::RefCell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use ringlock::blocking::{Guard, Router};
use ringlock::{Error, Loss, Released, WithError};
use ringlock_test_support::{ARMS, Arm, BRIEF_TTL, Cluster, KEY, TEST_TIMEOUT, wait_until};

fn connect(cluster: &Cluster) -> Router {
    Router::build(cluster.builder().replicas(3)).unwrap()
}

/// Increments a number in two steps, which only a lock makes safe.
fn count(router: &Router, number: &AtomicU64) {
    let counting = router.acquire(KEY).wait(12 * TEST_TIMEOUT).with(|_| {
        let seen = number.load(Ordering::Relaxed);
        std::thread::yield_now();
        number.store(seen + 1, Ordering::Relaxed);
    });
    counting.unwrap();
}

#[test]
fn plain_threads_exclude_each_other() {
    for arm in ARMS {
        let (cluster, number) = (Cluster::start(arm, 3), AtomicU64::new(0));
        let routers = [connect(&cluster), connect(&cluster)];
        std::thread::scope(|scope| {
            for router in routers.iter().cycle().take(6) {
                scope.spawn(|| (0..10).for_each(|_| count(router, &number)));
            }
        });
        assert_eq!(number.into_inner(), 60, "{arm:?}");
    }
}

#[test]
fn a_guard_does_what_the_async_one_does() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let (router, other) = (connect(&cluster), connect(&cluster));
        let guard = router.acquire(KEY).ttl(TEST_TIMEOUT).lock().unwrap();
        let end = guard.valid_until();
        guard.extend().unwrap();
        assert!(guard.valid_until() > end, "{arm:?}");
        guard.extend_to(3 * TEST_TIMEOUT).unwrap();
        assert!(guard.remaining() > TEST_TIMEOUT, "{arm:?}");
        assert!(other.try_acquire(KEY).lock().unwrap_err().is_contention());
        assert_eq!(guard.release().unwrap(), Released::InTime);

        let short = other.acquire(KEY).max_hold(BRIEF_TTL).keep_alive();
        assert_eq!(short.lock().unwrap().lost(), Loss::MaxHold);
        let late = other.acquire(KEY).max_hold(BRIEF_TTL).with(|lease| {
            lease.lost();
            7
        });
        let Err(WithError::Lost { output: 7, .. }) = late else {
            panic!("{arm:?}: {late:?}");
        };
    }
}

#[test]
fn permits_are_taken_by_blocking_calls() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let router = Router::build(cluster.builder().replicas(3).permits(KEY, 2)).unwrap();
        let permits = router.permits(KEY);
        assert_eq!(permits.limit().unwrap(), 2);
        let both = permits
            .acquire()
            .weight(2)
            .ttl(TEST_TIMEOUT)
            .lock()
            .unwrap();
        let (slots, end) = (both.slots().map(|(slot, _)| slot), both.valid_until());
        assert!(slots.eq([0, 1]), "{arm:?}");
        both.extend().unwrap();
        assert!(both.valid_until() > end, "{arm:?}");
        assert!(permits.try_acquire().lock().unwrap_err().is_contention());
        assert_eq!(both.release().unwrap(), Released::InTime);

        assert!(permits.with(|permit| permit.slot()).unwrap() < 2);
        let short = permits.acquire().max_hold(BRIEF_TTL);
        let late = short.with(|permit| permit.lost());
        let Err(WithError::Lost { output, .. }) = late else {
            panic!("{arm:?}: {late:?}");
        };
        assert_eq!(output, Loss::MaxHold);
    }
}

#[test]
fn many_keys_are_locked_independently_or_as_a_set() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let (router, other) = (connect(&cluster), connect(&cluster));
        let pair = router.acquire_all(["b", "c"]).lock().unwrap();
        let outcomes = other.acquire_many(["a", "b", "c", "d"]).attempts(1);
        let (free, taken): (Vec<_>, Vec<_>) =
            outcomes.into_iter().partition(|(_, result)| result.is_ok());
        let keys = |outcomes: &[(&'static str, _)]| {
            let mut keys: Vec<&str> = outcomes.iter().map(|(key, _)| *key).collect();
            keys.sort_unstable();
            keys
        };
        assert_eq!(
            (keys(&free), keys(&taken)),
            (vec!["a", "d"], vec!["b", "c"])
        );
        drop(free);
        pair.extend().unwrap();
        assert!(pair.fence("b").is_some());
        assert_eq!(pair.release().unwrap(), Released::InTime);
        let sum = router.acquire_all(["a", "b"]).with(|set| set.keys().len());
        assert_eq!(sum.unwrap(), 2);
    }
}

/// The last handle waits for the releases.
#[test]
fn a_program_that_ends_leaves_nothing_locked() {
    let cluster = Cluster::start(Arm::Redis, 3);
    let router = connect(&cluster);
    let guards: Vec<_> = router.acquire_many(0..100).into_iter().collect();
    assert!(guards.iter().all(|(_, result)| result.is_ok()));
    drop(router);
    // The slowest of three replicas may lag behind.
    assert!(cluster.locked().len() >= 200);
    drop(guards);
    assert_eq!(cluster.locked(), [""; 0]);
}

#[test]
fn calls_fail_after_a_shutdown() {
    let router = Router::in_memory(3).unwrap();
    let guard = router.acquire(KEY).lock().unwrap();
    assert!(!router.clone().shutdown(), "a key is held");
    assert!(matches!(router.acquire("x").lock(), Err(Error::Closed)));
    assert_eq!(guard.release().unwrap(), Released::InTime);
    assert!(router.shutdown());
}

#[tokio::test]
async fn blocking_threads_of_a_runtime_may_call() {
    let cluster = Cluster::start(Arm::Redis, 3);
    let calls = tokio::task::spawn_blocking(move || {
        let router = connect(&cluster);
        let fence = router.with(KEY, |lease| lease.fence()).unwrap();
        assert!(router.acquire(KEY).lock().unwrap().fence() > fence);
    });
    calls.await.unwrap();
}

/// The runtime has one thread, and the call blocks it. It ends all the same, also where
/// a task of that thread holds the key.
#[tokio::test]
async fn in_an_async_task_a_call_blocks_and_ends() {
    let cluster = Cluster::start(Arm::Redis, 3);
    let router = connect(&cluster);
    for _ in 0..200 {
        // More often than a task may wait for tokio's own before it must yield.
        drop(router.acquire(KEY).lock().unwrap());
    }
    let held = cluster.router(3).await.acquire("held").keep_alive().await;
    let waiting = router.acquire("held").wait(Duration::from_millis(200));
    let error = waiting.lock().unwrap_err();
    assert!(error.is_contention(), "{error}");
    drop((held, router));
}

#[test]
fn in_an_async_task_a_reader_returns_although_another_waits_behind_it() {
    let cluster = Cluster::start(Arm::Redis, 3);
    let (writer, router) = (connect(&cluster), connect(&cluster));
    router.ensure_shared_leases().unwrap();
    let written = writer.acquire(KEY).lock().unwrap();
    let (sender, reads) = mpsc::channel();
    for waiting in 1..=2 {
        let (own, sender) = (router.clone(), sender.clone());
        let read = async move { sender.send(own.acquire(KEY).shared().lock().map(drop)) };
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        std::thread::spawn(move || runtime.unwrap().block_on(read));
        wait_until(TEST_TIMEOUT, "the reader waits", || {
            router.stats().waiting == waiting
        });
    }
    written.release().unwrap();
    for _ in 0..2 {
        reads.recv_timeout(TEST_TIMEOUT).unwrap().unwrap();
    }
}

/// The destructor is registered before the first call, so it runs after those of tokio.
#[test]
fn a_thread_that_is_ending_may_call() {
    struct Releases(Option<(Guard, mpsc::Sender<Result<Released, Error>>)>);

    impl Drop for Releases {
        fn drop(&mut self) {
            let (guard, result) = self.0.take().unwrap();
            result.send(guard.release()).unwrap();
        }
    }

    thread_local!(static HELD: RefCell<Releases> = const { RefCell::new(Releases(None)) });

    let cluster = Cluster::start(Arm::Redis, 3);
    let (router, (sender, released)) = (connect(&cluster), mpsc::channel());
    std::thread::spawn(move || {
        HELD.with_borrow_mut(|it| it.0 = Some((router.acquire(KEY).lock().unwrap(), sender)));
    });
    let released = released.recv_timeout(TEST_TIMEOUT).unwrap();
    assert_eq!(released.unwrap(), Released::InTime);
}
