//! Parses INFO, and decides whether a server may hold locks.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use memchr::memmem;

use crate::node::redis::codec::stamp;
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::error_reply::{malformed_reply, required};
use crate::node::redis::resp::parser::{Replies, Value, reply_len};
use crate::proto::escape::for_display;
use crate::proto::membership::data_loss::OnDataLoss;
use crate::proto::node::evictions::EvictionScope;
use crate::proto::node::lossy::Lossy;
use crate::proto::node::message::{NodeError, NodeErrorKind, OPAQUE_RUN_ID};

/// The oldest server version whose commands suffice.
const OLDEST: (u32, u32) = (6, 2);

/// The oldest version of an opaque server. Only the shared identity check needs a newer one.
const OLDEST_OPAQUE: (u32, u32) = (6, 0);

/// Servers that pass the other checks in some versions: a field of their INFO, and why they cannot work.
const INCOMPATIBLE: [(&str, &str); 2] = [
    (
        "kvrocks_version",
        "Kvrocks, whose SET NX can overwrite a read lock",
    ),
    (
        "garnet_version",
        "Garnet, whose scripts are not atomic by default",
    ),
];

/// The remedy for a lossy server.
const ACCEPT_LOSS: &str = "for a new cluster that can accept this risk, set on_data_loss = \"continue\" (in a URL, ?on_data_loss=continue)";

/// The oldest server version with `SET … NX GET`.
const OLDEST_WITH_SET_NX_GET: (u32, u32) = (7, 0);

/// The oldest Redis whose FLUSHALL frees values in the background while its client waits. Valkey
/// reports version 7.2.
const OLDEST_WITH_BACKGROUND_FLUSH: (u32, u32) = (7, 4);

/// The maximum number of fields per INFO section, about ten times the real number, and the maximum
/// length of each.
const MAX_FACTS: usize = 500;
const MAX_FACT: usize = 256;

/// The fields that an identity check compares, because they can change at run time.
const CHANGING: [&[u8]; 5] = [
    b"role:",
    b"master_replid:",
    b"evicted_keys:",
    b"maxmemory:",
    b"maxmemory_policy:",
];

/// The commands that enable invalidation pushes.
const REPORT: [&[&[u8]]; 2] = [
    &[b"HELLO", b"3"],
    &[b"CLIENT", b"TRACKING", b"ON", b"OPTIN"],
];

/// What the operator of a server that evicts keys can do.
pub const EVICTION_CHOICES: &str = "give the server more memory, set maxmemory-policy to noeviction, or give ringlock a server of its own; or, if two holders do no harm, start a new cluster with on_data_loss = \"continue\" in an empty database";

/// The fields of INFO.
#[derive(Clone, Debug, Default)]
pub(crate) struct Identity {
    facts: BTreeMap<String, String>,
    /// The tag of the node, where it is a slot of a Redis Cluster.
    tag: Option<String>,
    /// Whether the whole of INFO was read, and does not identify the data set (A5).
    is_opaque: bool,
}

impl Identity {
    /// Adds the facts of one section.
    pub(crate) fn parse_section(&mut self, section: &[u8]) {
        let lines = section.split(|&byte| byte == b'\n').filter_map(|line| {
            let colon = line.iter().position(|&byte| byte == b':')?;
            Some((&line[..colon], line[colon + 1..].trim_ascii()))
        });
        let facts =
            lines.map(|(name, value)| (for_display(name, MAX_FACT), for_display(value, MAX_FACT)));
        self.facts.extend(facts.take(MAX_FACTS));
    }

    pub(crate) fn fact(&self, name: &str) -> Option<&str> {
        self.facts.get(name).map(String::as_str)
    }

    /// Returns a counter, or 0 if INFO lacks it.
    pub(super) fn number(&self, name: &str) -> u64 {
        self.fact(name).and_then(|it| it.parse().ok()).unwrap_or(0)
    }

    fn version(&self) -> Option<(u32, u32)> {
        let mut parts = self.fact("redis_version")?.split('.').map(str::parse);
        Some((parts.next()?.ok()?, parts.next()?.ok()?))
    }

    pub(crate) fn has_set_nx_get(&self) -> bool {
        self.version() >= Some(OLDEST_WITH_SET_NX_GET)
    }

    /// Returns true if MSETEX may write to a hash slot that has moved or is migrating, as in Valkey 9.1.0 (E3).
    pub(crate) fn may_misplace_msetex(&self) -> bool {
        self.mode() == Some("cluster") && self.fact("valkey_version").is_some()
    }

    /// Returns how many scripts the server has, of all its clients, if it reports that.
    pub(crate) fn cached_scripts(&self) -> Option<usize> {
        self.fact("number_of_cached_scripts")?.parse().ok()
    }

