//! One task of a worker: its random requests.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{SliceRandom, index};
use ringlock::{Acquire, Error, Guard, PermitGuard};
use tokio::task::JoinSet;

use crate::documents;
use crate::history::CallId;
use crate::observer;
use crate::recorder::{LeaseUsage, Recorder, culprit};
use crate::settings::{HOT_KEYS, KEYS, MAX_TTL, PERMITS, SEMAPHORE, key, permit};

/// The shortest TTL.
const MIN_TTL: u64 = 300;

/// The number of keys in a multi-key call, limited by the size of a label.
const MANY: usize = 4;

pub(crate) struct LeaseHandle {
    recorder: Arc<Recorder>,
    random: StdRng,
}

impl LeaseHandle {
    pub(crate) fn new(recorder: Arc<Recorder>, random: StdRng) -> Self {
        Self { recorder, random }
    }

    pub(crate) async fn run(mut self) {
        while !self.recorder.is_over() {
            self.recorder.turn().await;
            self.once().await;
        }
    }

    async fn once(&mut self) {
        let ttl = self.millis(MIN_TTL..MAX_TTL.as_millis() as u64 + 1);
        let most = if self.random.random_bool(0.3) {
            4_000
        } else {
            400
        };
        let wait = self.millis(0..most);
        let key = self.key();
        let mut usage = self.brief();
        let acquire = self.recorder.router.acquire(&key).ttl(ttl).wait(wait);
        match self.random.random_range(0..100) {
            0..8 => self.permit(ttl, wait, usage).await,
            8..16 => {
                let recorder = Arc::clone(&self.recorder);
                documents::visit(&recorder, &mut self.random, ttl, wait, usage.hold).await;
            }
            16..33 => self.take(&key, ttl, wait, acquire, usage).await,
            33..36 => self.many_awaited(ttl, wait, usage).await,
            36..42 => self.some(ttl, usage).await,
            42..52 => {
                let acquire = self.recorder.router.try_acquire(&key).ttl(ttl);
                self.take(&key, ttl, Duration::ZERO, acquire, usage).await;
            }
            52..62 => {
                usage.hold = ttl.mul_f64(self.random.random_range(0.5..2.5));
                usage.writes_late = true;
                self.take(&key, ttl, wait, acquire.keep_alive(), usage)
                    .await;
            }
            62..68 => {
                usage.extends = self.random.random_range(1..4);
                usage.hold = ttl.mul_f64(self.random.random_range(0.3..1.5));
                self.take(&key, ttl, wait, acquire, usage).await;
            }
            68..78 => self.abandon(&key, ttl, wait, acquire, usage).await,
            78..84 => self.with(&key, ttl, wait, acquire, usage).await,
            84..88 => self.many(ttl, wait, usage).await,
            88..92 => self.all(ttl, wait, usage).await,
            92..95 => {
                usage.hold = ttl.mul_f64(1.5);
                let limit = ttl.mul_f64(self.random.random_range(0.3..1.2));
                let acquire = acquire.keep_alive().max_hold(limit);
                self.take(&key, ttl, wait, acquire, usage).await;
            }
            // The holder sleeps past its lease, and writes then.
            _ => {
                let ttl = self.millis(MIN_TTL..800);
                usage.hold = ttl.mul_f64(self.random.random_range(1.0..3.0));
                usage.writes_late = true;
                self.take(&key, ttl, wait, acquire.ttl(ttl), usage).await;
            }
        }
    }

    fn millis(&mut self, range: std::ops::Range<u64>) -> Duration {
        Duration::from_millis(self.random.random_range(range))
    }

    fn key(&mut self) -> String {
        let keys = if self.random.random_bool(0.4) {
            HOT_KEYS
        } else {
            KEYS
        };
        key(self.random.random_range(0..keys))
    }

    /// Distinct keys, in the order of a set.
    fn keys(&mut self) -> Vec<String> {
        let many = self.random.random_range(1..=MANY);
        let mut keys: Vec<_> = index::sample(&mut self.random, KEYS, many)
            .into_iter()
            .map(key)
            .collect();
        keys.sort();
        keys
    }

    fn brief(&mut self) -> LeaseUsage {
        let most = if self.random.random_bool(0.9) {
            20
        } else {
            250
        };
        LeaseUsage {
            hold: self.millis(0..most),
            extends: 0,
            writes_late: self.random.random_bool(0.2),
            is_dropped: self.random.random_bool(0.25),
        }
    }

