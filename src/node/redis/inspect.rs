//! Server inspection for operator tools, independent of any router.
//!
//! An inspector has its own connection, and makes one round trip at a time. No protocol rule
//! depends on its results. It works on any server, including one that is unsuitable for locks.

use std::cell::RefCell;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::clock::{self, StallAwareTimeout};
use crate::config::node_url::Endpoint;
use crate::node::redis::codec::decode;
use crate::node::redis::codec::key_replies::lease_remaining;
use crate::node::redis::codec::scripts::Script;
use crate::node::redis::connection::address::ConnectTarget;
use crate::node::redis::connection::clock_monitor;
use crate::node::redis::connection::data_age::StoredTime;
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::error_reply::{ErrorReply, malformed_reply, unexpected};
use crate::node::redis::resp::parser::{Replies, Value};
use crate::proto::escape::for_display;
use crate::proto::lease::{Holder, Key, RecallId, Token};
use crate::proto::membership::data_loss::OnDataLoss;
use crate::proto::membership::decision::Document;
use crate::proto::membership::view::View;
use crate::proto::node::lossy::has_lost_counter;
use crate::proto::node::message::{
    FenceCounterId, NodeError, NodeErrorKind, NodeStatus, Reply, ViewId,
};
use crate::proto::node::timer_table::Ages;

mod copies;
mod doubt;
mod facts;
mod pulse;
mod readers;
mod scan;
mod server;
mod waiters;

pub use self::facts::Facts;
pub use self::pulse::{Cursor, Pulse};
pub use self::scan::{KeyKind, MAX_SCAN_ROUNDS, Scan};
pub use self::server::{Credentials, Server};
pub use crate::node::redis::connection::server_info::EVICTION_CHOICES;

/// The number of TIME samples. The one with the shortest round trip is used, because it gives the
/// tightest bound on the clock offset.
const CLOCK_READINGS: usize = 3;

/// The number of keys that are read per round trip.
const MAX_BATCH_KEYS: usize = 256;

/// The timeout and poll interval for a router to release a recalled idle lease. The router does not
/// release a lease that a caller is using.
const RECALL_TIMEOUT: Duration = Duration::from_millis(200);
const RECALL_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The mark that scripts echo in their reply. A constant suffices, because calls do not overlap.
const MARK: u32 = 0;

/// The maximum number of bytes read from a value. A value of this length or more is not treated as
/// a lock, not even another client's.
const MAX_VALUE_LEN: usize = 4096;
const _: () = assert!(MAX_VALUE_LEN > 2 * Token::MAX_STORED);

/// Parses a reply to DOCUMENT. Servers that have the same view share it, because its ring is costly to build.
fn parse_document(text: Option<&str>) -> Document {
    thread_local! {
        static LAST: RefCell<Weak<View>> = const { RefCell::new(Weak::new()) };
    }
    let last = LAST.with_borrow(Weak::upgrade);
    if let Some(view) = last.filter(|view| Some(&**view.document()) == text) {
        return Document::View(view);
    }
    let document = Document::parse(text);
    if let Document::View(view) = &document {
        LAST.set(Arc::downgrade(view));
    }
    document
}

/// Returns the key count of `database` from `INFO keyspace`, which omits empty databases.
fn keys_in(database: u64, keyspace: &str) -> u64 {
    let start = format!("db{database}:keys=");
    let mut lines = keyspace.lines();
    let line = lines.find_map(|line| line.strip_prefix(&*start));
    let keys = line.and_then(|line| line.split(',').next()?.parse().ok());
    keys.unwrap_or(0)
}

/// An open connection to a [`Server`].
///
/// Any call may be canceled. A canceled call, a timeout or an I/O error closes the connection, and
/// all later calls fail.
pub struct Inspector<'a> {
    server: &'a Server,
    exchange: Option<Exchange<'a>>,
    includes_foreign: bool,
    /// Whether the user was denied a write. Further probes would only fill the server's log of denials.
    is_read_only: bool,
}

