//! The handshake, which identifies a server and checks that it may hold locks (C2, C3).
//!
//! Every new connection asks for the server's identity before any data command, because the address
//! may now lead to another server, or to one that has lost its data. After the login, the handshake
//! takes two round trips if the server has the scripts.

use std::time::Duration;

use crate::clock;
use crate::config::node_url::Endpoint;
use crate::node::redis::codec::capabilities::{Capabilities, DeleteIf, Dialect};
use crate::node::redis::codec::control::asked_status;
use crate::node::redis::codec::scripts::{BUNDLE, Script, Scripts};
use crate::node::redis::codec::stamp::{self, AllowedEvictions};
use crate::node::redis::connection::address::{Address, ConnectTarget};
use crate::node::redis::connection::attempt::Attempt;
use crate::node::redis::connection::clock_monitor;
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::connection::replication::ReplicationCheck;
use crate::node::redis::connection::required_commands::explain_hang_up;
use crate::node::redis::connection::server_info::Identity;
use crate::node::redis::connection::stream::Stream;
use crate::node::redis::options::{Encoding, RedisOptions, permit_names};
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::error_reply::{ErrorReply, required};
use crate::node::redis::resp::parser::{Replies, Value, split_replies};
use crate::proto::membership::data_loss::OnDataLoss;
use crate::proto::membership::seal::has_lineage;
use crate::proto::membership::transition::quarantine;
use crate::proto::node::evictions::has_evicted_since_stamp;
use crate::proto::node::message::{
    Incarnation, NodeError, NodeErrorKind, NodeState, NodeStatus, Request,
};
use crate::proto::time::Instant;
use crate::runtime::random;
use crate::telemetry::events;

/// The mark of script calls in the handshake. Only one is in flight, so a constant is enough.
const MARK: u32 = 0;

/// A connection that has passed the checks.
pub(crate) struct Connection {
    pub(crate) stream: Stream,
    /// The server that it leads to; `None` for a Unix socket.
    pub(crate) server: Option<Endpoint>,
    /// Whether the node is configured as durable, and the server does not contradict that.
    pub(crate) is_durable: bool,
    /// Whether the server evicts locks when its memory is full.
    pub(crate) can_evict: bool,
    /// How many keys the server has evicted since its start.
    pub(crate) evicted_keys: u64,
    /// Set if a replica could take the server's place, so that it needs proofs (Y1).
    pub(crate) replication: Option<Box<ReplicationCheck>>,
    pub(crate) dialect: Dialect,
    pub(crate) status: NodeStatus,
    /// A reading of the server's wall clock, and when it was requested.
    pub(crate) clock: (Instant, Duration),
    /// Whether the server pushes an invalidation when its data is flushed or replaced.
    pub(crate) has_pushes: bool,
    /// When the server was asked for its identity.
    pub(crate) verified_at: Instant,
    /// A push has arrived since then.
    pub(crate) is_unverified: bool,
}

/// What a new connection learns in the round trip after INFO.
struct Survey {
    /// The optional commands that the user may run. `None` if the server lacks the scripts.
    capabilities: Option<Capabilities>,
    /// See [`Connection::clock`].
    clock: (Instant, Duration),
    status: NodeStatus,
}

