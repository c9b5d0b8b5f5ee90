//! Finding the servers that were a service's primary before a failover.
//!
//! Sentinel leaves an old primary running for some seconds before it makes it a replica, and
//! clients with open connections go on using it.
//!
//! The search is best effort (D14):
//! - T9 runs only in a process that may bootstrap, and needs `SENTINEL MASTER` and `SENTINEL
//!   REPLICAS`. `SENTINEL RESET` and `replica-announced no` hide a server from it.
//! - T9 misses a server that no sentinel lists within one second and among 256 servers, or that
//!   reports its role to no check within 0.8 s (including the connect and login) before it is
//!   demoted. An error does not count as a reply, except that of the client limit, which a
//!   server does not send over TLS.
//! - Checks run one at a time. A server that stops replying adds up to 1 s for each request,
//!   and 3 s for a handshake. A silent sentinel adds 0.25 s once another has listed a replica,
//!   and otherwise up to 2 s.
//! - Before the finishing process's first check, and for gaps of over 5 s, T9 relies on a
//!   sentinel that saw the server as a primary until it stopped serving, and whose clock was
//!   not stepped forward.
//! - T9 finds nothing if neither the configuration nor a stored view names the sentinels.
//! - T9 also misses a server that the first sentinel to reply still names as the primary. Such
//!   a sentinel can lead a process to bootstrap a stopped server again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;

use crate::clock::{self, StallAwareTimeout};
use crate::config::node_url::Endpoint;
use crate::node::redis::connection::address::{Address, ConnectTarget, Service};
use crate::node::redis::connection::attempt::Attempt;
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::parser::{Replies, Value};
use crate::node::{Node, OtherPrimaries};
use crate::proto::node::message::NodeErrorKind;
use crate::telemetry::events;

/// How long all sentinels may take to answer. One alone gets half of that.
const SENTINEL_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the other sentinels may take once one has listed a replica. An old primary can resume
/// and be demoted while a check waits for a sentinel that is down (D14).
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(250);

/// How long the servers that they name may take.
const SERVER_TIMEOUT: Duration = Duration::from_millis(800);

/// How long a server may have run after its last reply to a sentinel, which pings about once a second.
const MAX_PING_INTERVAL: Duration = Duration::from_secs(2);

/// The most servers of one service that are asked (D14). Sentinel also lists the replicas that are
/// long gone.
const MAX_SERVERS: usize = 256;

/// Returns the servers of the service at `address` that are primaries although the sentinels
/// name another one. Servers and sentinels that do not answer are left out. A server that reports
/// its client limit is included, because it may be a primary for the clients that it has. One that only
/// closes the connection is not: a proxy for a dead server would block every bootstrap (D14).
pub(crate) async fn former_primaries(
    address: &Address,
    connect: impl Fn(Address) -> Arc<dyn Node>,
) -> OtherPrimaries {
    let ConnectTarget::Service(service) = &address.target else {
        return OtherPrimaries::default();
    };
    let lookup = Attempt::until(clock::now() + SENTINEL_TIMEOUT);
    let (current, mut listed) =
        tokio::join!(service.primary(&lookup), service.all_servers(&lookup));
    let Some(current) = current.ok().and_then(|place| place.endpoint()) else {
        return OtherPrimaries {
            lacks_descriptors: lookup.lacks_descriptors(),
            ..OtherPrimaries::default()
        };
    };
    listed.retain(|it| it.endpoint != current);
    let last_seen = listed.iter().map(|it| it.since_primary).min();
    let mut servers: Vec<Endpoint> = Vec::new();
    for ListedServer { endpoint, .. } in listed {
        if !servers.contains(&endpoint) && servers.len() < MAX_SERVERS {
            servers.push(endpoint);
        }
    }
    let attempt = Attempt::until(clock::now() + SERVER_TIMEOUT);
    let run_id = async |server: Endpoint| {
        let address = address.with_target(ConnectTarget::at(server, service.is_tls));
        let identity = async { Exchange::open(&address, &attempt).await?.identify().await };
        let run_id = match attempt.limit(identity).await? {
            Ok(identity) => {
                identity.check_role().ok()?;
                Some(identity.fact("run_id")?.to_owned())
            }
            Err(error) if error.kind() == NodeErrorKind::Overloaded => None,
            Err(_) => return None,
        };
        Some((run_id, address))
    };
    let (current, others) =
        tokio::join!(run_id(current), join_all(servers.into_iter().map(&run_id)));
    // Two sentinels may know the current primary under different addresses.
    let current = current.and_then(|(run_id, _)| run_id);
    let others = others.into_iter().flatten();
    let former = others.filter(|(run_id, _)| run_id.is_none() || *run_id != current);
    OtherPrimaries {
        running: former.map(|(_, address)| connect(address)).collect(),
        last_seen,
        lacks_descriptors: lookup.lacks_descriptors() || attempt.lacks_descriptors(),
    }
}

