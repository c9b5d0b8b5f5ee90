//! The node layer: a node carries out [`Request`]s, one at a time and in order,
//! and answers every one of them.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::future::BoxFuture;
use parking_lot::Mutex;

use crate::clock::{self, Allowance};
use crate::proto::lease::{Key, RecallId};
use crate::proto::membership::data_loss::OnDataLoss;
pub use crate::proto::node::message::{Answer, Reply, Request};
use crate::proto::node::message::{NodeError, NodeErrorKind, NodeState};
use crate::proto::time::Instant;

mod key_watch;
mod memory;
#[cfg(feature = "redis")]
pub mod redis;
pub mod wait_queue;

pub use key_watch::{Interest, Watch, WatchEvent, Watchers};
pub use memory::MemoryNode;

/// The former name of [`WatchEvent`].
#[deprecated(since = "0.2.0", note = "use `WatchEvent`")]
pub type Sight = WatchEvent;

/// The former name of [`Watchers`].
#[deprecated(since = "0.2.0", note = "use `Watchers`")]
pub type Watchlist = Watchers;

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

    /// Like [`watch`](Self::watch), for one who does not want the key: other processes
    /// do not learn of a waiter.
    fn observe(&self, key: &Key) -> Option<Watch> {
        self.watch(key)
    }

    /// Announces to other processes, for about a second, that a caller waits
    /// for `key`. [`watch`](Self::watch) does so too, where it is available.
    fn want(&self, _key: &Key) {}

    /// Whether other processes announced in the last second or so that a caller
    /// waits for `key`. This is advice: it decides which caller tries first,
    /// never which one has the lock. A node that has to ask its server returns
    /// [`Interest::Unknown`] until the reply arrives.
    fn interest(&self, _key: &Key) -> Interest {
        Interest::Unknown
    }

    /// Whether a writer waits for the readers of `key`. Advice, like
    /// [`interest`](Self::interest).
    fn intent(&self, _key: &Key) -> Interest {
        Interest::Unknown
    }

    /// Returns the queues that order waiting processes, if the node keeps any.
    #[doc(hidden)]
    fn wait_queues(&self) -> Option<Arc<dyn wait_queue::WaitQueues>> {
        None
    }

    /// Asks `owner` to release `key`, which it may keep without a caller. Like a
    /// note of [`want`](Self::want) this is advice: it may be lost.
    fn recall(&self, _owner: RecallId, _key: &Key) {}

    /// Notifies `sink` of the keys that are recalled from `owner`, the node's own
    /// router. Returns whether recalls reach it now. It is called often: a node
    /// that has to ask its server returns false until the server has answered.
    fn hear_recalls(&self, _owner: RecallId, _sink: &Weak<dyn RecallSink>) -> bool {
        false
    }

    /// No lock lasts longer than `ttl` under a view that is in force from now
    /// on. A node whose clock was stepped must not be relied upon for that
    /// long.
    #[expect(deprecated, reason = "nodes written for 0.1 implement the former name")]
    fn set_longest_ttl(&self, ttl: Duration) {
        self.heed_longest_ttl(ttl);
    }

    /// The former name of [`set_longest_ttl`](Self::set_longest_ttl).
    #[deprecated(since = "0.2.0", note = "implement and call `set_longest_ttl`")]
    fn heed_longest_ttl(&self, _ttl: Duration) {}

    /// Sets what the cluster does after a data loss, under the view that is used from now on.
    #[doc(hidden)]
    fn set_on_data_loss(&self, _setting: OnDataLoss) {}

    /// Returns true if the node's server evicts locks when its memory is full.
    #[doc(hidden)]
    fn can_evict(&self) -> bool {
        false
    }

    /// For how long the node shows that it has forgotten nothing, by its own clock, as this
    /// incarnation. `None`: it does not show that.
    ///
    /// A new cluster waits less for locks that its nodes may have granted and forgotten. A
    /// node that shows too much lets two clients hold one key.
    fn remembers<'a>(
        &'a self,
        _incarnation: &'a str,
    ) -> Pin<Box<dyn Future<Output = Option<Duration>> + Send + 'a>> {
        Box::pin(std::future::ready(None))
    }

    /// Returns other servers that may have been this node before a failover and are still
    /// primaries. A bootstrap stops them before it counts its wait.
    #[doc(hidden)]
    fn other_primaries(&self) -> BoxFuture<'_, Vec<Arc<dyn Node>>> {
        Box::pin(std::future::ready(Vec::new()))
    }

    /// Replaces a connection that was made before `time`, because the node's address may lead
    /// to another server by now. Returns true if there was such a connection.
    #[doc(hidden)]
    fn reconnect_if_older(&self, _time: Instant) -> bool {
        false
    }

    /// Completes when the node may have another server, or another run of its server, than at
    /// `time`. While the node `is_sealed`, it may send requests to find that out; one that cannot
    /// tell then completes a moment after `time`, and is polled.
    #[doc(hidden)]
    fn reconnected(&self, time: Instant, is_sealed: bool) -> BoxFuture<'_, ()> {
        if is_sealed {
            Box::pin(clock::sleep_until(time + RESTART_POLL_INTERVAL))
        } else {
            Box::pin(std::future::pending())
        }
    }

    /// Returns for how long the node has been in `state`, if it records that.
    #[doc(hidden)]
    fn state_age(&self, _state: NodeState) -> BoxFuture<'_, Result<Option<Duration>, NodeError>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// Returns false if the node's server refuses writes at the moment.
    #[doc(hidden)]
    fn accepts_writes(&self) -> BoxFuture<'_, Result<bool, NodeError>> {
        Box::pin(std::future::ready(Ok(true)))
    }

    /// Returns why the user may not lock keys on this node, if the server says so.
    #[doc(hidden)]
    fn lock_denial(&self) -> BoxFuture<'_, Option<NodeError>> {
        Box::pin(std::future::ready(None))
    }

    /// The time since the beginning of 1970 by the node's clock, where it is known.
    fn wall_clock(&self) -> Option<Duration> {
        None
    }

    /// Since when the node's clock has not been stepped ahead, as this process has seen,
    /// whichever server was the node. `None`: it has not watched that clock.
    ///
    /// A node that was sealed before it restarted comes back at once only where its clock was
    /// watched since before the seal: otherwise it may have ended leases too early.
    fn clock_watched_since(&self) -> Option<Instant> {
        None
    }

    /// Returns true if this process has ever seen the node's clock stepped ahead.
    #[doc(hidden)]
    fn was_clock_stepped(&self) -> bool {
        false
    }

    /// The node's address, without credentials.
    fn address(&self) -> String;

    /// Whether the node's data lives only as long as this process.
    fn is_embedded(&self) -> bool {
        false
    }

    /// Finishes what is queued, refuses later requests, and disconnects.
    fn close(&self);
}

