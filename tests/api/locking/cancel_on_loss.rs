//! Work that is dropped when its lease is lost.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use ringlock::{Error, Loss, Router, WithError};
use ringlock_test_support::{ARMS, Arm, BRIEF_TTL, Cluster, KEY, RENEWED_TTL, TEST_TIMEOUT, ms};
use tokio::sync::Barrier;
use tokio::task::JoinSet;

/// Runs endless work under each kind of lock, causes `loss`, and returns the reasons of the errors.
async fn reasons(router: &Router, loss: impl AsyncFnOnce()) -> Vec<Loss> {
    router.ensure_permits("api/", 2).await.unwrap();
    let (started, mut calls) = (Arc::new(Barrier::new(7)), JoinSet::new());
    for kind in 0..6 {
        let (router, started) = (router.clone(), Arc::clone(&started));
        calls.spawn(async move {
            let work = async move {
                started.wait().await;
                pending::<Result<(), Error>>().await
            };
            let (permit, election) = (
                router.permits("api/x").acquire().weight(2),
                router.election("leader"),
            );
            match kind {
                0 => {
                    router
                        .acquire(KEY)
                        .cancel_on_loss()
                        .scope(async |_| work.await)
                        .await
                }
                1 | 2 => {
                    router
                        .acquire("doc")
                        .shared()
                        .cancel_on_loss()
                        .scope(async |_| work.await)
                        .await
                }
                3 => {
                    router
                        .acquire_all(["a", "b"])
                        .cancel_on_loss()
                        .scope(async |_| work.await)
                        .await
                }
                4 => permit.cancel_on_loss().scope(async |_| work.await).await,
                _ => {
                    election
                        .cancel_on_loss()
                        .scope("", async |_| work.await)
                        .await
                }
            }
        });
    }
    started.wait().await;
    loss().await;
    let results = tokio::time::timeout(TEST_TIMEOUT, calls.join_all())
        .await
        .unwrap();
    assert_eq!(Arc::strong_count(&started), 1, "all work was dropped");
    let reason = |result| match result {
        Err(Error::Lost { reason, .. }) => reason,
        other => panic!("{other:?}"),
    };
    results.into_iter().map(reason).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_lock_stops_in_an_outage() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 1);
        let router = cluster.builder().ttl(RENEWED_TTL).connect().await.unwrap();
        assert_eq!(
            reasons(&router, async || cluster.nodes[0].stop()).await,
            [Loss::Expired; 6]
        );
    }
}

#[tokio::test]
async fn every_kind_of_lock_stops_when_a_shutdown_revokes_it() {
    let router = Router::in_memory(3).await.unwrap();
    let shutdown = async || drop(router.graceful_shutdown(ms(0)).await);
    assert_eq!(reasons(&router, shutdown).await, [Loss::Shutdown; 6]);
}

#[tokio::test]
async fn a_set_stops_for_one_deleted_key_and_releases_the_others() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let router = cluster.builder().ttl(RENEWED_TTL).connect().await.unwrap();
    let call = router
        .acquire_all(["a", "b", "c"])
        .cancel_on_loss()
        .with(async |_| {
            cluster.nodes[0].delete("b");
            pending::<()>().await;
        });
    let error = call.await.unwrap_err();
    assert!(
        matches!(&error, WithError::Canceled { key, reason: Loss::Gone } if key.as_bytes() == b"b"),
        "{error:?}"
    );
    assert_eq!(cluster.locked(), [""; 0]);
}

#[tokio::test]
async fn work_outlasts_renewals_and_stops_at_max_hold_even_if_retained() {
    let router = Router::in_memory(1).await.unwrap();
    let call = || router.acquire(KEY).ttl(RENEWED_TTL).cancel_on_loss();
    let renewed = call()
        .with(async |lease| lease.renewals().next().await)
        .await;
    assert!(renewed.unwrap().is_some());
    for retain in [ms(0), ms(200)] {
        let held = call()
            .retain(retain)
            .max_hold(BRIEF_TTL)
            .run(async |_| pending::<Result<(), _>>().await);
        assert!(matches!(
            held.await,
            Err(Error::Lost {
                reason: Loss::MaxHold,
                ..
            })
        ));
    }
}

#[tokio::test]
async fn work_does_not_resume_after_a_pause_that_outlasted_its_lease() {
    let cluster = Cluster::start(Arm::Redis, 1);
    // The scheduler is paused with this thread.
    let router = cluster.router_on_this_thread(1).await;
    let ((start, started), (resume, resumed)) = (
        tokio::sync::oneshot::channel(),
        tokio::sync::oneshot::channel(),
    );
    let mut call = pin!(
        router
            .acquire(KEY)
            .ttl(BRIEF_TTL)
            .cancel_on_loss()
            .with(async |_| {
                start.send(()).unwrap();
                resumed.await.unwrap();
            })
    );
    tokio::select! {
        _ = started => {}
        result = &mut call => panic!("{result:?}"),
    }
    std::thread::sleep(BRIEF_TTL);
    resume.send(()).unwrap();
    assert!(matches!(
        call.await,
        Err(WithError::Canceled {
            reason: Loss::Expired,
            ..
        })
    ));
}
