//! The load of batch workers. Each locks a batch of its own keys, writes their data, and releases them.
//!
//! A key counts as one pair, so that all rates and costs are per key.

pub(crate) mod data;
pub(crate) mod job;

use std::iter::repeat_n;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use ringlock::GuardSet;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use self::data::Writer;
use self::job::Job;
use crate::Fault;
use crate::checker::Faults;
use crate::load::{Boxed, Contender, Load, ReleaseOutcome, Sample, Turn};
use crate::resources::cpu_time;

/// Keys that are locked together.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Batch {
    keys: Range<usize>,
    /// How often these keys have been taken, including this time. Their data must have this value afterwards.
    pass: usize,
}

/// A way to lock many keys.
pub(crate) trait BatchLocker: Clone + Send + Sync + 'static {
    /// The locks of one batch.
    type Held: Send;

    /// Whether the methods block their thread instead of yielding.
    const IS_BLOCKING: bool = false;

    /// Locks the keys at these indexes. Fails unless it gets all of them.
    fn acquire(&self, keys: Range<usize>)
    -> impl Future<Output = Result<Self::Held, Fault>> + Send;

    /// Returns the guards in the order of the keys, if the locker is ringlock.
    fn guards(_: &Self::Held) -> Option<&GuardSet> {
        None
    }

    fn release(
        &self,
        held: Self::Held,
    ) -> impl Future<Output = Result<ReleaseOutcome, Fault>> + Send;
}

/// The workers of one job, which share a locker. A failed call fails their turn.
pub(crate) struct Workers<L> {
    locker: L,
    job: Arc<Job>,
    faults: Arc<Mutex<Faults>>,
}

impl<L: BatchLocker> Workers<L> {
    pub(crate) fn contender(locker: L, job: Arc<Job>) -> Arc<dyn Contender> {
        Arc::new(Self {
            locker,
            job,
            faults: Arc::default(),
        })
    }

    async fn run(&self, load: &Load) -> Result<Turn, Fault> {
        let mut writers = Vec::new();
        for _ in 0..self.job.workers() {
            writers.push(self.job.connect(L::IS_BLOCKING).await?);
        }
        let (mut tasks, mut threads) = (JoinSet::new(), Threads::default());
        let (cpu_before, begin) = (cpu_time(), Instant::now());
        for (index, writer) in writers.into_iter().enumerate() {
            let worker = Worker {
                index,
                writer,
                locker: self.locker.clone(),
                job: Arc::clone(&self.job),
                faults: Arc::clone(&self.faults),
                is_stopped: Arc::clone(&threads.is_stopped),
            };
            let work = worker.run(begin, load.span);
            if L::IS_BLOCKING {
                tasks.spawn(threads.spawn(work));
            } else {
                tasks.spawn(work);
            }
        }
        let logs = tasks.join_all().await;
        let mut turn = Turn::new(load);
        // A large batch takes much of a turn, so the turn lasts until every batch is complete.
        turn.window = Duration::ZERO..begin.elapsed();
        turn.cpu_time = Some(cpu_time() - cpu_before);
        for batches in logs {
            let keys = |batch| repeat_n(batch, self.job.batch_size);
            turn.samples.extend(batches?.into_iter().flat_map(keys));
        }
        Ok(turn)
    }
}

impl<L: BatchLocker> Contender for Workers<L> {
    fn turn<'a>(&'a self, load: &'a Load) -> Boxed<'a, Result<Turn, Fault>> {
        Box::pin(self.run(load))
    }

    fn faults(&self) -> Faults {
        self.faults.lock().clone()
    }
}

/// One worker during one turn.
struct Worker<L> {
    index: usize,
    writer: Option<Writer>,
    locker: L,
    job: Arc<Job>,
    faults: Arc<Mutex<Faults>>,
    is_stopped: Arc<AtomicBool>,
}

impl<L: BatchLocker> Worker<L> {
    /// Starts batches until `span` after `begin`, and returns one sample for each. Runs at least one.
    async fn run(mut self, begin: Instant, span: Duration) -> Result<Vec<Sample>, Fault> {
        let mut samples = Vec::new();
        loop {
            let (batch, asked) = (self.job.next_batch(self.index), Instant::now());
            let held = self.locker.acquire(batch.keys.clone()).await?;
            let acquire = asked.elapsed();
            if let Some(writer) = &mut self.writer {
                writer.write(&batch, L::guards(&held)).await?;
            }
            if self.locker.release(held).await? == ReleaseOutcome::Late {
                let describe = || format!("{batch:?} was released too late");
                self.faults.lock().late(describe);
            }
            let done = begin.elapsed();
            samples.push(Sample { done, acquire });
            if done >= span || self.is_stopped.load(Relaxed) {
                return Ok(samples);
            }
        }
    }
}

/// The threads of blocking workers. Dropping waits for their current batches, because they would
/// otherwise write keys after the cleanup of an interrupted run.
#[derive(Default)]
struct Threads {
    is_stopped: Arc<AtomicBool>,
    handles: Vec<thread::JoinHandle<()>>,
}

impl Threads {
    /// Runs `work`, which blocks instead of yielding, on a thread without a runtime.
    fn spawn<T: Send + 'static, F: Future<Output = Result<T, Fault>> + Send + 'static>(
        &mut self,
        work: F,
    ) -> impl Future<Output = Result<T, Fault>> + use<T, F> {
        let (sender, result) = oneshot::channel();
        let run = move || drop(sender.send(work.now_or_never()));
        self.handles.push(thread::spawn(run));
        async { result.await?.ok_or("a blocking worker has yielded")? }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.is_stopped.store(true, Relaxed);
        for handle in self.handles.drain(..) {
            // A panic has already failed the turn, by closing the thread's channel.
            let _ = handle.join();
        }
    }
}
