//! Puts a locker under load, in a closed or an open loop, and records the
//! results.

use std::num::NonZeroU64;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::checker::{Checker, Faults, Grant};
use super::keys::{KeySpace, Lane};
use super::resources::{nanos, now};
use crate::Fault;

/// A lock implementation under test.
pub trait Locker: Clone + Send + Sync + 'static {
    /// A lock that is held.
    type Lease: Send;

    /// Locks the key at index `key` on behalf of the task at index `task`.
    fn acquire(
        &self,
        task: usize,
        key: usize,
    ) -> impl Future<Output = Result<Self::Lease, Fault>> + Send;

    /// The fencing token, if the locker has one.
    fn fence(_: &Self::Lease) -> Option<u64> {
        None
    }

    /// Releases a lock.
    fn release(
        &self,
        lease: Self::Lease,
    ) -> impl Future<Output = Result<ReleaseOutcome, Fault>> + Send;
}

/// The result of a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseOutcome {
    /// The lock was held until its release.
    InTime,
    /// The lock had expired, or another client held it.
    Late,
    /// The contender's release does not report whether it was in time.
    Unreported,
}

/// The load of one turn.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// The number of concurrent tasks.
    pub tasks: usize,
    /// How long each lock is held.
    pub hold: Duration,
    /// The time before measurement starts.
    pub warm_up: Duration,
    /// The measured time after the warm-up.
    pub span: Duration,
    /// When each task begins its next pair.
    pub pace: Pace,
    /// The timeout for one pair. Some libraries wait forever after a server outage.
    pub limit: Option<Duration>,
}

/// When a task begins its next pair of acquire and release.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pace {
    /// As soon as the task's previous pair has finished.
    Closed,
    /// At a fixed rate per second, regardless of earlier pairs. Latency counts from the scheduled
    /// start, which avoids coordinated omission.
    Open(f64),
}

/// One finished pair.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// The completion time, relative to the start of the turn.
    pub done: Duration,
    /// How long the acquire took, from its (intended) start.
    pub acquire: Duration,
}

/// The results of one turn.
#[derive(Debug, Default)]
pub struct Turn {
    /// The pairs that succeeded.
    pub samples: Vec<Sample>,
    /// The number of untimed pairs that succeeded before all tasks were running.
    pub prepared: u64,
    /// The number of pairs that failed.
    pub failures: u64,
    /// The error of the first failed pair.
    pub first_failure: Option<String>,
    /// The CPU time of the external process that ran the turn, if any.
    pub cpu_time: Option<Duration>,
    warm_up: Duration,
    span: Duration,
}

impl Turn {
    /// Creates empty results for a turn under `load`.
    pub fn new(load: &Load) -> Self {
        Self {
            warm_up: load.warm_up,
            span: load.span,
            ..Self::default()
        }
    }

    /// Pairs per second that finished between the warm-up and the end.
    pub fn pairs_per_second(&self) -> f64 {
        let counted = self.warm_up..self.warm_up + self.span;
        let samples = self.samples.iter();
        let done = samples.filter(|sample| counted.contains(&sample.done));
        done.count() as f64 / self.span.as_secs_f64()
    }

    /// The number of all pairs that succeeded.
    pub fn pairs(&self) -> u64 {
        self.prepared + self.samples.len() as u64
    }

    /// Returns the acquire latencies after the warm-up. Pairs that finished after the end of the
    /// turn are included, because they are the slowest.
    pub fn latencies(&self) -> impl Iterator<Item = Duration> {
        let after = |sample: &&Sample| sample.done >= self.warm_up;
        let samples = self.samples.iter().filter(after);
        samples.map(|sample| sample.acquire)
    }

    /// Counts the pairs of `history`; the recorded part began at `begin`.
    fn count(&mut self, history: &[Grant], begin: u64) {
        for grant in history {
            match grant.done.checked_sub(begin) {
                // Include pairs that started earlier, or the longest waits would be lost.
                Some(done) => self.samples.push(Sample {
                    done: Duration::from_nanos(done),
                    acquire: Duration::from_nanos(grant.from.saturating_sub(grant.asked)),
                }),
                None => self.prepared += 1,
            }
        }
    }
}