    async fn take(
        &self,
        key: &str,
        ttl: Duration,
        wait: Duration,
        acquire: Acquire,
        usage: LeaseUsage,
    ) {
        let call_id = self.recorder.asked(&[key.into()], ttl, wait);
        let label = self.recorder.label(call_id, &[key.into()]);
        match acquire.label(&label).await {
            Ok(guard) => self.recorder.use_lease(call_id, guard, &usage).await,
            Err(error) => self.recorder.refused(call_id, key, &error),
        }
    }

    /// Drops the future at a random point: after some time, or after some
    /// polls.
    async fn abandon(
        &mut self,
        key: &str,
        ttl: Duration,
        wait: Duration,
        acquire: Acquire,
        usage: LeaseUsage,
    ) {
        let limit = self.millis(0..60);
        let mut polls = match self.random.random_range(0..12) {
            few @ 1..6 => few,
            _ => u32::MAX,
        };
        let call_id = self.recorder.asked(&[key.into()], ttl, wait);
        let acquired = {
            let acquire = acquire.label(&self.recorder.label(call_id, &[key.into()]));
            let mut acquire = pin!(acquire.into_future());
            let polled = poll_fn(|context| {
                if polls == 0 {
                    return Poll::Ready(None);
                }
                polls -= 1;
                acquire.as_mut().poll(context).map(Some)
            });
            tokio::time::timeout(limit, polled).await.ok().flatten()
        };
        match acquired {
            Some(Ok(guard)) => self.recorder.use_lease(call_id, guard, &usage).await,
            Some(Err(error)) => self.recorder.refused(call_id, key, &error),
            None => self.recorder.abandoned(call_id),
        }
    }

    async fn with(
        &self,
        key: &str,
        ttl: Duration,
        wait: Duration,
        acquire: Acquire,
        usage: LeaseUsage,
    ) {
        let recorder = &self.recorder;
        let call_id = recorder.asked(&[key.into()], ttl, wait);
        let mut has_run = false;
        let acquire = acquire.label(&recorder.label(call_id, &[key.into()]));
        let result = acquire
            .with(async |guard| {
                has_run = true;
                let granted = recorder.granted(call_id, guard);
                recorder.hold(call_id, guard, granted, &usage).await;
                recorder.ended(call_id);
            })
            .await;
        if let (Err(error), false) = (result, has_run) {
            recorder.refused(call_id, key, &error.into());
        }
    }

    /// Locks several keys independently.
    async fn many(&mut self, ttl: Duration, wait: Duration, usage: LeaseUsage) {
        let keys = self.keys();
        let recorder = &self.recorder;
        let first = recorder.asked(&keys, ttl, wait);
        recorder.mark_many(first, keys.len(), 1);
        let acquire = recorder
            .router
            .acquire_many(keys.clone())
            .ttl(ttl)
            .wait(wait);
        let mut outcomes = acquire.label(&recorder.label(first, &keys)).outcomes();
        let mut lease_tasks = JoinSet::new();
        while let Some((key, result)) = outcomes.next().await {
            let call_id = call_id_of(first, &keys, &key);
            match result {
                Ok(guard) => {
                    let granted = recorder.granted(call_id, &guard);
                    let (recorder, usage) = (Arc::clone(recorder), usage.clone());
                    lease_tasks.spawn(async move {
                        recorder.use_granted(call_id, guard, granted, &usage).await;
                    });
                }
                Err(error) => recorder.refused(call_id, &key, &error),
            }
        }
        lease_tasks.join_all().await;
    }

    /// Locks several keys independently, and gets all results at once.
    async fn many_awaited(&mut self, ttl: Duration, wait: Duration, usage: LeaseUsage) {
        let mut keys = self.keys();
        keys.shuffle(&mut self.random);
        let recorder = &self.recorder;
        let first = recorder.asked(&keys, ttl, wait);
        recorder.mark_many(first, keys.len(), 1);
        // Without renewals, the first leases could end while the call waits for the last key.
        let acquire = recorder.router.acquire_many(keys.clone()).keep_alive();
        let acquire = acquire.ttl(ttl).wait(wait);
        let results = acquire.label(&recorder.label(first, &keys)).await;
        assert!(results.iter().map(|(key, _)| key).eq(&keys), "{results:?}");
        let (mut grants, mut guards) = (Vec::new(), Vec::new());
        for (call_id, (key, result)) in (first..).zip(results) {
            match result {
                Ok(guard) => {
                    grants.push((call_id, recorder.granted(call_id, &guard)));
                    guards.push(guard);
                }
                Err(error) => recorder.refused(call_id, &key, &error),
            }
        }
        recorder.use_apart(grants, guards, usage).await;
    }

