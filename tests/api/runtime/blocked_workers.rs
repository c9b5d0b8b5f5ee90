//! Leases are renewed whatever the application does to its runtime.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::task::Poll;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use ringlock::{
    Acquiring, Change, Error, Guard, Init, Loss, NodeConfig, Password, Router, blocking,
};
use ringlock_test_support::{
    ARMS, Arm, BRIEF_TTL, Cluster, KEY, RENEWED_TTL, RedisServer, TEST_TIMEOUT, ms, wait_until,
};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// Returns both flavors of runtime, each with one worker and one blocking thread.
fn smallest_runtimes() -> [Runtime; 2] {
    [Builder::new_current_thread(), Builder::new_multi_thread()].map(|mut builder| {
        builder
            .worker_threads(1)
            .max_blocking_threads(1)
            .enable_all()
            .build()
            .unwrap()
    })
}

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
            block_through_renewals(guard);
            // This worker polls the timers, while the other sleeps.
            tokio::time::sleep(ms(20)).await;
            block_through_renewals(guard);
        });
        tokio::spawn(scope).await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn the_key_of_a_blocked_holder_expires_after_max_hold() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let call = cluster.router(1).await.acquire(KEY).max_hold(BRIEF_TTL);
    let holder = tokio::spawn(async move {
        let guard = call.ttl(RENEWED_TTL).keep_alive().await.unwrap();
        wait_until(TEST_TIMEOUT, "the key is free", || {
            cluster.locked().is_empty()
        });
        guard.loss()
    });
    assert_eq!(holder.await.unwrap(), Some(Loss::MaxHold));
}

#[test]
fn a_router_reconnects_by_name_while_every_thread_is_blocked() {
    for runtime in smallest_runtimes() {
        let (server, port) = RedisServer::start_on_tcp(&[]);
        let builder = Router::builder().node("a", format!("redis://localhost:{port}"));
        let router = runtime.block_on(builder.init(Init::Now).connect()).unwrap();
        let (_resume, resumed) = mpsc::channel::<()>();
        runtime.spawn_blocking(move || resumed.recv());
        let mut client = server.client();
        let scope = router
            .acquire(KEY)
            .ttl(RENEWED_TTL)
            .with(async move |guard| {
                let killed = redis::cmd("CLIENT")
                    .arg(&["KILL", "TYPE", "normal"])
                    .query::<u32>(&mut client);
                assert!(killed.unwrap() > 0);
                block_through_renewals(guard);
            });
        runtime.block_on(runtime.spawn(scope)).unwrap().unwrap();
    }
}

#[test]
fn a_lease_moves_to_a_new_owner_while_its_runtime_stands_still() {
    let (cluster, [idle, operator]) = (Cluster::start(Arm::Redis, 2), smallest_runtimes());
    let connect = || {
        cluster
            .builder()
            .ttl(RENEWED_TTL)
            .max_ttl(RENEWED_TTL)
            .connect()
    };
    let router = idle.block_on(connect()).unwrap();
    let guard = idle
        .block_on(router.acquire(KEY).keep_alive().into_future())
        .unwrap();
    let node = router.route(KEY).unwrap().owner.to_string();
    operator.block_on(async {
        let rebalancer = connect().await.unwrap().rebalancer();
        let plan = rebalancer.plan([Change::Remove { node }]).await.unwrap();
        rebalancer.apply(&plan, |_| {}).await.unwrap();
    });
    block_through_renewals(&guard);
    assert_eq!((guard.loss(), router.view().len()), (None, 1));
}

