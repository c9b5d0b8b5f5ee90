//! The node layer: a node carries out [`Request`]s, one at a time and in order,
//! and answers every one of them.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::future::BoxFuture;
use parking_lot::Mutex;

use crate::clock::{self, StallAwareTimeout};
use crate::config::timeouts::MIN_STEP_TIMEOUT;
use crate::proto::lease::{Key, RecallId};
use crate::proto::membership::address_check::Reached;
use crate::proto::membership::data_loss::OnDataLoss;
use crate::proto::membership::member_check::ExpectedMember;
use crate::proto::membership::proof::{Doubt, Resolution};
use crate::proto::node::lossy::Lossy;
pub use crate::proto::node::message::{Answer, Reply, Request};
use crate::proto::node::message::{NodeError, NodeErrorKind, NodeState};
use crate::proto::time::Instant;

pub mod crowd;
mod key_watch;
mod memory;
#[cfg(feature = "redis")]
pub mod redis;
pub mod wait_queue;

pub use key_watch::{Interest, Watch, WatchEvent, Watchers};
pub use memory::MemoryNode;
pub(crate) use memory::MemoryQueues;

/// How often a sealed node is asked whether it has restarted, unless it reports that.
const RESTART_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// One lock server.
///
/// A release takes effect after the acquire of the same token. Requests that
/// change what the node serves take effect one after the other, in the order in
/// which they were submitted. Apart from that, a node may carry out more urgent
/// requests first. Each request is answered exactly once, by its deadline.
/// No call blocks: `submit` may be called from a destructor. The answer
/// may arrive before `submit` returns.
pub trait Node: fmt::Debug + Send + Sync {
    /// Sends `request`. `reply` receives the answer or, by `deadline`, an
    /// error.
    fn submit(&self, request: Request, deadline: Instant, reply: ReplyTo);

    /// Watches `key` and reports when it may have become free, whatever freed
    /// it. Returns `None` where this is not available.
    ///
    /// A watch may report too often. It must not miss an event that frees the
    /// key after its first read of the key; only an expiry may be missed. A
    /// watch that cannot read the key within a second or two, or can no longer
    /// observe it, reports [`WatchEvent::Lost`].
    fn watch(&self, _key: &Key) -> Option<Watch> {
        None
    }

    /// Like [`watch`](Self::watch), but does not announce a waiter to other processes. For a permit,
    /// it should not report a renewal.
    fn observe(&self, key: &Key) -> Option<Watch> {
        self.watch(key)
    }

    /// Announces to other processes, for about a second, that a caller waits
    /// for `key`. [`watch`](Self::watch) does so too, where it is available.
    fn want(&self, _key: &Key) {}

    /// Returns whether other processes announced a waiter for `key` within about the last second.
    /// The result is a hint: it affects who tries first, never who holds the lock. A node that must
    /// ask its server returns [`Interest::Unknown`] until the reply arrives.
    fn interest(&self, _key: &Key) -> Interest {
        Interest::Unknown
    }

    /// Returns whether a writer waits for the readers of `key`. The result is a hint, like that of
    /// [`interest`](Self::interest).
    fn intent(&self, _key: &Key) -> Interest {
        Interest::Unknown
    }

    /// Returns the queues that order waiting processes, if the node keeps any.
    fn wait_queues(&self) -> Option<Arc<dyn wait_queue::WaitQueues>> {
        None
    }

