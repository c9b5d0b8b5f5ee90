//! The I/O of a tracking connection: commands, replies and push messages.

use std::collections::VecDeque;
use std::io;

use futures_util::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::clock;
use crate::node::WatchEvent;
use crate::node::redis::codec::ask::INTENT;
use crate::node::redis::connection::attempt::Attempt;
use crate::node::redis::connection::error::{broken, no_reply, unreachable};
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::connection::stream::Stream;
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::error_reply::{ErrorReply, malformed_reply, unexpected};
use crate::node::redis::resp::parser::{MAX_REPLY, Replies, Value, reply_len};
use crate::node::redis::tracking::absent_keys::encode_untrack;
use crate::node::redis::tracking::hints::WAITER_HINT_TTL;
use crate::node::redis::tracking::queues::QueueCommand;
use crate::node::redis::tracking::recalls::channel;
use crate::node::redis::tracking::tracker::{
    IDLE_TIMEOUT, REPLY_TIMEOUT, Tracker, TrackingCommand,
};
use crate::proto::lease::{Holder, Key, RecallId};
use crate::proto::node::message::NodeError;
use crate::proto::time::Instant;
use crate::runtime::inline_task::polling_woken;
use crate::telemetry::events;

/// One tracking connection.
pub(super) struct TrackingConnection<'a> {
    tracker: &'a Tracker,
    stream: Stream,
    /// Received bytes that have not been processed yet.
    read: Vec<u8>,
    /// The commands in flight, and when each was sent.
    asked: VecDeque<(TrackingCommand, Instant)>,
    opened_at: Instant,
    idle_at: Instant,
    /// The router ID whose recalls this connection is subscribed to.
    subscribed: Option<RecallId>,
    /// Whether a command may have been written in part, so that no other can follow.
    is_writing: bool,
}

impl Drop for TrackingConnection<'_> {
    /// Untracks the absent keys if that needs no wait, because the process may be exiting.
    fn drop(&mut self) {
        let mut names = self.tracker.state.lock().absent.all();
        names.extend(
            self.asked
                .iter()
                .filter_map(|(ask, _)| self.tracker.tracked_name(ask)),
        );
        let mut out = Vec::new();
        if !self.is_writing && encode_untrack(&names, &mut out) > 0 {
            let _ = self.write(&out).now_or_never();
        }
    }
}

impl<'a> TrackingConnection<'a> {
    pub(super) async fn open(tracker: &'a Tracker, attempt: &Attempt) -> Result<Self, NodeError> {
        let opened_at = clock::now();
        let mut exchange = Exchange::open(&tracker.address, attempt).await?;
        attempt.set_step("it does not report whether it tracks keys");
        let write = |out: &mut Vec<u8>| {
            command(out, &[b"HELLO", b"3"]);
            command(out, &[b"CLIENT", b"TRACKING", b"ON", b"OPTOUT"]);
        };
        let answers = exchange.ask(write, 2).await?;
        if let Some(error) = ErrorReply::first(&answers) {
            return Err(error.explain());
        }
        Ok(Self {
            tracker,
            stream: exchange.stream,
            read: Vec::new(),
            asked: VecDeque::new(),
            opened_at,
            // Without a command, the connection only shows that the server answers again.
            idle_at: opened_at,
            subscribed: None,
            is_writing: false,
        })
    }

    /// Runs the connection until it is no longer used or the tracker is closed. Returns an error if
    /// the connection fails.
    pub(super) async fn listen(mut self) -> Result<(), NodeError> {
        loop {
            if self.opened_at < self.tracker.state.lock().replaced_at {
                let reason = io::Error::other("the node's server may have been replaced");
                return Err(broken(&self.tracker.address, &reason));
            }
            self.ask().await?;
            let stalled_at = self.asked.front().map(|&(_, at)| at + REPLY_TIMEOUT);
            let due = {
                let mut state = self.tracker.state.lock();
                state.is_flushing &= stalled_at.is_some()
                    || state.absent.next_sweep().is_some()
                    || state.queues.pending_removals > 0;
                [state.hints.next_reread_at(), state.absent.next_sweep()]
            };
            let ends_at = stalled_at.unwrap_or(self.idle_at);
            let timer = clock::sleep_until(due.into_iter().flatten().fold(ends_at, Instant::min));
            tokio::select! {
                biased;
                read = self.stream.read_buf(&mut self.read) => {
                    let address = &self.tracker.address;
                    if read.map_err(|error| broken(address, &error))? == 0 {
                        return Err(broken(address, &io::ErrorKind::UnexpectedEof.into()));
                    }
                    polling_woken(|| self.process_replies())?;
                }
                () = self.tracker.changed.notified() => {}
                () = timer => {
                    let now = clock::now();
                    if now < ends_at {
                        continue;
                    }
                    if stalled_at.is_some() {
                        return Err(self.tracker.timeout_error());
                    }
                    let mut state = self.tracker.state.lock();
                    match self.subscribed {
                        Some(owner) => state.unsent.push(TrackingCommand::Subscribe(owner)),
                        None if state.queues.has_waiters() => {}
                        None if self.tracker.watchlist.is_empty() => return Ok(()),
                        None => {}
                    }
                    self.idle_at = clock::now() + IDLE_TIMEOUT;
                }
            }
            if self.tracker.state.lock().is_closed {
                // Waiters that the shutdown has ended leave their queues. The replies are awaited,
                // because a server drops the remaining commands of a client that has gone.
                self.ask().await?;
                if self.asked.is_empty() {
                    return Ok(());
                }
            }
        }
    }

