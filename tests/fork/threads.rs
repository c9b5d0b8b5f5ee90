//! The application does not notice ringlock's threads, and cannot stall them. These scenes change the
//! log, the signals or the limits of their whole process.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use nix::sys::signal::{SigSet, Signal, kill, raise};
use parking_lot::Mutex;
use ringlock::{Guard, Init, NodeConfig, Password, Router, RouterBuilder, blocking};
use ringlock_test_support::log::log_to;
use ringlock_test_support::{RENEWED_TTL, RedisServer, TEST_TIMEOUT, ms, wait_until};
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tracing::dispatcher::set_global_default;
use tracing::{Level, Metadata};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use crate::{Scene, Stage, assert_done, connect, fork, runtime};

pub(crate) const SCENES: &[(&str, Scene)] = scenes![
    a_slow_subscriber_delays_no_renewal,
    a_slow_logger_delays_no_renewal,
    ringlocks_threads_call_no_hook_of_a_subscriber,
    a_log_that_keeps_up_is_complete_and_in_order_at_the_exit,
    a_subscriber_can_spawn_tasks,
    ringlocks_threads_take_no_signal,
    subscribers_and_callbacks_have_the_applications_signal_mask,
    a_slow_log_delays_no_later_runtime,
    a_router_reconnects_when_no_thread_can_start,
    a_forked_worker_gets_its_signal_with_either_remedy,
];

/// More events than a slow log writes during the test.
const LOSSES: usize = 200;

const LINE_TIME: Duration = Duration::from_millis(50);

pub(crate) fn builder(stage: &Stage) -> RouterBuilder {
    Router::builder().node("a", &stage.url).init(Init::Now)
}

async fn renewed(router: &Router) -> Guard {
    let call = router.acquire("renewed").ttl(RENEWED_TTL).keep_alive();
    call.await.unwrap()
}

fn block_through_renewals(guard: &Guard) {
    for _ in 0..4 {
        let before = guard.valid_until();
        wait_until(TEST_TIMEOUT, "the lease is renewed", || {
            guard.valid_until() > before
        });
    }
}

/// Returns leases whose loss ringlock's thread will soon report.
pub(crate) async fn doomed(stage: &Stage, router: &Router, count: usize) -> Vec<Guard> {
    let keys: Vec<_> = (0..count).map(|it| format!("doomed/{it}")).collect();
    let call = router.acquire_many(&keys).keep_alive_every(RENEWED_TTL);
    let guards = call.await.into_iter().map(|it| it.1.unwrap()).collect();
    let entries: Vec<_> = keys.iter().map(|it| format!("ringlock:{it}")).collect();
    let mut server = redis::Client::open(&*stage.url).unwrap();
    redis::Cmd::del(entries).exec(&mut server).unwrap();
    guards
}

static LINES: AtomicUsize = AtomicUsize::new(0);

fn write_slowly() {
    std::thread::sleep(LINE_TIME);
    LINES.fetch_add(1, SeqCst);
}

fn renew_beside_the_slow_log(stage: &Stage) {
    runtime().block_on(async {
        let router = connect(stage).await;
        let (guard, _doomed) = (renewed(&router).await, doomed(stage, &router, LOSSES).await);
        wait_until(TEST_TIMEOUT, "it writes", || LINES.load(SeqCst) > 3);
        block_through_renewals(&guard);
        // An orderly exit would wait for the log.
        std::process::exit(0);
    })
}

fn a_slow_subscriber_delays_no_renewal(stage: &Stage) {
    set_global_default(log_to(Level::WARN, |_| write_slowly())).unwrap();
    renew_beside_the_slow_log(stage);
}

fn a_slow_logger_delays_no_renewal(stage: &Stage) {
    struct SlowLogger;

    impl log::Log for SlowLogger {
        fn enabled(&self, _: &log::Metadata<'_>) -> bool {
            true
        }

        fn log(&self, _: &log::Record<'_>) {
            write_slowly();
        }

        fn flush(&self) {}
    }

    log::set_logger(&SlowLogger).unwrap();
    log::set_max_level(log::LevelFilter::Warn);
    renew_beside_the_slow_log(stage);
}

