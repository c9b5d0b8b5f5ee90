//! The tracking state for one server: pending commands, watches and cached replies. The I/O is in
//! `session`.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};

use crate::clock;
use crate::node::crowd::Crowd;
use crate::node::redis::connection::address::Address;
use crate::node::redis::options::{RedisOptions, permit_names};
use crate::node::redis::tracking::absent_keys::AbsentKeys;
use crate::node::redis::tracking::hints::{Hints, MarkerCache};
use crate::node::redis::tracking::queues::{QueueCommand, Queues};
use crate::node::redis::tracking::recalls::Subscription;
use crate::node::wait_queue::{Join, Registered, WaitQueues};
use crate::node::{Interest, RecallSink, Watch, WatchEvent, Watchers};
use crate::proto::lease::{Holder, Key, RecallId};
use crate::proto::node::message::{NodeError, NodeErrorKind};
use crate::proto::node::wait_queue::{WaiterId, WaiterProfile};
use crate::proto::time::Instant;
use crate::runtime::exit::Flush;
use crate::runtime::fork::ProcessOrigin;
use crate::telemetry::events;

/// The reply timeout. Also the time after which waiters fall back to polling during a connect,
/// which itself continues.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection without watches, queued waiters or a recall subscription is closed after one to two
/// times this duration.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The retry delay after a server has refused client tracking.
pub(super) const REFUSAL_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The retry delay after a connection failure.
pub(super) const FAILURE_RETRY_DELAY: Duration = Duration::from_millis(250);

/// The maximum number of unsent commands. Beyond it, new watches are refused.
pub(super) const MAX_UNSENT: usize = 65_536;

/// Tracks the keys of one server.
pub(crate) struct Tracker {
    pub(super) address: Arc<Address>,
    pub(super) key_prefix: Vec<u8>,
    /// The prefix of a permit's name.
    pub(super) permit_prefix: Vec<u8>,
    pub(super) connect_timeout: Duration,
    /// The key prefix of waiter hints.
    pub(super) waiter_hint_prefix: Vec<u8>,
    /// The prefix of recall channels.
    pub(super) recall_prefix: Vec<u8>,
    pub(super) watchlist: Arc<Watchers>,
    pub(super) state: Mutex<State>,
    pub(super) changed: Notify,
    pub(super) origin: ProcessOrigin,
}

pub(super) struct State {
    /// The unsent commands, limited by [`MAX_UNSENT`].
    pub(super) unsent: Vec<TrackingCommand>,
    pub(super) hints: Hints,
    pub(super) absent: AbsentKeys,
    pub(super) recalls: Subscription,
    pub(super) queues: Queues,
    /// Whether the last connection, or the last attempt to connect, has failed.
    pub(super) is_unreachable: bool,
    /// A connection from before this time may lead to a replaced server.
    pub(super) replaced_at: Instant,
    /// Nothing can be watched before this time.
    pub(super) unavailable_until: Instant,
    /// Whether the server's refusal of client tracking has been reported.
    pub(super) is_refusal_reported: bool,
    pub(super) is_closed: bool,
    is_connected: bool,
    /// The process may be about to exit, and waits until the server tracks no absent key for it.
    pub(super) is_flushing: bool,
}

/// A command that is sent to the server.
#[derive(Clone, Debug)]
pub(super) enum TrackingCommand {
    /// Reads a key so that the server tracks it. The flag marks a reread after an invalidation that
    /// may be spurious.
    Watch(Key, IsReread),
    /// Reads whether a watched key that readers hold has a writer's intent, which bars new readers.
    Reserved(Key),
    /// Counts the members of a key that has an intent: its readers, plus the intent.
    Readers(Key),
    /// Reads whether another process waits for a key.
    Interest(Key),
    /// Reads whether a writer waits for the readers of a key.
    Intent(Key),
    /// Announces that a caller waits for a key.
    Hint(Key),
    /// Asks the router with this ID to release a key.
    Recall(RecallId, Key),
    /// Subscribes to the recalls for this ID. Repeated as a heartbeat.
    Subscribe(RecallId),
    /// A command of the wait queues.
    Queue(QueueCommand),
    /// A command of a sweep of [`AbsentKeys`].
    Untrack,
}

pub(super) type IsReread = bool;

