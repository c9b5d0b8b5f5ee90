//! The router: the client of a cluster, and the entry point for every kind of lock.

mod additions;
pub(crate) mod builder;
pub(crate) mod connector;
mod health;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use ringlock_ring::NodeIndex;
use serde::Serialize;

pub use self::builder::RouterBuilder;
use crate::acquire::Acquire;
use crate::acquire::election::Election;
use crate::acquire::inspect::HeldKey;
use crate::acquire::many::{AcquireAll, AcquireMany, AcquireSome};
use crate::acquire::permits::{Permits, Semaphores};
use crate::acquire::watch::Holders;
use crate::cluster::startup::readmission;
use crate::config::{Config, IntoConfig};
use crate::error::Error;
use crate::lease::closing::shutdown::ShutdownReport;
use crate::lease::guard::Guard;
use crate::lease::leases::{Leases, unreserved_key};
use crate::lease::scoped::{Fallible, WithError};
use crate::proto::lease::{IntoKey, Key};
use crate::proto::membership::view::View;
use crate::proto::node::message::ViewId;
use crate::proto::quorum::majority;
use crate::rebalancer::Rebalancer;
use crate::telemetry::hot_keys::HotKey;
use crate::telemetry::stats::Stats;

/// Routes locks to the nodes of one cluster. Start with [`scope`](Self::scope), or see
/// [which call to use](crate#which-call-to-use).
///
/// Cloning is cheap and returns another handle to the same router. The router's background tasks
/// stop, and its connections close, when the last handle and the last guard are dropped.
///
/// Those tasks run on threads that ringlock owns. So leases are renewed even while the application's
/// runtime is blocked, and a router can be used from any tokio runtime: see
/// [the guide](crate::guide::locking#runtimes-and-forks).
///
/// A forked child must create a new router. Calls on the parent's router fail with
/// [`Error::Forked`], and dropping that router or one of its guards does nothing.
#[derive(Clone)]
#[doc(alias("LockManager", "mutex", "Redlock", "client"))]
pub struct Router {
    leases: Arc<Leases>,
    semaphores: Arc<Semaphores>,
}

/// The nodes that store a key's lock, returned by [`Router::route`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Route {
    /// The first node clockwise of the key on the consistent-hash ring.
    pub owner: Arc<str>,
    /// The nodes that store the lock: the owner and, in quorum mode, its successors.
    pub replicas: Vec<Arc<str>>,
    /// The number of `replicas` that must grant the lock.
    pub quorum: usize,
    /// All nodes in ring order, starting with the owner. Those that have failed over come last.
    pub successors: Vec<Arc<str>>,
    /// The view (version of the cluster's membership) that the route was computed from.
    pub view: ViewId,
}

impl Route {
    fn new(view: &View, key: &Key, name: impl Fn(NodeIndex) -> Arc<str>) -> Self {
        let placement = view.place(key);
        let replicas: Vec<_> = placement.nodes().iter().copied().map(&name).collect();
        let mut successors: Vec<_> = view.ring().successors(key.as_bytes()).map(&name).collect();
        successors.sort_by_key(|name| view.out().contains(&**name));
        Self {
            owner: Arc::clone(&replicas[0]),
            quorum: majority(replicas.len()),
            replicas,
            successors,
            view: view.id(),
        }
    }

    /// Returns the route that a router with `config` would find in `view`.
    #[doc(hidden)]
    pub fn offline(config: &Config, view: &View, key: impl IntoKey) -> Result<Self, Error> {
        let key = unreserved_key(key, config.router.reserved_keys().as_ref())?;
        let name = |node| view.member(node).name.as_str().into();
        Ok(Self::new(view, &key, name))
    }
}

