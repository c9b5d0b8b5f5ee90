//! Semaphores, and the builder that acquires their permits.

mod call;
mod dispatcher;
mod guard;
mod history;
mod waiting;

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use self::call::AcquirePermitCall;
pub use self::guard::PermitGuard;
use self::history::History;
use crate::acquire::many::GuardSet;
use crate::acquire::settings::settings;
use crate::acquire::waiting::Tries;
use crate::acquire::wrapper::{self, Call};
use crate::acquire::{Acquire, Acquiring};
use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::error::Error;
use crate::lease::cancel::unless_lost;
use crate::lease::leases::Leases;
use crate::lease::scoped::{Fallible, WithError, flatten, flatten_fallible};
use crate::node::MemoryQueues;
use crate::proto::lease::{IntoKey, Key};
use crate::telemetry::events;
use crate::telemetry::metrics::LockKind;
use crate::telemetry::stats::CallMetrics;

/// What one router knows about its semaphores.
#[derive(Default)]
pub(crate) struct Semaphores {
    history: Arc<History>,
    /// Orders this router's own waiters if no node can keep a queue.
    local_queues: Arc<MemoryQueues>,
}

impl fmt::Debug for Semaphores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Semaphores").finish_non_exhaustive()
    }
}

/// A distributed semaphore, which limits the number of concurrent holders across all processes. The
/// number of permits is a cluster setting: add it with
/// [`Router::ensure_permits`](crate::Router::ensure_permits), and change it with `ringlock plan permits`.
///
/// Each permit is an exclusive lock with a number, its [`slot`](PermitGuard::slot). Like any lock,
/// it has a fencing token and is safe in quorum mode and across restarts and membership changes. A
/// semaphore limits concurrency; it is not a rate limiter.
///
/// ```
/// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
/// let router = ringlock::Router::builder()
///     .memory_node(ringlock::MemoryNode::new("a"))
///     .permits("api/", 20)
///     .connect()
///     .await?;
///
/// let permit = router.permits("api/stripe").acquire().await?;
/// println!("connection {} of 20", permit.slot());
/// permit.release().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Permits {
    leases: Arc<Leases>,
    semaphores: Arc<Semaphores>,
    key: Result<Key, Error>,
}

impl Permits {
    pub(crate) fn new(
        leases: &Arc<Leases>,
        semaphores: &Arc<Semaphores>,
        key: impl IntoKey,
    ) -> Self {
        Self {
            key: leases.check_key(key).map_err(Error::from),
            leases: Arc::clone(leases),
            semaphores: Arc::clone(semaphores),
        }
    }

    /// Returns the number of permits in this router's view, without contacting a server. During a
    /// change, returns the lower of the old and new numbers.
    ///
    /// # Errors
    /// [`Error::Key`]: the name is invalid. [`Error::NoPermits`]: the cluster has no permits
    /// configured for this semaphore. [`Error::NotReady`]: a lazy router has not connected, or the
    /// router is still adding the limit.
    pub fn limit(&self) -> Result<u16, Error> {
        let key = self.key.clone()?;
        self.leases.readiness.check()?;
        call::limit_of(&self.leases.nodes(), key)
    }

    /// Takes a permit, and waits for one if all are in use. Returns a builder that is also
    /// the future.
    pub fn acquire(&self) -> AcquirePermit {
        self.call(false)
    }

    /// Takes a permit if one is free.
    pub fn try_acquire(&self) -> AcquirePermit {
        self.call(true)
    }

    /// Acquires a permit, runs `work` while it renews the permit, and releases it.
    /// See [`Router::scope`](crate::Router::scope).
    ///
    /// # Errors
    /// Like [`Router::scope`](crate::Router::scope).
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and releases what was acquired.
    pub async fn scope<T, E: From<Error>>(
        &self,
        work: impl AsyncFnOnce(&PermitGuard) -> Result<T, E>,
    ) -> Result<T, E> {
        self.acquire().scope(work).await
    }