impl State {
    fn new(options: &RedisOptions) -> Self {
        Self {
            unsent: Vec::new(),
            hints: Hints::default(),
            absent: AbsentKeys::default(),
            recalls: Subscription::default(),
            queues: Queues::new(&options.namespace, &options.key_prefix),
            is_unreachable: false,
            replaced_at: Instant::default(),
            unavailable_until: Instant::default(),
            is_refusal_reported: false,
            is_closed: false,
            is_connected: false,
            is_flushing: false,
        }
    }

    fn can_queue(&self) -> bool {
        !self.is_unavailable() && !self.queues.is_denied(clock::now())
    }

    pub(super) fn on_connect(&mut self) {
        self.is_refusal_reported = false;
        self.is_unreachable = false;
        self.is_connected = true;
        // I4: leases may have become idle while the last connection was up.
        let owner = self.recalls.resume(clock::now());
        self.unsent.extend(owner.map(TrackingCommand::Subscribe));
    }

    /// Forgets everything that depended on the connection.
    pub(super) fn on_disconnect(&mut self) {
        (self.is_connected, self.is_flushing) = (false, false);
        self.hints.forget();
        self.recalls.lost();
        self.queues.on_disconnect();
    }

    /// Returns true if no command is accepted now: the tracker is closed, full or backing off.
    fn is_unavailable(&self) -> bool {
        self.is_closed
            || self.unsent.len() >= MAX_UNSENT
            || self.unavailable_until > Instant::default() && clock::now() < self.unavailable_until
    }

    fn write_waiter_hint(&mut self, key: &Key) -> bool {
        // A hint asks a process to yield a key, which is unnecessary for permits.
        let is_due = key.as_permit().is_none() && self.hints.should_write_hint(key, clock::now());
        if is_due {
            self.unsent.push(TrackingCommand::Hint(key.clone()));
        }
        is_due
    }
}

impl Tracker {
    pub(crate) fn new(address: Arc<Address>, options: &RedisOptions) -> Arc<Self> {
        Arc::new(Self {
            address,
            key_prefix: options.key_prefix.clone().into(),
            permit_prefix: permit_names(&options.namespace),
            waiter_hint_prefix: format!("{}!w:", options.namespace).into(),
            recall_prefix: format!("{}!r:", options.namespace).into(),
            connect_timeout: options.connect_timeout,
            watchlist: Arc::default(),
            state: Mutex::new(State::new(options)),
            changed: Notify::new(),
            origin: ProcessOrigin::current(),
        })
    }

    /// Implements [`Node::watch`](crate::node::Node::watch) if `wants_it` is true, and otherwise
    /// [`Node::observe`](crate::node::Node::observe).
    pub(crate) fn watch(&self, key: &Key, wants_it: bool) -> Option<Watch> {
        if self.origin.is_forked_child() {
            return None;
        }
        let mut state = self.state.lock();
        if state.is_unavailable() {
            return None;
        }
        let (watch, is_first) = self.watchlist.add(key)?;
        // U10: after a second read of the same holder, each invalidation is checked before it is
        // reported (see `hints`). So a renewal is not taken for a release.
        let reads = usize::from(is_first) + usize::from(!wants_it && key.as_permit().is_some());
        let read = TrackingCommand::Watch(key.clone(), false);
        state.unsent.extend(std::iter::repeat_n(read, reads));
        if wants_it && state.write_waiter_hint(key) || reads > 0 {
            drop(state);
            self.changed.notify_one();
        }
        Some(watch)
    }

    /// See [`Node::want`](crate::node::Node::want).
    pub(crate) fn want(&self, key: &Key) {
        let mut state = self.state.lock();
        if !state.is_unavailable() && state.write_waiter_hint(key) {
            drop(state);
            self.changed.notify_one();
        }
    }

    /// See [`Node::interest`](crate::node::Node::interest).
    pub(crate) fn interest(&self, key: &Key) -> Interest {
        self.sign(
            key,
            |hints| &mut hints.waiter_hints,
            TrackingCommand::Interest,
        )
    }

    /// See [`Node::intent`](crate::node::Node::intent).
    pub(crate) fn intent(&self, key: &Key) -> Interest {
        self.sign(key, |hints| &mut hints.intents, TrackingCommand::Intent)
    }