impl Router {
    /// Connects to a cluster, given a [`Config`] or server URLs such as
    /// `"redis://127.0.0.1:6379"` (see [`IntoConfig`]).
    ///
    /// The router reads the cluster's *view*, the membership and settings stored on the nodes. If a
    /// server may have lost locks, the call waits for those locks to expire:
    ///
    /// - A new cluster is initialized as [`Init`](crate::Init) specifies. By default this takes up
    ///   to `max_ttl`, plus `view_lease` with several nodes. Outside Sentinel and Redis Cluster
    ///   there is normally no wait if every server has been up for longer than that, and has
    ///   never been flushed or been a replica.
    /// - If half or more of the nodes lost their data, the call waits for `max_ttl + view_lease`
    ///   (`max_ttl` with one node), starting when all nodes are reachable.
    ///
    /// [`RouterBuilder::on_progress`] reports the reason for a wait. With neither that callback nor
    /// a `tracing` subscriber, the router prints the reason to standard error.
    ///
    /// If the caller is in a tokio runtime, that runtime must have timers enabled.
    ///
    /// # Errors
    /// [`Error::Config`], [`Error::Node`] (a server that must not be used),
    /// [`Error::SameServer`], [`Error::TopologyMismatch`], [`Error::LessSafe`],
    /// [`Error::Unreachable`], [`Error::InitRefused`], [`Error::Uninitialised`], [`Error::Thread`].
    ///
    /// # Cancel safety
    /// Cancel safe. The next call resumes from any state that a dropped call left on the servers.
    pub async fn connect(config: impl IntoConfig) -> Result<Self, Error> {
        RouterBuilder::from(config.into_config()?).connect().await
    }

    /// Like [`connect`](Self::connect), but returns at once and connects in the background, so that
    /// a service can start while its servers are down.
    ///
    /// Until the router has connected, a call waits for up to its [`wait`](Acquire::wait), and then
    /// fails with a [transient](Error::is_transient) error that gives the reason. A call that does not
    /// wait, such as [`try_acquire`](Self::try_acquire), fails as soon as there is such a reason. If the
    /// servers reject the router, for example its password, calls fail at once with the error of
    /// `connect`. The router keeps trying in every case, until it is closed or dropped.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> ringlock::Result<()> {
    /// # let url = "memory://a";
    /// let router = ringlock::Router::connect_lazy(url)?;
    /// router.scope("orders/42", async |_lease| Ok(())).await
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Config`], [`Error::Thread`].
    pub fn connect_lazy(config: impl IntoConfig) -> Result<Self, Error> {
        RouterBuilder::from(config.into_config()?).connect_lazy()
    }

    /// Checks that the router has connected and that at least half of the nodes serve and accept writes,
    /// for a health endpoint. Opens a connection to each node, and waits up to a node timeout.
    ///
    /// The check passes while a minority of the nodes is down, because the other keys can be locked.
    ///
    /// # Errors
    /// [`Error::NotReady`] with the reason, the error of a [lazy](Self::connect_lazy) connect that the
    /// servers have rejected, [`Error::Closed`] or [`Error::Forked`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    #[doc(alias("health", "is_ready", "ping"))]
    pub async fn check_ready(&self) -> Result<(), Error> {
        self.leases.connected(None).await?;
        health::check(&self.leases).await
    }

    /// Creates a router with `nodes` in-memory nodes, for experiments and tests.
    ///
    /// The nodes are named `node-1`, `node-2` and so on, and only this router sees their locks.
    /// Fencing tokens do not increase from one run to the next, so a test must also reset any
    /// resource that has stored one.
    ///
    /// Shared leases are enabled, unlike in a new cluster on real servers.
    ///
    /// # Errors
    /// [`Error::Config`] if `nodes` is zero or exceeds the maximum size of a ring.
    pub async fn in_memory(nodes: usize) -> Result<Self, Error> {
        RouterBuilder::in_memory(nodes)?.connect().await
    }

    /// Acquires the lock on `key`, waiting if it is held. Returns a builder that can be awaited. The
    /// guard is renewed while it exists, unless the call names a [`ttl`](Acquire::ttl).
    ///
    /// A key is a string, bytes or an integer (see [`IntoKey`]).
    /// [`Key::display`](crate::Key::display) creates a key from any `Display` value. An invalid key
    /// makes the call fail with [`Error::Key`].
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(5).await?;
    /// let guard = router.acquire("orders/42").await?;
    /// println!("fence {}", guard.fence());
    /// guard.release().await?;
    /// # Ok(()) }
    /// ```
    #[doc(alias = "lock")]
    pub fn acquire(&self, key: impl IntoKey) -> Acquire {
        Acquire::new(Arc::clone(&self.leases), key, false)
    }