    /// Sends the queued commands.
    async fn ask(&mut self) -> Result<(), NodeError> {
        let now = clock::now();
        let watchlist = &self.tracker.watchlist;
        let is_watched = |key: &Key| watchlist.contains(key);
        let wanted = {
            let mut state = self.tracker.state.lock();
            let rereads = state.hints.take_due_rereads(now, is_watched);
            let again = rereads
                .into_iter()
                .map(|key| TrackingCommand::Watch(key, true));
            // Joins go first, so a waiter learns its position before it reads the key.
            let queued = std::mem::take(&mut state.queues.outbox);
            let mut wanted: Vec<_> = queued.into_iter().map(TrackingCommand::Queue).collect();
            wanted.extend(std::mem::take(&mut state.unsent));
            wanted.extend(again);
            state.hints.purge(is_watched);
            wanted
        };
        let mut out = Vec::new();
        let untracks = encode_untrack(&self.tracker.take_unused_keys(now), &mut out);
        self.asked.extend(std::iter::repeat_n(
            (TrackingCommand::Untrack, now),
            untracks,
        ));
        if wanted.is_empty() && out.is_empty() {
            return Ok(());
        }
        for ask in wanted {
            if matches!(&ask, TrackingCommand::Watch(key, _) if !is_watched(key)) {
                continue;
            }
            self.encode(&ask, now, &mut out);
            self.asked.push_back((ask, now));
        }
        self.idle_at = now + IDLE_TIMEOUT;
        match clock::within(Some(now + REPLY_TIMEOUT), self.write(&out)).await {
            Some(sent) => sent.map_err(|error| unreachable(&self.tracker.address, &error)),
            None => Err(self.tracker.timeout_error()),
        }
    }

    async fn write(&mut self, commands: &[u8]) -> io::Result<()> {
        self.is_writing = true;
        self.stream.write_all(commands).await?;
        self.is_writing = false;
        self.stream.flush().await
    }

    fn encode(&self, ask: &TrackingCommand, now: Instant, out: &mut Vec<u8>) {
        let tracked = self.tracker.tracked_name(ask).unwrap_or_default();
        match ask {
            TrackingCommand::Watch(..) | TrackingCommand::Interest(_) => {
                command(out, &[b"GET", &tracked])
            }
            TrackingCommand::Readers(_) => command(out, &[b"ZCARD", &tracked]),
            TrackingCommand::Intent(_) | TrackingCommand::Reserved(_) => {
                command(out, &[b"ZRANK", &tracked, INTENT])
            }
            // Never queued: `ask` encodes each sweep as a whole.
            TrackingCommand::Untrack => {}
            TrackingCommand::Hint(key) => {
                let name = [&self.tracker.waiter_hint_prefix, key.as_bytes()].concat();
                let ttl = WAITER_HINT_TTL.as_millis().to_string();
                // U6: `1` suspends the queue, and `q` must not replace it.
                if self.tracker.state.lock().queues.is_denied(now) {
                    command(out, &[b"SET", &name, b"1", b"PX", ttl.as_bytes()]);
                } else {
                    command(out, &[b"SET", &name, b"q", b"PX", ttl.as_bytes(), b"NX"]);
                }
            }
            TrackingCommand::Queue(request) => {
                let state = self.tracker.state.lock();
                state
                    .queues
                    .encode(request, &self.tracker.waiter_hint_prefix, out);
            }
            TrackingCommand::Recall(owner, key) => {
                let channel = channel(&self.tracker.recall_prefix, *owner);
                command(out, &[b"PUBLISH", &channel, key.as_bytes()]);
            }
            TrackingCommand::Subscribe(owner) => {
                let channel = channel(&self.tracker.recall_prefix, *owner);
                command(out, &[b"SUBSCRIBE", &channel]);
            }
        }
    }