    /// Locks the free keys of a list, with or without a limit.
    async fn some(&mut self, mut ttl: Duration, mut usage: LeaseUsage) {
        // The holder sleeps past its leases, so that its batch is late for some keys and not for others.
        if self.random.random_bool(0.15) {
            ttl = self.millis(MIN_TTL..500);
            usage.hold = ttl.mul_f64(self.random.random_range(1.0..2.0));
            usage.writes_late = true;
        }
        let mut keys = self.keys();
        keys.shuffle(&mut self.random);
        let (recorder, mut limit) = (&self.recorder, keys.len());
        let mut acquire = recorder.router.try_acquire_some(&keys).ttl(ttl);
        if self.random.random_bool(0.5) {
            limit = self.random.random_range(1..=keys.len());
            acquire = acquire.limit(limit);
        }
        let first = recorder.asked(&keys, ttl, Duration::ZERO);
        // Each attempt after the first replaces a key that was not granted.
        recorder.mark_many(first, keys.len(), (1 + keys.len() - limit) as u64);
        let set = match acquire.label(&recorder.label(first, &keys)).await {
            Ok(set) => set,
            // Contention means that every key was busy.
            Err(error) if error.is_contention() => {
                let asks = (first..).zip(&keys);
                return asks.for_each(|(call_id, key)| recorder.refused(call_id, key, &error));
            }
            Err(error) => return self.refuse_culprit(first, &keys, &error),
        };
        let grant = |guard: &Guard| {
            let call_id = call_id_of(first, &keys, &guard.key().to_string());
            (call_id, recorder.granted(call_id, guard))
        };
        let grants = set.iter().map(grant).collect();
        assert!(set.len() <= limit, "{set:?} exceeds the limit {limit}");
        for (call_id, key) in (first..).zip(&keys) {
            let skipped = set.skipped().iter().find(|it| it.0.to_string() == *key);
            match (set.get(key), skipped) {
                (Some(_), None) => {}
                (None, Some((_, error))) => recorder.refused(call_id, key, error),
                // Only a call that has reached its limit may leave a key out.
                (None, None) if set.len() == limit => recorder.abandoned(call_id),
                both => panic!("{key} must be either locked or skipped: {both:?}"),
            }
        }
        if self.random.random_bool(0.3) {
            recorder.use_apart(grants, set, usage).await;
        } else {
            recorder.use_together(&grants, set, &usage).await;
        }
    }

    /// Acquires a permit of the semaphore. Records one request per permit, of which one is granted.
    async fn permit(&self, ttl: Duration, wait: Duration, usage: LeaseUsage) {
        let recorder = &self.recorder;
        let names: Vec<String> = (0..PERMITS).map(permit).collect();
        let first = recorder.asked(&names, ttl, wait);
        let acquire = recorder.router.permits(SEMAPHORE).acquire();
        let acquire = acquire.ttl(ttl).wait(wait);
        let permit = acquire.label(&observer::label(first, &names)).await.ok();
        let slot = permit.as_ref().map(PermitGuard::slot);
        let others = (0..PERMITS).filter(|&number| Some(number) != slot);
        others.for_each(|number| recorder.abandoned(first + CallId::from(number)));
        if let Some(permit) = permit {
            recorder.use_permit(first, permit, &usage).await;
        }
    }

    /// Locks several keys, all or nothing.
    async fn all(&mut self, ttl: Duration, wait: Duration, mut usage: LeaseUsage) {
        // Such a call holds keys while it waits for others.
        let ttl = ttl.max(Duration::from_millis(1_000));
        usage.hold = usage.hold.min(Duration::from_millis(50));
        let keys = self.keys();
        let recorder = &self.recorder;
        let first = recorder.asked(&keys, ttl, wait);
        let acquire = recorder.router.acquire_all(&keys).ttl(ttl).wait(wait);
        match acquire.label(&recorder.label(first, &keys)).await {
            Ok(set) => recorder.use_leases(first, &keys, set, &usage).await,
            Err(error) => self.refuse_culprit(first, &keys, &error),
        }
    }

    /// Records the failure of a call for `keys`. The error concerns one key; the other requests are abandoned.
    fn refuse_culprit(&self, first: CallId, keys: &[String], error: &Error) {
        let culprit = culprit(error);
        for (call_id, key) in (first..).zip(keys) {
            if culprit.as_ref() == Some(key) {
                self.recorder.refused(call_id, key, error);
            } else {
                self.recorder.abandoned(call_id);
            }
        }
    }
}

fn call_id_of(first: CallId, keys: &[String], key: &str) -> CallId {
    let index = keys.iter().position(|one| one == key);
    first + index.expect("a key of the call") as CallId
}
