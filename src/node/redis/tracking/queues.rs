//! The wait queues of one server: their commands, and the replies (PROTOCOL U1 to U7).
//!
//! A queue is a sorted set that `queue.lua` maintains. The script wakes a new head through the
//! channel of the head's process. A process without a subscriber has disconnected, and loses its
//! place.

use std::collections::{HashMap, HashSet};
use std::sync::LazyLock;
use std::time::Duration;

use tokio::sync::{mpsc, watch};

use crate::node::crowd::{Crowd, KeyWaiter, MAX_LISTED};
use crate::node::redis::codec::readers;
use crate::node::redis::options::permit_names;
use crate::node::redis::resp::encoder::{array, bulk, bulk_number, bulk_with_prefix, command};
use crate::node::redis::resp::error_reply::{ErrorReply, malformed_reply};
use crate::node::redis::resp::parser::{Replies, Value};
use crate::node::redis::tracking::hints::WAITER_HINT_TTL;
use crate::node::wait_queue::{Join, QueueStatus, Registered, Waiters};
use crate::proto::lease::{Holder, Key};
use crate::proto::node::message::{NodeError, NodeErrorKind};
use crate::proto::node::wait_queue::{Position, WaiterId, WaiterProfile};
use crate::proto::time::Instant;
use crate::runtime::random;
use crate::runtime::shrink::shrink_if_sparse;

const SCRIPT: &str = include_str!("queue.lua");

static SCRIPT_HASH: LazyLock<String> =
    LazyLock::new(|| sha1_smol::Sha1::from(SCRIPT).digest().to_string());

/// How long a queue outlives its last join. Every waiter joins again within five seconds.
const QUEUE_TTL: Duration = Duration::from_secs(15);

/// How long a server that has denied a queue command is not asked again.
const DENIAL_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The most keys that are remembered as contended. Forgetting one only costs fairness.
const MAX_CONTENDED: usize = 4096;

/// How often a process that keeps taking permits asks whether others are queued for them.
const SEMAPHORE_PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// The length of a waiter's id in hex digits.
const ID_DIGITS: usize = 32;

#[derive(Clone, Debug)]
pub(super) enum QueueCommand {
    LoadScript,
    Subscribe,
    Join(Key, WaiterId, Join),
    Remove(Key, WaiterId),
    /// Also asks for the readers if the flag is set.
    Describe(Key, bool, mpsc::Sender<Crowd>),
    /// Keeps the server from tracking the next command's keys. It would remember a deleted
    /// queue until that name is written again, which leaks memory for keys that are used once.
    SkipTracking,
    /// Asks whether a queue exists, by `PEXPIRE`: every user may send that, and it is not tracked.
    Probe(Key, Option<watch::Sender<bool>>),
}

/// This process's part in the queues of one server.
#[derive(Debug)]
pub(super) struct Queues {
    /// The upper half of the ids of this process's waiters, and the end of its channel's name.
    process: u64,
    key_prefix: Vec<u8>,
    permit_prefix: Vec<u8>,
    name_prefix: String,
    lock_prefix: String,
    channel_prefix: String,
    waiters: Waiters,
    /// The waiter that last joined each key's queue, until it leaves.
    by_key: HashMap<Key, WaiterId>,
    /// Keys that other processes may be queued for.
    contended: HashSet<Key>,
    /// The semaphores that have been probed in the current interval, and when that ends.
    probed: (HashSet<Key>, Instant),
    /// Commands that have not been sent yet: a few per waiter.
    pub(super) outbox: Vec<QueueCommand>,
    /// Removals that the server has not confirmed yet.
    pub(super) pending_removals: usize,
    /// Whether the script and the subscription have been requested on this connection.
    is_set_up: bool,
    /// When to try again, if the server has ever denied a command.
    denied_until: Option<Instant>,
    /// A denial that has not been reported yet.
    pub(super) new_denial: Option<NodeError>,
}