/// The boxed future that [`Contender`] methods return.
pub type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A participant in a scene.
pub trait Contender: Send + Sync {
    /// Runs one turn under `load`.
    fn turn<'a>(&'a self, load: &'a Load) -> Boxed<'a, Result<Turn, Fault>>;

    /// Returns the safety violations so far.
    fn faults(&self) -> Faults;

    /// Returns the grants per node. `owners` maps each key to its node.
    fn grants(&self, _owners: &[u8]) -> Vec<u64> {
        Vec::new()
    }
}

/// A locker whose results are checked.
#[derive(Debug)]
pub struct Checked<L> {
    locker: L,
    keys: Arc<KeySpace>,
    checker: Checker,
}

impl<L: Locker> Checked<L> {
    /// Checks the locks that `locker` grants for `keys`.
    pub fn new(locker: L, keys: Arc<KeySpace>) -> Self {
        Self {
            checker: Checker::new(keys.len()),
            locker,
            keys,
        }
    }

    async fn run(&self, load: &Load) -> Result<Turn, Fault> {
        let schedule = Arc::new(Schedule::new(load));
        let mut tasks = JoinSet::new();
        for index in 0..load.tasks {
            let task = LoadTask {
                locker: self.locker.clone(),
                keys: Arc::clone(&self.keys),
                schedule: Arc::clone(&schedule),
                lane: Lane {
                    index,
                    of: load.tasks,
                },
                hold: load.hold,
                limit: load.limit,
            };
            tasks.spawn(task.run());
        }
        if let Pace::Open(_) = load.pace {
            // On its own thread: the runtime's timer counts whole milliseconds.
            let schedule = Arc::clone(&schedule);
            std::thread::spawn(move || schedule.announce());
        }
        let mut turn = Turn::new(load);
        let (mut done, mut unreleased) = (Vec::new(), Vec::new());
        while let Some(log) = tasks.join_next().await {
            let log = log?;
            done.extend(log.done);
            unreleased.extend(log.unreleased);
            turn.failures += log.failures;
            turn.first_failure = turn.first_failure.take().or(log.first_failure);
        }
        turn.count(&done, schedule.begin.get().copied().unwrap_or(u64::MAX));
        done.extend(unreleased);
        self.checker.check(&mut done);
        Ok(turn)
    }
}

impl<L: Locker> Contender for Checked<L> {
    fn turn<'a>(&'a self, load: &'a Load) -> Boxed<'a, Result<Turn, Fault>> {
        Box::pin(self.run(load))
    }

    fn faults(&self) -> Faults {
        self.checker.faults()
    }

    fn grants(&self, owners: &[u8]) -> Vec<u64> {
        self.checker.grants(owners)
    }
}

/// How long a turn waits for every task to finish its first pair. After that, measurement starts
/// even if some tasks are starved.
const PREPARATION_TIMEOUT: Duration = Duration::from_secs(2);

/// When the pairs of a turn begin. Times are those of [`now`].
#[derive(Debug)]
struct Schedule {
    /// The start of recording. A closed loop starts recording once each task has finished a pair,
    /// because a loaded runtime polls new tasks less often than running ones.
    begin: OnceLock<u64>,
    /// The duration of the recording.
    length: u64,
    /// The deadline for starting the recording.
    latest: u64,
    /// The tasks that have not finished a first pair.
    unprepared: AtomicUsize,
    pace: Pace,
    /// The pairs of an open loop that are due and not yet begun.
    due: Semaphore,
    next: AtomicUsize,
}

impl Schedule {
    fn new(load: &Load) -> Self {
        let now = now();
        Self {
            begin: match load.pace {
                Pace::Closed => OnceLock::new(),
                Pace::Open(_) => OnceLock::from(now),
            },
            length: nanos(load.warm_up + load.span),
            latest: now + nanos(PREPARATION_TIMEOUT),
            unprepared: AtomicUsize::new(load.tasks),
            pace: load.pace,
            due: Semaphore::new(0),
            next: AtomicUsize::new(0),
        }
    }

