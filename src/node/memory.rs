//! An in-memory node: the lock table that serves as the specification of all nodes, plus fault
//! injection.

mod queues;

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_core::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;

pub(crate) use self::queues::MemoryQueues;
use super::{Interest, Node, RecallSink, ReplyTo, Watch, WatchEvent, Watchers};
use crate::clock;
use crate::node::crowd::{Crowd, MAX_LISTED};
use crate::node::wait_queue::WaitQueues;
use crate::proto::lease::{Key, Permit, RecallId};
use crate::proto::node::lock_table::LockTable;
use crate::proto::node::message::{
    Answer, Incarnation, NodeError, NodeErrorKind, NodeState, Reply, Request,
};
use crate::proto::time::{Instant, without_slew_margin};
use crate::runtime::executor::Executor;
use crate::runtime::random;

/// The TTL of a waiter hint.
const WAITER_HINT_TTL: Duration = Duration::from_secs(1);

/// The minimum number of waiter hints before expired ones are purged.
const MIN_PURGE_SIZE: usize = 64;

/// A lock node in memory, for embedding, for experiments, and for tests of your
/// own code: it can be stopped, wiped, slowed down and hung.
///
/// A clone is another handle to the same node.
#[derive(Clone)]
pub struct MemoryNode {
    name: Arc<str>,
    state: Arc<Mutex<State>>,
    watchlist: Arc<Watchers>,
    queues: Arc<MemoryQueues>,
}

struct State {
    table: LockTable,
    condition: Condition,
    delay: Duration,
    requests: u64,
    /// When the node last began to serve, or was quarantined.
    state_since: Instant,
    /// The expiry time of each key's waiter hint. Purging bounds the table to about twice the
    /// number of keys announced within [`WAITER_HINT_TTL`].
    waiter_hints: HashMap<Key, Instant>,
    purge_at: usize,
    /// The recall subscription of each live router that retains leases.
    recalls: Vec<(RecallId, Weak<dyn RecallSink>)>,
}

impl State {
    fn apply(&mut self, now: Instant, request: &Request) -> Reply {
        if request.key().is_some() {
            return self.table.apply(entry_clock(now), request);
        }
        let stage = |table: &mut LockTable| match table.apply(now, &Request::Status) {
            Reply::Status(status) => Some(std::mem::discriminant(&status.standing())),
            _ => None,
        };
        let before = stage(&mut self.table);
        let reply = self.table.apply(now, request);
        if stage(&mut self.table) != before {
            self.state_since = now;
        }
        reply
    }

