//! The settings of an acquire, before any node is contacted.

pub(crate) mod acquiring;
mod call;
mod candidate;
pub(crate) mod election;
pub(crate) mod failure;
pub(crate) mod inspect;
mod limiter;
pub(crate) mod many;
pub(crate) mod permits;
mod restart;
pub(crate) mod retry;
pub(crate) mod settings;
mod shared;
mod waiting;
pub(crate) mod watch;
mod wrapper;

use std::pin::pin;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

pub use crate::acquire::acquiring::Acquiring;
use crate::acquire::limiter::AttemptLimiter;
use crate::acquire::retry::{Limits, RetryPolicy};
use crate::clock;
use crate::config::MIN_HOLD;
use crate::error::{Error, Loss};
use crate::lease::cancel::{OnLoss, unless_lost};
use crate::lease::guard::{Granted, Guard};
use crate::lease::leases::Leases;
use crate::lease::scoped::{Fallible, WithError, flatten, flatten_fallible};
use crate::proto::lease::{HandedOver, IntoKey, Key, MAX_LABEL_BYTES, MAX_NOTE_BYTES, Token, Ttl};
use crate::proto::lease_record::reserve::Reserve;
use crate::proto::time::Instant;
use crate::telemetry::class::Class;
use crate::telemetry::events;

/// A builder for an acquire. Change any settings, then await it.
///
/// ```
/// # use std::time::Duration;
/// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
/// # let router = ringlock::Router::in_memory(5).await?;
/// let guard = router
///     .acquire("orders/42")
///     .ttl(Duration::from_secs(10))
///     .wait(Duration::from_secs(2))
///     .keep_alive()
///     .await?;
/// # drop(guard); Ok(()) }
/// ```
///
/// If an API requires a `Future`, call [`into_future`](IntoFuture::into_future). The result borrows
/// nothing and can be spawned.
///
/// ```
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let router = ringlock::Router::in_memory(5).await?;
/// use futures_util::future::join_all;
///
/// let spawned = tokio::spawn(router.acquire("report").into_future());
/// let (orders, stock) = tokio::try_join!(
///     router.acquire("orders/42").into_future(),
///     router.acquire("stock/7").into_future(),
/// )?;
/// let guards = join_all(["a", "b"].map(|key| router.acquire(key).into_future())).await;
/// # let _ = (spawned.await??, orders, stock, guards); Ok(()) }
/// ```
///
/// Two callers that each join several acquires can deadlock until they time out. To lock several
/// keys together, use [`Router::acquire_all`](crate::Router::acquire_all).
///
/// # Errors
/// [`Error::TimedOut`] when the wait or the attempts are used up; it contains the last attempt's
/// error. [`Router::try_acquire`](crate::Router::try_acquire) returns that error directly.
/// Permanent errors are returned at once. A caller that times out behind another caller of this
/// process gets that caller's last error.
///
/// # Cancel safety
/// Dropping it at any point leaves nothing locked: entries that it may have created
/// are released, also on nodes that have not answered.
#[must_use = "an acquire does nothing until it is awaited"]
#[derive(Clone, Debug)]
pub struct Acquire {
    pub(crate) leases: Arc<Leases>,
    /// Boxed to keep the future small: there may be very many waiters.
    pub(crate) key: Result<Key, Box<Error>>,
    pub(crate) ttl: Option<Duration>,
    pub(crate) retry: RetryPolicy,
    /// `Some` if keep-alive was requested; see [`Self::renewal`].
    keep_alive: Option<Option<Duration>>,
    on_loss: OnLoss,
    /// Boxed, because few calls have any: an acquire is moved several times.
    rare: Option<Box<RareSettings>>,
}

