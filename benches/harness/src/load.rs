//! Puts a locker under load, in a closed or an open loop, and records the
//! results.

use std::num::NonZeroU64;
use std::ops::Range;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rand::rngs::SmallRng;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::checker::{Checker, Faults, Grant};
use super::keys::{KeySpace, Lane};
use super::resources::{cpu_time, nanos, now};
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

    /// Runs one pair. A library that has a single call for this uses that call.
    fn with_lock(
        &self,
        task: usize,
        key: usize,
        section: CriticalSection<'_>,
    ) -> impl Future<Output = Result<ReleaseOutcome, Fault>> + Send {
        async move {
            let lease = self.acquire(task, key).await?;
            section.run(Self::fence(&lease)).await;
            self.release(lease).await
        }
    }
}

/// The work under one lock, which records when the lock was held.
#[derive(Debug)]
pub struct CriticalSection<'a> {
    holder: u32,
    key: u32,
    asked: u64,
    hold: Duration,
    record: &'a mut Option<Grant>,
}

impl CriticalSection<'_> {
    /// Holds a lock that was just granted with `fence`.
    pub async fn run(self, fence: Option<u64>) {
        let from = now();
        let grant = self.record.insert(Grant {
            holder: self.holder,
            key: self.key,
            was_late: false,
            fence: fence.and_then(NonZeroU64::new),
            asked: self.asked,
            from,
            to: from,
            done: u64::MAX,
        });
        if self.hold.is_zero() {
            return;
        }
        // An exact hold would count as the client's CPU time. A timer adds up to a millisecond.
        if self.hold >= Duration::from_millis(1) {
            tokio::time::sleep(self.hold).await;
        } else {
            hold(self.hold).await;
        }
        grant.to = now();
    }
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

impl Load {
    /// Returns a closed loop without holds.
    pub fn closed(tasks: usize, span: Duration) -> Self {
        Self {
            tasks,
            hold: Duration::ZERO,
            warm_up: span / 4,
            span,
            pace: Pace::Closed,
            limit: None,
        }
    }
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
    /// The key of each sample, if the contender records it.
    pub(crate) keys: Vec<u32>,
    /// The number of untimed pairs that succeeded before all tasks were running.
    pub prepared: u64,
    /// The number of pairs that failed.
    pub failures: u64,
    /// How many of those failed after their grant.
    pub unreleased: u64,
    /// The error of the first failed pair.
    pub first_failure: Option<String>,
    /// How long the slowest failed pair took.
    pub longest_failure: Duration,
    /// The client's CPU time for all pairs, if the contender measures it.
    pub cpu_time: Option<Duration>,
    /// The start of the turn, as a time of [`now`], if the contender records it.
    pub(crate) begin: u64,
    /// The measured part of the turn.
    pub(crate) window: Range<Duration>,
    hold: Duration,
}

impl Turn {
    /// Creates empty results for a turn under `load`.
    pub fn new(load: &Load) -> Self {
        Self {
            window: load.warm_up..load.warm_up + load.span,
            hold: load.hold,
            ..Self::default()
        }
    }

    /// Returns the pairs per second between the warm-up and the end. Tasks with long holds finish in
    /// waves, so a pair counts by the part of its hold that falls into that time.
    pub fn pairs_per_second(&self) -> f64 {
        let Range { start, end } = self.window;
        let share = |&Sample { done, .. }| {
            if self.hold.is_zero() {
                return f64::from(u8::from(self.window.contains(&done)));
            }
            let from = done.saturating_sub(self.hold).max(start);
            done.min(end)
                .saturating_sub(from)
                .div_duration_f64(self.hold)
        };
        self.samples.iter().map(share).sum::<f64>() / (end - start).as_secs_f64()
    }

    /// The number of all pairs that succeeded.
    pub fn pairs(&self) -> u64 {
        self.prepared + self.samples.len() as u64
    }