    /// Makes a single attempt to acquire the lock on `key`, without waiting for its holder.
    ///
    /// If several callers try a free key at once, one of them wins, provided that the key's nodes
    /// answer promptly. In quorum mode the calls can split the replicas among them, and then try
    /// again after random delays. A call that finds no winner within about seven node timeouts reports
    /// contention, or [`Error::NoQuorum`] if a node has failed.
    ///
    /// If this process already holds the key, no server is contacted. The timeout for each node is
    /// `router.node_timeout`, by default 5% of the TTL, clamped to between 50 ms and 1 s, and up to twice
    /// that for a node that has lately been slow. If nodes are unresponsive during a membership change, the call
    /// can take three times as long. A
    /// process that has held a key many times in a row yields it to other processes first: see
    /// `router.max_local_handoffs`.
    #[doc(alias = "try_lock")]
    pub fn try_acquire(&self, key: impl IntoKey) -> Acquire {
        Acquire::new(Arc::clone(&self.leases), key, true)
    }

    /// Acquires the lock on `key`, runs `work` while it renews the lease, and releases the lock.
    ///
    /// Like a database transaction closure, the call returns the error type of `work`. That can be
    /// any type that [`Error`] converts into: an enum of your own, `anyhow::Error` or
    /// `Box<dyn Error>`.
    ///
    /// ```
    /// #[derive(Debug, thiserror::Error)]
    /// enum AppError {
    ///     #[error(transparent)]
    ///     Lock(#[from] ringlock::Error),
    ///     #[error("insufficient funds")]
    ///     NoFunds,
    /// }
    ///
    /// async fn debit(router: &ringlock::Router, amount: u32) -> Result<u32, AppError> {
    ///     router
    ///         .scope("accounts/42", async |_lease| {
    ///             100_u32.checked_sub(amount).ok_or(AppError::NoFunds)
    ///         })
    ///         .await
    /// }
    /// # #[tokio::main] async fn main() -> Result<(), AppError> {
    /// # let router = ringlock::Router::in_memory(5).await?;
    ///
    /// assert!(matches!(debit(&router, 500).await, Err(AppError::NoFunds)));
    /// # Ok(()) }
    /// ```
    ///
    /// If `?` follows the call and `work` ends in a plain `Ok(…)`, the compiler cannot infer the
    /// error type. Name it: `Ok::<_, AppError>(…)`, or `anyhow::Ok(…)`.
    ///
    /// To change settings such as the TTL, call [`Acquire::scope`] on the builder that
    /// [`acquire`](Self::acquire) or [`try_acquire`](Self::try_acquire) returns.
    ///
    /// # If the lease is lost
    /// `work` is dropped a twentieth of the TTL after the loss, plus any [`grace`](Acquire::grace). That
    /// is before the key expires on the servers. Work that watches [`Guard::lost`] can use this time to
    /// clean up. A process that was paused for longer never polls `work` again.
    ///
    /// The work stops at the `.await` that it has reached, and dropping it undoes nothing: its earlier
    /// writes stay, a request that it has sent may still arrive, and the tasks, threads and processes that
    /// it has started keep running. Only a resource that checks the fencing token is safe from those.
    ///
    /// [`Acquire::cancel_on_loss`] drops the work at once, and [`with`](Self::with) lets it finish.
    ///
    /// # Errors
    /// - The errors of [`Acquire`], converted: `work` has not run.
    /// - The error of `work`, unchanged, even if the lease was lost too.
    /// - [`Error::Lost`], converted: the lease ended before `work` did. The work was dropped or returned
    ///   `Ok`, so any of its writes may have happened. (A failed [`adopt`](Self::adopt) also returns `Lost`,
    ///   without running `work`.)
    ///
    /// A lock that was deleted on the server is detected at the next renewal or release. A scope
    /// relies on the local clock instead if its release gets too few replies, or if it sends none:
    /// for a shared or retained lease, or within `at_least`. To detect the first case, hold a
    /// guard, whose `release` returns `Released::Unknown`.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and releases the lock. As after a lost lease, requests that
    /// `work` has sent may still arrive, and tasks that it has spawned keep running without the lock.
    #[doc(alias("with_lock", "locked", "using", "transaction"))]
    pub async fn scope<T, E: From<Error>>(
        &self,
        key: impl IntoKey,
        work: impl AsyncFnOnce(&Guard) -> Result<T, E>,
    ) -> Result<T, E> {
        self.acquire(key).scope(work).await
    }

