//! Calls from threads that have no runtime, or that are ending.

use std::cell::RefCell;
use std::sync::mpsc;

use pollster::block_on;
use ringlock::{Error, Router};
use ringlock_test_support::{ARMS, Arm, BRIEF_TTL, Cluster, KEY, TEST_TIMEOUT, ms};

/// Makes each kind of call wait until its time is up.
async fn wait_in_vain(router: &Router, rival: &Router) {
    // A call knows that the key is busy only once a server has answered.
    let wait = ms(500);
    let held = rival.acquire(KEY).await.unwrap();
    let permit = rival.permits("pool").acquire().await.unwrap();
    let errors = [
        router.acquire(KEY).wait(wait).await.map(drop),
        rival.acquire(KEY).wait(wait).await.map(drop),
        router
            .acquire_all([KEY, "other"])
            .wait(wait)
            .await
            .map(drop),
        router.permits("pool").acquire().wait(wait).await.map(drop),
    ];
    for error in errors.map(Result::unwrap_err) {
        assert!(error.is_contention(), "{error}");
    }
    held.release().await.unwrap();
    drop(permit);
}

fn connect(cluster: &Cluster) -> Router {
    block_on(cluster.builder().permits("pool", 1).connect()).unwrap()
}

#[test]
fn calls_need_no_runtime() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let (router, rival) = (connect(&cluster), connect(&cluster));
        block_on(wait_in_vain(&router, &rival));
        let call = router.acquire(KEY).ttl(BRIEF_TTL).max_hold(BRIEF_TTL);
        let stopped =
            block_on(call.scope(async |_| std::future::pending::<Result<(), Error>>().await));
        assert!(matches!(stopped, Err(Error::Lost { .. })), "{stopped:?}");
    }
}

/// Runs its work when its thread ends.
struct AtExit(Option<Box<dyn FnOnce()>>);

impl Drop for AtExit {
    fn drop(&mut self) {
        self.0.take().unwrap()();
    }
}

thread_local!(static AT_EXIT: RefCell<AtExit> = const { RefCell::new(AtExit(None)) });

/// The destructor is registered first, so it runs after those of tokio and of other libraries.
#[test]
fn a_thread_that_is_ending_may_wait() {
    let cluster = Cluster::start(Arm::Redis, 3);
    let (router, rival) = (connect(&cluster), connect(&cluster));
    let (done, is_done) = mpsc::channel();
    std::thread::spawn(move || {
        AT_EXIT.with(|_| ());
        block_on(wait_in_vain(&router, &rival));
        let work = move || {
            block_on(wait_in_vain(&router, &rival));
            done.send(()).unwrap();
        };
        AT_EXIT.with_borrow_mut(|it| it.0 = Some(Box::new(work)));
    });
    is_done.recv_timeout(2 * TEST_TIMEOUT).unwrap();
}