/// Settings that most calls leave at their defaults.
#[derive(Clone, Debug)]
struct RareSettings {
    max_hold: Option<Duration>,
    /// `None`: as configured for the key.
    retain: Option<Duration>,
    /// `None`: the router's default.
    label: Option<Option<Arc<str>>>,
    note: Option<Arc<str>>,
    /// The token of the lease to adopt.
    previous_token: Option<Token>,
    /// The minimum hold time, counted from the grant. `grace` counts from the lease's expiry.
    at_least: Duration,
    grace: Duration,
    stop_time: Duration,
    /// When the wait started, if that was before this key's turn or before the router connected.
    started: Option<Instant>,
    /// How long after the start of its `acquire_many` this key's turn came.
    start_delay: Duration,
    /// Set for the keys of `acquire_many`.
    attempt_limiter: Option<Arc<AttemptLimiter>>,
    class: Class,
    is_shared: bool,
    is_second_try: bool,
    is_election: bool,
}

static DEFAULT_RARE_SETTINGS: RareSettings = RareSettings::DEFAULTS;

impl RareSettings {
    const DEFAULTS: Self = Self {
        max_hold: None,
        retain: None,
        label: None,
        note: None,
        previous_token: None,
        at_least: Duration::ZERO,
        grace: Duration::ZERO,
        stop_time: Duration::ZERO,
        started: None,
        start_delay: Duration::ZERO,
        attempt_limiter: None,
        class: Class::NONE,
        is_shared: false,
        is_second_try: false,
        is_election: false,
    };

    /// Returns true if the key may stay locked after the lease ends (R5).
    fn has_reserve(&self) -> bool {
        !self.at_least.is_zero() || !self.grace.is_zero() || !self.stop_time.is_zero()
    }

    fn reserve(&self) -> Reserve {
        Reserve::new(self.at_least, self.grace).with_stop_time(self.stop_time)
    }
}

impl Acquire {
    pub(crate) fn new(leases: Arc<Leases>, key: impl IntoKey, is_single: bool) -> Self {
        let retry = RetryPolicy {
            wait: (!is_single).then_some(leases.defaults.wait),
            attempts: is_single.then_some(1),
            retry_delay: None,
            is_single,
        };
        let key = leases
            .check_key(key)
            .map_err(|error| Box::new(error.into()));
        Self {
            leases,
            key,
            ttl: None,
            retry,
            keep_alive: None,
            on_loss: OnLoss::Finish,
            rare: None,
        }
    }

    /// Creates a call that adopts the lease serialized in `text`.
    pub(crate) fn adopt(leases: Arc<Leases>, text: &str) -> Self {
        let lease = text.parse::<HandedOver>();
        let mut acquire = Self::new(leases, "", true);
        match lease {
            Ok(HandedOver { key, token }) => {
                acquire.key = Ok(key);
                acquire.rare_mut().previous_token = Some(token);
            }
            Err(error) => acquire.key = Err(Box::new(error.into())),
        }
        acquire
    }

    fn rare(&self) -> &RareSettings {
        self.rare.as_deref().unwrap_or(&DEFAULT_RARE_SETTINGS)
    }

    fn rare_mut(&mut self) -> &mut RareSettings {
        self.rare
            .get_or_insert_with(|| Box::new(RareSettings::DEFAULTS))
    }

    /// Waits until a lazy router has connected. The time counts toward the call's wait.
    async fn await_connect(&mut self, first_key: Option<Key>) -> Result<(), Error> {
        let started = self.rare().started.unwrap_or_else(clock::now);
        let node_timeout = self.leases.nodes().node_timeout(self.leases.defaults.ttl);
        let deadline = self.retry.deadline(started, node_timeout);
        self.rare_mut().started = self.retry.wait.and(deadline).map(|_| started);
        let limits = Limits {
            ttl: self.leases.defaults.ttl,
            started,
            deadline,
            is_single: self.retry.is_single,
            is_hasty: false,
            is_of_group: false,
            is_of_set: self.rare().attempt_limiter.is_some(),
        };
        let mut connected = self.leases.connected(deadline).await;
        if let Err(Error::NotReady { key, .. }) = &mut connected {
            *key = first_key;
        }
        connected.map_err(|error| limits.give_up(1, error))
    }

