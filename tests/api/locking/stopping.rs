//! No work runs beside the next holder, unless its caller has asked for that.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use ringlock::{Error, Loss, Router, WithError};
use ringlock_test_support::{ARMS, Arm, BRIEF_TTL, Cluster, KEY, RENEWED_TTL, ms};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

/// The default TTL, and the time that work has to stop.
const TTL: Duration = Duration::from_secs(10);
const STOP_MARGIN: Duration = Duration::from_millis(500);

const STEP: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug)]
enum Kind {
    Scope,
    Run,
    Reader,
    Set,
    LargeSet,
    Permit,
    PermitRun,
    Election,
}

const KINDS: [Kind; 8] = [
    Kind::Scope,
    Kind::Run,
    Kind::Reader,
    Kind::Set,
    Kind::LargeSet,
    Kind::Permit,
    Kind::PermitRun,
    Kind::Election,
];

impl Kind {
    /// Runs `work` under the plainest call of this kind.
    async fn scope(self, router: &Router, work: impl Future<Output = ()>) -> Result<(), Error> {
        let work = async {
            work.await;
            Ok(())
        };
        let many = (0..20).map(|it| it.to_string()).chain([KEY.into()]);
        match self {
            Self::Scope => router.scope(KEY, async |_| work.await).await,
            Self::Run => router.run(KEY, async |_| Ok(work.await?)).await,
            Self::Reader => {
                router
                    .acquire(KEY)
                    .shared()
                    .scope(async |_| work.await)
                    .await
            }
            Self::Set => {
                router
                    .acquire_all([KEY, "b"])
                    .scope(async |_| work.await)
                    .await
            }
            Self::LargeSet => {
                router
                    .acquire_all(many)
                    .run(async |_| Ok(work.await?))
                    .await
            }
            Self::Permit => router.permits(KEY).scope(async |_| work.await).await,
            Self::PermitRun => {
                router
                    .permits(KEY)
                    .acquire()
                    .run(async |_| Ok(work.await?))
                    .await
            }
            Self::Election => router.election(KEY).scope("", async |_| work.await).await,
        }
    }

    /// Returns when a caller that conflicts with this kind has got the key.
    async fn next_grant(self, router: &Router) -> Instant {
        match self {
            Self::Permit | Self::PermitRun => {
                drop(router.permits(KEY).acquire().wait(9 * TTL).await.unwrap())
            }
            _ => drop(router.acquire(KEY).wait(9 * TTL).await.unwrap()),
        }
        Instant::now()
    }
}

/// Records the time of each step, for ever.
async fn step(last: &Mutex<Instant>) -> Result<(), Error> {
    loop {
        *last.lock() = Instant::now();
        sleep(STEP).await;
    }
}