/// Receives recalls. It must be quick and must not block.
pub trait RecallSink: fmt::Debug + Send + Sync {
    /// A process waits for `key`, which this router may keep without a caller.
    fn recalled(&self, key: &Key);
}

/// Receives answers. It is called wherever the answer arrives: it must be quick
/// and must not block.
pub trait Sink: Send + Sync {
    /// The answer to the request that was submitted with `ticket`.
    fn accept(self: Arc<Self>, ticket: u32, answer: Answer);
}

/// Where one answer goes. Dropped without an answer, it sends an error itself:
/// no request is ever left waiting.
#[derive(Debug)]
pub struct ReplyTo {
    sink: Option<SinkRef>,
    ticket: u32,
    patience: Patience,
}

/// For how long an answer is worth having. The deadline of a request ends the wait for a
/// node that is silent. One that answers the requests ahead of it is only busy, or its
/// client is: to ask again would make either busier.
#[derive(Clone, Copy, Debug, Default)]
#[cfg_attr(
    not(feature = "redis"),
    expect(dead_code, reason = "nodes in memory are never busy")
)]
pub(crate) struct Patience {
    /// How long the node may be silent, in milliseconds.
    silence: u32,
    latest: Instant,
    /// The caller has set a limit, which is at `latest` or later.
    is_limited: bool,
}

impl Patience {
    pub(crate) fn new(silence: Duration, latest: Instant, is_limited: bool) -> Self {
        Self {
            silence: u32::try_from(silence.as_millis()).unwrap_or(u32::MAX),
            latest,
            is_limited,
        }
    }

    /// When to stop waiting for a node that was last heard at `heard_at`.
    #[cfg(feature = "redis")]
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
    /// Sends the answer to `sink`, marked with `ticket`.
    pub fn new(sink: Arc<dyn Sink>, ticket: u32) -> Self {
        Self {
            sink: Some(SinkRef(sink)),
            ticket,
            patience: Patience::default(),
        }
    }

    /// Waits for longer than the deadline while the node answers others.
    pub(crate) fn with(mut self, patience: Patience) -> Self {
        self.patience = patience;
        self
    }

    /// When to stop waiting for a node that was last heard at `heard_at`.
    #[cfg(feature = "redis")]
    pub(crate) fn waits_until(&self, heard_at: Instant) -> Instant {
        self.patience.end(heard_at)
    }

    /// When the answer is of no use any more.
    #[cfg(feature = "redis")]
    pub(crate) fn latest(&self) -> Instant {
        self.patience.latest
    }

    /// The same, if its caller must be back by a limit.
    #[cfg(feature = "redis")]
    pub(crate) fn limit(&self) -> Option<Instant> {
        self.patience.is_limited.then_some(self.patience.latest)
    }

    /// Discards the answer.
    pub fn nobody() -> Self {
        Self {
            sink: None,
            ticket: 0,
            patience: Patience::default(),
        }
    }

    /// Whether nobody waits for the answer.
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

/// How much longer than a node's own tasks a caller waits for their answer:
/// they may run on a runtime that is stalled.
const BACKSTOP: Duration = Duration::from_millis(250);

/// Submits one request and waits for its answer.
///
/// Cancel safe: dropping the call leaves the request in flight.
pub(crate) async fn call(node: &dyn Node, request: Request, deadline: Instant) -> Answer {
    let slot = Arc::new(Mailbox::default());
    node.submit(
        request,
        deadline,
        ReplyTo::new(Arc::clone(&slot) as Arc<dyn Sink>, 0),
    );
    let answer = std::future::poll_fn(|context| slot.poll(context));
    let answer = Allowance::until(deadline.max(clock::now()) + BACKSTOP)
        .limit(answer)
        .await;
    answer.unwrap_or_else(|| {
        let message = "no answer: the runtime that created the router is not running";
        Err(NodeError::new(NodeErrorKind::Timeout, message))
    })
}

#[derive(Default)]
struct Mailbox(Mutex<(Option<Answer>, Option<std::task::Waker>)>);

impl Mailbox {
    fn poll(&self, context: &Context<'_>) -> Poll<Answer> {
        let mut slot = self.0.lock();
        if let Some(answer) = slot.0.take() {
            return Poll::Ready(answer);
        }
        slot.1 = Some(context.waker().clone());
        Poll::Pending
    }
}

impl Sink for Mailbox {
    fn accept(self: Arc<Self>, _: u32, answer: Answer) {
        let mut slot = self.0.lock();
        slot.0 = Some(answer);
        let waker = slot.1.take();
        drop(slot);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}