    /// Returns the acquire latencies after the warm-up. Pairs that finished after the end of the
    /// turn are included, because they are the slowest.
    pub fn latencies(&self) -> impl Iterator<Item = Duration> {
        let after = |sample: &&Sample| sample.done >= self.window.start;
        let samples = self.samples.iter().filter(after);
        samples.map(|sample| sample.acquire)
    }

    /// Counts the pairs of `history`; the recorded part began at `begin`.
    fn count(&mut self, history: &[Grant], begin: u64) {
        self.begin = begin;
        self.keys.extend(
            history
                .iter()
                .filter(|it| it.done >= begin)
                .map(|it| it.key),
        );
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

    /// Like [`turn`](Self::turn), with the pairs of all tasks in one stream.
    #[doc(hidden)]
    fn turn_in_stream<'a>(&'a self, _: &'a Load) -> Boxed<'a, Result<Turn, Fault>> {
        Box::pin(async { Err("this contender cannot run in a stream".into()) })
    }

    /// Returns the safety violations so far.
    fn faults(&self) -> Faults;

    /// Returns the share of the draws that go to the most contended key, or 0 without contention.
    fn hottest_share(&self, _tasks: usize) -> f64 {
        0.0
    }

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

    async fn run(&self, load: &Load, is_stream: bool) -> Result<Turn, Fault> {
        let cpu_before = cpu_time();
        let schedule = Arc::new(Schedule::new(load));
        let callers = (0..load.tasks).map(|index| LoadTask {
            locker: self.locker.clone(),
            keys: Arc::clone(&self.keys),
            schedule: Arc::clone(&schedule),
            lane: Lane {
                index,
                of: load.tasks,
            },
            hold: load.hold,
            limit: load.limit,
            random: rand::make_rng(),
            last_end: None,
        });
        let mut tasks = JoinSet::new();
        if is_stream {
            tasks.spawn(run_in_stream(callers.collect()));
        } else {
            tasks.extend(callers.map(LoadTask::run));
        }
        if let Pace::Open(_) = load.pace {
            // On its own thread: the runtime's timer counts whole milliseconds.
            let schedule = Arc::clone(&schedule);
            std::thread::spawn(move || schedule.announce());
        }
        let mut turn = Turn::new(load);
        let logs = tasks.join_all().await;
        turn.cpu_time = Some(cpu_time() - cpu_before);
        let (mut done, mut unreleased) = (Vec::new(), Vec::new());
        for log in logs.into_iter().flatten() {
            turn.longest_failure = turn.longest_failure.max(log.longest_failure);
            done.extend(log.done);
            unreleased.extend(log.unreleased);
            turn.failures += log.failures;
            turn.first_failure = turn.first_failure.take().or(log.first_failure);
        }
        turn.count(&done, schedule.begin.get().copied().unwrap_or(u64::MAX));
        turn.unreleased = unreleased.len() as u64;
        done.extend(unreleased);
        self.checker.check(&mut done);
        Ok(turn)
    }
}

impl<L: Locker> Contender for Checked<L> {
    fn turn<'a>(&'a self, load: &'a Load) -> Boxed<'a, Result<Turn, Fault>> {
        Box::pin(self.run(load, false))
    }

    fn turn_in_stream<'a>(&'a self, load: &'a Load) -> Boxed<'a, Result<Turn, Fault>> {
        Box::pin(self.run(load, true))
    }

    fn faults(&self) -> Faults {
        self.checker.faults()
    }

    fn hottest_share(&self, tasks: usize) -> f64 {
        self.keys.hottest_share(tasks)
    }

    fn grants(&self, owners: &[u8]) -> Vec<u64> {
        self.checker.grants(owners)
    }
}

/// How long a turn waits for every task to finish its first pair. After that, measurement starts
/// even if some tasks are starved.
const PREPARATION_TIMEOUT: Duration = Duration::from_secs(2);

/// How long after its end an overloaded open loop still starts pairs.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(5);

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
        // Pairs that were scheduled within the turn still run after it: they are the slowest.
        (is_in_time(intended) && is_in_time(now.saturating_sub(nanos(BACKLOG_TIMEOUT))))
            .then_some(intended)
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
    random: SmallRng,
    /// When its previous pair ended.
    last_end: Option<u64>,
}

