//! The nodes of one view, and the router's knowledge of their state.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use ringlock_ring::NodeIndex;
use tokio::sync::Notify;

use crate::clock;
use crate::cluster::background::refresh::RefreshSignal;
use crate::cluster::control::reply_time::ReplyTime;
use crate::error::{Cause, Error, KeptOut, NodeCause};
use crate::node::{Node, ReplyTimeout, ReplyTo, Sink};
use crate::proto::confirmation::{Confirmations, Probe};
use crate::proto::lease::{Key, Ttl};
use crate::proto::lease_record::position::ViewHandle;
use crate::proto::membership::additions::Additions;
use crate::proto::membership::failover::{Move, may_fail_over};
use crate::proto::membership::member_check::ExpectedMember;
use crate::proto::membership::proof::Doubt;
use crate::proto::membership::view::View;
use crate::proto::node::message::{
    Answer, FenceCounterId, NodeError, NodeErrorKind, Reply, Request, ViewId,
};
use crate::proto::operation::machine::{Refusal, confirms_view};
use crate::proto::quorum::{Placement, majority};
use crate::proto::time::Instant;
use crate::telemetry::metrics::NodeMeter;

/// A node with its name and metrics.
#[derive(Clone, Debug)]
pub(crate) struct NodeHandle {
    pub(crate) name: Arc<str>,
    pub(crate) node: Arc<dyn Node>,
    pub(crate) meter: NodeMeter,
    pub(crate) reply_time: ReplyTime,
}

impl NodeHandle {
    /// Returns a handle with the same name and metrics that leads to another server.
    pub(super) fn with_node(self, node: Arc<dyn Node>) -> Self {
        Self {
            node,
            reply_time: ReplyTime::default(),
            ..self
        }
    }

    /// Sends a lock request, and counts it in the node's metrics.
    #[inline]
    pub(crate) fn ask(&self, request: Request, deadline: Instant, reply: ReplyTo) {
        self.meter.on_request(&request);
        self.node.submit(request, deadline, reply);
    }
}

/// The nodes of one view, in the view's order.
#[repr(align(64))] // Keeps the fields off the cache line of the `Arc`'s count, which every lease changes.
pub(crate) struct ViewNodes {
    pub(crate) view: Arc<View>,
    handles: Vec<NodeHandle>,
    /// When the router switched to this view.
    pub(crate) created_at: Instant,
    pub(crate) confirmations: Confirmations,
    /// Concurrent operations share one STATUS probe per node (G3). Otherwise a backlog would
    /// multiply its own load. Patient operations have their own.
    probes: Vec<[LatestProbe; 2]>,
    pub(crate) returning: Mutex<Vec<Returning>>,
    /// Why a vote cannot readmit nodes, as of the last refresh.
    outlook: Mutex<Option<Outlook>>,
    /// The keys that automatic failover will move. `None` until the first refresh under this view.
    pub(crate) moves: Mutex<Option<Vec<Move>>>,
    /// Reachable nodes that rejected a request needed for recovery, with their errors.
    refusing: Mutex<Vec<(NodeIndex, NodeError)>>,
    /// A node of the next topology that refuses this router's user.
    pub(crate) locked_out_by: OnceLock<NodeCause>,
    /// What the program needs the cluster to have, and what this view lacks of that.
    pub(crate) additions: Mutex<Additions>,
    is_superseded: AtomicBool,
    /// The nodes of the router's newest view. A chain of successors would let one long lease keep every later view.
    newest: Arc<Mutex<Weak<Self>>>,
    /// Wakes the waiters of all keys under this view when there is a next view.
    pub(crate) view_changed: Notify,
    pub(crate) refresh: Arc<RefreshSignal>,
    /// The configured node timeout, or `None` to derive it from the TTL.
    node_timeout: Option<Duration>,
}

