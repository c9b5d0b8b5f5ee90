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
use crate::runtime::output;

/// There is one shared thread for each CPU, up to this number.
const MAX_THREADS: usize = 16;

/// Even on few CPUs, a router's renewals should not take turns with one of three busy connections.
const MIN_THREADS: usize = 4;

static POOL: PerProcess<Mutex<Pool>> = PerProcess::new();

/// A handle to a thread, which ends when the handle is dropped.
#[derive(Debug)]
pub(super) struct Thread {
    pub(super) runtime: Handle,
    origin: ProcessOrigin,
    stop: Option<oneshot::Sender<()>>,
}

impl Thread {
    /// Returns the shared thread with the fewest users.
    pub(super) fn shared() -> io::Result<Arc<Self>> {
        POOL.get().lock().least_used(Self::start)
    }

    /// Starts a thread that is not shared.
    pub(super) fn start() -> io::Result<Arc<Self>> {
        let (stop, stopped) = oneshot::channel::<()>();
        let (report, started) = mpsc::sync_channel(1);
        // The thread builds the runtime, because an async caller could not drop it after an error.
        let run = move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                output::protect_this_thread();
                let _ = report.send(Ok(runtime.handle().clone()));
                let _ = runtime.block_on(stopped);
            }
            Err(error) => drop(report.send(Err(error))),
        };
        std::thread::Builder::new()
            .name("ringlock".into())
            .spawn(run)?;
        Ok(Arc::new(Self {
            runtime: started.recv().map_err(io::Error::other)??,
            origin: ProcessOrigin::current(),
            stop: Some(stop),
        }))
    }
}

impl AsRef<Handle> for Thread {
    fn as_ref(&self) -> &Handle {
        &self.runtime
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        if self.origin.is_forked_child() {
            // The thread exists only in the parent, and may have held a mutex during the fork.
            std::mem::forget(self.stop.take());
        }
    }
}

/// Returns the runtimes of the shared threads, so that a fault test can measure their stalls.
pub fn shared_runtimes() -> Vec<Handle> {
    let threads: Vec<_> = POOL
        .get()
        .lock()
        .0
        .iter()
        .filter_map(Weak::upgrade)
        .collect();
    threads.iter().map(|it| it.runtime.clone()).collect()
}

/// One slot for each thread that may run.
struct Pool(Vec<Weak<Thread>>);

impl Default for Pool {
    fn default() -> Self {
        timer::FIND_THREAD.get_or_init(|| || Some(POOL.get().lock().running()?));
        Self::for_cpus(std::thread::available_parallelism().map_or(1, usize::from))
    }
}

impl Pool {
    fn for_cpus(cpus: usize) -> Self {
        let threads = cpus.clamp(MIN_THREADS, MAX_THREADS);
        Self((0..threads).map(|_| Weak::new()).collect())
    }

    /// Returns the running thread with the fewest users.
    fn running(&self) -> Option<Arc<Thread>> {
        self.0
            .iter()
            .filter_map(Weak::upgrade)
            .min_by_key(Arc::strong_count)
    }

    /// Fills a free slot with `start`. If there is none or the system refuses a thread, returns the
    /// running thread with the fewest users.
    fn least_used(&mut self, start: fn() -> io::Result<Arc<Thread>>) -> io::Result<Arc<Thread>> {
        let running = self.running();
        let started = match self.0.iter_mut().find(|slot| slot.strong_count() == 0) {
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
    fn a_running_thread_is_shared_if_the_system_refuses_another() {
        let (mut pool, refuse) = (Pool::for_cpus(8), || Err(io::ErrorKind::WouldBlock.into()));
        assert!(pool.least_used(refuse).is_err());
        let first = pool.least_used(Thread::start).unwrap();
        assert!(Arc::ptr_eq(&first, &pool.least_used(refuse).unwrap()));
    }
}