    /// Returns the wait queue of `key`, and its readers if it `is_shared`, if the node can tell.
    fn crowd(&self, _key: &Key, _is_shared: bool) -> BoxFuture<'_, Option<crowd::Crowd>> {
        Box::pin(std::future::ready(None))
    }

    /// Asks the router `owner` to release its retained lease on `key`. Like [`want`](Self::want),
    /// this is best effort: the message may be lost.
    fn recall(&self, _owner: RecallId, _key: &Key) {}

    /// Subscribes `sink` to the recalls for `owner`, the node's own router. Returns true if the
    /// subscription is active. This is called often, so a node that must ask its server returns
    /// false until the server has replied.
    fn hear_recalls(&self, _owner: RecallId, _sink: &Weak<dyn RecallSink>) -> bool {
        false
    }

    /// Sets the maximum TTL of any lock under the views used from now on. After its clock is
    /// stepped, a node must not be trusted for that long.
    fn set_longest_ttl(&self, _ttl: Duration) {}

    /// Sets what the cluster does after a data loss, under the view that is used from now on.
    fn set_on_data_loss(&self, _setting: OnDataLoss) {}

    /// Sets the member that connections must lead to, and replaces one that may not.
    fn set_expected_member(&self, _member: &ExpectedMember) {}

    /// Returns the latest time at which the server that has answered a request from `sent_at` was provably
    /// still the node's primary (Y1).
    fn proven_at(&self, _sent_at: Instant) -> Instant {
        Instant::MAX
    }

    /// Returns why the server has no recent proof.
    fn doubt(&self) -> Option<Doubt> {
        None
    }

    /// Ends the silence of a replica, if `resolution` allows that (Y8). Returns true if that has made the
    /// node Absent.
    fn resolve_silence(&self, _resolution: Resolution) -> BoxFuture<'_, Result<bool, NodeError>> {
        Box::pin(std::future::ready(Ok(false)))
    }

    /// Returns true if the node's server evicts locks when its memory is full.
    fn can_evict(&self) -> bool {
        false
    }

    /// Returns why the node's server can lose ringlock's state unnoticed, if it can.
    fn lossy(&self) -> Option<Lossy> {
        None
    }

    /// Returns for how long this incarnation of the node has provably lost no data, by its own
    /// clock, or `None` if the node cannot prove that.
    ///
    /// The result shortens a new cluster's wait for locks that its nodes may have granted and lost.
    /// Overstating it lets two clients hold one key.
    fn remembers<'a>(
        &'a self,
        _incarnation: &'a str,
    ) -> Pin<Box<dyn Future<Output = Option<Duration>> + Send + 'a>> {
        Box::pin(std::future::ready(None))
    }

    /// Returns the server's uptime, if another process could treat the node as durable.
    fn uptime_if_durable(&self) -> BoxFuture<'_, Option<Duration>> {
        Box::pin(std::future::ready(None))
    }

    /// Waits while the node opens its first connection or replaces a working one, until that attempt
    /// succeeds or fails. Does not wait for the attempts that follow a failure.
    fn handshake_ended(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Replaces a connection that was made before `time`, because the node's address may lead
    /// to another server by now. Returns true if there was such a connection.
    fn reconnect_if_older(&self, _time: Instant) -> bool {
        false
    }

    /// Completes when the node's server may have been replaced or restarted since `time`. While the
    /// node `is_sealed`, it may send requests to find out. A sealed node that cannot tell completes
    /// shortly after `time`, so that the caller polls it.
    fn reconnected(&self, time: Instant, is_sealed: bool) -> BoxFuture<'_, ()> {
        if is_sealed {
            Box::pin(clock::sleep_until(time + RESTART_POLL_INTERVAL))
        } else {
            Box::pin(std::future::pending())
        }
    }

    /// Returns for how long the node has been in `state`, if it records that.
    fn state_age(&self, _state: NodeState) -> BoxFuture<'_, Result<Option<Duration>, NodeError>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// Returns false if the node's server refuses writes at the moment.
    fn accepts_writes(&self) -> BoxFuture<'_, Result<bool, NodeError>> {
        Box::pin(std::future::ready(Ok(true)))
    }

    /// Returns why the user may not lock keys on this node, if the server says so.
    fn lock_denial(&self) -> BoxFuture<'_, Option<NodeError>> {
        Box::pin(std::future::ready(None))
    }

    /// Returns the node's clock as the time since the Unix epoch, if known.
    fn wall_clock(&self) -> Option<Duration> {
        None
    }

    /// Returns since when this process has monitored the node's clock without seeing a forward
    /// step, across all of the node's servers. Returns `None` if it has not monitored the clock.
    ///
    /// A sealed node rejoins immediately after a restart only if its clock was monitored. Otherwise
    /// an unnoticed step may have expired leases early. PROTOCOL M9 has the conditions, such as
    /// monitoring since before the seal.
    fn clock_watched_since(&self) -> Option<Instant> {
        None
    }

    /// Returns true if this process has ever seen the node's clock stepped ahead.
    fn was_clock_stepped(&self) -> bool {
        false
    }

    /// Returns the node's address, without credentials.
    fn address(&self) -> String;

    /// Returns true if the node's data lives only as long as this process.
    fn is_embedded(&self) -> bool {
        false
    }

    /// Finishes what is queued, refuses later requests, and disconnects.
    fn close(&self);

    /// Returns where a new connection to the node's address leads (C16).
    fn check_address(&self) -> BoxFuture<'_, Reached> {
        Box::pin(async { Reached::Nothing })
    }

    /// Returns a second node for the server that the address now leads to.
    fn connect_again(&self) -> Option<Arc<dyn Node>> {
        None
    }

    /// Returns how long the node may take to answer a membership request.
    fn step_timeout(&self) -> Duration {
        MIN_STEP_TIMEOUT
    }
}