impl Inspector<'_> {
    /// Takes any short string under a custom key prefix for another client's lock, instead of for data.
    pub fn include_foreign_locks(&mut self) {
        self.includes_foreign = true;
    }

    /// Returns the server's INFO fields, clock offset, round-trip time and key count.
    ///
    /// # Errors
    /// [`NodeError`] if the server does not respond or denies the user.
    ///
    /// # Cancel safety
    /// A dropped call changes nothing on the server.
    pub async fn facts(&mut self) -> Result<Facts, NodeError> {
        let identified = self.with(async |exchange| exchange.identify().await);
        let identity = match identified.await {
            Ok(identity) => identity,
            Err(error) => return Err(self.server.explain_hang_up(error).await),
        };
        let (mut round_trip, mut clock_ahead_us) = (Duration::MAX, 0);
        for _ in 0..CLOCK_READINGS {
            let (before, sent_at) = (clock::wall(), clock::now());
            let answer = self.ask(|out| command(out, &[b"TIME"]), 1).await?;
            let took = clock::now().saturating_since(sent_at);
            if took < round_trip {
                let server = clock_monitor::time(&answer)?;
                round_trip = took;
                clock_ahead_us = micros(server) - micros(before + took / 2);
            }
        }
        // DBSIZE would need an ACL permission that routers do not have.
        let question: [&[u8]; 2] = [b"INFO", b"keyspace"];
        let answer = self.ask(|out| command(out, &question), 1).await?;
        let keyspace = Replies::new(&answer).bulk().map(String::from_utf8_lossy);
        let keyspace = keyspace.ok_or_else(|| unexpected_reply(&answer, "INFO"))?;
        Ok(Facts {
            identity,
            round_trip,
            clock_ahead_us,
            dbsize: keys_in(self.server.database(), &keyspace),
            on_data_loss: self.server.options.on_data_loss,
        })
    }

    /// Returns the node's status and its stored view document.
    ///
    /// # Errors
    /// As [`facts`](Self::facts).
    ///
    /// # Cancel safety
    /// A dropped call changes nothing on the server.
    pub async fn status(&mut self, facts: &Facts) -> Result<(NodeStatus, Document), NodeError> {
        let incarnation = facts.identity.incarnation().into();
        let (id, member) = (self.server.state("id"), self.server.state("m"));
        let write = |out: &mut Vec<u8>| {
            command(out, &[b"GET", &id]);
            command(
                out,
                &[b"HMGET", &member, b"nonce", b"inc", b"doc", b"epoch"],
            );
        };
        let answers = self.ask(write, 2).await?;
        let read = || {
            let mut values = Replies::new(&answers);
            let serving = text(&mut values)?;
            values.list(4)?;
            let (nonce, stamped) = (text(&mut values)?, text(&mut values)?);
            let (document, epoch) = (text(&mut values)?, text(&mut values)?);
            // O8: an epoch without its view voids the stamp.
            let stamped = stamped.filter(|_| serving.is_some() || epoch.is_none());
            let status = NodeStatus {
                serving: serving.map(|id| id.parse()).transpose().ok()?,
                nonce,
                stamped,
                incarnation,
            };
            Some((status, document))
        };
        let (mut status, document) =
            read().ok_or_else(|| unexpected_reply(&answers, "GET and HMGET"))?;
        self.with(async |exchange| {
            exchange
                .known_as(&member, &mut status, OnDataLoss::Wait)
                .await
        })
        .await?;
        let document = parse_document(document.as_deref());
        // A6: so does a lost fence counter, as in STATUS.
        let continues = matches!(&document, Document::View(view) if view.on_data_loss() == OnDataLoss::Continue);
        let lossy = facts.identity.lossy().filter(|_| continues);
        if let Some(view) = status.served().filter(|_| lossy.is_some())
            && let Some(counters) = self.counters(view, &[FenceCounterId::SINGLE]).await?
            && counters.iter().any(|&it| has_lost_counter(it))
        {
            status.stamped = None;
        }
        Ok((status, document))
    }

    /// Returns how long the node has been serving continuously, by the server's clock. Returns
    /// `None` if it is not serving, or was admitted by a version that does not record the time.
    ///
    /// # Errors
    /// As [`facts`](Self::facts).
    ///
    /// # Cancel safety
    /// A dropped call changes nothing on the server.
    pub async fn served_for(&mut self) -> Result<Option<Duration>, NodeError> {
        self.age_of(StoredTime::Admission).await
    }

    /// Returns how long the node has been quarantined or sealed, by the server's clock.
    ///
    /// # Errors
    /// As [`facts`](Self::facts).
    ///
    /// # Cancel safety
    /// A dropped call changes nothing on the server.
    pub async fn quarantined_for(&mut self) -> Result<Option<Duration>, NodeError> {
        self.age_of(StoredTime::Quarantine).await
    }

    /// Returns the timers of a node that has this `status`.
    pub async fn timers(&mut self, status: &NodeStatus) -> Result<Ages, NodeError> {
        let member = self.server.state("m");
        self.with(async |exchange| exchange.timers(&member, &status.incarnation).await)
            .await
    }

    async fn age_of(&mut self, time: StoredTime) -> Result<Option<Duration>, NodeError> {
        let member = self.server.state("m");
        self.with(async |exchange| exchange.age_of(&member, time).await)
            .await
    }

    /// Returns the state of each of `keys`, in the same order.
    ///
    /// # Errors
    /// As [`facts`](Self::facts).
    ///
    /// # Cancel safety
    /// A dropped call changes nothing on the server.
    pub async fn find(&mut self, keys: &[Key]) -> Result<Vec<Found>, NodeError> {
        let mut all = Vec::new();
        let last = (MAX_VALUE_LEN - 1).to_string();
        for keys in keys.chunks(MAX_BATCH_KEYS) {
            let names: Vec<Vec<u8>> = keys.iter().map(|key| self.server.name(key)).collect();
            let write = |out: &mut Vec<u8>| {
                for name in &names {
                    command(out, &[b"GETRANGE", name, b"0", last.as_bytes()]);
                    command(out, &[b"PTTL", name]);
                }
            };
            let answers = self.ask(write, 2 * keys.len()).await?;
            let mut values = Replies::new(&answers);
            for name in &names {
                let found = found(&mut values);
                let found = found.ok_or_else(|| unexpected_reply(&answers, "GETRANGE and PTTL"))?;
                all.push(if self.server.is_state(name) {
                    Found::State
                } else {
                    found
                });
            }
        }
        self.find_readers(keys, &mut all).await?;
        // A token without a label is only 32 hex digits, like a session ID or a digest.
        let is_lock = |it: &Entry| {
            !self.server.may_have_data()
                || it.holder().label().is_some()
                || self.includes_foreign && !it.is_shared
        };
        for (key, found) in keys.iter().zip(&mut all) {
            if key.as_permit().is_none() && !found.entries().iter().all(is_lock) {
                *found = Found::NoLock;
            }
        }
        Ok(all)
    }

    /// Returns the values of the given fence counters in the same order, with 0 for an unused
    /// counter. Returns `None` if the node does not serve `view`.
    ///
    /// # Errors
    /// As [`facts`](Self::facts).
    ///
    /// # Cancel safety
    /// A dropped call changes nothing on the server.
    pub async fn counters(
        &mut self,
        view: ViewId,
        slots: &[FenceCounterId],
    ) -> Result<Option<Vec<u64>>, NodeError> {
        let (id, counters) = (self.server.state("id"), self.server.state("c"));
        let mut all = Vec::new();
        for slots in slots.chunks(MAX_BATCH_KEYS) {
            let fields: Vec<String> = slots.iter().map(ToString::to_string).collect();
            let mut read = vec![&b"HMGET"[..], &counters];
            read.extend(fields.iter().map(String::as_bytes));
            // Read the view after the counters. Epochs only increase, so a view that is still
            // served was also served when the counters were read.
            let write = |out: &mut Vec<u8>| {
                command(out, &read);
                command(out, &[b"GET", &id]);
            };
            let answers = self.ask(write, 2).await?;
            let read = counts(&answers, slots.len());
            let (counts, serving) =
                read.ok_or_else(|| unexpected_reply(&answers, "HMGET and GET"))?;
            if serving.as_deref() != Some(&*view.to_string()) {
                return Ok(None);
            }
            all.extend(counts);
        }
        Ok(Some(all))
    }

    /// Force-releases `key` with the token of `found`, so that a newer lease is unaffected. If the
    /// holder's router may retain the lease for reuse, the lease is recalled first.
    ///
    /// # Errors
    /// As [`facts`](Self::facts). Also fails if the recall cannot be published, because that router
    /// could then reuse the lease while another client holds the key.
    ///
    /// # Cancel safety
    /// A dropped call may or may not release.
    pub async fn release(&mut self, key: &Key, found: &Entry) -> Result<Reply, NodeError> {
        let name = self.server.name(key);
        if self.server.is_state(&name) {
            let message = format!("{key} is ringlock's metadata, not a lock");
            return Err(NodeError::new(NodeErrorKind::WrongType, message));
        }
        let mark = MARK.to_string();
        let (id, counters) = (self.server.state("id"), self.server.state("c"));
        let write: Vec<&[u8]> = if found.is_shared {
            let script = Script::Ask.source().as_bytes();
            let mut write = vec![&b"EVAL"[..], script, b"3", &id, &counters, &name];
            write.extend([&b""[..], b"release", &found.value]);
            // The TTL, counter, floor, count and intent arguments are unused in a release.
            write.extend([&b"0"[..]; 5]);
            write.push(mark.as_bytes());
            write
        } else {
            let script = Script::Release.source().as_bytes();
            vec![b"EVAL", script, b"1", &name, &found.value, mark.as_bytes()]
        };
        if let Some(owner) = found.holder().recall_id() {
            self.recall(owner, key, found).await?;
        }
        let answer = self.ask(|out| command(out, &write), 1).await?;
        let released = decode::release(&answer, MARK);
        released.unwrap_or_else(|| Err(unexpected_reply(&answer, "RELEASE")))
    }

    /// Asks the router `owner` to release `key`: immediately if the lease is idle, or else when its
    /// current caller finishes. Waits briefly for the release.
    async fn recall(&mut self, owner: RecallId, key: &Key, found: &Entry) -> Result<(), NodeError> {
        let channel = self.server.state(&format!("r:{owner}"));
        let recall: [&[u8]; 3] = [b"PUBLISH", &channel, key.as_bytes()];
        let answer = self.ask(|out| command(out, &recall), 1).await?;
        let Some(listeners) = Replies::new(&answer).int() else {
            return Err(unexpected_reply(&answer, "PUBLISH"));
        };
        let until = clock::now() + RECALL_TIMEOUT;
        // Without a subscriber, as after a crash of the owner, there is nothing to wait for.
        while listeners > 0 && clock::now() < until {
            match &*self.find(std::slice::from_ref(key)).await? {
                [Found::Held(entry)] if entry.is_of_lease(found) => {}
                _ => break,
            }
            clock::sleep_until(clock::now() + RECALL_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Loads ringlock's Lua scripts into the server, as every router does.
    ///
    /// # Errors
    /// As [`facts`](Self::facts).
    ///
    /// # Cancel safety
    /// A dropped call may or may not load.
    pub async fn load_scripts(&mut self) -> Result<(), NodeError> {
        self.with(async |exchange| exchange.load().await)
            .await
            .map(|_| ())
    }

    /// Tests that the server accepts ringlock's writes, using scratch keys in ringlock's namespace
    /// that are deleted afterward.
    ///
    /// # Errors
    /// As [`facts`](Self::facts). Also fails if the server rejects writes, in general or from this
    /// user.
    ///
    /// # Cancel safety
    /// A dropped call may leave three small keys, `NAMESPACE!try!id` and so on,
    /// which the next one deletes.
    pub async fn try_writes(&mut self) -> Result<(), NodeError> {
        let names = ["try!id", "try!m", "try!c"].map(|name| self.server.state(name));
        let failure = self.with(async |exchange| exchange.trial_failure(&names).await);
        failure.await?.map_or(Ok(()), Err)
    }

    /// Tests what a server that hides its identity may do differently from Redis: whether scripts can
    /// read its clock, and whether `SET NX` respects readers. Uses a scratch key.
    pub async fn check_behavior(&mut self) -> Result<(), NodeError> {
        let key = self.server.state("try!id");
        let overwrites = self.with(async |exchange| {
            if let Err(error) = exchange.check_time_in_scripts(&key).await {
                return Ok(Err(error));
            }
            exchange.overwrites_readers(&key).await.map(Ok)
        });
        if overwrites.await?? {
            let message = "SET NX overwrites a key of another type, so a writer could get a key that readers hold";
            return Err(NodeError::new(NodeErrorKind::Unsuitable, message));
        }
        Ok(())
    }

    /// Returns the first denial of the commands of read locks. Changes nothing.
    pub async fn reader_denial(&mut self) -> Result<Option<NodeError>, NodeError> {
        let key = self.server.state("probe");
        self.with(async |exchange| exchange.reader_denial(&key).await)
            .await
    }

    /// Returns the reason that the server currently rejects writes, without writing anything.
    /// Returns `None` if the server accepts writes, or if the user has no write permission.
    ///
    /// # Errors
    /// As [`facts`](Self::facts).
    ///
    /// # Cancel safety
    /// A dropped call changes nothing on the server.
    pub async fn refusal(&mut self) -> Result<Option<NodeError>, NodeError> {
        if self.is_read_only {
            return Ok(None);
        }
        let key = self.server.state("probe");
        let probed = self
            .with(async |exchange| exchange.probe_write(&key).await)
            .await?;
        self.is_read_only = probed.is_none();
        Ok(probed.flatten())
    }

    /// Returns the error if the user may not lock keys with the configured prefix. Writes nothing.
    ///
    /// # Errors
    /// As [`facts`](Self::facts).
    ///
    /// # Cancel safety
    /// A dropped call changes nothing on the server.
    pub async fn lock_denial(&mut self) -> Result<Option<NodeError>, NodeError> {
        let prefix = self.server.key_prefix();
        self.with(async |exchange| exchange.lock_denial(prefix).await)
            .await
    }

    /// Returns a server setting from `CONFIG GET`, or `None` if there is no such setting.
    ///
    /// # Errors
    /// As [`facts`](Self::facts). Many servers restrict access to `CONFIG GET`.
    ///
    /// # Cancel safety
    /// A dropped call changes nothing on the server.
    pub async fn setting(&mut self, name: &str) -> Result<Option<String>, NodeError> {
        let write = |out: &mut Vec<u8>| command(out, &[b"CONFIG", b"GET", name.as_bytes()]);
        let answer = self.ask(write, 1).await?;
        let mut values = Replies::new(&answer);
        match values.next() {
            Some(Value::List(0)) => Ok(None),
            Some(Value::List(2)) => {
                let value = values.bulk().and_then(|_| values.bulk());
                let value = value.ok_or_else(|| malformed_reply("CONFIG GET"))?;
                Ok(Some(for_display(value, MAX_VALUE_LEN)))
            }
            other => Err(unexpected(other, "CONFIG GET")),
        }
    }

    async fn ask(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>),
        replies: usize,
    ) -> Result<Vec<u8>, NodeError> {
        self.with(async |exchange| exchange.ask(write, replies).await)
            .await
    }

    /// Runs a request with a timeout. The connection is kept only if the request succeeds.
    async fn with<T>(
        &mut self,
        question: impl AsyncFnOnce(&mut Exchange<'_>) -> Result<T, NodeError>,
    ) -> Result<T, NodeError> {
        let closed = || NodeError::new(NodeErrorKind::Closed, "the connection is closed");
        let mut exchange = self.exchange.take().ok_or_else(closed)?;
        let answer = question(&mut exchange);
        let answer = StallAwareTimeout::new(self.server.reply_timeout())
            .limit(answer)
            .await;
        let answer = answer.unwrap_or_else(|| Err(self.server.timeout_error()))?;
        self.exchange = Some(exchange);
        Ok(answer)
    }

    /// Returns the server's `host:port` if it was discovered through Sentinel or Redis Cluster.
    pub fn place(&self) -> Option<String> {
        let exchange = self.exchange.as_ref()?;
        let server = exchange.server.as_ref()?;
        exchange.is_located().then(|| server.to_string())
    }

    /// Returns the `host:port` of the primary of each of `nodes`, which must be hash tags in this
    /// server's Redis Cluster.
    ///
    /// # Errors
    /// As [`facts`](Self::facts).
    ///
    /// # Cancel safety
    /// A dropped call changes nothing on the server.
    pub async fn primaries(&mut self, nodes: &[Server]) -> Result<Vec<String>, NodeError> {
        let own = self.place().unwrap_or_default();
        let names: Vec<Vec<u8>> = nodes.iter().map(|node| node.state("id")).collect();
        let found = self.with(async |exchange| exchange.locate(&names).await);
        let place =
            |moved: Option<Endpoint>| moved.map_or_else(|| own.clone(), |at| at.to_string());
        Ok(found.await?.into_iter().map(place).collect())
    }

    /// Sends `count` commands that are encoded as RESP, and returns their encoded replies.
    pub async fn send_encoded(
        &mut self,
        commands: &[u8],
        count: usize,
    ) -> Result<Vec<u8>, NodeError> {
        self.ask(|out| out.extend_from_slice(commands), count).await
    }

    /// Returns a URL, with the password, by which a plain client reaches this connection's server.
    /// A node in a Redis Cluster has none.
    #[expect(clippy::disallowed_methods, reason = "runs on its caller")]
    pub fn direct_url(&self) -> Option<String> {
        let exchange = self.exchange.as_ref()?;
        let address = &self.server.address;
        let encoded = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        let user = encoded(address.username.as_deref().unwrap_or("default"));
        let password = match &address.password {
            Some(password) => Some(encoded(&password.get().ok()?)),
            None => None,
        };
        let database = address.database;
        let is_tls = match &address.target {
            ConnectTarget::Slot(_) => return None,
            ConnectTarget::Unix(path) => {
                let login = password.map(|password| format!("&user={user}&pass={password}"));
                return Some(format!(
                    "unix://{}?db={database}{}",
                    path.display(),
                    login.unwrap_or_default()
                ));
            }
            ConnectTarget::Tcp { .. } => false,
            ConnectTarget::Tls { .. } => true,
            ConnectTarget::Service(service) => service.is_tls,
        };
        let scheme = if is_tls { "rediss" } else { "redis" };
        let login = password.map(|password| format!("{user}:{password}@"));
        let server = exchange.server.as_ref()?;
        Some(format!(
            "{scheme}://{}{server}/{database}",
            login.unwrap_or_default()
        ))
    }
}

impl fmt::Debug for Inspector<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Inspector").field(self.server).finish()
    }
}

