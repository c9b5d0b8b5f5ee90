//! Records the life of a lease, from the request to the release.

mod batch;

use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use redis::aio::MultiplexedConnection;
use ringlock::{Error, Guard, GuardSet, Loss, PermitGuard, Released, Router};
use tokio::time::Instant;

use crate::decisions::{Watched, polled_at};
use crate::history::{Action, CallId, Refusal, Release, Time, any_of};
use crate::log::{Log, now};
use crate::observer;
use crate::process::Reported;
use crate::redis_store::Increment;
use crate::settings::{MAX_TTL, RATE, SEMAPHORE, retains};
use crate::{fenced_store, redis_store};

/// How often a held lease is inspected.
const POLL_INTERVAL: Duration = Duration::from_millis(15);

/// How a lease is used.
#[derive(Clone, Debug)]
pub(crate) struct LeaseUsage {
    /// How long the lease is held.
    pub(crate) hold: Duration,
    /// The number of manual extends during the hold.
    pub(crate) extends: u32,
    /// Whether its holder writes once more at the end of the hold.
    pub(crate) writes_late: bool,
    /// Whether the guard is dropped instead of released.
    pub(crate) is_dropped: bool,
}

/// A lease's expiry, as it was at some time after `after`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen {
    after: Time,
    until: Time,
}

/// The state that a worker's tasks share.
pub(crate) struct Recorder {
    pub(crate) router: Router,
    log: Arc<Log>,
    register: PathBuf,
    data: MultiplexedConnection,
    number: u32,
    asks: AtomicU32,
    /// When the next request may be made.
    next: Mutex<Instant>,
    is_over: Arc<AtomicBool>,
}