impl ViewNodes {
    /// Creates the state for `view`. `handles` must be in the view's order.
    pub(crate) fn new(
        view: Arc<View>,
        handles: Vec<NodeHandle>,
        refresh: Arc<RefreshSignal>,
    ) -> Self {
        let longest_ttl = view.longest_ttl();
        for (handle, node) in handles.iter().zip(view.indices()) {
            handle.meter.set_out(view.out().contains(&*handle.name));
            handle.node.set_longest_ttl(longest_ttl);
            handle.node.set_on_data_loss(view.on_data_loss());
            handle.node.set_expected_member(&ExpectedMember {
                view: Arc::clone(&view),
                node,
            });
        }
        Self {
            view,
            confirmations: Confirmations::new(handles.len()),
            probes: handles.iter().map(|_| Default::default()).collect(),
            handles,
            created_at: clock::now(),
            returning: Mutex::default(),
            outlook: Mutex::default(),
            moves: Mutex::default(),
            refusing: Mutex::default(),
            locked_out_by: OnceLock::new(),
            additions: Mutex::default(),
            is_superseded: AtomicBool::new(false),
            newest: Arc::default(),
            view_changed: Notify::new(),
            refresh,
            node_timeout: None,
        }
    }

    /// Sets the node timeout, if one is configured.
    pub(crate) fn with_node_timeout(self, node_timeout: Option<Duration>) -> Self {
        Self {
            node_timeout,
            ..self
        }
    }

    /// Creates the nodes of the next view, which supersedes this one.
    pub(crate) fn followed_by(&self, view: Arc<View>, handles: Vec<NodeHandle>) -> Arc<Self> {
        debug_assert!(
            view.id().epoch > self.view.id().epoch,
            "G10: epochs only increase"
        );
        debug_assert_eq!(handles.len(), view.len());
        let next = Arc::new(Self {
            additions: self.additions.lock().followed_by(&self.view, &view).into(),
            newest: Arc::clone(&self.newest),
            node_timeout: self.node_timeout,
            ..Self::new(view, handles, Arc::clone(&self.refresh))
        });
        *self.newest.lock() = Arc::downgrade(&next);
        self.is_superseded.store(true, Ordering::Release);
        next
    }

    /// Returns true if the router has a newer view.
    #[inline]
    pub(crate) fn is_superseded(&self) -> bool {
        self.is_superseded.load(Ordering::Acquire)
    }

    /// Returns the nodes of the newest view, or `None` if this view is the newest or the router is gone.
    #[inline]
    pub(crate) fn newest(&self) -> Option<Arc<Self>> {
        self.is_superseded().then(|| self.newest.lock().upgrade())?
    }

    /// Returns the nodes of the newest view, which may be this one.
    pub(crate) fn latest(self: &Arc<Self>) -> Arc<Self> {
        self.newest().unwrap_or_else(|| Arc::clone(self))
    }

    /// Handles a STALE reply by refreshing the cluster state, unless a newer view is already known.
    /// Returns true if a retry may now succeed.
    pub(crate) async fn catch_up(&self, deadline: Option<Instant>) -> Result<bool, Error> {
        let limit = clock::now() + self.refresh_timeout();
        let deadline = deadline.map_or(limit, |deadline| deadline.min(limit));
        // M13: those steps may readmit the node, and the process may exit once this call has failed.
        self.refresh.await_first_steps(deadline).await;
        if self.is_superseded() {
            return Ok(true);
        }
        let mut refreshed = self.refresh.poll(Some(deadline)).await.unwrap_or_default();
        // B16: if another router's vote has renewed the range, the next poll finds its view.
        while refreshed.has_more && self.needs_renewal() && !self.is_superseded() {
            refreshed = self.refresh.poll(Some(deadline)).await.unwrap_or_default();
        }
        match refreshed.error {
            Some(error) if !self.is_superseded() => Err(error),
            _ => Ok(refreshed.made_progress || self.is_superseded()),
        }
    }