/// The state of a key on one server.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Found {
    /// The key does not exist.
    Free,
    /// The key holds an exclusive lock.
    Held(Entry),
    /// The key holds a shared lock, and these are its readers, up to
    /// [`MAX_LISTED`](crate::node::crowd::MAX_LISTED). The list is empty if the readers have left
    /// and the key is reserved for a waiting writer.
    Shared(Vec<Entry>),
    /// The key holds a value that is not a lock. Under a custom key prefix, that is any value that
    /// ringlock did not write.
    NoLock,
    /// The key is part of ringlock's internal state.
    State,
}

impl Found {
    fn entries(&self) -> &[Entry] {
        match self {
            Self::Held(entry) => std::slice::from_ref(entry),
            Self::Shared(readers) => readers,
            Self::Free | Self::NoLock | Self::State => &[],
        }
    }
}

/// One holder's lock entry on one node.
#[derive(Clone)]
pub struct Entry {
    value: Vec<u8>,
    remaining: Option<Duration>,
    is_shared: bool,
}

impl Entry {
    /// Returns the holder of the entry.
    pub fn holder(&self) -> Holder {
        Holder::from_stored(&self.value)
    }

    /// Returns the entry's remaining TTL, or `None` if it has no expiry. ringlock never creates an
    /// entry without one.
    pub fn remaining(&self) -> Option<Duration> {
        self.remaining
    }