impl Recorder {
    pub(crate) fn new(
        reported: &Reported,
        router: Router,
        data: MultiplexedConnection,
        log: Arc<Log>,
        is_over: Arc<AtomicBool>,
    ) -> Self {
        Self {
            router,
            log,
            register: fenced_store::socket(&reported.sockets),
            data,
            number: reported.number,
            asks: AtomicU32::new(1),
            next: Mutex::new(Instant::now()),
            is_over,
        }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Waits until another request may be made.
    pub(crate) async fn turn(&self) {
        let at = {
            let mut next = self.next.lock();
            let at = (*next).max(Instant::now());
            *next = at + Duration::from_secs(1) / RATE;
            at
        };
        tokio::time::sleep_until(at).await;
    }

    /// Records that keys are about to be requested. Returns the first of their consecutive IDs.
    pub(crate) fn asked(&self, keys: &[String], ttl: Duration, wait: Duration) -> CallId {
        let count = self.asks.fetch_add(keys.len() as u32, Ordering::Relaxed);
        let first = any_of(self.number) | CallId::from(count);
        // With keep-alive, a lease may be valid for the whole TTL of its entries.
        let ttl = if retains(self.number) { MAX_TTL } else { ttl };
        for (call_id, key) in (first..).zip(keys) {
            self.log.write(Action::Requested {
                call_id,
                key: key.clone(),
                ttl: ttl.as_nanos() as u64,
                wait: wait.as_nanos() as u64,
            });
        }
        first
    }

    /// Returns the label of a call for `keys`, whose IDs are numbered from `first`. A caller reuses
    /// a retained lease only if the labels match.
    pub(crate) fn label(&self, first: CallId, keys: &[String]) -> String {
        if retains(self.number) {
            format!("{:x}", any_of(self.number))
        } else {
            observer::label(first, keys)
        }
    }

    fn standing(&self, key: &[u8]) -> (String, Vec<String>) {
        let route = self.router.route(key).expect("a key");
        let replicas = route.replicas.iter().map(ToString::to_string).collect();
        (route.view.to_string(), replicas)
    }

    /// Records a grant. `key` determines the ring position; for a permit, it is the semaphore.
    fn granted_to(&self, call_id: CallId, key: &[u8], fence: u64, until: u64) {
        let (view, replicas) = self.standing(key);
        self.log.write(Action::Granted {
            call_id,
            decided_after: polled_at(),
            fence,
            until,
            view,
            replicas,
        });
    }

    /// Records a grant. Must be called in the poll that returned `guard`.
    pub(crate) fn granted(&self, call_id: CallId, guard: &Guard) -> Seen {
        let (fence, until) = (guard.fence().get(), guard.valid_until().as_nanos());
        self.granted_to(call_id, guard.key().as_bytes(), fence, until);
        let after = polled_at();
        Seen { after, until }
    }

    /// Records a loss that had not happened at `pending_at`.
    fn lost(&self, call_id: CallId, loss: Loss, pending_at: Time) {
        self.log.write(Action::Lost {
            call_id,
            decided_after: (loss != Loss::Expired).then_some(pending_at),
        });
    }

    pub(crate) fn refused(&self, call_id: CallId, key: &str, error: &Error) {
        let (view, replicas) = self.standing(key.as_bytes());
        self.log.write(Action::Refused {
            call_id,
            refusal: refusal(error),
            view,
            replicas,
            error: format!("{error:#}"),
        });
    }

    pub(crate) fn write(&self, action: Action) {
        self.log.write(action);
    }

    /// Records that the `count` requests from `first` are the keys of one call, which may need `attempts` in a row.
    pub(crate) fn mark_many(&self, first: CallId, count: usize, attempts: u64) {
        for call_id in (first..).take(count) {
            self.log.write(Action::IsOneOfMany { call_id, attempts });
        }
    }

    pub(crate) fn abandoned(&self, call_id: CallId) {
        self.log.write(Action::Abandoned { call_id });
    }

    pub(crate) fn ended(&self, call_id: CallId) {
        self.log.write(Action::Ended { call_id });
    }

    /// Records a grant, holds the lease, and releases it.
    pub(crate) async fn use_lease(&self, call_id: CallId, guard: Guard, usage: &LeaseUsage) {
        let granted = self.granted(call_id, &guard);
        self.use_granted(call_id, guard, granted, usage).await;
    }

    /// Holds a lease whose grant is recorded, and releases it.
    pub(crate) async fn use_granted(
        &self,
        call_id: CallId,
        guard: Guard,
        granted: Seen,
        usage: &LeaseUsage,
    ) {
        self.hold(call_id, &guard, granted, usage).await;
        self.ended(call_id);
        if usage.is_dropped {
            return drop(guard);
        }
        let how = release(guard.release().await);
        self.log.write(Action::Released { call_id, how });
    }

    /// Writes, holds the lease, and writes again, recording the lease's events.
    pub(crate) async fn hold(
        &self,
        call_id: CallId,
        guard: &Guard,
        granted: Seen,
        usage: &LeaseUsage,
    ) {
        let mut lease_observer = LeaseObserver::new(self, call_id, guard, granted);
        lease_observer.during(self.offer(call_id, guard)).await;
        let mut increment = None;
        if usage.writes_late {
            increment = Some(
                lease_observer
                    .during(Increment::read(self.data.clone(), guard))
                    .await,
            );
        }
        let share = usage.hold / (usage.extends + 1);
        for extends in (0..=usage.extends).rev() {
            lease_observer.during(tokio::time::sleep(share)).await;
            if extends > 0 {
                let extended = lease_observer.during(guard.extend()).await;
                let until = extended.ok().map(|()| guard.valid_until().as_nanos());
                self.log.write(Action::Extended { call_id, until });
            }
        }
        if let Some(increment) = increment {
            lease_observer.during(self.offer(call_id, guard)).await;
            lease_observer
                .during(increment.write(self.data.clone(), guard))
                .await;
        }
    }

    async fn offer(&self, call_id: CallId, guard: &Guard) {
        self.offer_to_register(call_id, guard).await;
        let sent_after = now();
        let is_taken = redis_store::write(self.data.clone(), guard).await;
        self.wrote(call_id, guard, sent_after, is_taken);
    }

    async fn offer_to_register(&self, call_id: CallId, guard: &Guard) {
        let (key, fence) = (guard.key().to_string(), guard.fence().get());
        let believed = !guard.remaining().is_zero();
        // If nothing accepts the write, the run is over.
        let _ = fenced_store::offer(&self.register, call_id, &key, fence, believed).await;
    }

    /// Records a write to Redis, if it had a reply.
    fn wrote(&self, call_id: CallId, guard: &Guard, sent_after: Time, is_taken: Option<bool>) {
        if let Some(is_taken) = is_taken {
            self.log.write(Action::Wrote {
                call_id,
                key: guard.key().to_string(),
                fence: guard.fence().get(),
                sent_after,
                is_taken,
                has_ended: guard.loss().is_some(),
            });
        }
    }

    /// Holds a whole set, and releases it. Its leases count as valid as long as
    /// the set is.
    pub(crate) async fn use_leases(
        &self,
        first: CallId,
        keys: &[String],
        set: GuardSet,
        usage: &LeaseUsage,
    ) {
        let asks = || (first..).zip(keys);
        for ((call_id, _), (key, fence)) in asks().zip(set.fences()) {
            let until = set.valid_until().as_nanos();
            self.granted_to(call_id, key.as_bytes(), fence.get(), until);
        }
        let lost = tokio::time::timeout(usage.hold, Watched::new(set.lost(), polled_at())).await;
        if let Ok(((key, loss), pending_at)) = &lost {
            let of_key = |(_, other): &(CallId, &String)| other.as_bytes() == key.as_bytes();
            let (call_id, _) = asks().find(of_key).expect("a key of the set");
            self.lost(call_id, *loss, *pending_at);
        }
        let ids = Vec::from_iter(asks().map(|(call_id, _)| call_id));
        self.give_back_set(&ids, set, usage).await;
    }

    async fn give_back_set(&self, ids: &[CallId], set: GuardSet, usage: &LeaseUsage) {
        ids.iter().for_each(|&call_id| self.ended(call_id));
        if usage.is_dropped {
            return drop(set);
        }
        let how = release(set.release().await);
        // A set has one result, which does not say which lease it is about.
        if ids.len() == 1 || how == Release::InTime {
            for &call_id in ids {
                self.log.write(Action::Released { call_id, how });
            }
        }
    }

    /// Holds a permit and releases it. The permits' call IDs are numbered from `first`.
    pub(crate) async fn use_permit(&self, first: CallId, permit: PermitGuard, usage: &LeaseUsage) {
        let call_id = first + CallId::from(permit.slot());
        let (fence, until) = (permit.fence().get(), permit.valid_until().as_nanos());
        self.granted_to(call_id, SEMAPHORE.as_bytes(), fence, until);
        let lost = Watched::new(permit.lost(), polled_at());
        if let Ok((loss, pending_at)) = tokio::time::timeout(usage.hold, lost).await {
            self.lost(call_id, loss, pending_at);
        }
        self.ended(call_id);
        if usage.is_dropped {
            return drop(permit);
        }
        let how = release(permit.release().await);
        self.log.write(Action::Released { call_id, how });
    }
}

/// Observes a lease, whatever its holder does at the same time.
struct LeaseObserver<'a> {
    recorder: &'a Recorder,
    call_id: CallId,
    guard: &'a Guard,
    seen: Seen,
    lost: Pin<Box<dyn Future<Output = (Loss, Time)> + Send>>,
    is_lost: bool,
}