    /// Records that a task's first pair has succeeded or failed.
    fn prepared(&self) {
        if self.unprepared.fetch_sub(1, Relaxed) == 1 {
            self.begin.get_or_init(now);
        }
    }

    /// Returns the start of recording, if recording has started by `now`.
    fn begin(&self, now: u64) -> Option<u64> {
        if now >= self.latest {
            self.begin.get_or_init(|| now);
        }
        self.begin.get().copied()
    }

    /// The intended start of the next pair; `None` when the turn is over.
    async fn next(&self, now: u64) -> Option<u64> {
        let begin = self.begin(now);
        let is_in_time = |start| begin.is_none_or(|begin| start < begin + self.length);
        let Pace::Open(rate) = self.pace else {
            return is_in_time(now).then_some(now);
        };
        self.due.acquire().await.ok()?.forget();
        let index = self.next.fetch_add(1, Relaxed);
        let intended = begin? + nanos(Duration::from_secs_f64(index as f64 / rate));
        // Every pair scheduled within the turn runs, however late.
        is_in_time(intended).then_some(intended)
    }

    /// Announces each pair of an open loop when it is due.
    fn announce(&self) {
        let (Pace::Open(rate), Some(begin)) = (self.pace, self.begin.get()) else {
            return;
        };
        let mut announced = 0;
        loop {
            let elapsed = (now() - begin).min(self.length);
            // The first one is due at once.
            let due = (Duration::from_nanos(elapsed).as_secs_f64() * rate) as usize + 1;
            self.due.add_permits(due - announced);
            announced = due;
            if elapsed == self.length {
                // Wakes the tasks that still wait, so that they see the end.
                self.due.add_permits(Semaphore::MAX_PERMITS / 2);
                return;
            }
            let next = Duration::from_secs_f64(announced as f64 / rate);
            let pause = next.saturating_sub(Duration::from_nanos(now() - begin));
            std::thread::sleep(pause.clamp(Duration::from_micros(50), Duration::from_millis(50)));
        }
    }
}

/// One task of a turn.
struct LoadTask<L> {
    locker: L,
    keys: Arc<KeySpace>,
    schedule: Arc<Schedule>,
    lane: Lane,
    hold: Duration,
    limit: Option<Duration>,
}

/// One task's records of a turn.
#[derive(Default)]
struct Log {
    done: Vec<Grant>,
    /// The lock that is being held or released.
    open: Option<Grant>,
    /// Granted locks whose release was not answered.
    unreleased: Vec<Grant>,
    failures: u64,
    first_failure: Option<String>,
}