/// One task's records of a turn.
#[derive(Default)]
struct Log {
    done: Vec<Grant>,
    /// The lock that is being held or released.
    open: Option<Grant>,
    /// Granted locks whose release was not answered.
    unreleased: Vec<Grant>,
    longest_failure: Duration,
    failures: u64,
    first_failure: Option<String>,
}

/// Runs all `callers` in the current task. Each pair is a new future in the stream, as in `buffer_unordered`.
async fn run_in_stream<L: Locker>(mut callers: Vec<LoadTask<L>>) -> Vec<Log> {
    async fn next<'a, L: Locker>(
        (caller, log): (&'a mut LoadTask<L>, &'a mut Log),
    ) -> Option<(&'a mut LoadTask<L>, &'a mut Log)> {
        caller.next_pair(log).await.then_some((caller, log))
    }

    let mut logs: Vec<_> = callers.iter().map(|_| Log::default()).collect();
    let mut pairs: FuturesUnordered<_> = callers.iter_mut().zip(&mut logs).map(next).collect();
    while let Some(caller) = pairs.next().await {
        pairs.extend(caller.map(next));
    }
    drop(pairs);
    logs
}

impl<L: Locker> LoadTask<L> {
    async fn run(mut self) -> Vec<Log> {
        let mut log = Log::default();
        while self.next_pair(&mut log).await {}
        vec![log]
    }

    /// Runs one pair, or returns false if the turn is over.
    async fn next_pair(&mut self, log: &mut Log) -> bool {
        let Some(asked) = self.schedule.next(self.last_end.unwrap_or_else(now)).await else {
            return false;
        };
        let key = self.keys.draw(self.lane, &mut self.random);
        let paired = match self.limit {
            None => self.pair(key, asked, log).await,
            Some(limit) => {
                let pair = tokio::time::timeout(limit, self.pair(key, asked, log));
                // Boxed to keep the task small when there is no timeout.
                let paired = Box::pin(pair).await;
                paired.unwrap_or_else(|_| Err("given up".into()))
            }
        };
        if self.last_end.is_none() {
            self.schedule.prepared();
        }
        if let Err(fault) = &paired {
            log.failures += 1;
            log.longest_failure = log
                .longest_failure
                .max(Duration::from_nanos(now().saturating_sub(asked)));
            log.first_failure.get_or_insert_with(|| fault.to_string());
            log.unreleased.extend(log.open.take());
            // A dead node fails immediately, so pause to avoid a retry storm.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let done = *self.last_end.insert(now());
        if let (Ok(outcome), Some(grant)) = (paired, log.open.take()) {
            log.done.push(Grant {
                done,
                was_late: outcome == ReleaseOutcome::Late,
                ..grant
            });
        }
        true
    }

    async fn pair(&self, key: usize, asked: u64, log: &mut Log) -> Result<ReleaseOutcome, Fault> {
        let section = CriticalSection {
            holder: self.lane.index as u32,
            key: key as u32,
            asked,
            hold: self.hold,
            record: &mut log.open,
        };
        self.locker.with_lock(self.lane.index, key, section).await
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
    fn waves_of_long_holds_give_their_true_rate() {
        let hold = Duration::from_millis(300);
        let mut turn = Turn::new(&Load {
            hold,
            ..Load::closed(1, Duration::from_secs(1))
        });
        turn.samples.extend((1..=5).map(|wave| Sample {
            done: wave * hold,
            acquire: Duration::ZERO,
        }));
        assert!((turn.pairs_per_second() - 1.0 / 0.3).abs() < 1e-9);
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
