//! A member whose configured address differs from the view's (PROTOCOL C11).
//!
//! The configured address may be a tunnel to the same server, or it may be outdated. It is used
//! until [`rejects_alias`] says otherwise, so that a process does not quarantine or admit a
//! server at an outdated address (D18).

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_core::future::BoxFuture;
use parking_lot::Mutex;
use ringlock_ring::NodeIndex;

use crate::clock;
use crate::cluster::control::fan_out::{self, await_handshake};
use crate::config::{ConfigError, OnDataLoss};
use crate::node::crowd::Crowd;
use crate::node::wait_queue::WaitQueues;
use crate::node::{Interest, Node, RecallSink, ReplyTo, Watch};
use crate::proto::lease::{Key, RecallId};
use crate::proto::membership::address_check::Reached;
use crate::proto::membership::identity::{
    AliasEvidence, are_from_one_server, bypasses_sentinels, differing_databases, identifies,
    is_listed, rejects_alias,
};
use crate::proto::membership::member_check::ExpectedMember;
use crate::proto::membership::proof::{Doubt, Resolution};
use crate::proto::membership::view::View;
use crate::proto::node::lossy::Lossy;
use crate::proto::node::message::{
    NodeError, NodeErrorKind, NodeState, NodeStatus, Reply, Request, ViewId,
};
use crate::proto::time::Instant;
use crate::telemetry::events;

/// A node that is reached at one of two addresses.
#[derive(Debug)]
pub(crate) struct AliasedNode {
    alias: Arc<dyn Node>,
    /// The node at the view's address, once the alias was rejected or the sentinels may be needed.
    direct: OnceLock<Arc<dyn Node>>,
    is_direct: AtomicBool,
    /// Whether both addresses led to one server when they were last compared.
    has_two_routes: AtomicBool,
    /// Kept for `direct`, which may be created later.
    expected: Mutex<Option<ExpectedMember>>,
    /// What this node's own answers have shown about the alias.
    evidence: Mutex<AliasEvidence>,
    /// The basis of the current choice, and when the view's address must be asked again regardless.
    basis: Mutex<Option<(Basis, Instant)>>,
}

/// The observations behind the current choice of address.
#[derive(Debug, PartialEq)]
struct Basis {
    view: ViewId,
    at_alias: Option<NodeStatus>,
    /// The answer at the address that was in use.
    in_use: Option<NodeStatus>,
}

impl AliasedNode {
    pub(crate) fn new(alias: Arc<dyn Node>) -> Self {
        Self {
            alias,
            direct: OnceLock::new(),
            is_direct: AtomicBool::new(false),
            has_two_routes: AtomicBool::new(false),
            evidence: Mutex::new(AliasEvidence::None),
            basis: Mutex::default(),
            expected: Mutex::default(),
        }
    }

    fn current(&self) -> &dyn Node {
        let direct = self.direct.get();
        &**direct.filter(|_| self.is_direct()).unwrap_or(&self.alias)
    }

    fn both(&self) -> impl Iterator<Item = &Arc<dyn Node>> {
        self.direct.get().into_iter().chain([&self.alias])
    }

    /// Returns the connection to the view's address, if there is one and requests go to the alias.
    fn unused_direct(&self) -> Option<&Arc<dyn Node>> {
        self.direct.get().filter(|_| !self.is_direct())
    }

    fn is_direct(&self) -> bool {
        self.is_direct.load(Ordering::Acquire)
    }

    pub(crate) fn has_two_routes(&self) -> bool {
        self.has_two_routes.load(Ordering::Acquire)
    }

    /// Returns the node at the configured address, if the view's address is used instead.
    pub(crate) fn rejected_alias(&self) -> Option<Arc<dyn Node>> {
        self.is_direct().then(|| Arc::clone(&self.alias))
    }

    /// Returns true if the alias is known to lead to `node`. `status` is the node's last answer.
    pub(crate) fn is_identified(
        &self,
        view: &View,
        node: NodeIndex,
        status: Option<&NodeStatus>,
    ) -> bool {
        *self.evidence.lock() == AliasEvidence::Verified
            || !self.is_direct() && status.is_some_and(|status| identifies(view, node, status))
    }