    fn record_waiter_hint(&mut self, key: &Key, now: Instant) {
        if self.waiter_hints.len() >= self.purge_at {
            self.waiter_hints.retain(|_, until| *until > now);
            self.purge_at = 2 * self.waiter_hints.len() + MIN_PURGE_SIZE;
        }
        self.waiter_hints.insert(key.clone(), now + WAITER_HINT_TTL);
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Condition {
    Up,
    Down,
    Hung,
}

impl MemoryNode {
    /// Creates an empty node.
    pub fn new(name: impl Into<Arc<str>>) -> Self {
        clock::paused::follow();
        let state = State {
            table: LockTable::new(incarnation()),
            condition: Condition::Up,
            delay: Duration::ZERO,
            requests: 0,
            state_since: clock::now(),
            waiter_hints: HashMap::new(),
            purge_at: MIN_PURGE_SIZE,
            recalls: Vec::new(),
        };
        Self {
            name: name.into(),
            state: Arc::new(Mutex::new(state)),
            watchlist: Arc::default(),
            queues: Arc::default(),
        }
    }

    /// Returns the node's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Takes the node down: every request fails at once. Its data stays.
    pub fn stop(&self) {
        self.set(Condition::Down);
        self.disconnect();
    }

    /// Brings the node back up, with the data that it had, as if only the
    /// network had failed.
    pub fn start(&self) {
        self.set(Condition::Up);
        // The watches missed what was freed while the node hung.
        self.disconnect();
    }

    /// Lets requests reach the node and be carried out, but sends no answers.
    pub fn hang(&self) {
        self.set(Condition::Hung);
        self.queues.clear();
    }

    /// Restarts the node empty, as a server that lost its memory.
    pub fn wipe(&self) {
        let mut state = self.state.lock();
        state.table = LockTable::new(incarnation());
        state.condition = Condition::Up;
        drop(state);
        self.disconnect();
    }

    /// Restarts the node with its data, as a server that recovered from its
    /// disk.
    pub fn restart(&self) {
        let mut state = self.state.lock();
        state.table.restart(incarnation());
        state.condition = Condition::Up;
        drop(state);
        self.disconnect();
    }

    /// Delays every answer by `delay`.
    pub fn set_delay(&self, delay: Duration) {
        self.state.lock().delay = delay;
    }

    /// Returns the number of requests that have reached the node.
    pub fn requests(&self) -> u64 {
        self.state.lock().requests
    }

    /// Deletes the entry of `key`, whichever client holds it.
    pub fn delete(&self, key: &Key) {
        let mut state = self.state.lock();
        state.table.delete(key);
        let is_up = state.condition == Condition::Up;
        drop(state);
        if is_up {
            self.watchlist.notify(key, WatchEvent::Changed);
        }
    }

    /// Returns the number of watched keys.
    #[doc(hidden)]
    pub fn watched(&self) -> usize {
        self.watchlist.len()
    }

    /// Returns every currently locked key with its stored token.
    pub fn locked(&self) -> Vec<(Key, String)> {
        let state = self.state.lock();
        let live = state.table.live(entry_clock(clock::now()));
        live.map(|(key, token, _)| (key.clone(), token.to_string()))
            .collect()
    }

    fn freed(&self, key: &Key) {
        let free = |key: &Key| self.watchlist.notify(key, WatchEvent::Changed);
        match key.as_permit() {
            Some(Permit::Any) => (0..key.permit_limit())
                .map(|number| key.permit(Permit::Number(number)))
                .for_each(|permit| free(&permit)),
            _ => free(key),
        }
    }

    /// Ends all watches and queues, as the end of a connection does.
    fn disconnect(&self) {
        self.queues.clear();
        self.watchlist.notify_all(WatchEvent::Lost);
    }

    fn set(&self, condition: Condition) {
        self.state.lock().condition = condition;
    }
}

/// Sends `answer` at `due`, from the caller's runtime.
fn send_at(due: Instant, reply: ReplyTo, answer: Answer) {
    let send = async move {
        clock::sleep_until(due).await;
        reply.send(answer);
    };
    match Handle::try_current() {
        Ok(runtime) => drop(runtime.spawn(send)),
        // Without a thread, the dropped reply reports an error.
        Err(_) => drop(Executor::on_one_thread().map(|it| it.spawn(send))),
    }
}

/// Returns the time by which entries expire. That clock is slow, so that an entry outlasts its TTL as on a
/// server (N18), and work has the same time to stop (R6).
fn entry_clock(now: Instant) -> Instant {
    Instant::default() + without_slew_margin(Duration::from_nanos(now.as_nanos()))
}

/// Returns a new, unique incarnation ID.
fn incarnation() -> Incarnation {
    format!("memory-{:032x}", random::unique()).into()
}

impl fmt::Debug for MemoryNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MemoryNode").field(&self.name).finish()
    }
}

#[doc(hidden)]
impl Node for MemoryNode {
    fn submit(&self, request: Request, deadline: Instant, reply: ReplyTo) {
        let mut state = self.state.lock();
        let (condition, delay) = (state.condition, state.delay);
        if condition == Condition::Down {
            drop(state);
            let kind = NodeErrorKind::Unreachable;
            let error = NodeError::new(kind, "the in-memory node is stopped");
            return reply.send(Err(error.unsent()));
        }
        state.requests += 1;
        let now = clock::now();
        let answer = state.apply(now, &request);
        drop(state);
        if condition == Condition::Up
            && let (Request::Release { key, .. }, Reply::Released) = (&request, &answer)
        {
            self.freed(key);
        }
        let arrives = now + delay;
        // An immediate answer never times out, even if the request was submitted late.
        let is_late = !delay.is_zero() && arrives > deadline && reply.postponed(arrives).is_none();
        let is_lost = condition == Condition::Hung || is_late;
        if !is_lost && delay.is_zero() {
            return reply.send(Ok(answer));
        }
        if is_lost {
            send_at(deadline, reply, Err(timeout()));
        } else {
            send_at(arrives, reply, Ok(answer));
        }
    }