/// Records each hook that is called, and whether one of ringlock's threads has called it.
#[derive(Clone, Default)]
struct Hooks(Arc<Mutex<Vec<(&'static str, bool)>>>);

impl Hooks {
    fn record(&self, hook: &'static str) {
        let renews = std::thread::current().name() == Some("ringlock");
        self.0.lock().push((hook, renews));
    }
}

impl<S: tracing::Subscriber> Layer<S> for Hooks {
    fn register_callsite(&self, _: &'static Metadata<'static>) -> tracing::subscriber::Interest {
        self.record("register");
        tracing::subscriber::Interest::sometimes()
    }

    fn enabled(&self, _: &Metadata<'_>, _: Context<'_, S>) -> bool {
        self.record("filter");
        true
    }

    fn on_new_span(&self, _: &tracing::span::Attributes<'_>, _: &tracing::Id, _: Context<'_, S>) {
        self.record("open");
    }

    fn on_record(&self, _: &tracing::Id, _: &tracing::span::Record<'_>, _: Context<'_, S>) {
        self.record("record");
    }

    fn on_enter(&self, _: &tracing::Id, _: Context<'_, S>) {
        self.record("enter");
    }

    fn on_event(&self, _: &tracing::Event<'_>, context: Context<'_, S>) {
        let is_in_span = context.current_span().id().is_some();
        self.record(if is_in_span { "event in span" } else { "event" });
    }

    fn on_close(&self, _: tracing::Id, _: Context<'_, S>) {
        self.record("close");
    }
}

fn ringlocks_threads_call_no_hook_of_a_subscriber(stage: &Stage) {
    let hooks = Hooks::default();
    set_global_default(tracing_subscriber::registry().with(hooks.clone()).into()).unwrap();
    let router = blocking::Router::build(builder(stage)).unwrap();
    router.acquire("one").with(|_| ()).unwrap();
    assert_eq!(router.acquire_many(["a", "b"]).into_iter().count(), 2);
    drop(router);
    let calls = hooks.0.lock().clone();
    let count = |hook| calls.iter().filter(|it| it.0 == hook).count();
    assert!(calls.iter().all(|it| !it.1), "{calls:?}");
    // Each call has a span with three later fields, and reports its grant there.
    let counts = ["open", "record", "event in span", "close"].map(count);
    assert_eq!(counts, [3, 9, 3, 3]);
}

fn a_log_that_keeps_up_is_complete_and_in_order_at_the_exit(stage: &Stage) {
    const BURST: usize = 2_000;
    let (sender, lines) = mpsc::channel();
    // Slow last events leave a backlog for the exit. On a busy machine, a pause for every event would exceed its 2 s.
    let log = log_to(Level::DEBUG, move |line| {
        if line.starts_with("lost doomed") && LINES.fetch_add(1, SeqCst) >= BURST - 4 {
            std::thread::sleep(2 * LINE_TIME);
        }
        sender.send(line).unwrap();
    });
    set_global_default(log).unwrap();
    runtime().block_on(async {
        let router = connect(stage).await;
        let doomed = doomed(stage, &router, BURST).await;
        wait_until(4 * TEST_TIMEOUT, "all are lost", || {
            router.stats().lost == BURST as u64
        });
        // A loss is counted before its event is queued. The same thread reads this reply afterward.
        router.inspect("free").await.unwrap();
        std::mem::forget(doomed);
    });
    let lines: Vec<_> = lines.try_iter().collect();
    let events = lines.iter().filter_map(|it| it.split(' ').next());
    let mut events: Vec<_> = events
        .filter(|it| ["connected", "granted", "lost"].contains(it))
        .collect();
    assert_eq!(events.len(), 1 + 2 * BURST);
    events.dedup();
    assert_eq!(events, ["connected", "granted", "lost"]);
}

fn a_subscriber_can_spawn_tasks(stage: &Stage) {
    let (sender, mut lines) = tokio::sync::mpsc::unbounded_channel();
    let log = log_to(Level::INFO, move |line| {
        let sender = sender.clone();
        tokio::spawn(async move { sender.send((line, Handle::current().id())) });
    });
    set_global_default(log).unwrap();
    runtime().block_on(async {
        let _router = connect(stage).await;
        // `connected` comes from ringlock's thread. The tasks of later events can overtake its task.
        loop {
            let line = tokio::time::timeout(TEST_TIMEOUT, lines.recv()).await;
            let (event, runtime) = line.expect("no task has sent `connected`").unwrap();
            assert_eq!(runtime, Handle::current().id());
            if event == "connected" {
                break;
            }
        }
    });
}

/// A service connects, and then blocks TERM in order to wait for it.
fn ringlocks_threads_take_no_signal(stage: &Stage) {
    let builder = builder(stage).on_progress(|_| ());
    let _router = blocking::Router::build(builder).unwrap();
    let term = SigSet::from(Signal::SIGTERM);
    assert!(!SigSet::thread_get_mask().unwrap().contains(Signal::SIGTERM));
    term.thread_block().unwrap();
    kill(nix::unistd::getpid(), Signal::SIGTERM).unwrap();
    assert_eq!(term.wait(), Ok(Signal::SIGTERM));
}

/// The threads and programs that they start inherit the mask.
fn subscribers_and_callbacks_have_the_applications_signal_mask(_: &Stage) {
    let server = RedisServer::start_with(&["--user", "locker", "on", ">pw", "~*", "+@all"]);
    let own = SigSet::from(Signal::SIGHUP);
    own.thread_block().unwrap();
    let (sender, masks) = mpsc::channel();
    let report = move |caller| _ = sender.send((caller, SigSet::thread_get_mask().unwrap()));
    let [log, password, progress] = [(); 3].map(|()| report.clone());
    set_global_default(log_to(Level::INFO, move |_| log("log"))).unwrap();
    let password = Password::from_fn(move || {
        password("password");
        Ok("pw".into())
    });
    let node = NodeConfig::new("a", server.admin_url()).username("locker");
    // A flushed server has to wait, which is reported as progress.
    server.flush();
    let builder = Router::builder().node_config(node.password(password));
    let _router = blocking::Router::build_lazy(builder.on_progress(move |_| progress("progress")));
    let mut callers = BTreeSet::new();
    while callers.len() < 3 {
        let (caller, mask) = masks.recv_timeout(TEST_TIMEOUT).unwrap();
        assert!(mask.iter().eq(own.iter()), "{caller}: {mask:?}");
        callers.insert(caller);
    }
}

/// Synchronous code may start a runtime for each call.
fn a_slow_log_delays_no_later_runtime(stage: &Stage) {
    let (resume, resumed) = mpsc::channel::<()>();
    let resumed = Mutex::new(resumed);
    let log = log_to(Level::WARN, move |_| {
        LINES.fetch_add(1, SeqCst);
        let _ = resumed.lock().recv();
    });
    set_global_default(log).unwrap();
    let first = runtime();
    let router = first.block_on(connect(stage));
    let _doomed = first.block_on(doomed(stage, &router, 1));
    wait_until(TEST_TIMEOUT, "the log blocks", || LINES.load(SeqCst) > 0);
    let started = Instant::now();
    for _ in 0..20 {
        runtime()
            .block_on(router.with("free", async |_| ()))
            .unwrap();
    }
    // A wait for the log would take 2 s each time.
    assert!(started.elapsed() < 2 * TEST_TIMEOUT);
    drop(resume);
}

/// The host has a name, and the password changes meanwhile.
fn a_router_reconnects_when_no_thread_can_start(stage: &Stage) {
    let rights = ["--user", "locker", "on", ">first", "~*", "+@all"];
    let (server, port) = RedisServer::start_on_tcp(&rights);
    std::env::set_current_dir(&stage.directory).unwrap();
    std::fs::write("password", "first").unwrap();
    let node = NodeConfig::new("a", format!("redis://localhost:{port}")).username("locker");
    let builder = Router::builder().node_config(node.password(Password::file("password")));
    let guard = runtime()
        .block_on(async { renewed(&builder.init(Init::Now).connect().await.unwrap()).await });
    std::fs::write("no-threads", "").unwrap();
    assert!(std::thread::Builder::new().spawn(|| ()).is_err());
    server.set_user("locker", &[">second"]);
    std::fs::write("rotated", "second").unwrap();
    std::fs::rename("rotated", "password").unwrap();
    server.set_user("locker", &["<first"]);
    let kill = redis::cmd("CLIENT")
        .arg(&["KILL", "USER", "locker"])
        .clone();
    assert!(kill.query::<u32>(&mut server.client()).unwrap() > 0);
    block_through_renewals(&guard);
}

/// tokio shares one signal pipe with forked children, which a runtime in the parent can empty.
fn a_forked_worker_gets_its_signal_with_either_remedy(stage: &Stage) {
    let worker = || {
        runtime().block_on(async {
            let mut term = signal(SignalKind::terminate()).unwrap();
            raise(Signal::SIGTERM).unwrap();
            // The worker is busy, so another reader of the pipe would come first.
            std::thread::sleep(ms(100));
            tokio::time::timeout(TEST_TIMEOUT, term.recv())
                .await
                .unwrap();
        });
    };
    // Forking before the first router, and before any runtime.
    let early = fork(worker);
    let router = blocking::Router::build(builder(stage)).unwrap();
    assert_done(early);
    drop(router);
    wait_until(TEST_TIMEOUT, "the threads have ended", || {
        std::fs::read_dir("/proc/self/task").unwrap().count() == 1
    });
    let parent = runtime();
    let connect = builder(stage).on_current_runtime().connect();
    let _router = parent.block_on(connect).unwrap();
    assert_done(fork(worker));
}