    /// Chooses the address of `node`, whose last answer is `status`. Returns true if the choice
    /// has changed. `connect` creates a node at the view's address.
    pub(crate) async fn verify(
        &self,
        (view, node): (&View, NodeIndex),
        status: Option<&NodeStatus>,
        is_translated: bool,
        connect: impl FnOnce() -> Result<Arc<dyn Node>, ConfigError>,
    ) -> Result<bool, ConfigError> {
        let was_direct = self.is_direct();
        let (alias, member) = (self.alias.address(), view.member(node));
        let bypasses_sentinels = bypasses_sentinels(&alias, &member.address);
        if status.is_some_and(|status| is_listed(view, node, status)) {
            let mut evidence = self.evidence.lock();
            *evidence = evidence.after_listed_answer(!was_direct);
            if was_direct || !bypasses_sentinels {
                return Ok(false);
            }
        }
        // A verified alias is checked too: it may lead to a primary that has been replaced since.
        let at_alias = if was_direct {
            ask_status(&*self.alias).await.ok()
        } else {
            status.cloned()
        };
        let basis = Basis {
            view: view.id(),
            at_alias: at_alias.clone(),
            in_use: status.cloned(),
        };
        let is_current =
            |(known, expiry): &(Basis, Instant)| *known == basis && clock::now() < *expiry;
        if self.basis.lock().as_ref().is_some_and(is_current) {
            return Ok(false);
        }
        let direct = self.direct.get().cloned().map_or_else(connect, Ok)?;
        let answer = ask_status(&*direct).await;
        let answer = answer.as_ref().map_err(|&kind| kind);
        let (at_alias, at_view_address) = (at_alias.as_ref(), answer.ok());
        let is_same = are_from_one_server(at_alias, at_view_address);
        self.has_two_routes.store(is_same, Ordering::Release);
        let evidence = match *self.evidence.lock() {
            _ if differing_databases(&alias, &member.address).is_some() => {
                AliasEvidence::OtherDatabase
            }
            AliasEvidence::None if is_translated => AliasEvidence::OfOtherNode,
            own => own,
        };
        let is_direct = rejects_alias(view, node, at_alias, answer, evidence)
            || bypasses_sentinels && (was_direct || at_view_address.is_some());
        // Sentinels that are silent now are asked again, without waiting for another handshake.
        if is_direct || bypasses_sentinels {
            direct.set_longest_ttl(view.longest_ttl());
            direct.set_on_data_loss(view.on_data_loss());
            let expected = self.expected.lock();
            if let Some(member) = expected.as_ref().filter(|_| self.direct.get().is_none()) {
                direct.set_expected_member(member);
            }
            self.direct.get_or_init(|| direct);
        }
        if is_direct && !was_direct && at_alias.is_some() && !(bypasses_sentinels && is_same) {
            events::outdated_address(&member.name, &alias, &member.address);
        }
        self.is_direct.store(is_direct, Ordering::Release);
        *self.basis.lock() = Some((basis, clock::now() + view.view_lease()));
        Ok(is_direct != was_direct)
    }
}

async fn ask_status(node: &dyn Node) -> Result<NodeStatus, NodeErrorKind> {
    await_handshake(node).await;
    match fan_out::ask(node, Request::Status).await {
        Ok(Reply::Status(status)) => Ok(*status),
        Ok(_) => Err(NodeErrorKind::Protocol),
        Err(error) => Err(error.kind()),
    }
}

// A default would silently replace what the wrapped node knows.
#[deny(clippy::missing_trait_methods)]
impl Node for AliasedNode {
    fn submit(&self, request: Request, deadline: Instant, reply: ReplyTo) {
        self.current().submit(request, deadline, reply);
    }

    fn watch(&self, key: &Key) -> Option<Watch> {
        self.current().watch(key)
    }

    fn observe(&self, key: &Key) -> Option<Watch> {
        self.current().observe(key)
    }