    /// Returns true if the entry belongs to a shared lease.
    pub fn is_shared(&self) -> bool {
        self.is_shared
    }

    /// Returns true if both entries belong to the same lease.
    pub fn is_of_lease(&self, other: &Self) -> bool {
        self.value == other.value
    }
}

impl fmt::Debug for Entry {
    /// Omits the token, because anyone who knows it can release the lock.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("holder", &self.holder())
            .field("remaining", &self.remaining)
            .finish_non_exhaustive()
    }
}

fn unexpected_reply(answers: &[u8], what: &str) -> NodeError {
    ErrorReply::first(answers).map_or_else(|| malformed_reply(what), |error| error.explain())
}

/// Parses a UTF-8 bulk string. Returns `Some(None)` for nil, and `None` for any other reply.
fn text(values: &mut Replies<'_>) -> Option<Option<Arc<str>>> {
    match values.next()? {
        Value::Nil => Some(None),
        Value::Bulk(bytes) => std::str::from_utf8(bytes)
            .ok()
            .map(|text| Some(text.into())),
        _ => None,
    }
}

fn micros(span: Duration) -> i64 {
    i64::try_from(span.as_micros()).unwrap_or(i64::MAX)
}

/// Parses `len` counters, followed by the ID of the served view.
fn counts(answers: &[u8], len: usize) -> Option<(Vec<u64>, Option<Arc<str>>)> {
    let mut values = Replies::new(answers);
    values.list(len)?;
    let counter = |_| text(&mut values)?.map_or(Some(0), |count| count.parse().ok());
    let counts = (0..len).map(counter).collect::<Option<_>>()?;
    Some((counts, text(&mut values)?))
}