/// Receives recalls. It must be quick and must not block.
pub trait RecallSink: fmt::Debug + Send + Sync {
    /// Handles a recall: another process waits for `key`, whose lease this router may retain.
    fn recalled(&self, key: &Key);
}

/// Receives answers. It is called wherever the answer arrives: it must be quick
/// and must not block.
pub trait Sink: Send + Sync {
    /// Receives the answer to the request that was submitted with `ticket`.
    fn accept(self: Arc<Self>, ticket: u32, answer: Answer);

    /// Called after each node timeout of a patient request, while its connection is open. Returns false to let
    /// the request time out. It may run under the node's mutex, so it must take no lock and submit nothing.
    fn keeps_waiting(&self, _ticket: u32) -> bool {
        true
    }
}

/// The destination of one answer. If dropped unanswered, it delivers an error, so that no caller
/// waits forever.
#[derive(Debug)]
pub struct ReplyTo {
    sink: Option<SinkRef>,
    ticket: u32,
    reply_timeout: ReplyTimeout,
}

/// The extended timeout for a reply from a busy node. A request's deadline applies to a silent
/// node. If the node still answers earlier requests, it or the client is merely busy, and a retry
/// would add to the load.
#[derive(Clone, Copy, Debug, Default)]
#[cfg_attr(
    not(feature = "redis"),
    expect(dead_code, reason = "nodes in memory are never busy")
)]
pub(crate) struct ReplyTimeout {
    /// How long the node may be silent, in milliseconds.
    silence: u32,
    pub(crate) latest: Instant,
    /// Whether the caller has set a time limit, which is no earlier than `latest`.
    is_limited: bool,
    /// Whether the request may wait for a silent node too, until `latest` (X14).
    pub(crate) is_patient: bool,
}

impl ReplyTimeout {
    pub(crate) fn new(silence: Duration, latest: Instant, is_limited: bool) -> Self {
        Self {
            silence: u32::try_from(silence.as_millis()).unwrap_or(u32::MAX),
            latest,
            is_limited,
            is_patient: false,
        }
    }

    pub(crate) fn patient(self, is_patient: bool) -> Self {
        Self { is_patient, ..self }
    }

    /// Returns when to stop waiting for a node whose last reply arrived at `heard_at`.
    fn end(self, heard_at: Instant) -> Instant {
        let silence = Duration::from_millis(self.silence.into());
        (heard_at + silence).min(self.latest)
    }
}

struct SinkRef(Arc<dyn Sink>);

impl fmt::Debug for SinkRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sink")
    }
}

impl ReplyTo {
    /// Creates a destination that passes the answer to `sink`, together with `ticket`.
    pub fn new(sink: Arc<dyn Sink>, ticket: u32) -> Self {
        Self {
            sink: Some(SinkRef(sink)),
            ticket,
            reply_timeout: ReplyTimeout::default(),
        }
    }

    /// Allows waiting past the deadline while the node answers other requests.
    pub(crate) fn with(mut self, reply_timeout: ReplyTimeout) -> Self {
        self.reply_timeout = reply_timeout;
        self
    }

    /// Returns when to stop waiting for a node whose last reply arrived at `heard_at`.
    #[cfg(feature = "redis")]
    pub(crate) fn waits_until(&self, heard_at: Instant) -> Instant {
        self.reply_timeout.end(heard_at)
    }