    /// Validates the settings, and returns the limits of the call.
    fn limits(&self) -> Result<Limits, Error> {
        let rare = self.rare();
        let started = rare.started.unwrap_or_else(clock::now);
        let (ttl, node_timeout) = self.leases.membership.read(|nodes| {
            let longest = nodes.view.max_ttl();
            // The cluster's longest ttl may be shorter now than when the router was
            // configured.
            let ttl = match self.ttl {
                Some(own) => Ttl::new(own, longest)?,
                None => self.leases.defaults.ttl.at_most(longest),
            };
            if rare.has_reserve() {
                let max_hold = rare.max_hold.unwrap_or(self.leases.defaults.max_hold);
                let renewable = self.renewal().map_or(Duration::ZERO, |_| max_hold);
                rare.reserve().check(ttl, longest, renewable)?;
            }
            Ok::<_, Error>((ttl, nodes.node_timeout(ttl)))
        })?;
        if let Some(max_hold) = rare.max_hold.filter(|&max_hold| max_hold < MIN_HOLD) {
            return Err(Error::MaxHold { max_hold });
        }
        Ok(Limits {
            ttl,
            started,
            deadline: self.retry.deadline(started, node_timeout),
            is_single: self.retry.is_single,
            is_hasty: false,
            is_of_group: false,
            is_of_set: self.rare().attempt_limiter.is_some(),
        })
    }

    /// Creates the guard of a granted lease.
    fn guard(&self, won: Granted) -> Guard {
        Guard::new(won, Arc::clone(&self.leases))
    }

    /// Creates the settings for a multi-key call. The key is set later.
    pub(crate) fn for_many_keys(leases: Arc<Leases>) -> Self {
        Self::new(leases, "", false)
    }

    /// Creates an acquire of `key` with these settings. Each attempt takes a permit of `pace`. A
    /// wait counts from `started`, but an attempt limit applies to each key separately.
    pub(crate) fn one(&self, key: Key, started: Instant, pace: &Arc<AttemptLimiter>) -> Self {
        let mut one = self.clone();
        one.key = Ok(key);
        let rare = one.rare_mut();
        rare.started = self.retry.wait.map(|_| started);
        rare.start_delay = clock::now().saturating_since(started);
        rare.attempt_limiter = Some(Arc::clone(pace));
        one
    }

    /// Sets how long the lease lasts unless it is extended. Defaults to `router.ttl`.
    ///
    /// A guard with its own TTL expires after that time, unless you add
    /// [`keep_alive`](Self::keep_alive). Every other guard is renewed while it exists, and so is the
    /// lease of a [`scope`](Self::scope). Long work therefore needs no long TTL. The limit is the
    /// cluster's `max_ttl`, by default 30 s.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Sets the maximum time to keep trying. Defaults to `router.wait`. [`Duration::ZERO`] makes a
    /// single attempt, like [`Router::try_acquire`](crate::Router::try_acquire), but wraps its error
    /// in [`Error::TimedOut`]. The first attempt gets 50 ms for its replies, even if the wait is
    /// shorter. With a slow server, a call can return up to 50 ms after its wait.
    ///
    /// Routers are [served in order](crate::guide::locking#waiting-and-fairness), within these
    /// limits:
    /// - A waiter that is paused or dead is skipped after about 0.1 s, and at most a few seconds.
    ///   If it dies together with the holder, the next one can be 5 s late.
    /// - After a broken connection or a restart, waiters rejoin the queue within 5 s, in a new
    ///   order. They notice a newly granted permission within a minute.
    /// - A router can take a key several times in a row: for about 100 ms, and at most
    ///   `max_local_handoffs` times. One whose callers arrive faster than it is served can take
    ///   most turns.
    /// - If a router waits for more than 65,536 keys on one server, the further calls poll.
    /// - If a call's future is not polled when its turn comes, as in a stream with a slow loop
    ///   body, other calls go first after 0.1 s. They wait for it once it has missed two turns, or sooner if its wait is short.
    ///   A call that a spawned task awaits directly has 1 s, because its runtime may be busy.
    ///
    /// Passing a key to another process takes about two round trips, and in a Redis Cluster one
    /// `PUBLISH` over the cluster bus.
    pub fn wait(mut self, wait: Duration) -> Self {
        if self.retry.is_single {
            self.retry.attempts = None;
        }
        self.retry.is_single = false;
        self.retry.wait = Some(wait);
        self
    }

