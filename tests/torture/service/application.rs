//! An ordinary, imperfect application: several habits that run side by side on one router.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use ringlock::{Error, Router};
use ringlock_test_support::ms;
use tokio::runtime::Builder;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};

use crate::service::ledger::{Finding, Ledger};
use crate::service::locks::{Held, Kind};

pub(super) const TTL: Duration = Duration::from_secs(3);

/// How long the applications start new work.
pub(super) const LOAD_TIME: Duration = Duration::from_secs(15);

pub(super) const HOT_PERMITS: u16 = 2;

/// Work that outlasts a lease which is not renewed.
pub(super) const LONG_WORK: Duration = Duration::from_secs(4);

/// A call starves if it waits this long. Its fair wait is below 0.3 s.
const STARVATION_TIMEOUT: Duration = Duration::from_millis(2_500);

const BLOCKING_APPLICATION: usize = 0;
const SLOW_APPLICATION: usize = 1;

const JOB_INTERVAL: Duration = Duration::from_millis(20);

pub(super) const MODES: [&str; 2] = ["sharded", "quorum"];

#[derive(Clone, Copy)]
enum Habit {
    Hold,
    Block,
    ConsumeSlowly,
    Cancel,
    Burst,
    Watch,
    Contend(&'static str, &'static [Kind]),
}

pub(super) struct Application {
    pub(super) index: usize,
    pub(super) router: Router,
    pub(super) ledger: Arc<Ledger>,
    pub(super) started: Instant,
    pub(super) dying_node: Option<String>,
}

impl Application {
    pub(super) async fn run(self, seed: u64) {
        let mut habits = vec![Habit::Hold; 8];
        habits.extend([Habit::Cancel, Habit::Burst, Habit::Watch]);
        habits.extend((self.index == BLOCKING_APPLICATION).then_some(Habit::Block));
        habits.extend((self.index == SLOW_APPLICATION).then_some(Habit::ConsumeSlowly));
        for mode in MODES {
            habits.push(Habit::Contend(mode, &[Kind::Exclusive, Kind::Shared]));
            habits.push(Habit::Contend(
                mode,
                &[Kind::Permit, Kind::Permit, Kind::TwoPermits],
            ));
        }
        let (application, mut tasks) = (Arc::new(self), JoinSet::new());
        for (habit, number) in habits.into_iter().zip(0..) {
            let random = StdRng::seed_from_u64(seed ^ number);
            tasks.spawn(Arc::clone(&application).repeat(habit, random));
        }
        for job in 0..LOAD_TIME.div_duration_f32(JOB_INTERVAL) as u32 {
            tasks.spawn(Arc::clone(&application).run_scheduled_job(job));
        }
        tasks.join_all().await;
    }

    async fn repeat(self: Arc<Self>, habit: Habit, mut random: StdRng) {
        let random = &mut random;
        while self.started.elapsed() < LOAD_TIME {
            let mode = MODES.choose(random).unwrap();
            let key = self.key(&format!("{mode}/{:x}", random.random::<u64>()));
            let result = match habit {
                Habit::Hold => self.hold(&key, random).await,
                Habit::Block => self.block(&key, random).await,
                Habit::ConsumeSlowly => self.consume_slowly(&key).await,
                Habit::Cancel => self.cancel(&key, random).await,
                Habit::Burst => self.burst(&key, random).await,
                Habit::Watch => self.watch(&key).await,
                Habit::Contend(mode, kinds) => {
                    self.contend(mode, *kinds.choose(random).unwrap()).await;
                    continue;
                }
            };
            if let Err(error) = result {
                (self.ledger).report(Finding::FreeKeyRefused, format!("{error:#}"));
            }
            sleep(ms(random.random_range(0..400))).await;
        }
    }

    fn key(&self, prefix: &str) -> String {
        available_key(&self.router, prefix, self.dying_node.as_deref())
    }

    async fn work(&self, key: &str, held: &Held, time: Duration) {
        self.ledger
            .hold(key, time, held.extend(), || held.loss())
            .await;
    }

    async fn hold(&self, key: &str, random: &mut StdRng) -> Result<(), Error> {
        let kind = Kind::ALL.choose(random).unwrap();
        let held = kind.lock(&self.router, key, Duration::ZERO).await?;
        let time = *[Duration::ZERO, ms(50), LONG_WORK].choose(random).unwrap();
        self.work(&format!("{key} ({kind:?})"), &held, time).await;
        Ok(())
    }

    /// Blocks the worker thread: at the start of a closure, after an await in it, or after it.
    async fn block(&self, key: &str, random: &mut StdRng) -> Result<(), Error> {
        let chosen = random.random_range(0..4);
        let scope = self.router.with(key, async |lease| {
            // The worker waits for a thread, which can notice the death of a server.
            let block_at = |point| {
                if point == chosen {
                    let work = self
                        .ledger
                        .hold(key, LONG_WORK, lease.extend(), || lease.loss());
                    let runtime = || Builder::new_current_thread().enable_time().build().unwrap();
                    std::thread::scope(|scope| _ = scope.spawn(|| runtime().block_on(work)));
                }
            };
            block_at(0);
            sleep(ms(5)).await;
            block_at(1);
            let _ = lease.extend().await;
            block_at(2);
        });
        if let Err(ringlock::WithError::NotRun(error)) = scope.await {
            return Err(error);
        }
        if chosen == 3 {
            std::thread::sleep(LONG_WORK);
        }
        Ok(())
    }