    /// Like [`scope`](Self::scope), for `work` with any output. The work runs to its end even if the
    /// lease is lost, and its output is returned; see [`Acquire::with`].
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(5).await?;
    /// # struct Store; impl Store { async fn write(&self, _: u64) -> Result<(), std::io::Error> { Ok(()) } }
    /// # let store = Store;
    /// let written = router
    ///     .with("orders/42", async |lease| store.write(lease.fence().get()).await)
    ///     .await?;
    /// # written.unwrap(); Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Like [`Acquire::with`].
    ///
    /// # Cancel safety
    /// Like [`Acquire::with`].
    pub async fn with<T>(
        &self,
        key: impl IntoKey,
        work: impl AsyncFnOnce(&Guard) -> T,
    ) -> Result<T, WithError<T>> {
        self.acquire(key).with(work).await
    }

    /// Like [`scope`](Self::scope), but `work` may return any error, which comes back boxed in
    /// [`Error::Work`].
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(5).await?;
    /// let total = router
    ///     .run("orders/42", async |_lease| {
    ///         let (price, count): (u32, u32) = ("6".parse()?, "7".parse()?);
    ///         Ok(price * count)
    ///     })
    ///     .await?;
    /// # assert_eq!(total, 42); Ok(()) }
    /// ```
    ///
    /// # Errors
    /// - The errors of [`acquire`](Self::acquire): `work` has not run.
    /// - [`Error::Work`]: `work` returned an error.
    /// - [`Error::Lost`]: the lease ended before `work` did, as for [`scope`](Self::scope).
    ///
    /// # Cancel safety
    /// Like [`Acquire::with`].
    pub async fn run<T>(
        &self,
        key: impl IntoKey,
        work: impl AsyncFnOnce(&Guard) -> Fallible<T>,
    ) -> Result<T, Error> {
        self.acquire(key).run(work).await
    }

    /// Locks each of `keys` independently.
    ///
    /// Returns a builder that yields one result per key, paired with the caller's original key. The
    /// results can be streamed as they arrive or collected at the end.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(5).await?;
    /// let mut outcomes = router.acquire_many(["orders/42", "orders/43"]).outcomes();
    /// while let Some((key, result)) = outcomes.next().await {
    ///     match result {
    ///         Ok(guard) => println!("{key}: fence {}", guard.fence()),
    ///         Err(error) => println!("{key}: {error}"),
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub fn acquire_many<K: IntoKey + Clone>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> AcquireMany<K> {
        AcquireMany::new(Arc::clone(&self.leases), keys)
    }

    /// Locks either all of `keys` or none of them. Returns a builder that can be awaited.
    ///
    /// The keys may be on different nodes, and may mix sharded and quorum mode. A duplicate key is
    /// locked once.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(5).await?;
    /// let guards = router.acquire_all(["account/7", "account/9"]).await?;
    /// println!("{:?} {:?}", guards.fence("account/7"), guards.fence("account/9"));
    /// guards.release().await?;
    /// # Ok(()) }
    /// ```
    pub fn acquire_all(&self, keys: impl IntoIterator<Item = impl IntoKey>) -> AcquireAll {
        AcquireAll::new(Arc::clone(&self.leases), keys)
    }