/// Connects to `address`, and checks the server for a cluster with this `setting`.
pub(crate) async fn connect(
    address: &Address,
    options: &RedisOptions,
    setting: OnDataLoss,
    attempt: &Attempt,
) -> Result<Connection, NodeError> {
    let mut exchange = Exchange::open(address, attempt).await?;
    attempt.set_step("the server does not answer");
    let verified_at = clock::now();
    let (has_pushes, identity) = match exchange.identify_with_pushes().await {
        Ok(identified) => identified,
        // Boxed, because a node's task would keep room for this second connection for good.
        Err(error) => return Err(Box::pin(explain_hang_up(error, address, attempt)).await),
    };
    check_server(address, &identity, options.on_data_loss, setting)?;
    let mut dialect = first_dialect(address, options, &identity);
    // E1 needs separate commands to run in order on one server, which a proxy does not promise.
    let limit = identity.is_opaque().then_some(Encoding::Script);
    let encoding = limit.or(options.encoding).unwrap_or(Encoding::Command);
    let Survey {
        capabilities,
        clock,
        mut status,
    } = exchange
        .prepare(&dialect, &options.namespace, &identity)
        .await?;
    if encoding >= Encoding::Command {
        // `None`: the scripts were flushed again. The connection does without optional commands.
        dialect.capabilities = capabilities.unwrap_or_default();
    }
    dialect.capabilities.set_nx_get = encoding >= Encoding::Pipeline && identity.has_set_nx_get();
    dialect.capabilities.has_msetex &= !identity.may_misplace_msetex();
    let known = exchange.known_as(&dialect.member, &mut status, options.on_data_loss);
    dialect.incarnation = known.await?.into_bytes();
    if has_broken_seal(&status, &identity) {
        let nonce = random::fresh_nonce();
        exchange
            .call(&dialect, &quarantine(&status, nonce), MARK)
            .await?;
        status = exchange.status(&dialect).await?;
    }
    let durability = (options.durable).then(|| check_durable(address, &identity));
    if let Some(expected) = exchange
        .outdated_stamp(&dialect, &status, &identity, durability)
        .await?
    {
        let restamp = Request::Restamp { expected };
        exchange.call(&dialect, &restamp, MARK).await?;
        status = exchange.status(&dialect).await?;
    }
    if status.served().is_none() {
        dialect.history = exchange.history(&identity).await?.unwrap_or_default();
    }
    let needs_proof = options.needs_proof(address, &identity);
    Ok(Connection {
        replication: needs_proof
            .then(|| ReplicationCheck::new(address, &identity, dialect.clone()).into()),
        is_unverified: exchange.is_unverified,
        stream: exchange.stream,
        server: exchange.server,
        is_durable: durability == Some(Ok(())),
        can_evict: identity.can_evict(),
        evicted_keys: identity.evicted_keys(),
        dialect,
        status,
        clock,
        has_pushes,
        verified_at,
    })
}

/// Returns the dialect of a server, before its optional commands are known.
fn first_dialect(address: &Address, options: &RedisOptions, identity: &Identity) -> Dialect {
    Dialect {
        key_prefix: options.key_prefix.clone().into_bytes(),
        permits: permit_names(&options.namespace),
        id: format!("{}!id", options.namespace).into_bytes(),
        member: format!("{}!m", options.namespace).into_bytes(),
        counters: format!("{}!c", options.namespace).into_bytes(),
        shared_identity: format!("{}!i", options.namespace).into_bytes(),
        scripts: BUNDLE.scripts.clone(),
        capabilities: Capabilities::default(),
        incarnation: identity.incarnation().into_bytes(),
        literal: options.literal,
        lossy: identity.lossy(),
        is_slot: address.tag().is_some(),
        is_replicated: identity.is_replicated(),
        history: String::new(),
    }
}

/// Refuses a server that may not hold locks under `setting` (C3), which is the `configured` one until
/// a view is known.
fn check_server(
    address: &Address,
    identity: &Identity,
    configured: OnDataLoss,
    setting: OnDataLoss,
) -> Result<(), NodeError> {
    identity.check_loaded()?;
    if address.is_located() && identity.check_role().is_err_and(|it| it.is_replica()) {
        return Err(NodeError::new(
            NodeErrorKind::Unreachable,
            format!("{address} is a replica now: no new primary has been announced yet"),
        ));
    }
    identity.check(configured)?;
    match identity.lossy() {
        Some(lossy) if setting == OnDataLoss::Wait => Err(lossy.refusal()),
        _ => Ok(()),
    }
}

/// Returns true if the server has the nonce of a sealed copy, but may have evicted locks: since
/// its start, or between the seal and its shutdown, which it cannot show. That nonce would get the
/// server readmitted without a wait (M8), so it is replaced before any coordinator can read it.
fn has_broken_seal(status: &NodeStatus, identity: &Identity) -> bool {
    let may_have_evicted = identity.evicted_keys() > 0 || identity.can_evict();
    may_have_evicted && is_sealed_copy(status) && status.standing() == NodeState::Absent
}

/// Returns true if the server has the data of a sealed node, and has served nothing since.
fn is_sealed_copy(status: &NodeStatus) -> bool {
    status.serving.is_none() && status.nonce.as_deref().is_some_and(has_lineage)
}

