//! The current view and its nodes.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::AbortHandle;
use parking_lot::Mutex;

use crate::cluster::nodes::{NodeHandle, ViewNodes};
use crate::cluster::registry::NodeRegistry;
use crate::proto::membership::additions::Addition;
use crate::proto::membership::decision::{Knowledge, Source};
use crate::proto::membership::view::View;
use crate::runtime::fork::ProcessOrigin;
use crate::runtime::helper::without_blocking;
use crate::telemetry::events;
use crate::telemetry::stats::Counters;

/// The current view of a router and its nodes. Views are switched only here.
///
/// Dropping the `Membership` aborts the reconciler and closes every node.
pub(crate) struct Membership {
    registry: Arc<NodeRegistry>,
    /// The router's configuration, with the names and the key prefix that its connect has learned.
    known: ArcSwap<Knowledge>,
    /// Read by every call on every thread. `ArcSwap` keeps readers from contending on a cache line.
    current: ArcSwap<ViewNodes>,
    /// Held while the view is switched, or an addition is recorded in it.
    switching: Mutex<()>,
    counters: Arc<Counters>,
    /// Called after each switch to a newer view.
    on_change: Box<dyn Fn() + Send + Sync>,
    reconciler: Mutex<Option<AbortHandle>>,
    reported_limits: Mutex<BTreeSet<(String, u16)>>,
    origin: ProcessOrigin,
}

impl Membership {
    /// Creates the membership of a router that has not connected. It has the `configured` view, but
    /// no nodes. `on_change` is called after each switch to a newer view, and must not block.
    pub(crate) fn new(
        configured: View,
        known: Knowledge,
        registry: Arc<NodeRegistry>,
        counters: Arc<Counters>,
        on_change: impl Fn() + Send + Sync + 'static,
    ) -> Arc<Self> {
        let nodes = ViewNodes::new(Arc::new(configured), Vec::new(), Arc::default());
        Arc::new(Self {
            registry,
            known: ArcSwap::from_pointee(known),
            current: ArcSwap::from_pointee(nodes),
            switching: Mutex::default(),
            counters,
            on_change: Box::new(on_change),
            reconciler: Mutex::default(),
            reported_limits: Mutex::default(),
            origin: ProcessOrigin::current(),
        })
    }

    /// Installs the view that the connect has found.
    pub(crate) fn set_connected(&self, mut nodes: ViewNodes, known: Knowledge) {
        let (view, _switching) = (&nodes.view, self.switching.lock());
        let additions = nodes.additions.get_mut();
        additions.clone_from(&self.current.load().additions.lock());
        additions.on_connect(&known.configured, view);
        self.counters.meter.moved(view.id(), view.next().is_some());
        self.known.store(Arc::new(known));
        self.current.store(Arc::new(nodes));
    }

    /// Returns the nodes of the current view.
    pub(crate) fn current(&self) -> Arc<ViewNodes> {
        self.current.load_full()
    }

    /// Calls `read` with the nodes of the current view, without cloning the `Arc`.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&ViewNodes) -> T) -> T {
        read(&self.current.load())
    }

    /// Returns what the router knows while it uses the view of `nodes`.
    pub(crate) fn knowledge(&self, nodes: &ViewNodes) -> Knowledge {
        self.known.load().with_view(Some(Arc::clone(&nodes.view)))
    }

    pub(crate) fn registry(&self) -> &Arc<NodeRegistry> {
        &self.registry
    }

    pub(crate) fn max_ttl(&self) -> Duration {
        self.read(|nodes| nodes.view.max_ttl())
    }

    /// Makes the reconciler propose `addition` if the cluster lacks it.
    pub(crate) fn want(&self, addition: Addition) {
        let (_switching, nodes) = (self.switching.lock(), self.current.load());
        let mut additions = nodes.additions.lock();
        additions.insert(addition);
        // Before the connect, the view is only the configured one.
        if !nodes.handles().is_empty() {
            additions.settle(&nodes.view);
        }
    }

    /// Warns, once, that the cluster has `served` permits for a prefix for which the program has asked for `own`.
    pub(crate) fn report_higher_limit(&self, prefix: &str, served: u16, own: u16) {
        let is_new = self.reported_limits.lock().insert((prefix.into(), served));
        if is_new {
            events::higher_limit(prefix, served, own);
        }
    }

    /// Returns the successor of `view` with the wanted additions, if it lacks any. `view` is the current
    /// view or a later one.
    pub(crate) fn with_additions(&self, view: &View) -> Option<View> {
        let nodes = self.current();
        let additions = nodes.additions.lock().followed_by(&nodes.view, view);
        additions.next_view(view)
    }

    /// Returns true if the router refuses a cluster that differs from its configuration.
    pub(crate) fn refuses_mismatch(&self) -> bool {
        self.known.load().source == Source::StrictFile
    }

    /// Takes ownership of the reconciler task, in order to abort it on drop.
    pub(crate) fn set_reconciler(&self, reconciler: AbortHandle) {
        *self.reconciler.lock() = Some(reconciler);
    }

    /// Switches to `view`, whose members are `handles`, if it is newer.
    pub(crate) fn advance_to(&self, view: View, handles: Vec<NodeHandle>) {
        let switching = self.switching.lock();
        let nodes = self.current.load_full();
        if nodes.view.id().epoch >= view.id().epoch {
            return;
        }
        without_blocking(|| {
            events::moved(nodes.view.id(), view.id(), view.next().is_some());
            events::failover(&nodes.view, &view);
            self.counters.meter.moved(view.id(), view.next().is_some());
            self.registry.retire(&view);
        });
        self.current
            .store(nodes.followed_by(Arc::new(view), handles));
        // Notify after the store, so that the woken waiters see the new view.
        nodes.view_changed.notify_waiters();
        drop(switching);
        (self.on_change)();
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        let task = self.reconciler.get_mut().take();
        if self.origin.is_forked_child() {
            // In a forked child, leak everything: the task and the sockets belong to the parent.
            let nodes = self.current.load_full();
            std::mem::forget((Arc::clone(&self.registry), nodes, task));
            return;
        }
        if let Some(task) = task {
            task.abort();
        }
        self.registry.close();
    }
}

impl fmt::Debug for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Membership")
            .field("view", &self.current.load().view)
            .finish_non_exhaustive()
    }
}