/// As a router in a `static` does with several tests.
#[test]
fn a_router_outlives_the_runtime_that_created_it() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let [first, second] = smallest_runtimes();
        let router = first.block_on(cluster.router(3));
        let lock = |key| {
            router
                .acquire(key)
                .ttl(RENEWED_TTL)
                .keep_alive()
                .into_future()
        };
        let earlier = first.block_on(lock("earlier")).unwrap();
        drop(first);
        block_through_renewals(&second.block_on(lock("later")).unwrap());
        assert_eq!(earlier.loss(), None, "{arm:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn callbacks_use_the_applications_runtime_and_delay_no_lease() {
    let (cluster, server) = (Cluster::start(Arm::Redis, 1), RedisServer::start());
    let holder = blocking::Router::build(cluster.builder()).unwrap();
    let guard = cluster
        .router(1)
        .await
        .acquire(KEY)
        .ttl(RENEWED_TTL)
        .keep_alive()
        .await
        .unwrap();
    let callback = || {
        let ((entered, calls), (resume, resumed)) = (mpsc::channel(), mpsc::channel::<()>());
        let resumed = Mutex::new(resumed);
        let hang = move || {
            let _ = entered.send(Handle::current().id());
            let _ = resumed.lock().recv();
        };
        (hang, calls, resume)
    };
    let ((provide, logins, _resume), (report, reports, _resume_too)) = (callback(), callback());
    let password = Password::from_fn(move || {
        tokio::task::block_in_place(&provide);
        Ok("secret".into())
    });
    let builder =
        Router::builder().node_config(NodeConfig::new("a", server.admin_url()).password(password));
    let _connecting = builder
        .on_progress(move |_| report())
        .connect_lazy()
        .unwrap();
    for calls in [logins, reports] {
        assert_eq!(
            calls.recv_timeout(4 * TEST_TIMEOUT),
            Ok(Handle::current().id())
        );
    }
    block_through_renewals(&guard);
    drop(holder.try_acquire("other").lock().unwrap());
}

#[test]
fn calls_in_block_on_need_no_worker() {
    let (cluster, [_, runtime]) = (Cluster::start(Arm::Redis, 1), smallest_runtimes());
    let router = runtime.block_on(cluster.router(1));
    let (resume, resumed) = mpsc::channel();
    let worker = runtime.spawn(async move { resumed.recv_timeout(4 * TEST_TIMEOUT) });
    let calls = (0..24_u64).map(|key| router.with(key, async |_| ()));
    runtime
        .block_on(futures_util::future::try_join_all(calls))
        .unwrap();
    resume.send(()).expect("the worker is still blocked");
    runtime.block_on(worker).unwrap().unwrap();
}

/// A busy runtime takes a task from its shared queue only once in a few dozen, so callers that are woken
/// there one by one fall ever further behind.
#[test]
fn a_busy_runtime_resumes_a_batch_of_callers_together() {
    resumes_together(|call| tokio::spawn(call));
}

#[test]
fn a_busy_runtime_resumes_a_batch_of_streams_together() {
    resumes_together(|call| {
        tokio::spawn(async { FuturesUnordered::from_iter([call]).next().await.unwrap() })
    });
}

fn resumes_together(spawn: fn(Acquiring<Guard>) -> JoinHandle<Result<Guard, Error>>) {
    const CALLS: u64 = 200;
    let (cluster, [runtime, _]) = (Cluster::start(Arm::Redis, 1), smallest_runtimes());
    runtime.block_on(async {
        let (router, polls) = (cluster.router(1).await, Arc::new(AtomicU64::new(0)));
        router.with(KEY, async |_| ()).await.unwrap();
        let busy = Arc::clone(&polls);
        tokio::spawn(std::future::poll_fn(move |context| {
            busy.fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(ms(1));
            context.waker().wake_by_ref();
            Poll::<()>::Pending
        }));
        let calls = (0..CALLS).map(|key| spawn(router.acquire(key).into_future()));
        let guards = futures_util::future::try_join_all(calls).await.unwrap();
        assert!(guards.iter().all(Result::is_ok));
        let polls = polls.load(Ordering::Relaxed);
        assert!(polls < 10 * CALLS, "{polls}");
    });
}