impl Service {
    /// Returns the servers that the sentinels list, with repetitions.
    async fn all_servers(&self, attempt: &Attempt) -> Vec<ListedServer> {
        let sentinels = self.sentinels.all.iter();
        let mut lists: FuturesUnordered<_> =
            sentinels.map(|it| self.servers(it, attempt)).collect();
        let (mut timeout, mut servers) = (StallAwareTimeout::until(attempt.deadline), Vec::new());
        while let Some(Some(list)) = timeout.limit(lists.next()).await {
            let list = list.unwrap_or_default();
            if list.len() > 1 {
                timeout.shorten_to(STRAGGLER_TIMEOUT);
            }
            servers.extend(list);
        }
        servers
    }

    /// Returns every server of the service that `sentinel` knows. While a failover is in
    /// progress the old primary is still the service's master, and afterward a replica.
    async fn servers(&self, sentinel: &Address, attempt: &Attempt) -> Option<Vec<ListedServer>> {
        let opened = Exchange::open_at(sentinel, &sentinel.target, attempt).await;
        if let Err(error) = &opened
            && error.kind() == NodeErrorKind::Denied
        {
            self.report_refusal(&error.to_string());
        }
        let write = |out: &mut Vec<u8>| {
            for question in [&b"MASTER"[..], b"REPLICAS"] {
                command(out, &[b"SENTINEL", question, self.name.as_bytes()]);
            }
        };
        let answers = opened.ok()?.ask(write, 2).await.ok()?;
        let mut values = Replies::new(&answers);
        while let Some(value) = values.next() {
            if let Value::Error(reply) = value {
                self.report_refusal(&String::from_utf8_lossy(reply));
            }
        }
        Some(ListedServer::parse_all(&answers))
    }

    /// Logs only the first refusal, because a bootstrap asks at every poll.
    fn report_refusal(&self, reason: &str) {
        if !self.is_refusal_logged.swap(true, Ordering::Relaxed) {
            events::sentinel_refused(&self.name, reason);
        }
    }
}

/// A server of a service, as one sentinel describes it.
struct ListedServer {
    endpoint: Endpoint,
    /// The time since the sentinel last saw it as a primary, or first listed it.
    since_primary: Duration,
}

impl ListedServer {
    /// Reads the servers from the replies to `SENTINEL MASTER` and `SENTINEL REPLICAS`.
    fn parse_all(replies: &[u8]) -> Vec<Self> {
        let mut values = Replies::new(replies);
        let mut records = vec![Vec::new()];
        while let Some(value) = values.next() {
            match (value, records.last_mut()) {
                (Value::Bulk(text), Some(record)) => record.push(text),
                // An array header begins the next server.
                _ => records.push(Vec::new()),
            }
        }
        records.iter().filter_map(|it| Self::parse(it)).collect()
    }

    /// Reads one server from alternating field names and values.
    fn parse(record: &[&[u8]]) -> Option<Self> {
        let field = |name: &str| {
            let pair = record
                .chunks_exact(2)
                .find(|pair| pair[0] == name.as_bytes())?;
            std::str::from_utf8(pair[1]).ok()
        };
        // A missing or negative time counts as zero, which is the safe value.
        let age =
            |name| Duration::from_millis(field(name).and_then(|it| it.parse().ok()).unwrap_or(0));
        Some(Self {
            endpoint: Endpoint {
                host: field("ip")?.into(),
                port: field("port")?.parse().ok()?,
            },
            since_primary: match field("role-reported") {
                Some("slave" | "replica") => age("role-reported-time"),
                _ => age("last-ok-ping-reply").saturating_sub(MAX_PING_INTERVAL),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_counts_from_its_role_change_and_a_primary_from_its_last_ping() {
        let mut replies = b"*3\r\n".to_vec();
        for (role, changed) in [("slave", "7000"), ("master", "7000"), ("slave", "-5")] {
            let record = format!(
                "ip 127.0.0.1 port 1 last-ok-ping-reply 5000 role-reported {role} role-reported-time {changed}"
            );
            let fields: Vec<_> = record.split(' ').map(str::as_bytes).collect();
            command(&mut replies, &fields);
        }
        let servers = ListedServer::parse_all(&replies);
        let ages: Vec<_> = servers
            .iter()
            .map(|it| it.since_primary.as_secs())
            .collect();
        assert_eq!(ages, [7, 3, 0]);
    }
}