/// Feeds complete replies to the inspector's parsers, for fuzzing.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz(replies: &[u8]) {
    let _ = (
        clock_monitor::time(replies),
        scan::page(replies),
        counts(replies, 2),
    );
    let mut values = Replies::new(replies);
    while let Some(found) = found(&mut values) {
        let _ = format!("{found:?}");
    }
    let mut values = Replies::new(replies);
    let now = crate::node::redis::codec::readers::time(&mut values).unwrap_or(0);
    while let Some(found) = readers::found(&mut values, now) {
        let _ = format!("{found:?}");
    }
    let _ = unexpected_reply(replies, "a query");
}

fn found(values: &mut Replies<'_>) -> Option<Found> {
    let value = values.next()?;
    let left = values.int()?;
    match value {
        Value::Error(line) if ErrorReply::parse(line).is_wrong_type() => Some(Found::NoLock),
        Value::Bulk(_) if left == -2 => Some(Found::Free),
        Value::Bulk(value) if value.len() >= MAX_VALUE_LEN => Some(Found::NoLock),
        Value::Bulk(value) => Some(Found::Held(Entry {
            value: value.to_vec(),
            remaining: u64::try_from(left).ok().map(|left| {
                lease_remaining(&Holder::from_stored(value), Duration::from_millis(left))
            }),
            is_shared: false,
        })),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_not_shown() {
        let entry = Entry {
            value: b"s3cret".to_vec(),
            remaining: None,
            is_shared: false,
        };
        let shown = format!("{entry:?}");
        assert!(!shown.contains("s3cret"), "{shown}");
    }

    #[test]
    fn malformed_replies_are_rejected() {
        let mut values = Replies::new(b"$1\r\nx\r\n$1\r\ny\r\n");
        assert!(found(&mut values).is_none());
    }
}