    /// Locks the free keys among `keys`, and skips the others, like `SKIP LOCKED` in SQL. Never waits for a holder.
    /// Returns a builder that can be awaited.
    ///
    /// With a [`limit`](AcquireSome::limit), the call locks the first free keys in the order of `keys`. A duplicate
    /// key is locked once. See the guide's page on [many keys](crate::guide::many_keys).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(5).await?;
    /// let running = router.acquire("job/1").await?;
    /// let jobs = router.try_acquire_some(["job/1", "job/2", "job/3"]).limit(1).await?;
    /// assert!(jobs.get("job/2").is_some());
    /// # drop(running); Ok(()) }
    /// ```
    #[doc(alias("skip_locked", "try_lock_any"))]
    pub fn try_acquire_some(&self, keys: impl IntoIterator<Item = impl IntoKey>) -> AcquireSome {
        AcquireSome::new(Arc::clone(&self.leases), keys)
    }

    /// Returns a handle to the semaphore `key`, which admits a configured number of concurrent
    /// holders. Contacts no server. [`ensure_permits`](Self::ensure_permits) sets that number.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let node = ringlock::MemoryNode::new("a");
    /// # let router = ringlock::Router::builder().memory_node(node).permits("api/", 20).connect().await?;
    /// # async fn charge(_: u16) -> ringlock::Result<()> { Ok(()) }
    /// router.permits("api/stripe").scope(async |permit| charge(permit.slot()).await).await?;
    /// # Ok(()) }
    /// ```
    #[doc(alias = "semaphore")]
    pub fn permits(&self, key: impl IntoKey) -> Permits {
        Permits::new(&self.leases, &self.semaphores, key)
    }

    /// Returns the nodes that store the lock on `key`, and their quorum size. Contacts no server.
    ///
    /// To use the ring without locks or servers, depend on the `ringlock-ring` crate.
    ///
    /// # Errors
    /// [`Error::Key`], [`Error::Forked`], and [`Error::NotReady`] until a lazy router has connected.
    pub fn route(&self, key: impl IntoKey) -> Result<Route, Error> {
        self.check_origin()?;
        let key = self.leases.check_key(key)?;
        self.leases.readiness.check()?;
        let nodes = self.leases.nodes();
        let name = |node| Arc::clone(&nodes.handle(node).name);
        Ok(Route::new(&nodes.view, &key, name))
    }

    /// Takes over a lease that was [handed over](Guard::hand_over) by this process or another. The
    /// adopted lease gets a higher fencing token.
    ///
    /// Returns the same builder as [`try_acquire`](Self::try_acquire). The lease uses that
    /// builder's settings, and inherits none from the previous holder. Like an extend, an adoption
    /// never shortens the lock on the servers.
    ///
    /// If several callers adopt the same lease, at most one succeeds. Of two callers exactly one
    /// succeeds, provided that every replica responds and has the lease, and no membership change
    /// is in progress. The call makes a single attempt by default. With [`wait`](Acquire::wait), it
    /// retries while too few nodes respond.
    ///
    /// An adoption that fails after it has reached a quorum may have extended the lease by its TTL.
    /// A server that restarts from a snapshot can bring back a string that was already used, if its
    /// TTL was close to `max_ttl`.
    ///
    /// An adoption leaves the previous holder's entry on a node that it cannot reach, or that the
    /// key has left in a finished or aborted membership change. Until that entry expires, the node
    /// does not count for the adopted lease or any later one. If the key moves back to it, the key
    /// can stay blocked, a lease on it can be lost, and the used string can work again. So wait
    /// `max_ttl` plus a tenth before you reverse a change or repeat an aborted one.
    ///
    /// # Errors
    /// - [`Error::Lost`]: another client holds the key, or the lease ended before it was adopted.
    ///   An adopted lease that expires before this future is polled again is released, and also
    ///   reported as lost.
    /// - [`Error::HandedOver`]: `text` is not a serialized lease.
    /// - The other errors of [`try_acquire`](Self::try_acquire). After [`Error::NoQuorum`], `text`
    ///   can be used again until the lease expires. Use the same router: another may get
    ///   [`Error::Lost`] until this one has reached the nodes and undone its attempt. If the
    ///   network delivers that attempt only after a reconnect, or a server restarts from a snapshot
    ///   that has it, the key can stay locked until it expires. Every retry then gets
    ///   [`Error::Lost`].
    pub fn adopt(&self, text: &str) -> Acquire {
        Acquire::adopt(Arc::clone(&self.leases), text)
    }

