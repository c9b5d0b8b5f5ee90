//! The state that all leases of one router share.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use crate::clock;
use crate::cluster::membership::Membership;
use crate::cluster::nodes::ViewNodes;
use crate::config::RouterConfig;
use crate::config::retain::RetainRules;
use crate::error::Error;
use crate::lease::closing::active_calls::ActiveCalls;
use crate::lease::closing::unqueued::Unqueued;
use crate::lease::context::LeaseContext;
use crate::lease::local_queue::LocalQueue;
use crate::lease::readiness::Readiness;
use crate::lease::reuse::readers::SharedKeys;
use crate::lease::reuse::retained::idle::IdleLeases;
use crate::lease::scheduler::Due;
use crate::lease::state::Lease;
use crate::proto::lease::{IntoKey, Key, KeyError, TokenLabel, Ttl};
use crate::proto::time::Instant;
use crate::runtime::executor::Executor;
use crate::runtime::lifecycle::Lifecycle;
use crate::runtime::stripes::Striped;
use crate::telemetry::handles;
use crate::telemetry::stats::Counters;

/// How often dropped permits and shared leases are freed while there are many.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// The state that all leases of one router share. The router's handles, its calls
/// and its guards own it. Dropping it ends the router's tasks and closes its nodes.
pub(crate) struct Leases {
    pub(crate) membership: Arc<Membership>,
    pub(crate) executor: Executor,
    pub(crate) readiness: Arc<Readiness>,
    pub(crate) queues: Arc<LocalQueue<Lease>>,
    pub(crate) context: Arc<LeaseContext>,
    pub(crate) idle: Arc<IdleLeases>,
    pub(crate) shared_keys: SharedKeys,
    pub(crate) active_calls: ActiveCalls,
    pub(super) unqueued: Unqueued<Lease>,
    pub(crate) defaults: Defaults,
    /// The default holder label, which most tokens share.
    pub(crate) token_label: Striped<Arc<TokenLabel>>,
    /// A forbidden prefix: with the key prefix prepended, a key that starts with it would name
    /// ringlock's own state. Set when the router has connected, and knows its key prefix.
    reserved: OnceLock<Option<String>>,
    /// The forbidden prefix until then, when the key prefix may turn out to be empty.
    state_prefix: String,
}

/// The default settings of an acquire.
#[derive(Clone, Debug)]
pub(crate) struct Defaults {
    pub(crate) ttl: Ttl,
    pub(crate) wait: Duration,
    pub(crate) max_hold: Duration,
    pub(crate) max_local_handoffs: u32,
    /// The retention time of leases, by key prefix.
    pub(crate) retain: RetainRules,
    pub(crate) label: Option<Arc<str>>,
}

impl Leases {
    /// Creates the shared state, and starts the scheduler's task.
    pub(crate) fn start(
        membership: Arc<Membership>,
        context: Arc<LeaseContext>,
        defaults: Defaults,
        config: &RouterConfig,
        executor: Executor,
    ) -> Arc<Self> {
        let queues = LocalQueue::new(Arc::clone(&context.counters));
        let leases = Arc::new(Self {
            membership,
            readiness: Arc::new(Readiness::new(config.connect_timeout)),
            executor,
            idle: IdleLeases::new(&queues),
            queues,
            shared_keys: SharedKeys::default(),
            active_calls: ActiveCalls::default(),
            unqueued: Unqueued::default(),
            context: Arc::clone(&context),
            token_label: Striped::from_fn(|| {
                Arc::new(TokenLabel::new(defaults.label.clone(), None))
            }),
            defaults,
            reserved: OnceLock::new(),
            state_prefix: config
                .reserved_keys()
                .unwrap_or_else(|| config.state_prefix()),
        });
        let weak = Arc::downgrade(&leases);
        let timers = Arc::clone(&context.scheduler).run(Arc::clone(&context.counters));
        leases
            .executor
            .application
            .exit_work
            .add(Arc::downgrade(&context) as _);
        leases.flush_at_exit();
        leases.executor.spawn_then(timers, move || {
            context.lifecycle.end();
            context.scheduler.end();
            if let Some(leases) = weak.upgrade() {
                leases.wake_all();
            }
        });
        leases
    }