/// A stream that has been polled before may be the last one to call, or another task may have run since.
#[tokio::test]
async fn a_stream_in_another_executor_needs_no_worker() {
    let server = Arc::new(RedisServer::start());
    let builder = Router::builder().node("a", server.url()).init(Init::Now);
    let router = builder.connect().await.unwrap();
    for has_yielded in [false, true] {
        let (router, server) = (router.clone(), Arc::clone(&server));
        let task = tokio::spawn(async move {
            let start = |keys: std::ops::Range<u64>| {
                let call = |key| router.acquire(format!("{has_yielded}/{key}")).into_future();
                keys.map(call).collect::<FuturesUnordered<_>>()
            };
            server.freeze();
            let (mut calls, mut other) = (start(0..8), start(8..9));
            assert!(calls.next().now_or_never().is_none());
            if has_yielded {
                let poll = async move { other.next().now_or_never().is_none() };
                assert!(tokio::spawn(poll).await.unwrap());
            }
            server.thaw();
            pollster::block_on(calls.all(async |guard| guard.is_ok()))
        });
        assert!(task.await.unwrap());
    }
}

/// The worker is idle at first, and blocks while replies arrive.
#[test]
fn a_stream_in_main_needs_no_worker() {
    let (cluster, [_, runtime]) = (Cluster::start(Arm::Redis, 1), smallest_runtimes());
    let router = runtime.block_on(cluster.router(1));
    for blocked_after in 0..20 {
        let (resume, resumed) = mpsc::channel();
        let calls = (0..400_u64).map(|key| router.with(key, async |_| ()));
        let mut calls = futures_util::stream::iter(calls).buffer_unordered(200);
        for _ in 0..blocked_after {
            runtime.block_on(calls.next()).unwrap().unwrap();
        }
        let worker = runtime.spawn(async move { resumed.recv_timeout(4 * TEST_TIMEOUT) });
        assert!(runtime.block_on(calls.all(async |call| call.is_ok())));
        resume.send(()).expect("the worker is still blocked");
        runtime.block_on(worker).unwrap().unwrap();
    }
}

#[test]
fn local_tasks_need_no_worker() {
    let (cluster, [_, runtime]) = (Cluster::start(Arm::Redis, 1), smallest_runtimes());
    let router = runtime.block_on(cluster.router(1));
    let (resume, resumed) = mpsc::channel();
    let worker = runtime.spawn(async move { resumed.recv_timeout(4 * TEST_TIMEOUT) });
    let tasks = tokio::task::LocalSet::new();
    for key in 0..24_u64 {
        let router = router.clone();
        tasks.spawn_local(async move { router.with(key, async |_| ()).await.unwrap() });
    }
    runtime.block_on(tasks);
    assert_eq!(router.stats().released, 24);
    resume.send(()).expect("the worker is still blocked");
    runtime.block_on(worker).unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blocked_worker_delays_neither_a_deadline_nor_the_news_of_a_loss() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let router = cluster.router(1).await;
    let guard = router.acquire(KEY).ttl(RENEWED_TTL).await.unwrap();
    let _held = router.acquire("held").keep_alive().await.unwrap();
    let (resume, resumed) = mpsc::channel();
    tokio::spawn(async move {
        // The worker that fires this timer is the one that drives them all.
        tokio::time::sleep(ms(50)).await;
        resumed.recv_timeout(4 * TEST_TIMEOUT)
    });
    assert!(
        router
            .acquire("held")
            .wait(BRIEF_TTL)
            .await
            .unwrap_err()
            .is_contention()
    );
    assert_eq!(guard.lost().await, Loss::Expired);
    resume.send(()).expect("the worker is still blocked");
}

/// A log whose writes of warnings block until the test ends.
struct BlockedLog {
    entered: mpsc::Sender<()>,
    resumed: Mutex<mpsc::Receiver<()>>,
}