    /// Returns true if an operation that met `refusals` may succeed at once, under a newer view or on
    /// a new connection (G10, G13).
    pub(crate) async fn prepare_retry(
        &self,
        refusals: &[(NodeIndex, Refusal)],
        deadline: Option<Instant>,
    ) -> Result<bool, Error> {
        let is_outdated = refusals.iter().any(|it| self.may_be_outdated(it));
        let is_disconnected = refusals.iter().any(|(_, it)| it.is_disconnect());
        Ok(is_outdated && self.catch_up(deadline).await? || is_disconnected)
    }

    /// Waits until `deadline` for the checks of the servers that have answered since `began` with an old proof. Returns
    /// true if a server that needs proofs has a recent one.
    pub(crate) async fn await_proofs(&self, began: Instant, deadline: Instant) -> bool {
        const POLL_INTERVAL: Duration = Duration::from_millis(2);
        let answered =
            (self.view.indices()).filter(|&it| self.confirmations.is_seen_since(it, began));
        let mut nodes: Vec<_> = answered.map(|it| &self.handle(it).node).collect();
        let is_recent = |it: &&Arc<dyn Node>| began < it.proven_at(began) + self.view.view_lease();
        loop {
            nodes.retain(|it| {
                it.proven_at(began) != Instant::MAX
                    && it.doubt().is_none_or(|it| it == Doubt::ReplicaReturned)
            });
            if nodes.is_empty() {
                return false;
            }
            clock::sleep_until(clock::now() + POLL_INTERVAL).await;
            if nodes.iter().all(is_recent) || clock::now() >= deadline {
                return nodes.iter().any(is_recent);
            }
        }
    }

    /// Returns how long a refresh of the cluster state may take: a poll, and the fetch of a document.
    pub(crate) fn refresh_timeout(&self) -> Duration {
        2 * self
            .handles
            .iter()
            .map(|it| it.node.step_timeout())
            .max()
            .unwrap_or_default()
    }

    pub(crate) fn handles(&self) -> &[NodeHandle] {
        &self.handles
    }

    pub(crate) fn handle(&self, node: NodeIndex) -> &NodeHandle {
        &self.handles[node.get()]
    }

    /// Records why a vote cannot readmit nodes.
    pub(crate) fn set_outlook(&self, outlook: Option<Outlook>) {
        *self.outlook.lock() = outlook;
    }

    /// Records that `node` rejected a request needed for recovery. Ignores requests that were not
    /// sent or got no reply.
    pub(crate) fn record_refusal(&self, node: NodeIndex, error: NodeError) {
        if !error.kind().is_refusal() || error.is_unsent() {
            return;
        }
        let mut refusing = self.refusing.lock();
        refusing.retain(|(other, _)| *other != node);
        refusing.push((node, error));
    }

    /// Records which nodes await readmission, and until when. Clears their recorded rejections,
    /// because they get no recovery requests until then.
    pub(crate) fn set_returning(&self, returning: Vec<Returning>) {
        let is_back = |node| returning.iter().any(|back| back.node == node);
        self.refusing.lock().retain(|(node, _)| !is_back(*node));
        *self.returning.lock() = returning;
    }

    /// Returns the first rejected recovery request among the nodes that match the predicate.
    fn refused(&self, is_meant: impl Fn(NodeIndex) -> bool) -> Option<Cause> {
        let refusing = self.refusing.lock();
        let (node, error) = refusing.iter().find(|(node, _)| is_meant(*node))?;
        Some(Cause::KeptOut(KeptOut::Refused {
            node: Arc::clone(&self.handle(*node).name),
            error: error.clone(),
        }))
    }

    /// Records that `node` has answered a request from `sent_at` under this view.
    #[inline]
    pub(crate) fn confirm(&self, node: NodeIndex, sent_at: Instant) {
        let proof = || self.handle(node).node.proven_at(sent_at);
        self.confirmations.record(node, sent_at, proof);
    }