    /// Describes a lock, a semaphore or an election: who holds `key`, since when, and who waits for it.
    /// Returns `None` if the key is free. Does not acquire the lock. If no lock has that name and its prefix
    /// has a permit limit, the call sends one more request for each permit.
    ///
    /// In quorum mode, the result reports what most nodes store and lists the nodes that disagree.
    /// Use it for display only, because it may already be stale when it arrives. The only reliable
    /// test of whether a key is free is to acquire it.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(5).await?;
    /// if let Some(held) = router.inspect("reports/daily").await? {
    ///     for it in &held.holders {
    ///         println!("held by {} for {:?}", it.holder, it.held_for);
    ///     }
    ///     println!("{} processes wait", held.queue.len());
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::NoQuorum`] if too few nodes respond. Also [`Error::Key`], [`Error::Closed`] and
    /// [`Error::Forked`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn inspect(&self, key: impl IntoKey) -> Result<Option<HeldKey>, Error> {
        let key = self.leases.check_key(key)?;
        self.leases.inspect(&key).await
    }

    /// Returns a stream of the successive holders of `key`.
    ///
    /// The stream yields the result of [`inspect`](Self::inspect) immediately, and again whenever
    /// the holder changes. Use it for display only: seeing a free key does not permit access to the
    /// resource that the key protects.
    ///
    /// The nodes push a notification when a lock ends. A new lock on a free key is detected within
    /// a second. A holder that keeps the key for less than 50 ms may be missed, and consecutive
    /// holders with the same label and note are reported as one. An outage yields a single error,
    /// and the stream continues.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(5).await?;
    /// let mut holders = router.watch("reports/daily");
    /// while let Some(held) = holders.next().await {
    ///     match held {
    ///         Ok(Some(held)) => println!("held by {}", held.holder),
    ///         Ok(None) => println!("free"),
    ///         Err(error) => eprintln!("{error:#}"),
    ///     }
    /// #   break;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn watch(&self, key: impl IntoKey) -> Holders {
        let key = self.leases.check_key(key).map_err(Error::from);
        Holders::new(Arc::clone(&self.leases), key)
    }

    /// Returns a handle to the leader election `name`, in which one campaigning process at a time
    /// is the leader.
    ///
    /// `name` is an ordinary lock key. See the guide's section on
    /// [elections](crate::guide::locking#leader-election).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(5).await?;
    /// # async fn lead(_: u64) {}
    /// let election = router.election("scheduler");
    /// let term = election.campaign("127.0.0.1:8080").await?;
    /// tokio::select! {
    ///     () = lead(term.number()) => {}
    ///     loss = term.lost() => eprintln!("no longer the leader: {loss}"),
    /// }
    /// # Ok(()) }
    /// ```
    pub fn election(&self, name: impl IntoKey) -> Election {
        Election::new(Arc::clone(&self.leases), name)
    }