    /// Processes every reply that has arrived in full.
    fn process_replies(&mut self) -> Result<(), NodeError> {
        let read = std::mem::take(&mut self.read);
        let mut rest = &*read;
        loop {
            match reply_len(rest) {
                Ok(Some(len)) => {
                    let (reply, behind) = rest.split_at(len);
                    self.handle_reply(Replies::new(reply))?;
                    rest = behind;
                }
                Ok(None) if rest.len() <= MAX_REPLY => {
                    self.read.extend_from_slice(rest);
                    return Ok(());
                }
                _ => return Err(no_reply(&self.tracker.address)),
            }
        }
    }

    fn handle_reply(&mut self, mut reply: Replies<'_>) -> Result<(), NodeError> {
        let whole = reply;
        let first = reply.next();
        if let Some(Value::Push(_)) = first {
            return self.handle_push(reply);
        }
        let oldest = self.asked.pop_front();
        let (ask, _) = oldest.ok_or_else(|| malformed_reply("nothing"))?;
        if matches!(first, Some(Value::Nil | Value::Int(0)))
            && let Some(name) = self.tracker.tracked_name(&ask)
        {
            self.tracker.state.lock().absent.insert(name);
        }
        match ask {
            TrackingCommand::Untrack => Ok(()),
            TrackingCommand::Queue(request) => self.on_queue_reply(request, whole),
            ask => self.handle_value(ask, first),
        }
    }

    /// Handles a reply that consists of a single value.
    fn handle_value(
        &mut self,
        ask: TrackingCommand,
        value: Option<Value<'_>>,
    ) -> Result<(), NodeError> {
        let (watchlist, state) = (&self.tracker.watchlist, &self.tracker.state);
        match (ask, value) {
            (TrackingCommand::Watch(key, is_again), Some(Value::Nil)) => {
                state.lock().hints.free(&key);
                let event = if is_again {
                    WatchEvent::Changed
                } else {
                    WatchEvent::Free
                };
                watchlist.notify(&key, event);
            }
            // The key is now tracked, so the server pushes an invalidation when it changes.
            (TrackingCommand::Watch(key, is_again), Some(Value::Bulk(stored))) => {
                let mut state = state.lock();
                let is_new_holder = state.hints.held(&key, stored, clock::now());
                // U10: the permit was released, and taken again before this read.
                if is_again && is_new_holder && key.as_permit().is_some() {
                    drop(state);
                    watchlist.notify(&key, WatchEvent::Changed);
                    return Ok(());
                }
                // U4: a head recalls nothing before its first attempt, or if it has stalled.
                if state.queues.is_queued(&key)
                    && let Some(owner) = Holder::from_stored(stored).recall_id()
                {
                    state.unsent.push(TrackingCommand::Recall(owner, key));
                }
            }
            (TrackingCommand::Watch(key, _), Some(Value::Error(line)))
                if ErrorReply::parse(line).is_wrong_type() =>
            {
                state.lock().unsent.push(TrackingCommand::Reserved(key));
            }
            (ask @ (TrackingCommand::Reserved(_) | TrackingCommand::Readers(_)), reply) => {
                return self.handle_readers_reply(ask, reply);
            }
            // Errors are ignored: a user without permission for hints simply works without them.
            (TrackingCommand::Hint(_), Some(Value::Status(_) | Value::Nil | Value::Error(_))) => {}
            (TrackingCommand::Recall(..), Some(Value::Int(_) | Value::Error(_))) => {}
            (TrackingCommand::Subscribe(_), Some(Value::Error(line))) => {
                self.subscribed = None;
                if state.lock().recalls.refused(clock::now()) {
                    let error = ErrorReply::parse(line).explain();
                    events::not_recallable(&self.tracker.address, &error);
                }
            }
            (
                TrackingCommand::Interest(key),
                Some(reply @ (Value::Nil | Value::Bulk(_) | Value::Error(_))),
            ) => {
                let mut state = state.lock();
                if is_there(reply) == Some(true) {
                    state.queues.mark_contended(&key);
                }
                let hints = &mut state.hints.waiter_hints;
                hints.answered(key, is_there(reply), clock::now());
            }
            (
                TrackingCommand::Intent(key),
                Some(reply @ (Value::Nil | Value::Int(_) | Value::Error(_))),
            ) => {
                let intents = &mut state.lock().hints.intents;
                intents.answered(key, is_there(reply), clock::now());
            }
            (TrackingCommand::Intent(_), other) => return Err(unexpected(other, "ZRANK")),
            (TrackingCommand::Hint(_), other) => return Err(unexpected(other, "SET")),
            (TrackingCommand::Recall(..), other) => return Err(unexpected(other, "PUBLISH")),
            (TrackingCommand::Subscribe(_), other) => return Err(unexpected(other, "SUBSCRIBE")),
            (_, other) => return Err(unexpected(other, "GET")),
        }
        Ok(())
    }

