//! A slow or stuck log costs little. These scenes set the subscriber of their whole process.

use std::cell::RefCell;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ringlock::{MemoryNode, Router, blocking};
use ringlock_test_support::log::log_to;
use ringlock_test_support::{BRIEF_TTL, TEST_TIMEOUT, ms, wait_until};
use tracing::Level;
use tracing::dispatcher::set_global_default;

use crate::threads::{builder, doomed};
use crate::{Scene, Stage, connect, runtime};

pub(crate) const SCENES: &[(&str, Scene)] = scenes![
    an_exit_waits_for_a_slow_warning,
    a_call_does_not_wait_for_the_events_of_others,
    no_exit_waits_for_a_log_that_is_known_to_be_stuck,
    a_stuck_log_keeps_few_events_and_reports_the_gap,
    a_thread_that_is_ending_logs_without_the_subscribers_thread_locals,
];

static BEGUN: AtomicUsize = AtomicUsize::new(0);

/// Returns while the log is still writing its first event. The pauses of `wait_until` could outlast that.
fn await_begin_of_event() {
    while BEGUN.load(SeqCst) == 0 {
        std::thread::sleep(ms(1));
    }
}

/// Installs a log that writes nothing for other threads until the returned sender is dropped.
fn stuck_log(level: Level) -> (mpsc::Sender<()>, mpsc::Receiver<String>) {
    let ((resume, resumed), (sender, lines)) = (mpsc::channel(), mpsc::channel());
    let (resumed, own) = (Mutex::new(resumed), std::thread::current().id());
    let log = log_to(level, move |line| {
        if std::thread::current().id() != own {
            let _ = (resumed.lock().recv(), sender.send(line));
        }
    });
    set_global_default(log).unwrap();
    (resume, lines)
}

/// Installs a log of warnings that takes `time` for each.
fn slow_log(time: Duration) -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel();
    let log = log_to(Level::WARN, move |line| {
        BEGUN.fetch_add(1, SeqCst);
        std::thread::sleep(time);
        let _ = sender.send(line);
    });
    set_global_default(log).unwrap();
    lines
}

fn an_exit_waits_for_a_slow_warning(stage: &Stage) {
    let lines = slow_log(ms(400));
    runtime().block_on(async {
        let router = connect(stage).await;
        let _doomed = doomed(stage, &router, 1).await;
        await_begin_of_event();
    });
    assert_eq!(lines.try_recv().as_deref(), Ok("lost doomed/0"));
}

fn a_call_does_not_wait_for_the_events_of_others(stage: &Stage) {
    const WARNINGS: usize = 200;
    let _lines = slow_log(ms(150));
    runtime().block_on(async {
        let router = connect(stage).await;
        let _doomed = doomed(stage, &router, WARNINGS).await;
        await_begin_of_event();
        // If each call waited for one warning, these would outlast them all.
        for _ in 0..WARNINGS {
            router.with("free", async |_| ()).await.unwrap();
        }
        assert!(BEGUN.load(SeqCst) < WARNINGS / 4);
        // An orderly exit would wait for the log.
        std::process::exit(0);
    })
}

/// A tool's `main` has locked the standard output, to which the subscriber writes.
fn no_exit_waits_for_a_log_that_is_known_to_be_stuck(stage: &Stage) {
    let _log = stuck_log(Level::INFO);
    let router = blocking::Router::build(builder(stage)).unwrap();
    let runtime = runtime();
    let _other = runtime.block_on(connect(stage));
    let started = Instant::now();
    drop((router, runtime));
    // A wait for the log would end 2 s after its first event.
    assert!(started.elapsed() < ms(1_000));
}

fn a_stuck_log_keeps_few_events_and_reports_the_gap(_: &Stage) {
    const FAILURES: usize = 10_000;
    let (resume, lines) = stuck_log(Level::DEBUG);
    let node = MemoryNode::new("a");
    let failing = blocking::Router::build(Router::builder().memory_node(node.clone())).unwrap();
    let hold = |key| failing.acquire(key).keep_alive_every(ms(1_000)).lock();
    let _guards: Vec<_> = (0..FAILURES as u64 / 4).map(hold).collect();
    node.stop();
    wait_until(4 * TEST_TIMEOUT, "the renewals fail", || {
        failing.stats().extend_failures >= FAILURES as u64
    });
    node.start();
    // The queue is full of debug events, and still has room for a warning.
    let router = blocking::Router::in_memory(1).unwrap();
    let brief = router.acquire("brief").keep_alive().max_hold(ms(1_000));
    let _guard = brief.lock().unwrap();
    wait_until(TEST_TIMEOUT, "it is lost", || router.stats().lost > 0);
    drop(resume);
    let written = std::iter::repeat_with(|| lines.recv_timeout(TEST_TIMEOUT).unwrap());
    let earlier: Vec<_> = written.take_while(|it| it != "lost brief").collect();
    let count = |event| earlier.iter().filter(|it| it.starts_with(event)).count();
    assert!((500..FAILURES * 3 / 4).contains(&count("extend_failed")));
    assert_eq!(count("dropped"), 1);
}

/// The usual subscriber formats its lines in a thread-local, which may be destroyed before the application's.
fn a_thread_that_is_ending_logs_without_the_subscribers_thread_locals(_: &Stage) {
    struct LastCall(Option<(blocking::Router, blocking::Guard)>);
    impl Drop for LastCall {
        fn drop(&mut self) {
            let (router, expired) = self.0.take().unwrap();
            drop(expired);
            drop(router.acquire("last").lock().unwrap());
        }
    }
    thread_local! {
        static LAST_CALL: RefCell<LastCall> = const { RefCell::new(LastCall(None)) };
        static LINE: RefCell<String> = const { RefCell::new(String::new()) };
    }
    let (sender, lines) = mpsc::channel();
    let log = log_to(Level::DEBUG, move |line| {
        LINE.with_borrow_mut(|it| it.clone_from(&line));
        let _ = sender.send(line);
    });
    set_global_default(log).unwrap();
    // The library catches a subscriber's panic, which must not happen either.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
    let router = blocking::Router::in_memory(1).unwrap();
    let own = router.clone();
    let worker = std::thread::spawn(move || {
        LAST_CALL.with(|_| ());
        let guard = own.acquire("held").ttl(BRIEF_TTL).lock().unwrap();
        wait_until(TEST_TIMEOUT, "the lease expires", || {
            guard.remaining().is_zero()
        });
        LAST_CALL.with_borrow_mut(|it| it.0 = Some((own, guard)));
    });
    worker.join().unwrap();
    drop(router);
    let mut missing = vec!["lost held", "released last"];
    while !missing.is_empty() {
        let line = lines.recv_timeout(TEST_TIMEOUT);
        let line = line.unwrap_or_else(|_| panic!("the log lacks {missing:?}"));
        missing.retain(|it| *it != line);
    }
}