    /// Updates the view confirmations and metrics from a reply of `from`, and wakes the reconciler
    /// if needed. `t0` is the start of the operation, and `took` the round-trip time, if known.
    pub(crate) fn on_reply(
        &self,
        from: NodeIndex,
        answer: &Answer,
        t0: Instant,
        took: Option<Duration>,
    ) {
        let own = self.view.id();
        if confirms_view(answer, own) {
            self.confirm(from, t0);
        }
        match answer {
            Ok(Reply::Stale(serving))
                if !self.is_past(*serving) && self.needs_refresh(from, *serving) =>
            {
                self.refresh.wake();
            }
            Err(error) if error.kind() == NodeErrorKind::Denied && self.joins(from) => {
                let cause = NodeCause::failed(&self.handle(from).name, error.clone());
                if self.locked_out_by.set(cause).is_ok() {
                    self.refresh.wake();
                }
            }
            Err(error) if error.kind() == NodeErrorKind::Unreachable => self.on_silence(from),
            Err(error) if error.kind() == NodeErrorKind::Timeout => self.on_silence(from),
            Err(error) if may_fail_over(error) => self.on_failure(from),
            _ => {}
        }
        self.handle(from).meter.on_reply(answer, took);
    }

    /// Handles a request that `node` has not answered within its timeout. Takes no lock that a node could hold.
    pub(crate) fn on_silence(&self, node: NodeIndex) {
        if !self.is_superseded() && self.is_leaving(node) {
            self.refresh.wake();
        } else {
            self.on_failure(node);
        }
    }

    /// K3: the timeout of a failover counts from the first poll that misses the node.
    fn on_failure(&self, node: NodeIndex) {
        if self.view.topology().failover() && self.handle(node).reply_time.mark_missed() {
            self.refresh.wake();
        }
    }

    /// Wakes the reconciler if `answer` shows that the fence counter `slot` needs a new range (B16).
    #[inline]
    pub(crate) fn watch_counter(&self, slot: FenceCounterId, answer: &Answer) {
        if let Ok(Reply::Granted { counter } | Reply::Permits { counter, .. }) = *answer
            && self.view.counting(slot).needs_renewal(counter)
        {
            self.refresh.request_renewal(self.view.id().epoch);
        }
    }

    /// Returns true if the view's range of fences is running out.
    pub(crate) fn needs_renewal(&self) -> bool {
        self.refresh.epoch_to_renew() == self.view.id().epoch
    }

    /// Returns true if `error` may mean that a change has removed `node`, and its server has been
    /// stopped since (G13). That server can no longer tell this router about the newer view.
    fn may_be_removed(&self, node: NodeIndex, error: &NodeError) -> bool {
        let is_silent = matches!(
            error.kind(),
            NodeErrorKind::Unreachable | NodeErrorKind::Timeout
        );
        is_silent && self.is_leaving(node)
    }

    /// Returns true if the view is joint, and its change removes `node`.
    fn is_leaving(&self, node: NodeIndex) -> bool {
        let name = &self.view.member(node).name;
        (self.view.next()).is_some_and(|next| next.nodes.iter().all(|it| it.name != *name))
    }

    /// Returns true if a newer view may avoid the `refusal` of `node`.
    pub(crate) fn may_be_outdated(&self, (node, refusal): &(NodeIndex, Refusal)) -> bool {
        match refusal {
            Refusal::Failed(error) => {
                // M13: this router's first steps may complete a failover.
                let may_be_out = self.view.is_moving(&self.handle(*node).name)
                    && (self.refresh.has_first_steps() || self.is_superseded());
                may_be_out || self.may_be_removed(*node, error)
            }
            Refusal::OutOfFences => true,
            _ => refusal.is_stale(),
        }
    }

    /// Returns true if `node` is joining: it is only in the new topology of a joint view.
    fn joins(&self, node: NodeIndex) -> bool {
        node.get() >= self.view.acceptors().len()
    }

    /// Returns true if the router has moved on to a view at least as new as `serving`. No refresh
    /// is needed then, because the node has received that view or soon will.
    fn is_past(&self, serving: Option<ViewId>) -> bool {
        let newest = self.newest().map(|newest| newest.view.id().epoch);
        // Compare strictly: a cluster that was bootstrapped twice can have two views of one epoch.
        let newest = newest.filter(|&newest| newest > self.view.id().epoch);
        newest.is_some_and(|newest| serving.is_some_and(|view| view.epoch <= newest))
    }

