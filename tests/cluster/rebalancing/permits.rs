//! The number of permits changes while callers take them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use ringlock::{Change, Error, PermitGuard, Router};
use ringlock_test_support::node::now;
use ringlock_test_support::{ARMS, Arm, Cluster, TEST_TIMEOUT, eventually, ms};
use tokio::task::JoinSet;

use crate::rebalancing::{MAX_TTL, apply, patient};

const KEY: &str = "api/stripe";

async fn connect(cluster: &Cluster, replicas: usize) -> Router {
    // Permits are counted by single attempts, which a busy machine must not fail.
    let builder = patient(cluster, 3);
    let builder = builder.replicas(replicas).permits("api/", 3);
    builder.connect().await.unwrap()
}

fn permits(permits: Option<u16>) -> Change {
    Change::Permits {
        prefix: "api/".into(),
        permits,
    }
}

/// All that can be had now.
async fn take_all(router: &Router) -> Vec<PermitGuard> {
    let mut held = Vec::new();
    while let Ok(permit) = router.permits(KEY).try_acquire().keep_alive().await {
        held.push(permit);
    }
    held
}

fn slots(held: &[PermitGuard]) -> BTreeSet<u16> {
    held.iter().map(PermitGuard::slot).collect()
}

/// Callers of both routers, each of which asserts that nobody else has its slot.
fn contenders(routers: &[Router], is_over: &Arc<AtomicBool>) -> JoinSet<usize> {
    let in_use = Arc::new(Mutex::new(BTreeMap::new()));
    let mut callers = JoinSet::new();
    for caller in 0..8 {
        let semaphore = routers[caller % 2].permits("api/crowd");
        let (in_use, is_over) = (Arc::clone(&in_use), Arc::clone(is_over));
        callers.spawn(async move {
            let mut granted = 0;
            while !is_over.load(Ordering::Relaxed) {
                // The six callers ahead may each hold one of two permits for a whole TTL.
                let permit = semaphore.acquire().wait(6 * MAX_TTL + TEST_TIMEOUT).await;
                let permit = permit.expect("a permit");
                let (lease, end) = ((permit.slot(), caller), permit.valid_until());
                {
                    // Either holder may have slept past the end of its lease.
                    let (mut in_use, now) = (in_use.lock(), now());
                    in_use.insert(lease, end);
                    let valid = in_use
                        .iter()
                        .filter(|&(&(slot, _), &end)| slot == lease.0 && now < end);
                    assert!(valid.count() <= 1, "{permit:?}");
                }
                tokio::time::sleep(ms(40)).await;
                in_use.lock().remove(&lease);
                drop(permit);
                granted += 1;
            }
            granted
        });
    }
    callers
}

async fn a_number_that_changes(cluster: Cluster, arm: Arm, replicas: usize) {
    let routers = [
        connect(&cluster, replicas).await,
        connect(&cluster, replicas).await,
    ];
    let [one, other] = &routers;
    let is_over = Arc::default();
    let mut callers = contenders(&routers, &is_over);
    let mut held = take_all(one).await;
    assert_eq!(slots(&held), (0..3).collect());

    // More: they can be had at once, by routers that learn of it from the nodes.
    apply(one, [permits(Some(5))]).await;
    held.extend(take_all(other).await);
    assert_eq!(slots(&held), (0..5).collect(), "{arm:?} n={replicas}");

    // Fewer: who has one keeps it, and it is not granted again.
    apply(other, [permits(Some(2))]).await;
    assert_eq!(held.iter().find_map(PermitGuard::loss), None);
    let (above, mut below): (Vec<_>, Vec<_>) =
        held.into_iter().partition(|permit| permit.slot() >= 2);
    above[0].extend().await.unwrap();
    drop(above);
    assert!(other.drained().await && one.drained().await);
    let refused = one.permits(KEY).try_acquire().await.unwrap_err();
    assert!(refused.is_contention(), "{arm:?} n={replicas}: {refused}");
    drop(below.pop());
    assert!(other.drained().await && one.drained().await);
    let next = take_all(one).await;
    assert_eq!(next.len(), 1, "{arm:?} n={replicas}");

    is_over.store(true, Ordering::Relaxed);
    while let Some(granted) = callers.join_next().await {
        assert!(granted.unwrap() > 0, "{arm:?} n={replicas}: it starved");
    }
    apply(one, [permits(None)]).await;
    let refused = one.permits(KEY).acquire().await.unwrap_err();
    assert!(matches!(refused, Error::NoPermits { .. }), "{refused}");
    eventually(TEST_TIMEOUT, "the other router learns of it", || {
        other.permits(KEY).limit().is_err()
    })
    .await;
}

/// All at once: they mostly wait.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_number_of_permits_changes_under_load() {
    let mut runs = JoinSet::new();
    for (arm, replicas) in ARMS.into_iter().flat_map(|arm| [(arm, 1), (arm, 3)]) {
        // Not on a worker, which has permits to renew.
        let cluster = Cluster::start(arm, 3);
        runs.spawn(a_number_that_changes(cluster, arm, replicas));
    }
    while let Some(run) = runs.join_next().await {
        run.unwrap();
    }
}