    /// Runs `work` under a permit; see [`AcquirePermit::with`].
    ///
    /// # Errors
    /// Like [`AcquirePermit::with`].
    ///
    /// # Cancel safety
    /// Like [`AcquirePermit::with`].
    pub async fn with<T>(
        &self,
        work: impl AsyncFnOnce(&PermitGuard) -> T,
    ) -> Result<T, WithError<T>> {
        self.acquire().with(work).await
    }

    /// Runs `work`, which can fail, under a permit; see [`Router::run`](crate::Router::run).
    ///
    /// # Errors
    /// Like [`Router::run`](crate::Router::run).
    ///
    /// # Cancel safety
    /// Like [`AcquirePermit::with`].
    pub async fn run<T>(
        &self,
        work: impl AsyncFnOnce(&PermitGuard) -> Fallible<T>,
    ) -> Result<T, Error> {
        self.acquire().run(work).await
    }

    fn call(&self, is_single: bool) -> AcquirePermit {
        // Permits are not retained, because the next caller may take a different one.
        let each = Acquire::new(Arc::clone(&self.leases), "", is_single).retain(Duration::ZERO);
        AcquirePermit {
            each,
            key: self.key.clone(),
            weight: 1,
            semaphores: Arc::clone(&self.semaphores),
        }
    }
}

impl fmt::Debug for Permits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Permits").field(&self.key).finish()
    }
}

/// A builder that acquires a permit. Change any settings, then await it.
///
/// # Errors
/// [`Error::TimedOut`] when the wait is used up; it contains the last attempt's error.
/// [`Permits::try_acquire`] returns that error itself: [`Error::Exhausted`] where too few
/// permits are free. [`Error::NoPermits`], [`Error::Weight`], [`Error::Key`],
/// [`Error::Ttl`]: no node was contacted.
///
/// # Cancel safety
/// Dropping it at any point leaves no permit taken.
#[must_use = "an acquire does nothing until it is awaited"]
#[derive(Clone, Debug)]
pub struct AcquirePermit {
    each: Acquire,
    key: Result<Key, Error>,
    weight: u16,
    semaphores: Arc<Semaphores>,
}

settings! {
    [] AcquirePermit.each, like Acquire {
        ttl(ttl: Duration);
        wait(wait: Duration);
        retry_delay(delay: Duration) ". The call takes any free permits, even if others have waited longer or a larger call is collecting them";
        keep_alive();
        keep_alive_every(interval: Duration);
        max_hold(limit: Duration);
        label(label: &str);
        note(note: &str);
        class(class: &str);
        cancel_on_loss();
    }
}

impl AcquirePermit {
    /// Sets the number of permits to acquire, all or nothing. Defaults to one.
    ///
    /// A call holds none of its permits while it waits. Once a large call is first in line, it is served
    /// within three times the longest hold time plus 1 s, provided that the smaller calls can wait that
    /// long and do not poll with `retry_delay`. Meanwhile, the smaller calls wait even if permits are free.
    ///
    /// # Choosing a wait
    /// If any call on a semaphore has a weight above one, give every call a `wait` of:
    ///
    /// ```text
    /// (rounds + 4 × large calls) × longest hold time
    /// rounds = routers × callers of the busiest router ÷ permits, rounded up
    /// ```
    ///
    /// For example, 5 routers with 10 callers each need 5 rounds on 10 permits. With one large call and
    /// hold times of up to 25 s, the wait is (5 + 4) × 25 s = 225 s.
    pub fn weight(mut self, permits: u16) -> Self {
        self.weight = permits;
        self
    }

    /// Like [`Acquire::stop_time`].
    #[doc(hidden)]
    pub fn stop_time(mut self, time: Duration) -> Self {
        self.each = self.each.stop_time(time);
        self
    }

    /// Turns keep-alive on, with the interval that was set, if any.
    pub(crate) fn kept_alive(mut self) -> Self {
        self.each = self.each.kept_alive();
        self
    }

