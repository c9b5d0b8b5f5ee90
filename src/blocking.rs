//! A blocking version of the lock API, for synchronous code.
//!
//! A blocking [`Router`] runs its connections and lease renewals on a background thread, so the
//! program needs no async runtime.
//!
//! ```
//! # fn main() -> Result<(), ringlock::Error> {
//! use std::time::Duration;
//! use ringlock::blocking::Router;
//!
//! // Five nodes in memory. Real ones: Router::connect(Config::load("ringlock.toml")?)
//! let router = Router::in_memory(5)?;
//!
//! let fence = router.scope("orders/42", |lease| Ok::<_, ringlock::Error>(lease.fence()))?;
//! let guard = router.acquire("orders/42").ttl(Duration::from_secs(10)).lock()?;
//! assert!(guard.fence() > fence);
//! guard.release()?;
//! # Ok(()) }
//! ```
//!
//! A blocking closure cannot be stopped, so `scope` and `run` let it finish after the lease is lost.
//! Check [`loss`](crate::Guard::loss) between the steps of long work, and fence its writes.
//!
//! # In programs with async code
//!
//! A call blocks its thread for up to its `wait` time. In an async program, make it inside
//! `tokio::task::spawn_blocking`. Calling directly from an async task also works and blocks no
//! longer, but it stalls the other tasks on that thread. If one of those tasks holds the key, the
//! call fails with [`Error::TimedOut`].
//!
//! A program that already has an async [`Router`](crate::Router) does not need a second one. Inside
//! `spawn_blocking`, use `Handle::current().block_on(router.acquire("orders/42").into_future())`.

mod acquire;
mod guard;
mod permits;
mod runtime;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub use self::acquire::{Acquire, AcquireAll, AcquireMany, AcquireSome, Outcomes};
pub use self::guard::{Guard, GuardSet};
pub use self::permits::{AcquirePermit, PermitGuard, Permits};
use self::runtime::BackgroundRuntime;
use crate::acquire::inspect::HeldKey;
use crate::config::IntoConfig;
use crate::error::Error;
use crate::lease::closing::shutdown::ShutdownReport;
use crate::lease::scoped::{Fallible, WithError, flatten_fallible};
use crate::proto::lease::IntoKey;
use crate::router::{Route, RouterBuilder};
use crate::telemetry::stats::Stats;

/// Routes locks to the nodes of one cluster; see [`ringlock::Router`](crate::Router).
///
/// Cloning returns another handle to the same router. Dropping the last handle or guard blocks for
/// up to two seconds until pending releases complete, so that an exiting program leaves no key
/// locked.
#[derive(Clone)]
pub struct Router(Arc<BackgroundRuntime>);

impl Router {
    /// Connects to a cluster, given a [`Config`](crate::Config) or server URLs.
    ///
    /// # Errors
    /// Like [`ringlock::Router::connect`](crate::Router::connect); and
    /// [`Error::Thread`].
    pub fn connect(config: impl IntoConfig) -> Result<Self, Error> {
        Self::build(RouterBuilder::from(config.into_config()?))
    }

    /// Creates a router with `nodes` in-memory nodes, for experiments and tests.
    ///
    /// # Errors
    /// Like [`ringlock::Router::in_memory`](crate::Router::in_memory); and
    /// [`Error::Thread`].
    pub fn in_memory(nodes: usize) -> Result<Self, Error> {
        Self::build(RouterBuilder::in_memory(nodes)?)
    }

    /// Connects to a cluster with the settings of `builder`.
    ///
    /// # Errors
    /// Like [`connect`](Self::connect).
    pub fn build(builder: RouterBuilder) -> Result<Self, Error> {
        BackgroundRuntime::connect(builder).map(Self::from_runtime)
    }

    /// Returns a router at once, and connects in the background; see
    /// [`ringlock::Router::connect_lazy`](crate::Router::connect_lazy).
    ///
    /// # Errors
    /// [`Error::Config`], [`Error::Thread`].
    pub fn connect_lazy(config: impl IntoConfig) -> Result<Self, Error> {
        Self::build_lazy(RouterBuilder::from(config.into_config()?))
    }

    /// Like [`connect_lazy`](Self::connect_lazy), with the settings of `builder`.
    ///
    /// # Errors
    /// Like [`connect_lazy`](Self::connect_lazy).
    pub fn build_lazy(builder: RouterBuilder) -> Result<Self, Error> {
        BackgroundRuntime::connect_lazy(builder).map(Self::from_runtime)
    }

    /// Checks that the router can lock, for a health endpoint.
    ///
    /// # Errors
    /// Like [`ringlock::Router::check_ready`](crate::Router::check_ready).
    pub fn check_ready(&self) -> Result<(), Error> {
        self.0.run(self.0.router.check_ready())?
    }

    /// Adds a limit for the semaphores with `prefix` if they have none, and returns their limit.
    ///
    /// # Errors
    /// Like [`ringlock::Router::ensure_permits`](crate::Router::ensure_permits).
    pub fn ensure_permits(&self, prefix: &str, permits: u16) -> Result<u16, Error> {
        self.0.run(self.0.router.ensure_permits(prefix, permits))?
    }

    /// Enables shared leases, unless the cluster has them already.
    ///
    /// # Errors
    /// Like [`ringlock::Router::ensure_shared_leases`](crate::Router::ensure_shared_leases).
    pub fn ensure_shared_leases(&self) -> Result<(), Error> {
        self.0.run(self.0.router.ensure_shared_leases())?
    }

    fn from_runtime(home: BackgroundRuntime) -> Self {
        Self(Arc::new(home))
    }

    /// Returns a builder that acquires the lock on `key`, waiting if it is held. Call
    /// [`lock`](Acquire::lock) to run it.
    pub fn acquire(&self, key: impl IntoKey) -> Acquire {
        Acquire::new(&self.0, self.0.router.acquire(key))
    }