    /// Returns true if a STALE reply from `node` warrants a refresh: the node serves a newer view,
    /// or is not yet known to await readmission.
    pub(crate) fn needs_refresh(&self, node: NodeIndex, serving: Option<ViewId>) -> bool {
        serving.is_some_and(|view| view.epoch > self.view.id().epoch)
            || self.refresh.has_first_steps()
            || self.returning.lock().iter().all(|other| other.node != node)
    }

    /// Returns the node timeout for a lease of `ttl`.
    ///
    /// A configured timeout is capped at half the TTL. The default is 5% of the TTL, as in redsync,
    /// clamped to between 50 ms and 1 s. The lower bound keeps short leases usable.
    #[inline]
    pub(crate) fn node_timeout(&self, ttl: Ttl) -> Duration {
        match self.node_timeout {
            Some(configured) => configured.min(half(ttl)),
            None => Duration::from_millis((ttl.as_millis() / 20).clamp(50, 1000).into()),
        }
    }

    /// Returns the deadline for a request sent at `now` to a node that stays silent.
    #[inline]
    pub(crate) fn deadline(&self, ttl: Ttl, now: Instant, limit: Option<Instant>) -> Instant {
        let own = now + self.node_timeout(ttl);
        limit.map_or(own, |limit| own.min(limit))
    }

    /// Returns the timeout for a request to a node that may be busy replying to other requests.
    ///
    /// A busy node has until `limit`, or twice the node timeout if the caller does not want to
    /// wait. Both are capped at half the TTL, because a later grant is of little use.
    #[inline]
    pub(crate) fn reply_timeout(
        &self,
        ttl: Ttl,
        now: Instant,
        limit: Option<Instant>,
    ) -> ReplyTimeout {
        let silence = self.node_timeout(ttl);
        let latest = limit.unwrap_or_else(|| now + 2 * silence);
        ReplyTimeout::new(silence, latest.min(now + half(ttl)), limit.is_some())
    }

    /// Explains the `refusals`. Adds a member that has moved on without this router, because an
    /// attempt that fails on abandoned nodes may not have its reply.
    pub(crate) fn causes(&self, mut refusals: Vec<(NodeIndex, Refusal)>) -> Vec<NodeCause> {
        let foreign = self
            .outlook
            .lock()
            .as_ref()
            .and_then(|it| it.foreign_member);
        if let Some((node, view)) = foreign
            && refusals.iter().all(|(other, _)| *other != node)
        {
            refusals.push((node, Refusal::Stale(Some(view))));
        }
        refusals
            .into_iter()
            .map(|(node, refusal)| NodeCause {
                node: Arc::clone(&self.handle(node).name),
                cause: self.cause(node, refusal),
            })
            .collect()
    }

    /// Returns why the view is not confirmed. An attempt records no refusal for a member outside the
    /// key's replicas, so the members that await readmission or lack a proof are added.
    pub(crate) fn unconfirmed_causes(
        &self,
        mut refusals: Vec<(NodeIndex, Refusal)>,
    ) -> Vec<NodeCause> {
        for Returning { node, .. } in self.returning.lock().iter() {
            if refusals.iter().all(|(other, _)| other != node) {
                refusals.push((*node, Refusal::from_answer(Ok(Reply::Stale(None)))));
            }
        }
        for (handle, node) in self.handles.iter().zip(self.view.indices()) {
            if let Some(doubt) = handle.node.doubt()
                && refusals.iter().all(|(other, _)| *other != node)
            {
                let error = NodeError::new(NodeErrorKind::NotReady, doubt.describe(&handle.name));
                refusals.push((node, Refusal::Failed(error)));
            }
        }
        self.causes(refusals)
    }