    /// Returns false for Redis 6.2, whose statistics do not tell CONFIG GET from a command that erases them (C13).
    pub(crate) fn counts_subcommands(&self) -> bool {
        self.version().is_some_and(|it| it >= (7, 0))
    }

    pub(crate) fn flushes_in_background(&self) -> bool {
        self.version()
            .is_none_or(|it| it >= OLDEST_WITH_BACKGROUND_FLUSH)
    }

    /// Returns the incarnation, which changes whenever the server may have lost entries: with a
    /// restart, a new replication id, or an eviction. Nodes that are slots of one server each have
    /// their own. That of an opaque server never changes.
    pub(crate) fn incarnation(&self) -> String {
        let tag = self.tag.as_deref().unwrap_or_default();
        match (self.fact("run_id"), self.history()) {
            (Some(run), Some(history)) => format!("{run}{tag}/{history}"),
            _ => format!("{OPAQUE_RUN_ID}{tag}/0"),
        }
    }

    pub(crate) fn is_opaque(&self) -> bool {
        self.is_opaque
    }

    /// Returns why the server can lose ringlock's state unnoticed, if it can (A4).
    pub(crate) fn lossy(&self) -> Option<Lossy> {
        Lossy::classify(!self.is_opaque, self.eviction_scope())
    }

    /// Whether the operator's assurance of durability can be true: only a
    /// restart keeps every write, and only with an append-only file.
    ///
    /// A replica that is promoted lacks the last writes. Once it has restarted, it no
    /// longer reports that it was one; so a server that has replicas is refused too.
    pub(crate) fn check_durable(&self) -> Result<(), &'static str> {
        let replicas = self.fact("connected_slaves").unwrap_or("0");
        if self.is_opaque {
            Err("it hides its identity")
        } else if self.fact("aof_enabled") != Some("1") {
            Err("it keeps no append-only file")
        } else if self.evicted_keys() > 0 {
            Err("it has evicted keys")
        } else if self.can_evict() {
            Err("it can evict locks, and a restart would hide that it has")
        } else if self.was_replica() == Some(true) || self.has_received_replication() {
            Err("it was a replica")
        } else if replicas != "0" {
            Err("it has replicas, and a promoted one would lack the last writes")
        } else {
            Ok(())
        }
    }

    /// Returns whether the server was a replica, or `None` if INFO lacks the field. The server
    /// forgets this at a restart, and some time after its last replica has left.
    pub(crate) fn was_replica(&self) -> Option<bool> {
        let earlier_history = self.fact("master_replid2")?;
        Some(earlier_history.bytes().any(|digit| digit != b'0'))
    }

    /// Returns true if the server has received data as a replica since its start. Redis 6.2 does
    /// not report this.
    pub(crate) fn has_received_replication(&self) -> bool {
        self.fact("total_net_repl_input_bytes")
            .is_some_and(|bytes| bytes != "0")
    }

    /// While a server loads its data, INFO does not show whether it is durable:
    /// it seems to keep no append-only file.
    pub(crate) fn check_loaded(&self) -> Result<(), NodeError> {
        match self.fact("loading") {
            Some("1") => Err(NodeError::new(
                NodeErrorKind::NotReady,
                "the server is still loading its data",
            )),
            _ => Ok(()),
        }
    }

    /// Whether this server may hold locks for a cluster with this `setting`.
    pub(crate) fn check(&self, setting: OnDataLoss) -> Result<(), NodeError> {
        self.check_version()?;
        self.check_mode()?;
        self.check_role()?;
        self.check_identity(setting)?;
        self.check_eviction(setting)
    }

    pub(crate) fn check_version(&self) -> Result<(), NodeError> {
        if let Some((_, server)) = INCOMPATIBLE.iter().find(|it| self.fact(it.0).is_some()) {
            return unsuitable(format!("the server is {server}: use Redis or Valkey"));
        }
        let oldest = if self.is_opaque {
            OLDEST_OPAQUE
        } else {
            OLDEST
        };
        match self.version() {
            None => Err(malformed_reply("INFO")),
            Some(version) if version < oldest => unsuitable(format!(
                "the server's version is {}.{}; ringlock needs Redis {}.{} or newer",
                version.0, version.1, OLDEST.0, OLDEST.1
            )),
            Some(_) => Ok(()),
        }
    }

    /// `standalone`, `cluster` or `sentinel`.
    pub(crate) fn mode(&self) -> Option<&str> {
        // Redis's name of the field, and Valkey's.
        self.fact("redis_mode").or(self.fact("server_mode"))
    }

    pub(crate) fn check_mode(&self) -> Result<(), NodeError> {
        match self.mode() {
            Some("standalone") if self.tag.is_none() => Ok(()),
            // A proxy may hide shards. A tag then keeps the node's keys on one of them.
            Some("standalone") | None if self.is_opaque => Ok(()),
            Some("cluster") if self.tag.is_some() => Ok(()),
            mode => {
                let mode = mode.unwrap_or("unknown");
                let advice = match mode {
                    "standalone" => "write redis://host:port",
                    "sentinel" => {
                        "write redis+sentinel://host:port/service for the server that it monitors"
                    }
                    "cluster" => {
                        "write redis+cluster://host:port?tag=NAME: a node is then one hash tag of the cluster"
                    }
                    _ => "use a standalone server",
                };
                unsuitable(format!("the server runs in {mode} mode; {advice}"))
            }
        }
    }

    pub(crate) fn check_role(&self) -> Result<(), NodeError> {
        match self.fact("role") {
            Some("master") => Ok(()),
            Some(_) => Err(NodeError::replica()),
            None if self.is_opaque => Ok(()),
            None => missing_field("role"),
        }
    }

    /// Refuses an opaque server, unless the cluster continues after a data loss (A4).
    pub(crate) fn check_identity(&self, setting: OnDataLoss) -> Result<(), NodeError> {
        if !self.is_opaque || setting == OnDataLoss::Continue {
            return Ok(());
        }
        let field = self.fact("run_id").map_or("run_id", |_| "master_replid");
        unsuitable(format!(
            "the server's INFO has no {field}, so a restart or failover could give a key two holders unnoticed: {ACCEPT_LOSS}"
        ))
    }

    /// Refuses a server that can evict ringlock's own state, unless the cluster continues after a
    /// data loss (A4).
    pub(crate) fn check_eviction(&self, setting: OnDataLoss) -> Result<(), NodeError> {
        match self.fact("maxmemory_policy") {
            _ if self.lossy() != Some(Lossy::Cache) => Ok(()),
            None => missing_field("maxmemory_policy"),
            Some(_) if setting == OnDataLoss::Continue => Ok(()),
            Some(policy) => unsuitable(format!(
                "maxmemory-policy is {policy}, which can evict ringlock's metadata and give a key two holders: set it to noeviction or volatile-lru, and if the server has evicted keys, restart it with its data (SHUTDOWN SAVE); or, {ACCEPT_LOSS}"
            )),
        }
    }

    fn eviction_scope(&self) -> EvictionScope {
        EvictionScope::from_info(self.fact("maxmemory_policy"), self.fact("maxmemory"))
    }

    /// Returns true if the server evicts locks when its memory is full.
    pub(crate) fn can_evict(&self) -> bool {
        self.eviction_scope() != EvictionScope::Nothing
    }

    /// Returns how many keys the server has evicted since its start.
    pub(crate) fn evicted_keys(&self) -> u64 {
        self.number("evicted_keys")
    }
}