/// Checks whether the operator's promise that a restart loses nothing can be true (C9).
pub(super) fn check_durable(address: &Address, identity: &Identity) -> Result<(), &'static str> {
    if address.is_located() {
        return Err("a replica may be promoted in its place, and would lack the last writes");
    }
    identity.check_durable()
}

impl RedisOptions {
    /// Returns true if a replica may be promoted in place of the server at `address` while it still runs.
    pub(crate) fn needs_proof(&self, address: &Address, identity: &Identity) -> bool {
        // Sentinels remember a replica through a restart of its primary.
        let has_sentinels = matches!(address.target, ConnectTarget::Service(_));
        let is_exempt = self.manual_promotion || self.durable && !address.is_located();
        !is_exempt && !identity.is_opaque() && (has_sentinels || identity.is_replicated())
    }
}

/// Decodes which optional commands the user may run (E5); COMMAND INFO would ignore the ACL.
/// Returns `None` if the server lacks the probe.
fn decode_probe(reply: &[u8]) -> Result<Option<Capabilities>, NodeError> {
    let mut values = Replies::new(reply);
    match values.next() {
        Some(Value::List(3)) => {}
        Some(Value::Error(line)) if ErrorReply::parse(line).is_unloaded() => return Ok(None),
        other => return Err(required(other, "EVALSHA")),
    }
    let mut may = || values.int() == Some(1);
    Ok(Some(Capabilities {
        has_msetex: may(),
        delete_if: match (may(), may()) {
            (true, _) => Some(DeleteIf::Delifeq),
            (_, true) => Some(DeleteIf::Delex),
            _ => None,
        },
        ..Capabilities::default()
    }))
}

impl Address {
    /// Asks where the primary is now. `None` if the address names its server itself.
    pub(crate) async fn locate(
        &self,
        attempt: &Attempt,
    ) -> Result<Option<ConnectTarget>, NodeError> {
        match &self.target {
            ConnectTarget::Service(service) => service.primary(attempt).await.map(Some),
            ConnectTarget::Slot(slot) => Ok(Some(slot.primary(self, attempt).await?.0)),
            _ => Ok(None),
        }
    }
}

impl<'a> Exchange<'a> {
    /// Opens a stream to `address` and logs in.
    pub(crate) async fn open(address: &'a Address, attempt: &Attempt) -> Result<Self, NodeError> {
        let primary = match &address.target {
            ConnectTarget::Slot(slot) => match slot.primary(address, attempt).await? {
                (_, Some(exchange)) => return Ok(exchange),
                (moved, None) => Some(moved),
            },
            _ => address.locate(attempt).await?,
        };
        Self::open_at(
            address,
            primary.as_ref().unwrap_or(&address.target),
            attempt,
        )
        .await
    }

    /// Uploads all scripts, with the probe last.
    pub(crate) async fn load(&mut self) -> Result<Scripts, NodeError> {
        let load = |out: &mut Vec<u8>| {
            Script::ALL.iter().for_each(|script| script.load(out));
            command(out, &[b"SCRIPT", b"LOAD", BUNDLE.probe.as_bytes()]);
        };
        let answers = self.ask(load, Script::ALL.len() + 1).await?;
        let mut values = Replies::new(&answers);
        let mut scripts = Scripts::default();
        for script in Script::ALL {
            match values.next() {
                Some(Value::Bulk(sha)) => scripts.loaded(script, sha),
                other => return Err(required(other, "SCRIPT LOAD")),
            }
        }
        Ok(scripts)
    }

    /// Surveys the server, and uploads the scripts if it lacks them.
    async fn prepare(
        &mut self,
        dialect: &Dialect,
        namespace: &str,
        identity: &Identity,
    ) -> Result<Survey, NodeError> {
        if identity.is_opaque() {
            self.check_time_in_scripts(&dialect.id).await?;
        }
        // Probing a freshly started server would waste a round trip, and show in its error counts.
        if (identity.cached_scripts()).is_none_or(|count| count > Script::ALL.len()) {
            let survey = self.survey(dialect, namespace).await?;
            if survey.capabilities.is_some() {
                return Ok(survey);
            }
        }
        self.load().await?;
        self.survey(dialect, namespace).await
    }