    fn cause(&self, node: NodeIndex, refusal: Refusal) -> Cause {
        let cause = match Cause::from(refusal) {
            cause @ (Cause::NoView | Cause::OtherView(_)) => {
                self.refused(|other| other == node).unwrap_or(cause)
            }
            Cause::Failed(error) if may_fail_over(&error) => {
                Cause::Failed(self.with_failover_note(node, error))
            }
            cause => cause,
        };
        if cause != Cause::NoView {
            return cause;
        }
        let cause = self.expected(node).unwrap_or(cause);
        let is_due = match &cause {
            Cause::KeptOut(KeptOut::StartsAnew { remaining }) => remaining.is_none(),
            Cause::Quarantined { remaining } => remaining.is_zero(),
            _ => false,
        };
        let refused = is_due.then(|| self.refused(|_| true));
        refused.flatten().unwrap_or(cause)
    }

    /// Adds to the `error` of a node when its keys will have failed over, if they will.
    fn with_failover_note(&self, node: NodeIndex, error: NodeError) -> NodeError {
        let name = &*self.handle(node).name;
        let moves = self.moves.lock();
        let own = moves.iter().flatten().find(|it| it.name == name);
        let Some(own) = own.filter(|_| !self.view.out().contains(name)) else {
            return error;
        };
        if !own.is_near_failover(&self.view, clock::now()) {
            return error;
        }
        let seconds = own.ends_at.saturating_since(clock::now()).as_secs() + 1;
        error.with_note(&if self.view.is_moving(name) {
            format!("its keys fail over to other nodes in about {seconds}s")
        } else {
            format!("unless it recovers, other nodes take its keys in about {seconds}s")
        })
    }

    /// Returns the expected moves of keys. A move that is about to be rolled back, or has not been assessed
    /// under this view, is listed as overdue.
    pub(crate) fn pending_moves(&self) -> Vec<Move> {
        let known = self.moves.lock().clone();
        let is_unknown = |name: &String| match &known {
            Some(known) => self.view.is_moving(name) && known.iter().all(|it| it.name != *name),
            None => true,
        };
        let names = self.view.out().union(self.view.target_out());
        let overdue = names.filter(|it| is_unknown(it)).map(|name| Move {
            name: name.clone(),
            starts_at: self.created_at,
            ends_at: self.created_at,
            delay: None,
        });
        let overdue: Vec<_> = overdue.collect();
        known.into_iter().flatten().chain(overdue).collect()
    }

    /// Returns true if the pending move of the member `name` leads its keys home in the end.
    pub(crate) fn will_return(&self, name: &str) -> bool {
        let handle = self.view.index_of(name).map(|node| self.handle(node));
        handle.is_some_and(|it| !it.reply_time.is_missed())
    }

    /// Returns true if an attempt at `key` should not wait for `node` (K9).
    pub(crate) fn skips(&self, node: NodeIndex, key: &Key) -> bool {
        self.handle(node).reply_time.is_presumed_dead()
            && self.view.topology().failover()
            && self.view.replicas(key) > 1
    }

    /// Returns why a node that serves no view has not been readmitted yet, if known.
    fn expected(&self, node: NodeIndex) -> Option<Cause> {
        if let Some(outlook) = &*self.outlook.lock() {
            return Some(Cause::KeptOut(outlook.with_remaining()));
        }
        let returning = self.returning.lock();
        let returning = returning.iter().find(|other| other.node == node)?;
        let remaining = returning.due.saturating_since(clock::now());
        Some(if returning.is_sealed {
            Cause::Sealed
        } else {
            Cause::Quarantined { remaining }
        })
    }

    /// Creates the error for an operation on `key` that did not reach a quorum.
    pub(crate) fn no_quorum(
        &self,
        key: &Key,
        granted: usize,
        placement: &Placement,
        refusals: Vec<(NodeIndex, Refusal)>,
    ) -> Error {
        let is_failure = |(node, refusal): &(NodeIndex, Refusal)| {
            matches!(refusal, Refusal::Failed(error) if may_fail_over(error))
                && !self.view.out().contains(&*self.handle(*node).name)
        };
        if self.view.next().is_none() && refusals.iter().any(is_failure) {
            self.refresh.on_outage();
        }
        let needed = placement
            .groups()
            .map(|group| majority(group.len()))
            .max()
            .unwrap_or(1);
        Error::NoQuorum {
            key: key.clone(),
            granted,
            needed,
            causes: self.causes(refusals),
        }
    }