    /// Returns the cached waiter hint or intent of `key`, and queues a read on a cache miss.
    fn sign(
        &self,
        key: &Key,
        kind: fn(&mut Hints) -> &mut MarkerCache,
        ask: fn(Key) -> TrackingCommand,
    ) -> Interest {
        let mut state = self.state.lock();
        if state.is_unavailable() {
            return Interest::Unknown;
        }
        let (interest, is_to_be_asked) = kind(&mut state.hints).interest(key, clock::now());
        if is_to_be_asked {
            state.unsent.push(ask(key.clone()));
            drop(state);
            self.changed.notify_one();
        } else if let Some(name) = self.tracked_name(&ask(key.clone())) {
            state.absent.keep(&name);
        }
        interest
    }

    /// Returns the Redis key that the server tracks after `command`, if that is a read.
    pub(super) fn tracked_name(&self, command: &TrackingCommand) -> Option<Vec<u8>> {
        use TrackingCommand::{Intent, Interest, Readers, Reserved, Watch};
        let (prefix, key) = match command {
            Watch(key, _) if key.as_permit().is_some() => (&self.permit_prefix, key),
            Watch(key, _) | Reserved(key) | Readers(key) | Intent(key) => (&self.key_prefix, key),
            Interest(key) => (&self.waiter_hint_prefix, key),
            _ => return None,
        };
        Some([prefix, key.as_bytes()].concat())
    }

    /// Returns the absent keys that the server should stop tracking now.
    pub(super) fn take_unused_keys(&self, now: Instant) -> Vec<Vec<u8>> {
        let mut state = self.state.lock();
        let names = if state.is_closed || state.is_flushing {
            std::mem::take(&mut state.absent).all()
        } else {
            state.absent.take_unused(now)
        };
        // The invalidation that follows must not be taken for a new waiter.
        for name in &names {
            if let Some(Ok(key)) = name.strip_prefix(&*self.waiter_hint_prefix).map(Key::new) {
                state.hints.waiter_hints.changed(&key);
            }
        }
        names
    }

    /// See [`Node::recall`](crate::node::Node::recall).
    pub(crate) fn recall(&self, owner: RecallId, key: &Key) {
        let mut state = self.state.lock();
        if !state.is_unavailable() {
            state
                .unsent
                .push(TrackingCommand::Recall(owner, key.clone()));
            drop(state);
            self.changed.notify_one();
        }
    }

    /// See [`Node::hear_recalls`](crate::node::Node::hear_recalls).
    pub(crate) fn hear_recalls(&self, owner: RecallId, sink: &Weak<dyn RecallSink>) -> bool {
        let mut state = self.state.lock();
        if state.recalls.is_live() {
            return true;
        }
        if !state.is_unavailable() && state.recalls.begin(owner, sink, clock::now()) {
            state.unsent.push(TrackingCommand::Subscribe(owner));
            drop(state);
            self.changed.notify_one();
        }
        false
    }

    /// Asks for the readers and the wait queue of `key`. The channel closes if the server cannot tell.
    pub(crate) fn crowd(&self, key: &Key, is_shared: bool) -> Option<mpsc::Receiver<Crowd>> {
        if self.origin.is_forked_child() || !self.state.lock().can_queue() {
            return None;
        }
        let (sender, answer) = mpsc::channel(1);
        self.update_queues(|queues| {
            queues.send(QueueCommand::Describe(key.clone(), is_shared, sender))
        });
        Some(answer)
    }

    /// Changes the queues, and has the resulting commands sent.
    fn update_queues(&self, update: impl FnOnce(&mut Queues)) {
        // A forked child shares neither the connection nor the places of its parent.
        if !self.origin.is_forked_child() {
            update(&mut self.state.lock().queues);
            self.changed.notify_one();
        }
    }

    /// Ends the connection if it was opened before `time`. Its waiters then open a new one.
    pub(crate) fn reconnect_if_older(&self, time: Instant) {
        self.state.lock().replaced_at = time;
        self.changed.notify_one();
    }

    pub(crate) fn close(&self) {
        if self.origin.is_forked_child() {
            return;
        }
        self.state.lock().is_closed = true;
        self.changed.notify_one();
    }

    /// Resolves all watches as lost, because the task has ended, possibly with its runtime.
    pub(crate) fn end(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.unsent.clear();
        state.on_disconnect();
        drop(state);
        self.watchlist.notify_all(WatchEvent::Lost);
    }