    fn on_queue_reply(&self, request: QueueCommand, reply: Replies<'_>) -> Result<(), NodeError> {
        let mut state = self.tracker.state.lock();
        state.queues.on_reply(request, reply, clock::now())?;
        let denial = state.queues.new_denial.take();
        drop(state);
        if let Some(error) = denial {
            events::wait_queue_denied(&self.tracker.address, &error);
        }
        Ok(())
    }

    /// Handles what the server reports about a key that readers hold.
    fn handle_readers_reply(
        &self,
        ask: TrackingCommand,
        reply: Option<Value<'_>>,
    ) -> Result<(), NodeError> {
        let (watchlist, state) = (&self.tracker.watchlist, &self.tracker.state);
        match (ask, reply) {
            // W9: there is no intent, so a reader can join and a writer must set its intent.
            (TrackingCommand::Reserved(key), Some(Value::Nil)) => {
                state.lock().hints.free(&key);
                watchlist.notify(&key, WatchEvent::Free);
            }
            (TrackingCommand::Reserved(key), Some(Value::Int(_))) => {
                state.lock().unsent.push(TrackingCommand::Readers(key));
            }
            // W9: only the intent is left, so a waiting writer can acquire the key.
            (TrackingCommand::Readers(key), Some(Value::Int(1))) => {
                watchlist.notify(&key, WatchEvent::Free);
            }
            // The count shows whether a reader has left since the last read.
            (TrackingCommand::Readers(key), Some(Value::Int(readers @ 2..))) => {
                let mut state = state.lock();
                state.hints.held(&key, &readers.to_ne_bytes(), clock::now());
            }
            (TrackingCommand::Readers(key), Some(Value::Int(_))) => {
                watchlist.notify(&key, WatchEvent::Changed);
            }
            // A writer may hold the key by now, or the value is not a lock.
            (
                TrackingCommand::Reserved(key) | TrackingCommand::Readers(key),
                Some(Value::Error(_)),
            ) => {
                watchlist.notify(&key, WatchEvent::Lost);
            }
            (TrackingCommand::Reserved(_), other) => return Err(unexpected(other, "ZRANK")),
            (_, other) => return Err(unexpected(other, "ZCARD")),
        }
        Ok(())
    }

    fn handle_push(&mut self, mut push: Replies<'_>) -> Result<(), NodeError> {
        match push.bulk() {
            Some(b"invalidate") => self.invalidate(push),
            Some(b"message") => {
                let (Some(channel), Some(message)) = (push.bulk(), push.bulk()) else {
                    return Ok(());
                };
                let mut state = self.tracker.state.lock();
                if !state.queues.on_message(channel, message)
                    && let (Some(sink), Ok(key)) = (state.recalls.sink(), Key::new(message))
                {
                    drop(state);
                    sink.recalled(&key);
                }
            }
            // In RESP3, the reply to SUBSCRIBE is a push message.
            Some(b"subscribe") => match self.asked.pop_front() {
                Some((TrackingCommand::Subscribe(owner), _)) => {
                    self.subscribed = Some(owner);
                    self.tracker.state.lock().recalls.confirmed();
                }
                Some((TrackingCommand::Queue(QueueCommand::Subscribe), _)) => {}
                _ => return Err(malformed_reply("SUBSCRIBE")),
            },
            _ => {}
        }
        Ok(())
    }

    /// Handles an invalidation. The server no longer tracks the named keys, so a key that is still
    /// watched must be read again. A null list means that all keys were flushed.
    fn invalidate(&self, mut names: Replies<'_>) {
        let now = clock::now();
        match names.next() {
            Some(Value::List(_)) => std::iter::from_fn(|| names.bulk())
                .for_each(|name| self.tracker.invalidate(name, now)),
            _ => {
                self.tracker.state.lock().hints.forget();
                self.tracker.watchlist.notify_all(WatchEvent::Changed);
            }
        }
    }
}

/// Returns whether the queried value exists, or `None` for an error reply.
fn is_there(reply: Value<'_>) -> Option<bool> {
    match reply {
        Value::Nil => Some(false),
        Value::Error(_) => None,
        _ => Some(true),
    }
}
