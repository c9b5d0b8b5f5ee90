//! Calls to in-memory nodes finish although a test blocks its single-threaded runtime.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::mpsc;
use std::thread;

use ringlock::{MemoryNode, Router, RouterBuilder};
use ringlock_test_support::{Arm, BRIEF_TTL, Cluster, KEY, TEST_TIMEOUT, ms};
use tokio::runtime::{Builder, Runtime};

use crate::kinds::alike::{KINDS, Kind};

fn single_threaded() -> Runtime {
    Builder::new_current_thread().enable_time().build().unwrap()
}

fn builder() -> RouterBuilder {
    Cluster::start(Arm::Memory, 1).builder().permits(KEY, 1)
}

/// Runs `test` with a runtime that nothing drives, and fails if it hangs. With `test-util`, a router's
/// own tasks are on the runtime that has created it, so both origins are tested.
fn with_blocked_runtime(test: fn(&tokio::runtime::Handle, &Router)) {
    let (done, result) = mpsc::channel();
    thread::spawn(move || {
        let (elsewhere, blocked) = (Runtime::new().unwrap(), single_threaded());
        for origin in [&elsewhere, &blocked] {
            let router = origin.block_on(builder().connect()).unwrap();
            test(blocked.handle(), &router);
        }
        done.send(()).unwrap();
    });
    result.recv_timeout(12 * TEST_TIMEOUT).unwrap();
}

#[test]
fn threads_take_turns() {
    with_blocked_runtime(|runtime, router| {
        for kind in KINDS {
            let take_turns = || {
                for _ in 0..500 {
                    let held = runtime.block_on(async { kind.lock(router, TEST_TIMEOUT).await });
                    let _held = held.unwrap();
                    thread::yield_now();
                }
            };
            thread::scope(|scope| drop([(); 3].map(|()| scope.spawn(take_turns))));
        }
    });
}

#[test]
fn a_call_times_out() {
    with_blocked_runtime(|runtime, router| {
        for kind in KINDS {
            let _held = runtime.block_on(kind.block(router));
            let call = runtime.block_on(async { kind.lock(router, ms(20)).await });
            assert!(call.is_err_and(|error| error.is_contention()), "{kind:?}");
        }
    });
}

#[test]
fn a_waiter_gets_a_permit_that_expires() {
    with_blocked_runtime(|runtime, router| {
        runtime.block_on(async {
            let first = router.permits(KEY).acquire().ttl(BRIEF_TTL).await.unwrap();
            drop(Kind::Permit.lock(router, TEST_TIMEOUT).await.unwrap());
            assert!(first.loss().is_some());
        });
    });
}

#[test]
fn a_lazy_router_connects_for_a_caller_on_any_runtime() {
    with_blocked_runtime(|runtime, _| {
        let lazy = || {
            runtime
                .block_on(async { builder().connect_lazy() })
                .unwrap()
        };
        let lock = async |router| drop(Kind::Key.lock(&router, TEST_TIMEOUT).await.unwrap());
        runtime.block_on(lock(lazy()));
        single_threaded().block_on(lock(lazy()));
    });
}

#[test]
fn a_slow_node_answers() {
    with_blocked_runtime(|runtime, _| {
        let node = MemoryNode::new("a");
        let connect = Router::builder().memory_node(node.clone()).connect();
        let router = runtime.block_on(connect).unwrap();
        node.set_delay(ms(2));
        runtime.block_on(async { drop(router.acquire(KEY).await.unwrap()) });
    });
}

/// Helping a runtime that is not blocked would only cost CPU time.
#[test]
fn a_waiter_on_a_running_runtime_is_woken_only_for_its_permit() {
    single_threaded().block_on(async {
        let router = builder().connect().await.unwrap();
        let first = router.permits(KEY).acquire().await.unwrap();
        let call = router.permits(KEY).acquire().wait(TEST_TIMEOUT);
        let waiter = tokio::spawn(async {
            let (mut call, mut polls) = (pin!(call.into_future()), 0);
            let counted = poll_fn(|context| {
                polls += 1;
                call.as_mut().poll(context)
            });
            drop(counted.await.unwrap());
            polls
        });
        while router.stats().waiting == 0 {
            tokio::task::yield_now().await;
        }
        drop(first);
        assert_eq!(waiter.await.unwrap(), 2);
    });
}