    /// Probes `node`, or joins a probe in flight. The answer is recorded before `reply` gets it. The
    /// operation must not record it again, because the node may have replied before it started.
    pub(crate) fn probe(
        self: &Arc<Self>,
        node: NodeIndex,
        probe: Probe,
        timeout: ReplyTimeout,
        reply: ReplyTo,
    ) {
        let mut latest = self.probes[node.get()][usize::from(timeout.is_patient)].lock();
        if let Some(shared) = latest.upgrade()
            && shared.probe.can_replace(probe, self.view.view_lease())
            && let Some(waiters) = &mut *shared.waiters.lock()
        {
            return waiters.push(reply);
        }
        let shared = Arc::new(SharedProbe {
            view_nodes: Arc::clone(self),
            node,
            probe,
            waiters: Mutex::new(Some(vec![reply])),
        });
        *latest = Arc::downgrade(&shared);
        drop(latest);
        let reply = ReplyTo::new(shared, 0).with(timeout);
        self.handle(node)
            .ask(Request::Status, probe.deadline, reply);
    }
}

/// A member that waits for its readmission.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Returning {
    pub(crate) node: NodeIndex,
    /// The latest expected time of the readmission.
    pub(crate) due: Instant,
    /// Whether the node was sealed, and so lost no data.
    pub(crate) is_sealed: bool,
}

/// The state of a cluster that cannot vote.
#[derive(Clone, Debug)]
pub(crate) struct Outlook {
    pub(crate) why: KeptOut,
    /// When the bootstrap is expected to finish, if known.
    pub(crate) due: Option<Instant>,
    /// A member that serves a view which this router does not follow (B6), and that view.
    pub(crate) foreign_member: Option<(NodeIndex, ViewId)>,
}

impl Outlook {
    fn with_remaining(&self) -> KeptOut {
        match &self.why {
            KeptOut::StartsAnew { .. } => {
                let left = self.due.map(|due| due.saturating_since(clock::now()));
                let remaining = left.filter(|left| !left.is_zero());
                KeptOut::StartsAnew { remaining }
            }
            why => why.clone(),
        }
    }
}

impl ViewHandle for ViewNodes {
    fn view(&self) -> &View {
        &self.view
    }
}

impl fmt::Debug for ViewNodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ViewNodes")
            .field("view", &self.view)
            .field("handles", &self.handles)
            .finish()
    }
}

/// Returns half of `ttl`. This runs for every request, so it avoids the slow division of a
/// [`Duration`].
fn half(ttl: Ttl) -> Duration {
    Duration::from_micros(500 * u64::from(ttl.as_millis()))
}

/// The latest probe of one node.
type LatestProbe = Mutex<Weak<SharedProbe>>;

struct SharedProbe {
    view_nodes: Arc<ViewNodes>,
    node: NodeIndex,
    probe: Probe,
    /// The operations that wait for the reply, or `None` once it has arrived.
    waiters: Mutex<Option<Vec<ReplyTo>>>,
}

impl Sink for SharedProbe {
    fn keeps_waiting(&self, _: u32) -> bool {
        self.view_nodes.on_silence(self.node);
        true
    }

    fn accept(self: Arc<Self>, _: u32, answer: Answer) {
        let sent_at = self.probe.sent_at;
        let took = clock::now().saturating_since(sent_at);
        self.view_nodes
            .on_reply(self.node, &answer, sent_at, Some(took));
        let waiters = self.waiters.lock().take();
        for waiter in waiters.into_iter().flatten() {
            waiter.send(answer.clone());
        }
    }
}