impl Queues {
    pub(super) fn new(namespace: &str, lock_prefix: &str) -> Self {
        Self {
            process: random::unique_id(),
            key_prefix: format!("{namespace}!q:").into(),
            permit_prefix: permit_names(namespace),
            name_prefix: format!("{namespace}!n:"),
            lock_prefix: lock_prefix.into(),
            // Below the prefix of recalls, so that one ACL pattern covers both.
            channel_prefix: format!("{namespace}!r:q"),
            waiters: Waiters::default(),
            by_key: HashMap::new(),
            contended: HashSet::new(),
            probed: Default::default(),
            outbox: Vec::new(),
            pending_removals: 0,
            is_set_up: false,
            denied_until: None,
            new_denial: None,
        }
    }

    pub(super) fn is_denied(&self, now: Instant) -> bool {
        self.denied_until.is_some_and(|until| now < until)
    }

    pub(super) fn has_waiters(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// Returns true if this process has a place in the queue of `key`.
    pub(super) fn is_queued(&self, key: &Key) -> bool {
        self.by_key.contains_key(key)
    }

    /// Loads the script and subscribes, once per connection.
    fn set_up(&mut self) {
        if !std::mem::replace(&mut self.is_set_up, true) {
            self.outbox
                .extend([QueueCommand::LoadScript, QueueCommand::Subscribe]);
        }
    }

    pub(super) fn register(
        &mut self,
        profile: WaiterProfile,
        label: Option<&str>,
    ) -> Option<Registered> {
        self.waiters.add(self.process, profile, label)
    }

    pub(super) fn writer_ahead(&self, waiter: WaiterId) -> Option<Holder> {
        self.waiters.writer_ahead(waiter)
    }

    pub(super) fn join(&mut self, key: &Key, waiter: WaiterId, join: Join) {
        if self.waiters.set_status(waiter, QueueStatus::Pending) {
            self.by_key.insert(key.clone(), waiter);
            self.mark_contended(key);
            self.send(QueueCommand::Join(key.clone(), waiter, join));
        }
    }

    pub(super) fn evict(&mut self, key: &Key, waiter: WaiterId) {
        self.pending_removals += 1;
        self.send(QueueCommand::Remove(key.clone(), waiter));
    }

    pub(super) fn leave(&mut self, key: &Key, waiter: WaiterId) {
        if self.by_key.get(key) == Some(&waiter) {
            self.by_key.remove(key);
            shrink_if_sparse(&mut self.by_key);
        }
        if self.waiters.remove(waiter) {
            self.evict(key, waiter);
        }
    }

    pub(super) fn send(&mut self, command: QueueCommand) {
        self.set_up();
        self.outbox.extend([QueueCommand::SkipTracking, command]);
    }

    /// Asks whether a semaphore has a queue, unless that was done just before.
    pub(super) fn probe_semaphore(
        &mut self,
        key: &Key,
        now: Instant,
    ) -> Option<watch::Receiver<bool>> {
        if now >= self.probed.1 {
            self.probed = (HashSet::new(), now + SEMAPHORE_PROBE_INTERVAL);
        }
        self.probed.0.insert(key.clone()).then(|| {
            let (sender, has_queue) = watch::channel(false);
            self.outbox
                .push(QueueCommand::Probe(key.clone(), Some(sender)));
            has_queue
        })
    }

    pub(super) fn is_contended(&self, key: &Key) -> bool {
        self.contended.contains(key)
    }

    pub(super) fn mark_contended(&mut self, key: &Key) {
        if !self.contended.contains(key) {
            if self.contended.len() >= MAX_CONTENDED {
                self.contended.clear();
            }
            self.contended.insert(key.clone());
        }
    }

    /// Handles the end of the connection, and with it of the subscription.
    pub(super) fn on_disconnect(&mut self) {
        self.waiters.clear();
        self.outbox.clear();
        self.pending_removals = 0;
        self.is_set_up = false;
    }

    /// Handles a published message. Returns false if it is not from a queue.
    pub(super) fn on_message(&mut self, channel: &[u8], message: &[u8]) -> bool {
        if !channel.starts_with(self.channel_prefix.as_bytes()) {
            return false;
        }
        if let Some((id, key)) = message.split_at_checked(ID_DIGITS)
            && let Some(waiter) = parse_id(id)
            && !self.waiters.set_status(waiter, QueueStatus::Head)
            && let Ok(key) = Key::new(key)
        {
            // The waiter is gone, but its removal may have been lost with a connection.
            self.evict(&key, waiter);
        }
        true
    }

    pub(super) fn encode(&self, request: &QueueCommand, hint_prefix: &[u8], out: &mut Vec<u8>) {
        let mut call = |key: &Key, verb: &str, waiter: &WaiterId, rest: &[&[u8]]| {
            let [queue, hint] =
                [&self.key_prefix, hint_prefix].map(|prefix| [prefix, key.as_bytes()].concat());
            let (hash, id) = (SCRIPT_HASH.as_bytes(), format!("{waiter:0ID_DIGITS$x}"));
            let name = format!("{}{id}", self.name_prefix);
            let start: [&[u8]; 6] = [b"EVALSHA", hash, b"3", &queue, &hint, name.as_bytes()];
            let mut words = [&start[..], &[verb.as_bytes(), id.as_bytes()], rest].concat();
            let semaphore = WaiterProfile::from_id(*waiter)
                .permits
                .and(key.as_bytes().strip_suffix(b"*"));
            let permits = semaphore.map(|name| [&self.permit_prefix, name].concat());
            if let Some(permits) = &permits {
                words.extend([self.channel_prefix.as_bytes(), key.as_bytes(), permits]);
            }
            command(out, &words);
        };
        match request {
            QueueCommand::LoadScript => command(out, &[b"SCRIPT", b"LOAD", SCRIPT.as_bytes()]),
            QueueCommand::Subscribe => {
                let channel = format!("{}{:016x}", self.channel_prefix, self.process);
                command(out, &[b"SUBSCRIBE", channel.as_bytes()]);
            }
            QueueCommand::Join(key, waiter, join) => {
                let verb = match join {
                    Join::Always | Join::At(_) => "join",
                    Join::IfNotEmpty => "follow",
                };
                let ticket = self.waiters.ticket(*waiter, *join);
                let rest = [
                    ticket.map_or_else(String::new, |ticket| ticket.to_string()),
                    QUEUE_TTL.as_millis().to_string(),
                    WAITER_HINT_TTL.as_millis().to_string(),
                ];
                let [ticket, ttl, hint_ttl] = rest.each_ref().map(String::as_bytes);
                let name = self.waiters.name(*waiter).unwrap_or_default();
                call(key, verb, waiter, &[ticket, ttl, hint_ttl, name]);
            }
            QueueCommand::Remove(key, waiter) => {
                let rest = [self.channel_prefix.as_bytes(), key.as_bytes()];
                call(key, "remove", waiter, &rest);
            }
            QueueCommand::Describe(key, is_shared, _) => {
                let lock =
                    is_shared.then(|| [self.lock_prefix.as_bytes(), key.as_bytes()].concat());
                let lock = lock.unwrap_or_default();
                call(
                    key,
                    "describe",
                    &0,
                    &[&lock, MAX_LISTED.to_string().as_bytes()],
                );
            }
            QueueCommand::SkipTracking => command(out, &[b"CLIENT", b"CACHING", b"NO"]),
            QueueCommand::Probe(key, _) => {
                array(out, 3);
                bulk(out, b"PEXPIRE");
                bulk_with_prefix(out, &self.key_prefix, key.as_bytes());
                bulk_number(out, QUEUE_TTL.as_millis() as u64);
            }
        }
    }

    /// Handles the reply to `request`.
    ///
    /// # Errors
    /// The reply does not fit, so the connection must end.
    pub(super) fn on_reply(
        &mut self,
        request: QueueCommand,
        mut reply: Replies<'_>,
        now: Instant,
    ) -> Result<(), NodeError> {
        if matches!(request, QueueCommand::Remove(..)) {
            self.pending_removals = self.pending_removals.saturating_sub(1);
        }
        match (request, reply.next()) {
            (request, Some(Value::Error(line))) => {
                self.on_error(request, &ErrorReply::parse(line), now);
            }
            (QueueCommand::Describe(.., answer), Some(Value::List(4))) => {
                // The caller may have left.
                _ = parse_crowd(reply).map(|crowd| answer.try_send(crowd));
            }
            (QueueCommand::Join(key, waiter, _), Some(Value::List(0))) => {
                self.contended.remove(&key);
                self.waiters.set_status(waiter, QueueStatus::Unused);
            }
            (QueueCommand::Join(key, waiter, _), Some(Value::List(4))) => {
                self.mark_contended(&key);
                // If the subscription was denied, nothing could wake the waiter.
                match parse_position(reply).filter(|_| !self.is_denied(now)) {
                    Some((position, head)) => self.waiters.set_position(waiter, position, head),
                    None => _ = self.waiters.set_status(waiter, QueueStatus::Unavailable),
                }
            }
            (QueueCommand::Probe(key, _), Some(Value::Int(0))) => _ = self.contended.remove(&key),
            (QueueCommand::Probe(key, caller), Some(Value::Int(1))) => {
                self.mark_contended(&key);
                if let Some(caller) = caller {
                    caller.send_replace(true);
                }
            }
            (QueueCommand::LoadScript, Some(Value::Bulk(_)))
            | (QueueCommand::SkipTracking, Some(Value::Status(_)))
            | (QueueCommand::Remove(..), Some(Value::List(0))) => {}
            _ => return Err(malformed_reply("a command of the wait queue")),
        }
        Ok(())
    }

    fn on_error(&mut self, request: QueueCommand, error: &ErrorReply<'_>, now: Instant) {
        let is_setup = matches!(request, QueueCommand::LoadScript | QueueCommand::Subscribe);
        if is_setup || error.is_unloaded() {
            self.is_set_up = false;
        }
        // The kind also covers a denial inside the script, which has no error code of its own.
        let kind = error.explain().kind();
        if kind == NodeErrorKind::Denied || is_setup && !kind.is_transient() {
            self.waiters.set_unavailable();
            let earlier = self.denied_until.replace(now + DENIAL_RETRY_DELAY);
            if earlier.is_none() {
                self.new_denial = Some(error.explain());
            }
        }
        // Nothing is sent again. A head whose removal failed is evicted by the next waiter.
        if let QueueCommand::Join(key, waiter, _) = request {
            self.contended.remove(&key);
            self.waiters.set_status(waiter, QueueStatus::Unavailable);
        }
    }
}

pub(in crate::node::redis) fn parse_id(text: &[u8]) -> Option<WaiterId> {
    let id = WaiterId::from_str_radix(str::from_utf8(text).ok()?, 16).ok()?;
    // Only an id that is written back the same way can be evicted.
    (format!("{id:0ID_DIGITS$x}").as_bytes() == text).then_some(id)
}

/// Returns `None` if another client has put something else into the sorted set.
fn parse_position(mut reply: Replies<'_>) -> Option<(Position, Option<Holder>)> {
    let position = Position {
        ticket: reply.int()?.try_into().ok()?,
        ahead: reply.int()?.try_into().ok()?,
        head: parse_id(reply.bulk()?)?,
    };
    Some((position, reply.bulk().map(Holder::from_stored)))
}

fn parse_crowd(mut reply: Replies<'_>) -> Option<Crowd> {
    let now = readers::time(&mut reply)?;
    let readers = readers::live(&mut reply, now)?.unwrap_or_default();
    let readers = readers
        .into_iter()
        .map(|(token, left)| (Holder::from_stored(token), left));
    let ids = reply.bulks()?;
    let names = reply.bulks()?;
    let place = |(id, name): (Option<&[u8]>, _)| Some((parse_id(id?)?, name));
    Some(Crowd {
        readers: readers.collect(),
        waiters: KeyWaiter::from_queue(ids.into_iter().zip(names).filter_map(place)),
    })
}