    pub(super) fn mark_unavailable(&self, error: &NodeError) {
        let is_failure = error.kind().is_transient() || error.kind() == NodeErrorKind::Closed;
        let pause = if is_failure {
            FAILURE_RETRY_DELAY
        } else {
            REFUSAL_RETRY_DELAY
        };
        let mut state = self.state.lock();
        state.unavailable_until = clock::now() + pause;
        // The queued commands are dropped, and earlier answers no longer hold.
        state.unsent.clear();
        state.on_disconnect();
        state.is_unreachable = true;
        let is_news = !is_failure && !state.is_refusal_reported;
        state.is_refusal_reported |= is_news;
        drop(state);
        if is_news {
            events::untracked(&self.address, error);
        } else {
            events::tracking_lost(&self.address, error);
        }
        self.watchlist.notify_all(WatchEvent::Lost);
    }

    pub(super) fn timeout_error(&self) -> NodeError {
        let message = format!("{} did not answer in time", self.address);
        NodeError::new(NodeErrorKind::Timeout, message)
    }

    /// Handles an invalidation of the Redis key `name`: a queue, waiter hint, permit or lock.
    pub(super) fn invalidate(&self, name: &[u8], now: Instant) {
        let key = |prefix: &[u8]| Key::new(name.strip_prefix(prefix)?).ok();
        let permit = || Key::from_permit_name(name.strip_prefix(&*self.permit_prefix)?);
        let hints = |change: &dyn Fn(&mut Hints) -> bool| change(&mut self.state.lock().hints);
        self.state.lock().absent.remove(name);
        if let Some(key) = key(&self.waiter_hint_prefix) {
            let mut state = self.state.lock();
            if state.hints.waiter_hints.changed(&key) {
                state.queues.mark_contended(&key);
            }
        } else if let Some(key) = permit().or_else(|| key(&self.key_prefix))
            && hints(&|hints| {
                hints.intents.changed(&key);
                hints.changed(&key, now)
            })
        {
            self.watchlist.notify(&key, WatchEvent::Changed);
        }
    }
}

impl Flush for Tracker {
    fn start_flush(&self) {
        let mut state = self.state.lock();
        state.is_flushing = state.is_connected;
        self.changed.notify_one();
    }

    fn is_flushed(&self) -> bool {
        !self.state.lock().is_flushing
    }
}

impl WaitQueues for Tracker {
    fn register(&self, profile: WaiterProfile, label: Option<&str>) -> Option<Registered> {
        let mut state = self.state.lock();
        // Waiters stay with the group's next node until this one has answered again.
        if !state.can_queue() || state.is_unreachable {
            return None;
        }
        state.queues.register(profile, label)
    }

    fn writer_ahead(&self, waiter: WaiterId) -> Option<Holder> {
        self.state.lock().queues.writer_ahead(waiter)
    }

    fn join(&self, key: &Key, waiter: WaiterId, join: Join) {
        self.update_queues(|queues| queues.join(key, waiter, join));
    }

    fn evict(&self, key: &Key, waiter: WaiterId) {
        self.update_queues(|queues| queues.evict(key, waiter));
    }

    fn leave(&self, key: &Key, waiter: WaiterId) {
        self.update_queues(|queues| queues.leave(key, waiter));
    }

    fn is_in_use(&self) -> bool {
        let queues = &self.state.lock().queues;
        queues.has_waiters() || queues.pending_removals > 0
    }

    fn probe_semaphore(&self, key: &Key) -> Option<watch::Receiver<bool>> {
        let answer = self
            .state
            .lock()
            .queues
            .probe_semaphore(key, clock::now())?;
        self.changed.notify_one();
        Some(answer)
    }

    fn may_have_waiters(&self, key: &Key, probe: bool) -> Option<bool> {
        let mut state = self.state.lock();
        if !state.can_queue() {
            return None;
        }
        let is_contended = state.queues.is_contended(key);
        // A join writes the waiter hint, so a tracked hint announces a new queue by itself.
        if probe && (is_contended || !state.hints.waiter_hints.is_tracked_as_absent(key)) {
            state
                .queues
                .outbox
                .push(QueueCommand::Probe(key.clone(), None));
            self.changed.notify_one();
        }
        (!state.is_unreachable).then_some(is_contended)
    }
}
