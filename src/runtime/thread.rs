//! The threads that run the background tasks of all routers in a process.
//!
//! Each thread has a single-threaded runtime. It starts when it is first needed, and ends when its
//! last user is gone.

use std::io;
use std::sync::{Arc, Weak, mpsc};

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::clock::timer;
use crate::runtime::fork::{PerProcess, ProcessOrigin};
use crate::runtime::helper::{self, Helper};

/// There is one shared thread for each CPU, up to this number.
const MAX_THREADS: usize = 16;

/// Even on few CPUs, a router's renewals should not take turns with busy connections.
const MIN_THREADS: usize = 4;

static POOL: PerProcess<Mutex<Pool>> = PerProcess::new();

/// A handle to a thread, which ends when the handle is dropped.
#[derive(Debug)]
pub(super) struct Thread {
    pub(super) runtime: Handle,
    origin: ProcessOrigin,
    /// Dropping these stops the thread and, after the last thread, the shared helper.
    handles: Option<(oneshot::Sender<()>, Option<Arc<Helper>>)>,
}

impl Thread {
    /// Returns the shared thread with the fewest users.
    pub(super) fn shared() -> io::Result<Arc<Self>> {
        let pool = POOL.get();
        let mut pool = pool.lock();
        let thread = pool.least_used(Self::start)?;
        timer::set_threads(pool.slots.iter().map(|it| Weak::clone(it) as _).collect());
        Ok(thread)
    }

    #[expect(clippy::disallowed_methods, reason = "a thread starts at once")]
    fn start() -> io::Result<Arc<Self>> {
        let (stop, stopped) = oneshot::channel::<()>();
        let (report, started) = mpsc::sync_channel(1);
        // The thread builds the runtime, because an async caller could not drop it after an error.
        let run = move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let _ = report.send(Ok(runtime.handle().clone()));
                helper::without_blocking(move || _ = { runtime }.block_on(stopped));
            }
            Err(error) => drop(report.send(Err(error))),
        };
        helper::start_thread("ringlock", run)?;
        Ok(Arc::new(Self {
            runtime: started.recv().map_err(io::Error::other)??,
            origin: ProcessOrigin::current(),
            handles: Some((stop, helper::SHARED.running_or_start())),
        }))
    }
}

impl timer::TimerThread for Thread {
    fn runtime(&self) -> Option<&Handle> {
        (!self.origin.is_forked_child()).then_some(&self.runtime)
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        if self.origin.is_forked_child() {
            // The thread exists only in the parent, and may have held a mutex during the fork.
            std::mem::forget(self.handles.take());
        }
    }
}

/// Returns the runtimes of the shared threads, so that a test can stall them.
pub fn shared_runtimes() -> Vec<Handle> {
    let pool = POOL.get();
    let pool = pool.lock();
    let threads = pool.slots.iter().filter_map(Weak::upgrade);
    threads.map(|it| it.runtime.clone()).collect()
}

/// The threads of one router's connections, in the order of their next use.
///
/// One CPU is left to the callers. More threads would only preempt each other, and make batches smaller.
#[cfg(feature = "redis")]
#[derive(Debug, Default)]
pub(super) struct NodeThreads(Mutex<Vec<Arc<Thread>>>);

#[cfg(feature = "redis")]
impl NodeThreads {
    /// Returns the thread for another node.
    pub(super) fn next(&self) -> io::Result<Arc<Thread>> {
        let cpus = POOL.get().lock().cpus;
        self.next_for_cpus(cpus)
    }

    fn next_for_cpus(&self, cpus: usize) -> io::Result<Arc<Thread>> {
        let mut threads = self.0.lock();
        let thread = if threads.is_empty() || threads.len() + 1 < cpus.min(MAX_THREADS) {
            Thread::shared()?
        } else {
            threads.remove(0)
        };
        threads.push(Arc::clone(&thread));
        Ok(thread)
    }
}

struct Pool {
    /// One for each thread that may run.
    slots: Vec<Weak<Thread>>,
    #[cfg(feature = "redis")]
    cpus: usize,
}

impl Default for Pool {
    fn default() -> Self {
        Self::for_cpus(std::thread::available_parallelism().map_or(1, usize::from))
    }
}

impl Pool {
    fn for_cpus(cpus: usize) -> Self {
        let threads = cpus.clamp(MIN_THREADS, MAX_THREADS);
        Self {
            slots: (0..threads).map(|_| Weak::new()).collect(),
            #[cfg(feature = "redis")]
            cpus,
        }
    }

    /// Fills a free slot with `start`. If there is none or the system refuses a thread, returns the
    /// running thread with the fewest users.
    fn least_used(&mut self, start: fn() -> io::Result<Arc<Thread>>) -> io::Result<Arc<Thread>> {
        let running = self.slots.iter().filter_map(Weak::upgrade);
        let running = running.min_by_key(Arc::strong_count);
        let started = match self.slots.iter_mut().find(|slot| slot.strong_count() == 0) {
            Some(slot) => start().inspect(|thread| *slot = Arc::downgrade(thread)),
            None => Err(io::ErrorKind::QuotaExceeded.into()),
        };
        started.or_else(|error| running.ok_or(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_spread_evenly_over_a_bounded_number_of_threads() {
        for (cpus, threads) in [(1, MIN_THREADS), (8, 8), (256, MAX_THREADS)] {
            let mut pool = Pool::for_cpus(cpus);
            let users: Vec<_> = (0..64)
                .map(|_| pool.least_used(Thread::start).unwrap())
                .collect();
            assert!(
                users.iter().all(|it| Arc::strong_count(it) == 64 / threads),
                "{cpus} CPUs"
            );
        }
    }

    #[test]
    #[cfg(feature = "redis")]
    fn the_connections_of_a_router_leave_one_cpu_to_its_callers() {
        for (cpus, expected) in [(1, 1), (2, 1), (4, 3), (256, MAX_THREADS - 1)] {
            let threads = NodeThreads::default();
            (0..40).for_each(|_| drop(threads.next_for_cpus(cpus).unwrap()));
            assert_eq!(threads.0.lock().len(), expected, "{cpus} CPUs");
        }
    }

    #[test]
    fn a_running_thread_is_shared_if_the_system_refuses_another() {
        let (mut pool, refuse) = (Pool::for_cpus(8), || Err(io::ErrorKind::WouldBlock.into()));
        assert!(pool.least_used(refuse).is_err());
        let first = pool.least_used(Thread::start).unwrap();
        assert!(Arc::ptr_eq(&first, &pool.least_used(refuse).unwrap()));
    }
}