    /// Takes longer than the call's wait over the first results of many keys on one node.
    async fn consume_slowly(&self, key: &str) -> Result<(), Error> {
        let prefix = format!("sharded/{key}");
        let owner = |key: &String| self.router.route(key).unwrap().owner;
        let node = owner(&self.key(&prefix));
        let keys = (0..6_000).map(|number| format!("{prefix}/{number}"));
        let call = self
            .router
            .acquire_many(keys.filter(|key| owner(key) == node));
        let mut outcomes = call.wait(ms(1_000)).keep_alive().outcomes();
        let mut delays = [ms(1_500), LONG_WORK].into_iter();
        while let Some((key, result)) = outcomes.next().await {
            let held = Held::Key(result?);
            if let Some(delay) = delays.next() {
                self.work(&key, &held, delay).await;
            }
        }
        Ok(())
    }

    /// Drops calls at a random point. That must leave neither a lock nor a stuck queue.
    async fn cancel(&self, key: &str, random: &mut StdRng) -> Result<(), Error> {
        let kind = *Kind::ALL[..4].choose(random).unwrap();
        let hot = self.hot_key(MODES.choose(random).unwrap(), kind);
        for (key, max) in [(key, 1), (&hot, 50)] {
            let call = kind.lock(&self.router, key, TTL);
            drop(timeout(ms(random.random_range(0..=max)), call).await);
        }
        kind.lock(&self.router, key, TTL / 2).await.map(drop)
    }

    /// Handles many concurrent events for one key.
    async fn burst(&self, key: &str, random: &mut StdRng) -> Result<(), Error> {
        let kind = Kind::ALL[..5].choose(random).unwrap();
        let event = |_| async { kind.lock(&self.router, key, 3 * TTL).await.map(drop) };
        join_all((0..20).map(event)).await.into_iter().collect()
    }

    /// Watches a key until its holder has finished.
    async fn watch(&self, key: &str) -> Result<(), Error> {
        let guard = self.router.try_acquire(key).await?;
        let mut holders = self.router.watch(key);
        holders.next().await.transpose()?;
        drop(guard);
        holders.next().await.transpose().map(drop)
    }

    fn hot_key(&self, mode: &str, kind: Kind) -> String {
        let name = if matches!(kind, Kind::Permit | Kind::TwoPermits) {
            "permits"
        } else {
            "lock"
        };
        self.key(&format!("{mode}/hot/{name}"))
    }

    /// Takes a turn at a key that every application wants all the time.
    async fn contend(&self, mode: &str, kind: Kind) {
        let key = self.hot_key(mode, kind);
        let usage = match kind {
            Kind::Permit => (1, HOT_PERMITS),
            Kind::TwoPermits => (2, HOT_PERMITS),
            Kind::Shared => (1, 100),
            _ => (100, 100),
        };
        let called = Instant::now();
        match kind.lock(&self.router, &key, STARVATION_TIMEOUT).await {
            Ok(held) => {
                let (granted, work) = (Instant::now(), self.work(&key, &held, ms(50)));
                self.ledger.occupy(&key, usage, work).await;
                // tokio leaves a task that is woken just as its worker blocks with that worker.
                if self.index == BLOCKING_APPLICATION && granted.elapsed() >= LONG_WORK {
                    self.ledger.record_stuck_holder(key, granted);
                }
            }
            Err(error) => self.ledger.record_timeout(key, called, error),
        }
    }

    /// Tries to claim a job at the same moment as all other applications.
    async fn run_scheduled_job(self: Arc<Self>, job: u32) {
        let due = self.started + job * JOB_INTERVAL;
        sleep_until(due.into()).await;
        let mode = MODES[usize::from(!job.is_multiple_of(5))];
        let kind = [Kind::Exclusive, Kind::Permit, Kind::Set][job as usize % 3];
        let key = self.key(&format!("{mode}/job/{kind:?}/{job}"));
        let result = kind.lock(&self.router, &key, Duration::ZERO).await;
        // A call that was delayed past the winner's lease is not simultaneous.
        (self.ledger).record_try(&key, result.is_ok() && due.elapsed() < TTL);
        match result {
            Ok(held) => {
                // Within a TTL, no rival may win even if the lease is lost.
                let (claim, work) = (
                    sleep_until((due + TTL).into()),
                    self.work(&key, &held, LONG_WORK),
                );
                tokio::join!(self.ledger.occupy(&key, (1, 1), claim), work);
            }
            Err(error) if error.is_contention() => {}
            Err(error) => (self.ledger).report(Finding::FreeKeyRefused, format!("{error:#}")),
        }
    }
}

/// Returns a key that starts with `prefix` and stays available throughout the round.
pub(super) fn available_key(router: &Router, prefix: &str, dying_node: Option<&str>) -> String {
    let is_available = |key: &String| {
        let route = router.route(key).unwrap();
        route.quorum > 1 || Some(&*route.owner) != dying_node
    };
    let mut keys = (0..1_000).map(|number| format!("{prefix}/{number}"));
    keys.find(is_available).unwrap()
}