impl Identity {
    /// Adds the facts that may change while the server runs.
    pub(crate) fn parse_volatile_fields(&mut self, section: &[u8]) {
        static FINDERS: LazyLock<[memmem::Finder<'static>; CHANGING.len()]> =
            LazyLock::new(|| CHANGING.map(memmem::Finder::new));
        for finder in &*FINDERS {
            let mut found = finder.find_iter(section);
            if let Some(at) = found.find(|&at| at == 0 || section[at - 1] == b'\n') {
                let line = section[at..].split(|&byte| byte == b'\n').next();
                self.parse_section(line.unwrap_or_default());
            }
        }
    }

    /// The part of the incarnation that can change while the server runs. A
    /// server that reports no evictions has had none.
    pub(crate) fn history(&self) -> Option<String> {
        let history = self.fact("master_replid")?;
        Some(match self.fact("evicted_keys") {
            None | Some("0") => history.to_owned(),
            Some(evicted) => format!("{history}/{evicted}"),
        })
    }

    /// Checks that the server is still `incarnation`.
    pub(crate) fn check_same(
        &self,
        incarnation: &[u8],
        ignores_evictions: bool,
    ) -> Result<(), NodeError> {
        let now = self.history().ok_or_else(|| malformed_reply("INFO"))?;
        let before = String::from_utf8_lossy(incarnation);
        let (run, _) = before.split_once('/').unwrap_or_default();
        let now = [run, &now].join("/");
        let ((data, evicted), (same, more)) = (stamp::parts(&before), stamp::parts(&now));
        if data != same {
            Err(NodeError::new(
                NodeErrorKind::LostData,
                "the server's replication ID has changed: if it was a replica in the meantime, it grants nothing until it is readmitted, after max_ttl + view_lease; if it only got its first replica, it keeps serving",
            ))
        } else if ignores_evictions || more.unwrap_or(0) == evicted.unwrap_or(0) {
            Ok(())
        } else {
            Err(lost_data("the server has evicted keys, possibly locks"))
        }
    }
}

impl Exchange<'_> {
    /// Asks for the ID of the server's process, which is the start of its incarnation.
    pub(crate) async fn run_id(&mut self) -> Result<String, NodeError> {
        let answer = self
            .ask(|out| command(out, &[b"INFO", b"server"]), 1)
            .await?;
        let mut identity = Identity::default();
        identity.parse_section(Replies::new(&answer).bulk().unwrap_or_default());
        identity
            .fact("run_id")
            .map(Into::into)
            .ok_or_else(|| malformed_reply("INFO"))
    }