    /// Sets the maximum number of attempts. Zero counts as one. As in textbook Redlock, this
    /// replaces the deadline and the wait for a notification, and the call does not join the FIFO
    /// queue of waiting processes. Each pause is a random fraction of a limit that doubles from 8
    /// to 256 ms, unless [`retry_delay`](Self::retry_delay) sets it.
    ///
    /// Behind another caller of this router, the call waits for as long as its attempts could take: about
    /// 1.3 s each at the default settings. For a precise limit, use [`wait`](Self::wait).
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.retry.attempts = Some(attempts.max(1));
        self.retry.is_single = false;
        self.retry.wait = None;
        self
    }

    /// Polls instead of waiting for a notification in the FIFO queue of waiting processes. Each
    /// pause between attempts is a random fraction of `delay`, and at least 1 ms. A `delay` below 5
    /// ms counts as 5 ms.
    pub fn retry_delay(mut self, delay: Duration) -> Self {
        self.retry.retry_delay = Some(delay);
        self
    }

    /// Renews a guard that has its own [`ttl`](Self::ttl) until it is dropped, like any other guard.
    ///
    /// A lease is renewed a third of its TTL after each extend. The first renewal may come after half
    /// of that time, so that leases taken together are not all renewed together.
    pub fn keep_alive(mut self) -> Self {
        self.keep_alive = Some(None);
        self
    }

    /// Like [`keep_alive`](Self::keep_alive), but extends the lease every `interval`. An interval
    /// of half the TTL or more counts as a third of the TTL. The minimum is 1 ms.
    pub fn keep_alive_every(mut self, interval: Duration) -> Self {
        self.keep_alive = Some(Some(interval));
        self
    }

    /// Returns `Some` if the lease is renewed; the inner value is the interval, if one was set.
    fn renewal(&self) -> Option<Option<Duration>> {
        self.keep_alive.or(self.ttl.is_none().then_some(None))
    }

    /// Turns keep-alive on, with the interval that was set, if any.
    pub(crate) fn kept_alive(mut self) -> Self {
        self.keep_alive = self.keep_alive.or(Some(None));
        self
    }

    /// Makes [`with`](Self::with) drop its work before another holder can get the key.
    fn stopping_on_loss(mut self) -> Self {
        self.on_loss = self.on_loss.max(OnLoss::Stop);
        self
    }

    /// Sets how long the lease may be renewed, counted from the successful attempt. Defaults to
    /// `router.max_hold`, which by default is unlimited, so a holder that hangs or deadlocks keeps its
    /// lock. Less than 10 ms is rejected with [`Error::MaxHold`].
    ///
    /// The lease then ends with [`Loss::MaxHold`](crate::Loss::MaxHold), and a [`scope`](Self::scope)
    /// stops its work. The key stays locked until the work has stopped or the guard is dropped, but
    /// no longer than after a crash.
    pub fn max_hold(mut self, limit: Duration) -> Self {
        self.rare_mut().max_hold = Some(limit);
        self
    }

    /// Sets how long the process may retain the lease for its next caller. Zero disables retention.
    /// Defaults to `router.retain`, and is capped at the cluster's `max_ttl` minus the TTL. See the
    /// guide's section on [retained leases](crate::guide::performance#retained-leases).
    ///
    /// A router retains at most 65,536 leases, and never retains a lease that has been renewed.
    pub fn retain(mut self, time: Duration) -> Self {
        self.rare_mut().retain = Some(time);
        self
    }

    /// Sets the label that other clients see for this holder, instead of `host:pid`. The label is
    /// truncated to 64 bytes and must not contain secrets.
    pub fn label(mut self, label: &str) -> Self {
        self.rare_mut().label = Some(clean_label(label));
        self
    }

    /// Stores a note with the lock that says why it is held, such as `job 17 on host x`. Other
    /// clients see the note beside the holder's label, in [`Error::Contended`] and
    /// `ringlock locks`. The note is truncated to 512 bytes, and control characters become spaces.
    /// It must not contain secrets.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(5).await?;
    /// let guard = router.acquire("reports/daily").note("job 17").await?;
    /// # drop(guard); Ok(()) }
    /// ```
    ///
    /// A lease that the process [retains](Self::retain) goes to callers with the same
    /// note only.
    pub fn note(mut self, note: &str) -> Self {
        self.rare_mut().note = clean_note(note);
        self
    }

    /// Counts the call and its lease under the metric label `class`, such as `"partition"`. Use it to keep
    /// long-lived leases apart from short ones: see [monitoring](crate::guide::operations#monitoring).
    ///
    /// A process has at most 30 classes, and counts further ones as `other`. The name is truncated to 64 bytes.
    /// Without the `metrics` feature, this does nothing.
    pub fn class(mut self, class: &str) -> Self {
        let name = &class[..class.floor_char_boundary(MAX_LABEL_BYTES)];
        self.rare_mut().class = Class::named(name).unwrap_or_else(|| {
            events::too_many_classes(name);
            Class::OTHER
        });
        self
    }

    /// Sets a minimum hold time: the key stays locked this long after the grant, even if the lease
    /// is released or expires earlier. Use it for a job that is scheduled on several hosts, where
    /// the first host may finish before the last one starts.
    ///
    /// After an earlier release the servers free the key at that time, even if the process has exited. They keep an entry for
    /// at most `max_ttl`, so the lease of a longer time is renewed until the rest fits. [`release`](Guard::release) and
    /// [`scope`](Self::scope) return only then. After a drop that happens in the background, and a shutdown treats the
    /// lease as held. Such a time is refused with [`Error::Ttl`] if the lease would not be renewed for that long.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(5).await?;
    /// # async fn clean_up() {}
    /// let nightly = router.try_acquire("jobs/nightly").at_least(Duration::from_secs(20));
    /// if let Ok(lease) = nightly.await {
    ///     clean_up().await;
    ///     drop(lease);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn at_least(mut self, time: Duration) -> Self {
        self.rare_mut().at_least = time;
        self
    }

    /// Sets a grace period in which nobody else gets the key after the lease expires, reaches
    /// `max_hold` or loses its process. A release, including a forced one, still frees the key at
    /// once. A [`scope`](Self::scope) gives its work this much more time to stop.
    ///
    /// It also helps resources that cannot check fencing tokens: with
    /// [`cancel_on_loss`](Self::cancel_on_loss), the former holder's in-flight writes get this long
    /// to arrive.
    ///
    /// The entries last for the TTL plus the grace period. A sum above the cluster's `max_ttl` is
    /// rejected with [`Error::Ttl`], and an extend to a longer TTL is capped to fit.
    pub fn grace(mut self, time: Duration) -> Self {
        self.rare_mut().grace = time;
        self
    }

    /// Like [`grace`](Self::grace), but the period ends when the guard is dropped, and is capped to fit
    /// `max_ttl`. For `ringlock exec`.
    #[doc(hidden)]
    pub fn stop_time(mut self, time: Duration) -> Self {
        self.rare_mut().stop_time = time;
        self
    }

    /// Makes [`scope`](Self::scope) drop its work as soon as the lease is lost, without the usual
    /// time to stop. So does [`run`](Self::run), and [`with`](Self::with) returns
    /// [`WithError::Canceled`]. Awaiting the builder itself gives a guard, and ignores this setting.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(1).await?;
    /// # async fn export() -> ringlock::Result<()> { Ok(()) }
    /// router.acquire("export").cancel_on_loss().scope(async |_| export().await).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// [`Router::scope`](crate::Router::scope) says what dropping the work does, and what it does not.
    #[doc(alias("abort", "stop_on_loss"))]
    pub fn cancel_on_loss(mut self) -> Self {
        self.on_loss = OnLoss::Cancel;
        self
    }

    /// Acquires the lock with these settings, runs `work` while renewing the lease, and releases
    /// the lock. See [`Router::scope`](crate::Router::scope).
    ///
    /// # Errors
    /// Like [`Router::scope`](crate::Router::scope).
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and releases what was acquired.
    pub async fn scope<T, E: From<Error>>(
        self,
        work: impl AsyncFnOnce(&Guard) -> Result<T, E>,
    ) -> Result<T, E> {
        flatten(self.stopping_on_loss().with(work).await)
    }

    /// Runs `work` under the lease, keeps the lease alive, and releases it
    /// afterwards, so that the lease cannot leak.
    ///
    /// Unlike [`scope`](Self::scope), this lets `work` run to its end after the lease is lost, and so
    /// beside the next holder. It can watch [`Guard::lost`] itself, and its fence protects what it writes.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(5).await?;
    /// let doubled = router.acquire("sum").with(async |lease| lease.fence().get() * 2).await?;
    /// # let _ = doubled; Ok(()) }
    /// ```
    ///
    /// `work` can also be a function, or a plain closure that returns a future. Such a closure must
    /// annotate its parameter's type, and its future cannot borrow the guard, so copy the values
    /// that it needs first.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(5).await?;
    /// # async fn write(_: ringlock::Fence) {}
    /// let plain = router.acquire("sum").with(|lease: &ringlock::Guard| {
    ///     let fence = lease.fence();
    ///     async move { write(fence).await }
    /// });
    /// plain.await?;
    ///
    /// async fn count(lease: &ringlock::Guard) -> u64 {
    ///     lease.fence().get()
    /// }
    /// router.acquire("sum").with(count).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`WithError::NotRun`]: the errors of the acquire; `work` has not run.
    /// [`WithError::Lost`], with the output of `work`: it ran to its end, but the
    /// lease was over before that, by the local clock or by the nodes' entries. `?`
    /// converts either into an [`Error`] or a boxed error.
    ///
    /// # Cancel safety
    /// Dropping it drops `work` and releases the lease.
    pub async fn with<T>(mut self, work: impl AsyncFnOnce(&Guard) -> T) -> Result<T, WithError<T>> {
        self = self.kept_alive();
        let on_loss = self.on_loss;
        let guard = self.await.map_err(WithError::NotRun)?;
        let output = unless_lost(slice::from_ref(&guard), on_loss, pin!(work(&guard))).await;
        let key = guard.key().clone();
        // If the nodes do not reply, the local clock decides and the scheduler retries the release.
        let ended = guard.release_with_loss().await;
        let loss = ended.map_or(Some(Loss::Forked), |(_, loss)| loss);
        WithError::from_work(output, loss.map(|reason| (key, reason)))
    }

    /// Like [`with`](Self::with), for work that can fail; see
    /// [`Router::run`](crate::Router::run).
    ///
    /// # Errors
    /// Like [`Router::run`](crate::Router::run).
    ///
    /// # Cancel safety
    /// Like [`with`](Self::with).
    pub async fn run<T>(self, work: impl AsyncFnOnce(&Guard) -> Fallible<T>) -> Result<T, Error> {
        flatten_fallible(self.stopping_on_loss().with(work).await)
    }
}

impl IntoFuture for Acquire {
    type Output = Result<Guard, Error>;
    type IntoFuture = Acquiring<Guard>;

    fn into_future(self) -> Acquiring<Guard> {
        let span = self.key.as_ref().ok().and_then(|key| {
            let replicas = || self.leases.nodes().view.replicas(key);
            events::acquire(1, Some((key, &replicas)))
        });
        wrapper::start(self, span, |guard: &Guard| Some(guard.fence()))
    }
}

/// Strips control characters from a label and truncates it. Returns `None` if nothing is left.
pub(crate) fn clean_label(label: &str) -> Option<Arc<str>> {
    let clean = label.chars().filter(|char| !char.is_control()).collect();
    truncate(clean, MAX_LABEL_BYTES)
}

/// Replaces a note's control characters with spaces and truncates it. Returns `None` if empty.
fn clean_note(note: &str) -> Option<Arc<str>> {
    truncate(note.replace(char::is_control, " "), MAX_NOTE_BYTES)
}

fn truncate(mut text: String, max: usize) -> Option<Arc<str>> {
    while text.len() > max {
        text.pop();
    }
    (!text.is_empty()).then(|| text.into())
}
