//! How many tasks a lock spawns in the guide's patterns, and how often it wakes its caller, with the
//! default settings and two workers. Each can wake another worker, which costs more than the rest of the lock.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::{StreamExt, stream};
use ringlock::{Guard, Init, Router};
use ringlock_test_support::RedisServer;
use tokio::task::JoinSet;

const LOCKS: usize = 25_600;
const IN_FLIGHT: usize = 256;
const CONTENDED_KEYS: usize = 64;

static WAKE_UPS: AtomicUsize = AtomicUsize::new(0);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Pattern {
    SeparateTasks,
    /// `buffer_unordered` in a spawned task.
    Stream,
    SelectsOnLost,
    Contended,
}

pub(crate) const PATTERNS: [Pattern; 4] = [
    Pattern::SeparateTasks,
    Pattern::Stream,
    Pattern::SelectsOnLost,
    Pattern::Contended,
];

async fn lock(router: Router, pattern: Pattern, number: usize) {
    let key = match pattern {
        Pattern::Contended => number % CONTENDED_KEYS,
        _ => number,
    };
    let work = async |lease: &Guard| {
        if pattern == Pattern::SelectsOnLost {
            tokio::select! {
                biased;
                loss = lease.lost() => unreachable!("a lease was lost: {loss}"),
                () = async {} => {}
            }
        }
    };
    let (mut call, mut polls) = (pin!(router.with(key as u64, work)), 0);
    let counted = poll_fn(|context| {
        polls += 1;
        call.as_mut().poll(context)
    });
    counted.await.unwrap();
    WAKE_UPS.fetch_add(polls - 1, Ordering::Relaxed);
}

/// tokio numbers the tasks of a process consecutively.
fn tasks_so_far() -> f64 {
    tokio::spawn(async {}).id().to_string().parse().unwrap()
}

/// Returns the spawned tasks and the wake-ups.
#[tokio::main(worker_threads = 2)]
pub(crate) async fn per_lock(pattern: Pattern) -> (f64, f64) {
    let server = RedisServer::start();
    let builder = Router::builder().node("a", server.url()).init(Init::Now);
    let router = builder.connect().await.unwrap();
    let (before, mut callers) = (tasks_so_far(), JoinSet::new());
    let calls = |first, step| {
        let router = router.clone();
        stream::iter((first..LOCKS).step_by(step)).map(move |it| lock(router.clone(), pattern, it))
    };
    if pattern == Pattern::Stream {
        callers.spawn(calls(0, 1).buffer_unordered(IN_FLIGHT).collect());
    } else {
        callers.extend((0..IN_FLIGHT).map(|first| calls(first, IN_FLIGHT).for_each(|call| call)));
    }
    callers.join_all().await;
    assert_eq!(router.stats().granted, LOCKS as u64);
    let spawned = tasks_so_far() - before;
    assert!(spawned > 1.0, "the tasks are not counted");
    let wake_ups = WAKE_UPS.swap(0, Ordering::Relaxed) as f64;
    (spawned / LOCKS as f64, wake_ups / LOCKS as f64)
}