    /// Asks for the server's identity.
    pub(crate) async fn identify(&mut self) -> Result<Identity, NodeError> {
        let (_, identity) = self.ask_identity(&[]).await?;
        Ok(identity)
    }

    /// Enables invalidation pushes and then asks for the server's identity, so that no change falls
    /// in between. The flag is false if the server or the ACL does not allow pushes. No key is
    /// tracked, so tracking costs the server nothing.
    pub(crate) async fn identify_with_pushes(&mut self) -> Result<(bool, Identity), NodeError> {
        let (reported, identity) = self.ask_identity(&REPORT).await?;
        let rest = reply_len(&reported)
            .ok()
            .flatten()
            .map(|len| &reported[len..]);
        let second = rest.and_then(|rest| Replies::new(rest).next());
        let has_pushes = matches!(
            (Replies::new(&reported).next(), second),
            (Some(Value::List(_)), Some(Value::Status(_)))
        );
        Ok((has_pushes, identity))
    }

    /// Sends `ahead` and then asks for the server's identity; returns the
    /// replies to `ahead` as well.
    async fn ask_identity(&mut self, ahead: &[&[&[u8]]]) -> Result<(Vec<u8>, Identity), NodeError> {
        const SECTIONS: [&[u8]; 5] = [
            b"server",
            b"replication",
            b"stats",
            b"memory",
            b"persistence",
        ];
        let write = |out: &mut Vec<u8>| {
            ahead.iter().for_each(|parts| command(out, parts));
            SECTIONS
                .iter()
                .for_each(|section| command(out, &[b"INFO", section]));
        };
        let mut answers = self.ask(write, ahead.len() + SECTIONS.len()).await?;
        let mut len = 0;
        for _ in ahead {
            let next = reply_len(&answers[len..]);
            len += next
                .ok()
                .flatten()
                .ok_or_else(|| malformed_reply("HELLO"))?;
        }
        let mut identity = Identity {
            tag: self.address.tag().map(Into::into),
            ..Identity::default()
        };
        let mut values = Replies::new(&answers[len..]);
        for _ in SECTIONS {
            match values.next() {
                Some(Value::Bulk(text)) => identity.parse_section(text),
                other => return Err(required(other, "INFO")),
            }
        }
        identity.is_opaque = identity.fact("run_id").is_none() || identity.history().is_none();
        answers.truncate(len);
        Ok((answers, identity))
    }
}

fn unsuitable(advice: String) -> Result<(), NodeError> {
    Err(NodeError::new(NodeErrorKind::Unsuitable, advice))
}

fn missing_field(name: &str) -> Result<(), NodeError> {
    unsuitable(format!(
        "the server's INFO has no {name}, which ringlock needs: use Redis or Valkey"
    ))
}

/// The error of a server whose data was replaced, or may have been.
pub(crate) fn lost_data(what_happened: &str) -> NodeError {
    NodeError::new(
        NodeErrorKind::LostData,
        format!("{what_happened}: it grants nothing until those locks have expired"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lone_server_with_an_append_only_file_is_durable() {
        const NONE: &str = "0000000000000000000000000000000000000000";
        let sound = [
            ("aof_enabled", "1"),
            ("evicted_keys", "0"),
            ("master_replid2", NONE),
            ("total_net_repl_input_bytes", "0"),
            ("connected_slaves", "0"),
            ("maxmemory_policy", "noeviction"),
        ];
        let with = |name: &str, value: &str| {
            let mut identity = Identity::default();
            for (fact, sound) in sound {
                let value = if fact == name { value } else { sound };
                identity.parse_section(format!("{fact}:{value}\r\n").as_bytes());
            }
            identity.check_durable()
        };
        assert_eq!(with("", ""), Ok(()));
        let was_replica = NONE.replacen('0', "a", 1);
        for (fact, value, reason) in [
            ("aof_enabled", "0", "append-only"),
            ("evicted_keys", "3", "evicted"),
            ("maxmemory_policy", "volatile-lru", "can evict"),
            ("master_replid2", &was_replica, "was a replica"),
            ("total_net_repl_input_bytes", "90", "was a replica"),
            ("connected_slaves", "1", "has replicas"),
        ] {
            let refused = with(fact, value).unwrap_err();
            assert!(refused.contains(reason), "{fact}: {refused}");
        }
    }
}