impl<L: Locker> LoadTask<L> {
    async fn run(self) -> Log {
        let mut log = Log::default();
        let mut random: SmallRng = rand::make_rng();
        let mut last = now();
        let mut is_first = true;
        while let Some(asked) = self.schedule.next(last).await {
            let key = self.keys.draw(self.lane, &mut random);
            let paired = match self.limit {
                None => self.pair(key, asked, &mut log).await,
                Some(limit) => {
                    let pair = tokio::time::timeout(limit, self.pair(key, asked, &mut log));
                    // Boxed to keep the task small when there is no timeout.
                    let paired = Box::pin(pair).await;
                    paired.unwrap_or_else(|_| Err("given up".into()))
                }
            };
            if std::mem::take(&mut is_first) {
                self.schedule.prepared();
            }
            if let Err(fault) = &paired {
                log.failures += 1;
                log.first_failure.get_or_insert_with(|| fault.to_string());
                log.unreleased.extend(log.open.take());
                // A dead node fails immediately, so pause to avoid a retry storm.
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            last = now();
            if let (Ok(outcome), Some(grant)) = (paired, log.open.take()) {
                log.done.push(Grant {
                    done: last,
                    was_late: outcome == ReleaseOutcome::Late,
                    ..grant
                });
            }
        }
        log
    }

    async fn pair(&self, key: usize, asked: u64, log: &mut Log) -> Result<ReleaseOutcome, Fault> {
        let lease = self.locker.acquire(self.lane.index, key).await?;
        let from = now();
        let open = log.open.insert(Grant {
            holder: self.lane.index as u32,
            key: key as u32,
            was_late: false,
            fence: L::fence(&lease).and_then(NonZeroU64::new),
            asked,
            from,
            to: from,
            done: u64::MAX,
        });
        if !self.hold.is_zero() {
            hold(self.hold).await;
            open.to = now();
        }
        self.locker.release(lease).await
    }
}

/// How late the runtime's timer may be.
const TIMER_MARGIN: Duration = Duration::from_millis(2);

/// Holds a lock for exactly `time`: a sleep of one millisecond would take two.
/// The last part is spent yielding, so that other tasks run.
pub(crate) async fn hold(time: Duration) {
    if time.is_zero() {
        return;
    }
    let begin = Instant::now();
    if time > TIMER_MARGIN {
        tokio::time::sleep(time - TIMER_MARGIN).await;
    }
    while begin.elapsed() < time {
        tokio::task::yield_now().await;
    }
}

impl std::fmt::Display for Load {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.pace {
            Pace::Closed => f.write_str("closed")?,
            Pace::Open(rate) => write!(f, "open {rate:.0}/s")?,
        }
        if !self.hold.is_zero() {
            write!(f, " hold {}", humantime::format_duration(self.hold))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::*;

    /// Grants every acquire.
    #[derive(Clone)]
    struct AlwaysGrants {
        /// Added to the fence at each grant.
        step: i64,
        fence: Arc<AtomicU64>,
        released: ReleaseOutcome,
    }

    impl Locker for AlwaysGrants {
        type Lease = u64;

        async fn acquire(&self, _: usize, _: usize) -> Result<u64, Fault> {
            Ok(self.fence.fetch_add(self.step.cast_unsigned(), Relaxed))
        }

        fn fence(lease: &u64) -> Option<u64> {
            Some(*lease)
        }

        async fn release(&self, _: u64) -> Result<ReleaseOutcome, Fault> {
            tokio::task::yield_now().await;
            Ok(self.released)
        }
    }

    fn play(tasks: usize, step: i64, released: ReleaseOutcome, pace: Pace) -> (Turn, Faults) {
        let locker = AlwaysGrants {
            step,
            fence: Arc::new(AtomicU64::new(1 << 32)),
            released,
        };
        let checked = Checked::new(locker, Arc::new(KeySpace::new("k", 1, 0.0)));
        let load = Load {
            tasks,
            hold: Duration::from_micros(50),
            warm_up: Duration::ZERO,
            span: Duration::from_millis(10),
            pace,
            limit: None,
        };
        let runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = { runtime }.enable_all().build().unwrap();
        let turn = runtime.block_on(checked.turn(&load)).unwrap();
        (turn, checked.faults())
    }

    #[test]
    fn an_honest_locker_is_clean() {
        let (turn, faults) = play(1, 1, ReleaseOutcome::InTime, Pace::Closed);
        assert!(turn.pairs_per_second() > 0.0);
        assert!(faults.is_clean(), "{faults:?}");
    }

    #[test]
    fn two_holders_at_once_are_detected() {
        let (_, faults) = play(2, 1, ReleaseOutcome::InTime, Pace::Closed);
        assert!(faults.overlaps > 0);
    }

    #[test]
    fn fences_that_go_back_are_detected() {
        let (_, faults) = play(1, -1, ReleaseOutcome::InTime, Pace::Closed);
        assert!(faults.reversals > 0 && faults.overlaps == 0);
    }

    #[test]
    fn late_releases_are_detected() {
        let (_, faults) = play(1, 1, ReleaseOutcome::Late, Pace::Closed);
        assert!(faults.late_releases > 0);
    }

    #[test]
    fn an_open_loop_carries_out_what_was_due() {
        // 20 pairs fall due within 10 ms, and each takes one task 50 us.
        let (turn, faults) = play(1, 1, ReleaseOutcome::InTime, Pace::Open(2000.0));
        assert_eq!((turn.samples.len(), turn.failures), (20, 0));
        assert!(faults.is_clean(), "{faults:?}");
    }
}