fn reason<T: std::fmt::Debug>(result: Result<T, Error>) -> Loss {
    match result {
        Err(Error::Lost { reason, .. }) => reason,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn work_stops_before_the_next_grant_however_long_an_outage_lasts() {
    // The node returns while the work is stopping, as its entry expires, and long afterward.
    for (kind, outage) in KINDS
        .iter()
        .flat_map(|it| [9_950, 12_500, 20_000].map(|ms| (it, ms)))
    {
        let cluster = Cluster::start(Arm::Memory, 1);
        let (holder, rival) = (cluster.router(1).await, cluster.router(1).await);
        holder.ensure_permits(KEY, 1).await.unwrap();
        rival.ensure_permits(KEY, 1).await.unwrap();
        let (began, last) = (Instant::now(), Mutex::new(Instant::now()));
        // A reader's lease is a quarter longer.
        let outage = ms(outage
            + if matches!(kind, Kind::Reader) {
                2_475
            } else {
                0
            });
        let (result, granted) = tokio::join!(
            kind.scope(&holder, async { step(&last).await.unwrap() }),
            async {
                sleep(STEP).await;
                cluster.nodes[0].stop();
                sleep(outage).await;
                cluster.nodes[0].start();
                kind.next_grant(&rival).await
            }
        );
        assert_eq!(reason(result), Loss::Expired, "{kind:?}");
        let last = *last.lock();
        let overlap = last.checked_duration_since(granted);
        assert_eq!(overlap, None, "{kind:?} after {outage:?}");
        assert!(last > began + TTL, "{kind:?} had no time to stop");
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn the_time_to_stop_ends_with_the_last_extend_and_within_max_ttl() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = cluster.router(1).await;
    // The wait after a data loss covers `max_ttl`, and an entry outlasts its last TTL by a tenth.
    for (key, ttl, extends, limit) in [("a", 3 * TTL, 0, 3 * TTL), ("b", TTL, 20, ms(2_100))] {
        let (last, extended) = (Mutex::new(Instant::now()), Mutex::new(Instant::now()));
        let work = router.acquire(key).ttl(ttl).scope(async |lease| {
            for _ in 0..extends {
                sleep(ms(500)).await;
                lease.extend_to(ms(2_000)).await?;
                *extended.lock() = Instant::now();
            }
            cluster.nodes[0].stop();
            step(&last).await
        });
        assert_eq!(reason(work.await), Loss::Expired);
        assert!(*last.lock() < *extended.lock() + limit, "{ttl:?}");
        cluster.nodes[0].start();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_work_that_hangs_is_dropped_on_a_real_server() {
    let stop = async |kind: Kind| {
        let cluster = Cluster::start(Arm::Redis, 1);
        let router = cluster.builder().ttl(RENEWED_TTL).permits(KEY, 1);
        let work = async {
            cluster.nodes[0].stop();
            pending().await
        };
        reason(kind.scope(&router.connect().await.unwrap(), work).await)
    };
    for kind in KINDS {
        assert_eq!(stop(kind).await, Loss::Expired, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn work_gets_a_twentieth_of_the_ttl_and_its_grace_and_then_frees_the_key() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let (holder, rival) = (cluster.router(1).await, cluster.router(1).await);
    for grace in [Duration::ZERO, 2 * TTL] {
        let (began, last) = (Instant::now(), Mutex::new(Instant::now()));
        let call = holder.acquire(KEY).max_hold(3 * TTL).grace(grace);
        let work = call.scope(async |_| step(&last).await);
        let (result, granted) = tokio::join!(work, async {
            sleep(STEP).await;
            Kind::Scope.next_grant(&rival).await
        });
        assert_eq!(reason(result), Loss::MaxHold);
        let (last, stop_by) = (*last.lock(), began + 3 * TTL + STOP_MARGIN + grace);
        assert!((stop_by - 2 * STEP..stop_by).contains(&last), "{grace:?}");
        assert!(
            (stop_by..stop_by + STOP_MARGIN).contains(&granted),
            "{grace:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn work_can_clean_up_after_a_loss_and_only_with_runs_to_its_end() {
    let router = Router::in_memory(1).await.unwrap();
    let call = || router.acquire(KEY).max_hold(TTL);
    let mut has_cleaned_up = false;
    let cleaning = call().scope(async |lease| {
        lease.lost().await;
        sleep(STOP_MARGIN - STEP).await;
        has_cleaned_up = true;
        Ok(())
    });
    assert_eq!(reason(cleaning.await), Loss::MaxHold);
    assert!(has_cleaned_up);
    let finishing = call().with(async |_| sleep(9 * TTL).await).await;
    assert!(matches!(finishing, Err(WithError::Lost { .. })));
}

#[tokio::test]
async fn work_is_not_polled_after_a_pause_that_outlasted_its_time_to_stop() {
    for kind in KINDS {
        let cluster = Cluster::start(Arm::Redis, 1);
        // The scheduler is paused with this thread.
        let builder = cluster.builder().ttl(BRIEF_TTL).permits(KEY, 1);
        let router = builder.on_current_runtime().connect().await.unwrap();
        let ((start, started), (resume, resumed)) = (oneshot::channel(), oneshot::channel());
        let mut call = pin!(kind.scope(&router, async {
            start.send(()).unwrap();
            resumed.await.unwrap();
            panic!("{kind:?} was polled again");
        }));
        tokio::select! {
            _ = started => {}
            result = &mut call => panic!("{result:?}"),
        }
        std::thread::sleep(BRIEF_TTL * 4 / 3);
        resume.send(()).unwrap();
        assert_eq!(reason(call.await), Loss::Expired, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_guard_is_renewed_for_as_long_as_it_exists_unless_it_names_a_ttl() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = cluster.builder().permits("api", 1).connect().await.unwrap();
    let text = router
        .acquire("adopted")
        .await
        .unwrap()
        .hand_over()
        .unwrap();
    let renewed = (
        router.acquire("plain").await.unwrap(),
        router.try_acquire("tried").await.unwrap(),
        router.acquire("read").shared().await.unwrap(),
        router.acquire("retained").retain(TTL).await.unwrap(),
        router.acquire("kept").ttl(TTL).keep_alive().await.unwrap(),
        router.acquire_all(["a", "b"]).await.unwrap(),
        router.acquire_many(["many"]).await,
        router.permits("api").acquire().await.unwrap(),
        router.adopt(&text).await.unwrap(),
    );
    let expiring = router.acquire("expiring").ttl(TTL).await.unwrap();
    sleep(Duration::from_secs(2 * 3_600)).await;
    assert_eq!(expiring.loss(), Some(Loss::Expired));
    assert_eq!((router.stats().lost, cluster.locked().len()), (1, 10));
    drop(renewed);
    assert!(router.drained().await && cluster.locked().is_empty());
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_reader_joins_a_renewed_lease_only_in_its_first_quarter() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = cluster.router(1).await;
    let brief = router.acquire("b").shared().ttl(TTL / 10).keep_alive();
    let _brief = brief.await.unwrap();
    let plain = router.acquire("b").shared().await.unwrap();
    assert!(plain.remaining() > TTL, "it has joined a shorter lease");
    let _first = router.acquire(KEY).shared().await.unwrap();
    cluster.nodes[0].stop();
    sleep(TTL / 4 - STEP).await;
    drop(router.try_acquire(KEY).shared().await.unwrap());
    sleep(2 * STEP).await;
    let error = router.try_acquire(KEY).shared().await.unwrap_err();
    assert!(error.is_transient() && !error.is_contention(), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_key_stays_locked_until_its_guard_is_dropped() {
    for (arm, loss) in ARMS
        .iter()
        .flat_map(|arm| [Loss::MaxHold, Loss::Shutdown].map(|it| (*arm, it)))
    {
        let cluster = Cluster::start(arm, 3);
        let (holder, rival) = (cluster.router(3).await, cluster.router(3).await);
        let guard = match loss {
            Loss::MaxHold => holder.acquire(KEY).max_hold(BRIEF_TTL).await.unwrap(),
            _ => holder.acquire(KEY).await.unwrap(),
        };
        if loss == Loss::Shutdown {
            let report = holder.graceful_shutdown(Duration::ZERO).await;
            assert_eq!((report.revoked.len(), report.all_released), (1, false));
        }
        assert_eq!(guard.lost().await, loss);
        assert!(!holder.clone().shutdown().await, "{arm:?} {loss:?}");
        assert!(rival.try_acquire(KEY).await.unwrap_err().is_contention());
        drop(guard);
        assert!(holder.shutdown().await, "{arm:?} {loss:?}");
        drop(rival.try_acquire(KEY).await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_shutdown_stops_a_scope_and_releases_its_key_before_it_returns() {
    for kind in KINDS {
        let cluster = Cluster::start(Arm::Memory, 1);
        let router = cluster.builder().permits(KEY, 1).connect().await.unwrap();
        let work = async {
            loop {
                assert!(!cluster.locked().is_empty(), "{kind:?} lost its key");
                sleep(STEP).await;
            }
        };
        let (result, report) = tokio::join!(kind.scope(&router, work), async {
            sleep(STEP).await;
            let report = router.graceful_shutdown(TTL).await;
            assert_eq!(cluster.locked(), [""; 0], "{kind:?}");
            report
        });
        assert_eq!(reason(result), Loss::Shutdown);
        assert!(report.all_released && !report.revoked.is_empty());
    }
}