    /// Sends the probe, TIME and STATUS in one round trip.
    async fn survey(&mut self, dialect: &Dialect, namespace: &str) -> Result<Survey, NodeError> {
        let key = format!("{namespace}!probe").into_bytes();
        let write = |out: &mut Vec<u8>| {
            // This script is short. Loading it refuses a user who may not load scripts now, rather
            // than after the server's next restart.
            Script::Status.load(out);
            command(out, &[b"EVALSHA", BUNDLE.probe_sha.as_bytes(), b"1", &key]);
            command(out, &[b"TIME"]);
            dialect.control(&Request::Status, MARK, out);
        };
        let sent_at = clock::now();
        let answers = self.ask(write, 4).await?;
        let [loaded, probed, time, status] = split_replies(&answers);
        match Replies::new(loaded).next() {
            Some(Value::Bulk(sha)) if sha == dialect.scripts.sha(Script::Status) => {}
            // A full server may refuse even a script that it has, and must still renew leases.
            Some(Value::Error(line)) if ErrorReply::parse(line).code == "OOM" => {}
            other => return Err(required(other, "SCRIPT LOAD")),
        }
        let capabilities = decode_probe(probed)?;
        let clock = (sent_at, clock_monitor::time(time)?);
        let status = if ErrorReply::first(status).is_some_and(|error| error.is_unloaded()) {
            self.status(dialect).await?
        } else {
            asked_status(status, MARK, &dialect.incarnation)?
        };
        Ok(Survey {
            capabilities,
            clock,
            status,
        })
    }

    async fn status(&mut self, dialect: &Dialect) -> Result<NodeStatus, NodeError> {
        let answer = self.call(dialect, &Request::Status, MARK).await?;
        asked_status(&answer, MARK, &dialect.incarnation)
    }

    /// Returns the stamp of an earlier incarnation, if the server has lost nothing since (C9, C13).
    async fn outdated_stamp(
        &mut self,
        dialect: &Dialect,
        status: &NodeStatus,
        identity: &Identity,
        durability: Option<Result<(), &'static str>>,
    ) -> Result<Option<Incarnation>, NodeError> {
        let is_absent = status.standing() == NodeState::Absent;
        let Some(stamped) = status.stamped.clone().filter(|_| is_absent) else {
            return Ok(None);
        };
        if self
            .was_always_primary(&dialect.member, identity, &stamped)
            .await?
        {
            return Ok(Some(stamped));
        }
        // A sealed node keeps its stamp until it is quarantined: that is what shows its restart.
        let durability = durability.filter(|_| !is_sealed_copy(status));
        if let Some(Err(reason)) = durability {
            events::not_durable(self.address, reason);
        }
        Ok((durability == Some(Ok(()))).then_some(stamped))
    }

    /// Returns the connection's incarnation (see [`stamp`]), and rewrites the one in `status` to
    /// match a stamp that is still valid. `member` is the key of the node's state.
    pub(crate) async fn known_as(
        &mut self,
        member: &[u8],
        status: &mut NodeStatus,
        configured: OnDataLoss,
    ) -> Result<String, NodeError> {
        let mut allowed = AllowedEvictions::Unknown;
        if has_evicted_since_stamp(status) {
            let question = [&[b"HMGET", member], &stamp::FIELDS[..]].concat();
            let answer = self.ask(|out| command(out, &question), 1).await?;
            allowed = AllowedEvictions::read(&mut Replies::new(&answer), configured);
        }
        let known = stamp::known_as(&status.incarnation, status.stamped.as_deref(), allowed);
        status.incarnation = String::from_utf8_lossy(stamp::text(known.as_bytes())).into();
        Ok(known)
    }
}