impl<S: tracing::Subscriber> Layer<S> for BlockedLog {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        if *event.metadata().level() == tracing::Level::WARN && self.entered.send(()).is_ok() {
            let _ = self.resumed.lock().recv_timeout(4 * TEST_TIMEOUT);
        }
    }
}

#[tokio::test]
#[ignore = "blocks the log of every test in its process"]
async fn a_blocked_log_stops_no_renewal() {
    let ((entered, writes), (_resume, resumed)) = (mpsc::channel(), mpsc::channel());
    ringlock_test_support::share_callsites();
    let log = BlockedLog {
        entered,
        resumed: resumed.into(),
    };
    let _default = tracing::subscriber::set_default(tracing_subscriber::registry().with(log));
    let cluster = Cluster::start(Arm::Redis, 1);
    let router = cluster.router(1).await;
    let guard = router
        .acquire(KEY)
        .ttl(2 * RENEWED_TTL)
        .keep_alive()
        .await
        .unwrap();
    let _lost = router
        .acquire("brief")
        .keep_alive()
        .max_hold(BRIEF_TTL)
        .await
        .unwrap();
    writes.recv_timeout(TEST_TIMEOUT).unwrap();
    block_through_renewals(&guard);
}

/// A log whose write of a grant blocks until the router has renewed a number of leases.
struct SlowGrantLog(Router, u64);

impl<S: tracing::Subscriber> Layer<S> for SlowGrantLog {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        if event.metadata().fields().field("ttl_ms").is_some() {
            wait_until(TEST_TIMEOUT, "the renewals", || {
                self.0.stats().extended >= self.1
            });
        }
    }
}

#[tokio::test]
async fn leases_are_renewed_while_their_grants_are_logged() {
    ringlock_test_support::share_callsites();
    let cluster = Cluster::start(Arm::Redis, 1);
    for keys in [1, 2] {
        let router = cluster.router(1).await;
        // Four renewals take longer than a TTL.
        let log = SlowGrantLog(router.clone(), 4 * keys);
        let _default = tracing::subscriber::set_default(tracing_subscriber::registry().with(log));
        let (ttl, work) = (2 * RENEWED_TTL, async || router.stats().extended);
        let renewals = match keys {
            1 => {
                router
                    .acquire(KEY)
                    .ttl(ttl)
                    .with(async |_| work().await)
                    .await
            }
            _ => {
                router
                    .acquire_all(0..keys)
                    .ttl(ttl)
                    .with(async |_| work().await)
                    .await
            }
        };
        assert!(renewals.unwrap() >= 4 * keys);
    }
}

/// Many replies at once make the connection hold its next requests for the callers, which never get to run.
#[tokio::test]
async fn a_request_is_sent_although_its_caller_blocks_a_busy_runtime() {
    const CALLERS: usize = 8;
    let server = Arc::new(RedisServer::start());
    let builder = Router::builder().node("a", server.url()).init(Init::Now);
    let router = builder.connect().await.unwrap();
    for round in 0..20 {
        let call = |key| {
            let (router, server) = (router.clone(), Arc::clone(&server));
            async move {
                let mut client = server.client();
                let _first = router
                    .acquire(format!("first/{round}/{key}"))
                    .await
                    .unwrap();
                let mut second =
                    std::pin::pin!(router.acquire(format!("{round}/{key}")).into_future());
                let _started = futures_util::FutureExt::now_or_never(&mut second);
                let exists = redis::Cmd::exists(format!("ringlock:{round}/{key}"));
                wait_until(ms(3_000), "the request arrives", || {
                    exists.query(&mut client).unwrap()
                });
            }
        };
        // The server answers all of them together.
        redis::cmd("CLIENT")
            .arg("PAUSE")
            .arg(20)
            .arg("WRITE")
            .exec(&mut server.client())
            .unwrap();
        (0..CALLERS)
            .map(call)
            .collect::<tokio::task::JoinSet<_>>()
            .join_all()
            .await;
    }
}