    /// Returns until when a request that is overdue at `now` goes on waiting, if it does.
    pub(crate) fn postponed(&self, now: Instant) -> Option<Instant> {
        let (timeout, SinkRef(sink)) = (self.reply_timeout, self.sink.as_ref()?);
        let waits = timeout.is_patient && now < timeout.latest && sink.keeps_waiting(self.ticket);
        waits.then(|| timeout.end(now))
    }

    /// Returns the time after which the answer is useless.
    #[cfg(feature = "redis")]
    pub(crate) fn latest(&self) -> Instant {
        self.reply_timeout.latest
    }

    /// Returns the time after which the answer is useless, if the caller has set a time limit.
    #[cfg(feature = "redis")]
    pub(crate) fn limit(&self) -> Option<Instant> {
        self.reply_timeout
            .is_limited
            .then_some(self.reply_timeout.latest)
    }

    /// Creates a destination that discards the answer.
    pub fn nobody() -> Self {
        Self {
            sink: None,
            ticket: 0,
            reply_timeout: ReplyTimeout::default(),
        }
    }

    /// Returns true if the answer will be discarded.
    pub fn is_nobody(&self) -> bool {
        self.sink.is_none()
    }

    /// Delivers the answer.
    pub fn send(mut self, answer: Answer) {
        self.deliver(answer);
    }

    fn deliver(&mut self, answer: Answer) {
        if let Some(SinkRef(sink)) = self.sink.take() {
            sink.accept(self.ticket, answer);
        }
    }
}

impl Drop for ReplyTo {
    fn drop(&mut self) {
        if self.sink.is_some() {
            self.deliver(Err(NodeError::new(
                NodeErrorKind::Closed,
                "the node was shut down",
            )));
        }
    }
}

/// How long a caller waits past a request's deadline. The node's tasks normally report the timeout,
/// but their runtime may be stalled.
const STALLED_RUNTIME_MARGIN: Duration = Duration::from_millis(250);

/// Submits one request and waits for its answer.
///
/// Cancel safe: dropping the call leaves the request in flight.
pub(crate) async fn call(node: &dyn Node, request: Request, deadline: Instant) -> Answer {
    call_and_inspect(node, request, (deadline, ReplyTimeout::default()), |_| {}).await
}

/// Like [`call`], but also passes the node's answer to `inspect`, even if the call has been dropped.
/// `inspect` must be quick and must not block. A node that is busy with other requests has until the `reply_timeout`.
pub(crate) async fn call_and_inspect(
    node: &dyn Node,
    request: Request,
    (deadline, reply_timeout): (Instant, ReplyTimeout),
    inspect: impl Fn(&Answer) + Send + Sync + 'static,
) -> Answer {
    let mailbox = Arc::new(Mailbox {
        slot: Mutex::default(),
        inspect,
    });
    node.submit(
        request,
        deadline,
        ReplyTo::new(Arc::clone(&mailbox) as Arc<dyn Sink>, 0).with(reply_timeout),
    );
    let answer = std::future::poll_fn(|context| mailbox.poll(context));
    let latest = deadline.max(reply_timeout.latest).max(clock::now());
    let answer = StallAwareTimeout::until(latest + STALLED_RUNTIME_MARGIN)
        .limit(answer)
        .await;
    answer.unwrap_or_else(|| {
        let message = "no answer: the router's background tasks are not running";
        Err(NodeError::new(NodeErrorKind::Timeout, message))
    })
}

struct Mailbox<F> {
    slot: Mutex<(Option<Answer>, Option<std::task::Waker>)>,
    inspect: F,
}

impl<F> Mailbox<F> {
    fn poll(&self, context: &Context<'_>) -> Poll<Answer> {
        let mut slot = self.slot.lock();
        if let Some(answer) = slot.0.take() {
            return Poll::Ready(answer);
        }
        slot.1 = Some(context.waker().clone());
        Poll::Pending
    }
}

impl<F: Fn(&Answer) + Send + Sync> Sink for Mailbox<F> {
    fn accept(self: Arc<Self>, _: u32, answer: Answer) {
        (self.inspect)(&answer);
        let mut slot = self.slot.lock();
        slot.0 = Some(answer);
        let waker = slot.1.take();
        drop(slot);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}