impl<'a> LeaseObserver<'a> {
    fn new(recorder: &'a Recorder, call_id: CallId, guard: &'a Guard, granted: Seen) -> Self {
        Self {
            recorder,
            call_id,
            guard,
            seen: granted,
            lost: Box::pin(Watched::new(guard.lost(), granted.after)),
            is_lost: false,
        }
    }

    /// Awaits the future, and records what happens to the lease until then.
    async fn during<F: Future>(&mut self, future: F) -> F::Output {
        let mut future = pin!(future);
        loop {
            let (loss, output) = tokio::select! {
                biased;
                loss = &mut self.lost, if !self.is_lost => (Some(loss), None),
                output = &mut future => (None, Some(output)),
                () = tokio::time::sleep(POLL_INTERVAL) => (None, None),
            };
            self.glance(loss);
            if let Some(output) = output {
                return output;
            }
        }
    }

    fn glance(&mut self, loss: Option<(Loss, Time)>) {
        let call_id = self.call_id;
        // Recorded before the loss, because the lease may have been extended unnoticed.
        let (after, until) = (now(), self.guard.valid_until().as_nanos());
        if until > self.seen.until {
            self.recorder.log.write(Action::Kept {
                call_id,
                decided_after: self.seen.after,
                until,
            });
        }
        let until = until.max(self.seen.until);
        self.seen = Seen { after, until };
        if let Some((loss, pending_at)) = loss {
            self.is_lost = true;
            self.recorder.lost(call_id, loss, pending_at);
        }
    }
}

fn release(result: Result<Released, Error>) -> Release {
    match result {
        Ok(Released::InTime) => Release::InTime,
        Ok(Released::TooLate) => Release::TooLate,
        Ok(Released::Unknown) | Err(_) => Release::Failed,
    }
}

/// The key that an error names.
pub(crate) fn culprit(error: &Error) -> Option<String> {
    match error {
        Error::TimedOut { last, .. } => culprit(last),
        Error::Contended { key, .. }
        | Error::NoQuorum { key, .. }
        | Error::Unconfirmed { key, .. }
        | Error::TooSlow { key, .. }
        | Error::Lost { key, .. } => Some(key.to_string()),
        _ => None,
    }
}

fn refusal(error: &Error) -> Refusal {
    match error {
        Error::TimedOut { last, .. } => refusal(last),
        Error::Contended { .. } => Refusal::Contended,
        Error::NoQuorum { .. } | Error::Unconfirmed { .. } => Refusal::NoQuorum,
        Error::TooSlow { .. } => Refusal::TooSlow,
        _ => Refusal::Other,
    }
}