    /// Returns the cluster's nodes and settings, as last seen by this router. Contacts no server.
    /// Until a lazy router has connected, these are the configured ones, without addresses.
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.leases.nodes().view)
    }

    /// Returns a handle for changing the cluster's membership; see
    /// [`rebalancer`](crate::rebalancer).
    pub fn rebalancer(&self) -> Rebalancer {
        Rebalancer::new(Arc::clone(&self.leases))
    }

    /// Returns a snapshot of the router's counters and gauges. The `metrics` feature exports these
    /// and more: see [`guide::reference`](crate::guide::reference).
    pub fn stats(&self) -> Stats {
        self.leases.counters().snapshot()
    }

    /// Returns up to 128 keys that this router most often found locked in the last one to two
    /// minutes, most contended first.
    ///
    /// A key that accounts for more than 1/128 of a minute's contended calls is always listed. Only
    /// calls that do not get their key immediately are counted, so uncontended calls have no
    /// overhead. Contacts no server; `ringlock status --hot` shows the keys that other processes
    /// contend for.
    pub fn hot_keys(&self) -> Vec<HotKey> {
        self.leases.counters().hot.list()
    }

    /// Waits up to two seconds for this router's pending releases to complete. Returns false if a
    /// released key may still be locked.
    ///
    /// The call does not wait for a node that refuses connections if the other nodes suffice to free
    /// the key. It does wait for a node that is silent. The router stays open.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn drained(&self) -> bool {
        self.leases.drained().await
    }

    /// Closes the router, and waits up to `timeout` for its holders to finish and release their keys.
    /// Call it last, before the process exits.
    ///
    /// Waiting and later acquires on all handles fail immediately with [`Error::Closed`]. A call
    /// that is waiting for a server's reply may still be granted, even after the shutdown if its
    /// future is not polled until then. Held leases are still renewed,
    /// and the shutdown returns as soon as the last one is released or lost.
    ///
    /// A lease that is still held at the timeout is revoked: it ends with
    /// [`Loss::Shutdown`](crate::Loss::Shutdown), and a [`scope`](Self::scope) stops its work. The key
    /// stays locked until the guard is dropped or the TTL ends. To revoke nothing, pass
    /// [`Duration::MAX`] and bound the call with a timer of your own.
    ///
    /// The call then waits up to two more seconds for those guards and the releases. If the router has
    /// found a server dead or restarted, it takes a few more to begin the recovery. Keys that
    /// [`at_least`](Acquire::at_least) or [`grace`](Acquire::grace) keep locked are not waited for,
    /// and do not count against `all_released`. If the process exits before that time is over, they
    /// stay locked until they expire.
    ///
    /// A `scope` inside another one is a new acquire, so it fails with `Error::Closed` during the
    /// shutdown.
    ///
    /// Drop any stream of acquires that you no longer poll, such as one that you have left with
    /// `break`. Otherwise its requests in flight use up the timeout, and their keys stay locked;
    /// `all_released` is then false.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> ringlock::Result<()> {
    /// # let router = ringlock::Router::in_memory(5).await?;
    /// let report = router.graceful_shutdown(std::time::Duration::from_secs(20)).await;
    /// for key in &report.revoked {
    ///     eprintln!("the work on {key} did not finish");
    /// }
    /// # assert!(report.is_clean()); Ok(()) }
    /// ```
    ///
    /// # Cancel safety
    /// A dropped call has still closed the router. It revokes nothing before its timeout.
    #[doc(alias = "close")]
    pub async fn graceful_shutdown(&self, timeout: Duration) -> ShutdownReport {
        let report = self.leases.graceful_shutdown(timeout).await;
        self.finish_first_steps().await;
        report
    }

    /// Closes the router without waiting for its holders: waiting and later acquires on all handles
    /// fail with [`Error::Closed`]. Held leases go on, and can be extended and released.
    ///
    /// Then waits like [`drained`](Self::drained). Returns true only if no key is held and all
    /// releases are confirmed, apart from the keys that [`at_least`](Acquire::at_least) or
    /// [`grace`](Acquire::grace) keep locked, and those that were handed over. If tasks may
    /// still hold keys, use
    /// [`graceful_shutdown`](Self::graceful_shutdown).
    ///
    /// # Cancel safety
    /// A dropped call has still closed the router.
    pub async fn shutdown(self) -> bool {
        let is_released = self.leases.shutdown().await;
        self.finish_first_steps().await;
        is_released
    }

    /// Lets a shutdown return without first beginning a failover (M13).
    #[doc(hidden)]
    pub fn hurry_shutdown(&self) {
        self.leases.nodes().refresh.cancel_exit_steps();
    }

    /// Waits for the recovery steps that were due at the connect (M13).
    pub(crate) async fn finish_first_steps(&self) {
        if self.check_origin().is_ok() {
            readmission::finish(&self.leases.nodes()).await;
        }
    }

    pub(crate) fn check_origin(&self) -> Result<(), Error> {
        self.leases.lifecycle().check_origin()
    }

    /// Returns true if every call fails with [`Error::Closed`] or [`Error::Forked`].
    ///
    /// This is the case after a shutdown, after the router's tasks have stopped, and in a forked
    /// child. Create a new router to continue.
    pub fn is_closed(&self) -> bool {
        self.leases.lifecycle().check().is_err()
    }
}

impl fmt::Debug for Router {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Router")
            .field("view", &self.leases.nodes().view)
            .finish_non_exhaustive()
    }
}