    /// Makes the shutdown of the caller's runtime wait for its releases.
    #[inline]
    pub(crate) fn flush_at_exit(&self) {
        (self.executor).flush_at_exit(|| self.counters().held.level() == 0);
    }

    /// Lets calls proceed. Keys that start with `reserved` are refused.
    pub(crate) fn set_connected(&self, reserved: Option<String>) {
        self.reserved.get_or_init(|| reserved);
        self.readiness.set_connected();
    }

    /// Waits until the router has connected; see [`Readiness::wait`].
    pub(crate) async fn connected(&self, deadline: Option<Instant>) -> Result<(), Error> {
        self.readiness.wait(self.lifecycle(), deadline).await
    }

    /// Returns the nodes of the current view.
    pub(crate) fn nodes(&self) -> Arc<ViewNodes> {
        self.membership.current()
    }

    #[inline]
    pub(crate) fn lifecycle(&self) -> &Lifecycle {
        &self.context.lifecycle
    }

    pub(crate) fn counters(&self) -> &Arc<Counters> {
        &self.context.counters
    }

    pub(crate) fn check_key(&self, key: impl IntoKey) -> Result<Key, KeyError> {
        let reserved = self.reserved.get();
        unreserved_key(
            key,
            reserved.map_or(Some(&self.state_prefix), Option::as_ref),
        )
    }

    /// Registers a held lease that may be in no local queue, so that a shutdown finds it.
    pub(super) fn add_unqueued(self: &Arc<Self>, lease: &Arc<Lease>) {
        if self.unqueued.add(lease) {
            let sweep = Arc::new(Sweep(Arc::downgrade(self)));
            self.context
                .scheduler
                .schedule(sweep, clock::now() + SWEEP_INTERVAL);
        }
    }

    /// Rejects new calls and releases idle leases. Held leases stay valid.
    pub(crate) fn shut(&self) {
        self.lifecycle().shut();
        self.wake_all();
        self.queues.end_all_idle();
    }

    /// Awaits `wait` in a counted call that owns no key. The call does not count meanwhile, so a
    /// waiter that nobody polls does not delay a shutdown.
    ///
    /// The returned future has room for `wait` twice, so pin a large one first.
    ///
    /// # Errors
    /// [`Error::Closed`]: the router was closed before the wait ended.
    pub(crate) async fn suspended<T>(&self, wait: impl Future<Output = T>) -> Result<T, Error> {
        let suspended = self.active_calls.suspend();
        let output = wait.await;
        drop(suspended);
        self.lifecycle().check().map(|()| output)
    }

    /// Wakes every waiting call: the router is closed.
    fn wake_all(&self) {
        self.readiness.wake_all();
        self.queues.close();
        self.nodes().view_changed.notify_waiters();
    }
}

/// A timer that frees the memory of dropped permits and shared leases after a burst.
#[derive(Debug)]
struct Sweep(Weak<Leases>);

impl Due for Sweep {
    fn run(self: Arc<Self>, now: Instant) -> Option<Instant> {
        let leases = self.0.upgrade()?;
        let is_needed_again = leases.unqueued.sweep();
        leases.shared_keys.purge();
        is_needed_again.then(|| now + SWEEP_INTERVAL)
    }
}

impl Drop for Leases {
    fn drop(&mut self) {
        if self.lifecycle().origin.is_forked_child() {
            // A forked child must not clean up its copies of the parent's state.
            std::mem::forget((
                Arc::clone(&self.queues),
                Arc::clone(&self.readiness),
                Arc::clone(&self.context),
            ));
            return;
        }
        self.queues.end_all_idle();
        self.context.scheduler.close();
        handles::report_pending();
        if !self.readiness.is_connected() {
            // Ends a connect in the background.
            self.shut();
        }
    }
}

impl fmt::Debug for Leases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leases")
            .field("membership", &self.membership)
            .finish_non_exhaustive()
    }
}

/// Converts `key`, which must not begin with the `reserved` prefix of ringlock's own keys.
#[inline]
pub(crate) fn unreserved_key(
    key: impl IntoKey,
    reserved: Option<&String>,
) -> Result<Key, KeyError> {
    let key = key.into_key()?;
    match reserved.filter(|it| key.as_bytes().starts_with(it.as_bytes())) {
        Some(reserved) => Err(KeyError::Reserved {
            key: key.to_string(),
            reserved: reserved.clone(),
        }),
        None => Ok(key),
    }
}