    fn watch(&self, key: &Key) -> Option<Watch> {
        let watch = self.observe(key)?;
        self.want(key);
        Some(watch)
    }

    fn observe(&self, key: &Key) -> Option<Watch> {
        let state = self.state.lock();
        if state.condition != Condition::Up {
            return None;
        }
        let (watch, _) = self.watchlist.add(key)?;
        let is_open = state.table.is_open(key, entry_clock(clock::now()));
        drop(state);
        if is_open {
            self.watchlist.notify(key, WatchEvent::Free);
        }
        Some(watch)
    }

    fn want(&self, key: &Key) {
        self.state.lock().record_waiter_hint(key, clock::now());
    }

    fn interest(&self, key: &Key) -> Interest {
        let mut state = self.state.lock();
        match state.waiter_hints.get(key) {
            _ if state.condition != Condition::Up => Interest::Unknown,
            Some(&until) if clock::now() < until => Interest::Somebody,
            Some(_) => {
                state.waiter_hints.remove(key);
                Interest::Nobody
            }
            None => Interest::Nobody,
        }
    }

    fn intent(&self, key: &Key) -> Interest {
        let state = self.state.lock();
        match state.condition {
            Condition::Up if state.table.is_reserved(key, entry_clock(clock::now())) => {
                Interest::Somebody
            }
            Condition::Up => Interest::Nobody,
            Condition::Down | Condition::Hung => Interest::Unknown,
        }
    }

    fn crowd(&self, key: &Key, is_shared: bool) -> BoxFuture<'_, Option<Crowd>> {
        let (state, now) = (self.state.lock(), entry_clock(clock::now()));
        let readers = state.table.holders(key, now);
        let readers = readers
            .filter(|it| is_shared && it.0.mode().is_shared())
            .take(MAX_LISTED);
        let readers =
            readers.filter_map(|(token, end)| Some((token.holder(), end?.saturating_since(now))));
        let readers = readers.collect();
        drop(state);
        let waiters = self.queues.waiters(key);
        Box::pin(std::future::ready(Some(Crowd { readers, waiters })))
    }

    fn wait_queues(&self) -> Option<Arc<dyn WaitQueues>> {
        let is_up = self.state.lock().condition == Condition::Up;
        is_up.then(|| Arc::clone(&self.queues) as _)
    }

    fn recall(&self, owner: RecallId, key: &Key) {
        let state = self.state.lock();
        if state.condition != Condition::Up {
            return;
        }
        let sinks = state.recalls.iter().filter(|(id, _)| *id == owner);
        let sinks: Vec<_> = sinks.filter_map(|(_, sink)| sink.upgrade()).collect();
        // Unlock first, because the owner may release the key from within the callback.
        drop(state);
        sinks.iter().for_each(|sink| sink.recalled(key));
    }

    fn hear_recalls(&self, owner: RecallId, sink: &Weak<dyn RecallSink>) -> bool {
        let mut state = self.state.lock();
        if !state.recalls.iter().any(|(id, _)| *id == owner) {
            state.recalls.retain(|(_, sink)| sink.strong_count() > 0);
            state.recalls.push((owner, Weak::clone(sink)));
        }
        state.condition == Condition::Up
    }

    fn address(&self) -> String {
        format!("memory://{}", self.name)
    }

    fn is_embedded(&self) -> bool {
        true
    }

    fn state_age(&self, _: NodeState) -> BoxFuture<'_, Result<Option<Duration>, NodeError>> {
        let age = clock::now().saturating_since(self.state.lock().state_since);
        Box::pin(std::future::ready(Ok(Some(age))))
    }

    /// Returns the earliest instant, because the node uses this process's own clock.
    fn clock_watched_since(&self) -> Option<Instant> {
        Some(Instant::default())
    }

    fn close(&self) {}
}

fn timeout() -> NodeError {
    NodeError::new(NodeErrorKind::Timeout, "no answer within the node timeout")
}