    /// Acquires the permit with these settings, runs `work` while renewing the permit, and releases
    /// it. See [`Router::scope`](crate::Router::scope).
    ///
    /// # Errors
    /// Like [`Router::scope`](crate::Router::scope).
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and releases what was acquired.
    pub async fn scope<T, E: From<Error>>(
        mut self,
        work: impl AsyncFnOnce(&PermitGuard) -> Result<T, E>,
    ) -> Result<T, E> {
        self.each = self.each.stopping_on_loss();
        flatten(self.with(work).await)
    }

    /// Runs `work` under the permit, keeps it alive, and releases it afterwards; see
    /// [`Acquire::with`].
    ///
    /// # Errors
    /// Like [`Acquire::with`].
    ///
    /// # Cancel safety
    /// Dropping it drops `work` and releases the permit.
    pub async fn with<T>(
        mut self,
        work: impl AsyncFnOnce(&PermitGuard) -> T,
    ) -> Result<T, WithError<T>> {
        self = self.kept_alive();
        let on_loss = self.each.on_loss;
        let permit = self.await.map_err(WithError::NotRun)?;
        let output = unless_lost(permit.as_slice(), on_loss, pin!(work(&permit))).await;
        WithError::from_work(output, permit.give_back().await)
    }

    /// Like [`with`](Self::with), for work that can fail; see
    /// [`Router::run`](crate::Router::run).
    ///
    /// # Errors
    /// Like [`Router::run`](crate::Router::run).
    ///
    /// # Cancel safety
    /// Like [`with`](Self::with).
    pub async fn run<T>(
        mut self,
        work: impl AsyncFnOnce(&PermitGuard) -> Fallible<T>,
    ) -> Result<T, Error> {
        self.each = self.each.stopping_on_loss();
        flatten_fallible(self.with(work).await)
    }
}

impl Call for AcquirePermit {
    type Held = PermitGuard;

    fn kind(&self) -> LockKind {
        LockKind::Permit
    }

    fn settings(&self) -> &Acquire {
        &self.each
    }

    fn settings_mut(&mut self) -> &mut Acquire {
        &mut self.each
    }

    fn first_key(&self) -> Option<&Key> {
        self.key.as_ref().ok()
    }

    fn is_lost(held: &PermitGuard) -> bool {
        held.loss().is_some()
    }

    async fn take(&self, metrics: &mut CallMetrics) -> Result<PermitGuard, Error> {
        self.each.leases.lifecycle().check()?;
        let call = AcquirePermitCall {
            each: self.each.clone(),
            semaphore: self.key.clone()?,
            weight: self.weight,
            limits: self.each.limits()?,
            semaphores: Arc::clone(&self.semaphores),
        };
        let mut tries = Tries {
            arrived: call.limits.started,
            ..Tries::default()
        };
        let won = loop {
            match call.win(&mut tries).await {
                // The limit can also go missing while the call waits.
                Err(Error::NotReady { .. }) if clock::now() < call.limits.addition_deadline() => {
                    let read =
                        |it: &ViewNodes| it.additions.lock().permits(&it.view, &call.semaphore);
                    let added = call
                        .each
                        .leases
                        .when_added(call.limits.addition_deadline(), read);
                    if let Err(error) = Box::pin(added).await {
                        break Err(error);
                    }
                }
                won => break won,
            }
        };
        events::attempts(tries.attempts);
        let guards = won.map_err(|error| call.limits.give_up(tries.attempts, error))?;
        for guard in &guards {
            call.call_for(&call.semaphore).check_still_valid(guard)?;
        }
        let leases = GuardSet::begin(guards, call.limits.started, metrics);
        let timer = self.semaphores.history.start_hold(&call.semaphore);
        Ok(PermitGuard::new(leases, timer))
    }
}

impl IntoFuture for AcquirePermit {
    type Output = Result<PermitGuard, Error>;
    type IntoFuture = Acquiring<PermitGuard>;

    fn into_future(self) -> Acquiring<PermitGuard> {
        let span = self.key.as_ref().ok().and_then(|key| {
            let replicas = || self.each.leases.nodes().view.replicas(key);
            events::acquire(1, Some((key, &replicas)))
        });
        wrapper::start(self, span, |permit: &PermitGuard| Some(permit.fence()))
    }
}