impl Exchange<'_> {
    /// Returns why the server accepts no writes. `key` must never exist: the server refuses the
    /// command before it looks for the key.
    pub(crate) async fn write_refusal(
        &mut self,
        key: &[u8],
    ) -> Result<Option<NodeError>, NodeError> {
        Ok(self.probe_write(key).await?.flatten())
    }

    /// Like [`Self::write_refusal`], but returns `None` if the user may not write `key`.
    pub(crate) async fn probe_write(
        &mut self,
        key: &[u8],
    ) -> Result<Option<Option<NodeError>>, NodeError> {
        let write: [&[u8]; 6] = [b"SET", key, b"", b"XX", b"PX", b"1"];
        let answer = self.ask(|out| command(out, &write), 1).await?;
        Ok(match ErrorReply::first(&answer) {
            Some(error) if error.is_denial() => None,
            refusal => Some(refusal.map(|error| error.explain())),
        })
    }

    /// Runs the commands that a node needs on three scratch keys, deletes them, and returns the first
    /// error reply.
    pub(crate) async fn trial_failure(
        &mut self,
        [id, member, counters]: &[Vec<u8>; 3],
    ) -> Result<Option<NodeError>, NodeError> {
        let scripts = self.load().await?;
        let call = |script| [b"EVALSHA", scripts.sha(script), b"3", id, member, counters];
        let quarantine: [&[u8]; 7] = [b"", b"", b"try", b"try", b"", b"", b"0"];
        let adopt: [&[u8]; 6] = [b"1", b"try", b"try", b"try", b"try", b"0"];
        let commands: &[&[&[u8]]] = &[
            &[b"DEL", id, member, counters],
            &[&call(Script::Quarantine)[..], &quarantine].concat(),
            &[&call(Script::Adopt)[..], &adopt].concat(),
            &[b"HINCRBY", counters, b"try", b"1"],
            &[b"HGET", counters, b"try"],
            &[b"MGET", id],
            &[b"PTTL", id],
            &[b"PEXPIRE", id, b"1"],
            &[b"DEL", id, member, counters],
            &[b"MULTI"],
            &[b"EXEC"],
        ];
        let write = |out: &mut Vec<u8>| commands.iter().for_each(|parts| command(out, parts));
        let answers = self.ask(write, commands.len()).await?;
        Ok(ErrorReply::first(&answers).map(|error| error.explain()))
    }

    /// Returns true if `SET NX` replaces a sorted set, so that a writer would get a key beside its
    /// readers. Uses and deletes the scratch `key`.
    pub(crate) async fn overwrites_readers(&mut self, key: &[u8]) -> Result<bool, NodeError> {
        let commands: [&[&[u8]]; 3] = [
            &[b"ZADD", key, b"0", b"try"],
            &[b"SET", key, b"try", b"NX", b"PX", b"1000"],
            &[b"DEL", key],
        ];
        let write = |out: &mut Vec<u8>| commands.iter().for_each(|parts| command(out, parts));
        Ok(self
            .ask(write, commands.len())
            .await?
            .starts_with(b":1\r\n+OK"))
    }

    /// Returns the first denial of a lock's commands. They name a key that does not exist, and
    /// change nothing.
    pub(crate) async fn lock_denial(
        &mut self,
        key_prefix: &[u8],
    ) -> Result<Option<NodeError>, NodeError> {
        let key = [key_prefix, b"probe-", random::fresh_nonce().as_bytes()].concat();
        let commands: [&[&[u8]]; 5] = [
            &[b"SET", &key, b"", b"XX", b"PX", b"1"],
            &[b"GET", &key],
            &[b"PTTL", &key],
            &[b"PEXPIRE", &key, b"1"],
            &[b"DEL", &key],
        ];
        self.first_denial(&commands).await
    }

    /// Like [`Self::lock_denial`], for the commands of read locks. `key` must not exist.
    pub(crate) async fn reader_denial(
        &mut self,
        key: &[u8],
    ) -> Result<Option<NodeError>, NodeError> {
        let commands: [&[&[u8]]; 8] = [
            &[b"ZADD", key, b"XX", b"0", b""],
            &[b"ZCARD", key],
            &[b"ZRANGE", key, b"0", b"0"],
            &[b"ZRANK", key, b""],
            &[b"ZREM", key, b""],
            &[b"ZREMRANGEBYSCORE", key, b"0", b"0"],
            &[b"ZSCORE", key, b""],
            &[b"PEXPIREAT", key, b"1"],
        ];
        self.first_denial(&commands).await
    }

    async fn first_denial(
        &mut self,
        commands: &[&[&[u8]]],
    ) -> Result<Option<NodeError>, NodeError> {
        let write = |out: &mut Vec<u8>| commands.iter().for_each(|parts| command(out, parts));
        let answers = self.ask(write, commands.len()).await?;
        let denial = ErrorReply::all(&answers).find(|error| error.is_denial());
        Ok(denial.map(|error| error.explain()))
    }
}