    /// Returns a builder that makes a single attempt to acquire the lock on `key`.
    #[doc(alias = "try_lock")]
    pub fn try_acquire(&self, key: impl IntoKey) -> Acquire {
        Acquire::new(&self.0, self.0.router.try_acquire(key))
    }

    /// Takes over a lease that its holder has handed over; see
    /// [`ringlock::Router::adopt`](crate::Router::adopt).
    pub fn adopt(&self, text: &str) -> Acquire {
        Acquire::new(&self.0, self.0.router.adopt(text))
    }

    /// Runs `work` under a lock on `key`; see [`Acquire::scope`].
    ///
    /// # Errors
    /// Like [`ringlock::Router::scope`](crate::Router::scope).
    pub fn scope<T, E: From<Error>>(
        &self,
        key: impl IntoKey,
        work: impl FnOnce(&Guard) -> Result<T, E>,
    ) -> Result<T, E> {
        self.acquire(key).scope(work)
    }

    /// Runs `work` under a lock on `key`; see [`Acquire::with`].
    ///
    /// # Errors
    /// Like [`Acquire::with`].
    pub fn with<T>(
        &self,
        key: impl IntoKey,
        work: impl FnOnce(&Guard) -> T,
    ) -> Result<T, WithError<T>> {
        self.acquire(key).with(work)
    }

    /// Like [`with`](Self::with), for work that can fail; see
    /// [`ringlock::Router::run`](crate::Router::run).
    ///
    /// # Errors
    /// Like [`ringlock::Router::run`](crate::Router::run).
    pub fn run<T>(
        &self,
        key: impl IntoKey,
        work: impl FnOnce(&Guard) -> Fallible<T>,
    ) -> Result<T, Error> {
        flatten_fallible(self.with(key, work))
    }

    /// Locks each of `keys` independently. Iterate over the returned builder to get one result per
    /// key, in order of completion. To keep all the guards, call [`lock`](AcquireMany::lock) instead, which
    /// cannot deadlock.
    ///
    /// ```
    /// # fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::blocking::Router::in_memory(5)?;
    /// for (key, result) in router.acquire_many(["orders/42", "orders/43"]) {
    ///     match result {
    ///         Ok(guard) => println!("{key}: fence {}", guard.fence()),
    ///         Err(error) => println!("{key}: {error}"),
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub fn acquire_many<K: IntoKey + Clone + Send + 'static>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> AcquireMany<K> {
        AcquireMany::new(&self.0, self.0.router.acquire_many(keys))
    }

    /// Returns a builder that locks either all of `keys` or none, whatever their nodes and modes.
    /// Call [`lock`](AcquireAll::lock) to run it.
    pub fn acquire_all(&self, keys: impl IntoIterator<Item = impl IntoKey>) -> AcquireAll {
        AcquireAll::new(&self.0, self.0.router.acquire_all(keys))
    }

    /// Returns a builder that locks the free keys among `keys`, and skips the others; see
    /// [`ringlock::Router::try_acquire_some`](crate::Router::try_acquire_some). Call [`lock`](AcquireSome::lock) to
    /// run it.
    pub fn try_acquire_some(&self, keys: impl IntoIterator<Item = impl IntoKey>) -> AcquireSome {
        AcquireSome::new(&self.0, self.0.router.try_acquire_some(keys))
    }

    /// Returns a handle to the semaphore `key`, which admits a configured number of concurrent
    /// holders. Contacts no server.
    ///
    /// ```
    /// # fn main() -> Result<(), ringlock::Error> {
    /// # let node = ringlock::MemoryNode::new("a");
    /// # let builder = ringlock::Router::builder().memory_node(node).permits("api/", 20);
    /// # let router = ringlock::blocking::Router::build(builder)?;
    /// let permit = router.permits("api/stripe").acquire().lock()?;
    /// println!("connection {}", permit.slot());
    /// # Ok(()) }
    /// ```
    pub fn permits(&self, key: impl IntoKey) -> Permits {
        Permits::new(&self.0, self.0.router.permits(key))
    }

    /// Returns the nodes that store the lock on `key`, and their quorum size. Contacts no server.
    ///
    /// # Errors
    /// Like [`ringlock::Router::route`](crate::Router::route).
    pub fn route(&self, key: impl IntoKey) -> Result<Route, Error> {
        self.0.router.route(key)
    }

    /// Returns the holder of `key`, or `None` if the key is free. Does not acquire the lock.
    ///
    /// # Errors
    /// Like [`ringlock::Router::inspect`](crate::Router::inspect).
    pub fn inspect(&self, key: impl IntoKey) -> Result<Option<HeldKey>, Error> {
        let key = key.into_key()?;
        self.0.run(self.0.router.inspect(key))?
    }

    /// Returns a snapshot of the router's counters and gauges.
    pub fn stats(&self) -> Stats {
        self.0.router.stats()
    }

    /// Closes the router, waits up to `timeout` for its holders to finish, and releases every key;
    /// see [`ringlock::Router::graceful_shutdown`](crate::Router::graceful_shutdown).
    pub fn graceful_shutdown(&self, timeout: Duration) -> ShutdownReport {
        let shutdown = self.0.router.graceful_shutdown(timeout);
        self.0.finish(shutdown).unwrap_or_default()
    }

    /// Closes the router and all handles to it, and waits for releases in flight; see
    /// [`ringlock::Router::shutdown`](crate::Router::shutdown).
    pub fn shutdown(self) -> bool {
        let shutdown = self.0.router.clone().shutdown();
        self.0.finish(shutdown).unwrap_or(false)
    }
}

impl fmt::Debug for Router {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.router.fmt(f)
    }
}
