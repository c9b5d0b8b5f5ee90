//! The scenes that call `scope` at full speed, in the patterns that the guide teaches.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use ringlock::{Error, Guard, Router};
use rustix::time::{ClockId, clock_gettime};
use tokio::task::JoinSet;

pub(crate) const WARM_UP: Duration = Duration::from_millis(300);
pub(crate) const TURN: Duration = Duration::from_millis(1_200);

/// The keys of each caller, or of all callers in [`Pattern::Contended`].
const KEYS: usize = 64;

/// How the application makes its calls.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Pattern {
    /// One task for each caller, on free keys.
    Tasks,
    /// One task, whose calls run in `buffer_unordered`.
    Stream,
    /// Like `Stream`, in the future of `main` instead of a task.
    StreamInMain,
    /// Like `Tasks`, and the work is selected against `lost()`.
    SelectsOnLost,
    /// Like `Tasks`, and the work yields once, so that the scope watches its lease.
    Yields,
    /// Like `Tasks`, with a plain guard instead of `scope`.
    Guards,
    /// Like `Tasks`, and all callers share their keys.
    Contended,
}

/// A key, and what its holders have seen.
#[repr(align(64))]
struct Resource {
    key: String,
    fence: AtomicU64,
    grants: AtomicU64,
}

struct Run {
    router: Router,
    pattern: Pattern,
    resources: Vec<Resource>,
    end: Instant,
}

impl Run {
    /// Returns the numbers `first`, `first + step` and so on, until the run ends.
    fn numbers(&self, first: usize, step: usize) -> impl Iterator<Item = usize> + Send {
        (first..)
            .step_by(step)
            .take_while(|_| Instant::now() < self.end)
    }

    async fn lock(&self, number: usize) {
        let resource = &self.resources[number % self.resources.len()];
        let write = |lease: &Guard| {
            let fence = lease.fence().get();
            let previous = resource.fence.swap(fence, Relaxed);
            assert!(previous < fence, "a fencing token fell");
            resource.grants.fetch_add(1, Relaxed);
        };
        let call = self.router.acquire(&resource.key);
        if self.pattern == Pattern::Guards {
            let guard = call.await.unwrap();
            write(&guard);
            guard.release().await.unwrap();
            return;
        }
        let scope = call.scope(async |lease| {
            if self.pattern == Pattern::Yields {
                tokio::task::yield_now().await;
            }
            if self.pattern == Pattern::SelectsOnLost {
                // Biased, so that `lost` is polled although the work does not wait.
                tokio::select! {
                    biased;
                    loss = lease.lost() => panic!("a lease was lost: {loss}"),
                    () = async { write(lease) } => {}
                }
            } else {
                write(lease);
            }
            Ok::<_, Error>(())
        });
        scope.await.unwrap();
    }

    async fn stream(self: Arc<Self>, calls: usize) {
        let locks = stream::iter(self.numbers(0, 1)).map(|it| self.lock(it));
        locks.buffer_unordered(calls).collect().await
    }

    fn grants(&self) -> u64 {
        self.resources
            .iter()
            .map(|it| it.grants.load(Relaxed))
            .sum()
    }
}

/// Returns the locks per second with `calls` in flight, and this process's CPU time per lock in microseconds.
pub(crate) async fn measure(router: Router, pattern: Pattern, calls: usize) -> Vec<f64> {
    let owners = if pattern == Pattern::Contended {
        1
    } else {
        calls
    };
    let resources = (0..owners * KEYS).map(|it| Resource {
        key: format!("{}/{}", it % owners, it / owners),
        fence: AtomicU64::new(0),
        grants: AtomicU64::new(0),
    });
    let run = Arc::new(Run {
        router,
        pattern,
        resources: resources.collect(),
        end: Instant::now() + WARM_UP + TURN,
    });
    let mut callers = JoinSet::new();
    if pattern == Pattern::Stream {
        callers.spawn(Arc::clone(&run).stream(calls));
    } else if pattern != Pattern::StreamInMain {
        for caller in 0..calls {
            let run = Arc::clone(&run);
            callers.spawn(async move {
                for number in run.numbers(caller, calls) {
                    run.lock(number).await;
                }
            });
        }
    }
    let sample = async |at: Instant| {
        tokio::time::sleep_until(at.into()).await;
        (Instant::now(), cpu_time(), run.grants())
    };
    let samples = async { (sample(run.end - TURN).await, sample(run.end).await) };
    let in_main = async {
        if pattern == Pattern::StreamInMain {
            Arc::clone(&run).stream(calls).await;
        }
    };
    let ((first, last), ()) = tokio::join!(samples, in_main);
    callers.join_all().await;
    assert_eq!(
        run.router.stats().granted,
        run.grants(),
        "grants by the server"
    );
    let locks = (last.2 - first.2) as f64;
    vec![
        locks / (last.0 - first.0).as_secs_f64(),
        (last.1 - first.1).as_secs_f64() * 1e6 / locks,
    ]
}

pub(crate) fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap()
}