    fn want(&self, key: &Key) {
        self.current().want(key);
    }

    fn interest(&self, key: &Key) -> Interest {
        self.current().interest(key)
    }

    fn intent(&self, key: &Key) -> Interest {
        self.current().intent(key)
    }

    fn wait_queues(&self) -> Option<Arc<dyn WaitQueues>> {
        self.current().wait_queues()
    }

    fn crowd(&self, key: &Key, is_shared: bool) -> BoxFuture<'_, Option<Crowd>> {
        self.current().crowd(key, is_shared)
    }

    fn recall(&self, owner: RecallId, key: &Key) {
        self.current().recall(owner, key);
    }

    fn hear_recalls(&self, owner: RecallId, sink: &Weak<dyn RecallSink>) -> bool {
        self.current().hear_recalls(owner, sink)
    }

    fn set_expected_member(&self, member: &ExpectedMember) {
        *self.expected.lock() = Some(member.clone());
        self.both()
            .for_each(|node| node.set_expected_member(member));
    }

    fn set_longest_ttl(&self, ttl: Duration) {
        self.both().for_each(|node| node.set_longest_ttl(ttl));
    }

    fn set_on_data_loss(&self, setting: OnDataLoss) {
        self.both().for_each(|node| node.set_on_data_loss(setting));
    }

    fn proven_at(&self, sent_at: Instant) -> Instant {
        self.current().proven_at(sent_at)
    }

    fn doubt(&self) -> Option<Doubt> {
        self.current().doubt()
    }

    fn resolve_silence(&self, resolution: Resolution) -> BoxFuture<'_, Result<bool, NodeError>> {
        self.current().resolve_silence(resolution)
    }

    fn can_evict(&self) -> bool {
        self.current().can_evict()
    }

    fn lossy(&self) -> Option<Lossy> {
        self.current().lossy()
    }

    fn remembers<'a>(
        &'a self,
        incarnation: &'a str,
    ) -> Pin<Box<dyn Future<Output = Option<Duration>> + Send + 'a>> {
        self.current().remembers(incarnation)
    }

    fn uptime_if_durable(&self) -> BoxFuture<'_, Option<Duration>> {
        self.current().uptime_if_durable()
    }

    fn handshake_ended(&self) -> BoxFuture<'_, ()> {
        self.current().handshake_ended()
    }

    fn reconnect_if_older(&self, time: Instant) -> bool {
        // An open connection to the view's address would hide a promotion from `verify`.
        if let Some(unused) = self.unused_direct() {
            unused.reconnect_if_older(time);
        }
        self.current().reconnect_if_older(time)
    }

    fn reconnected(&self, time: Instant, is_sealed: bool) -> BoxFuture<'_, ()> {
        self.current().reconnected(time, is_sealed)
    }

    fn state_age(&self, state: NodeState) -> BoxFuture<'_, Result<Option<Duration>, NodeError>> {
        self.current().state_age(state)
    }

    fn accepts_writes(&self) -> BoxFuture<'_, Result<bool, NodeError>> {
        self.current().accepts_writes()
    }

    fn lock_denial(&self) -> BoxFuture<'_, Option<NodeError>> {
        self.current().lock_denial()
    }

    fn wall_clock(&self) -> Option<Duration> {
        self.current().wall_clock()
    }

    fn clock_watched_since(&self) -> Option<Instant> {
        self.current().clock_watched_since()
    }

    fn was_clock_stepped(&self) -> bool {
        self.current().was_clock_stepped()
    }

    fn step_timeout(&self) -> Duration {
        self.alias.step_timeout()
    }

    fn check_address(&self) -> BoxFuture<'_, Reached> {
        self.current().check_address()
    }

    fn connect_again(&self) -> Option<Arc<dyn Node>> {
        self.current().connect_again()
    }

    fn address(&self) -> String {
        self.current().address()
    }

    fn is_embedded(&self) -> bool {
        self.alias.is_embedded()
    }

    fn close(&self) {
        let nodes = self.direct.get().into_iter().chain([&self.alias]);
        nodes.for_each(|node| node.close());
    }
}
