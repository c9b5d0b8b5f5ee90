//! Finding the servers that were a service's primary before a failover.
//!
//! Sentinel leaves an old primary running for some seconds before it makes it a replica, and
//! clients with open connections go on using it.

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
use crate::proto::node::message::NodeErrorKind;
use crate::telemetry::events;

/// How long all sentinels may take to answer. One alone gets half of that.
const SENTINEL_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the other sentinels may take once one has listed a replica. An old primary can resume
/// and be demoted while a check waits for a sentinel that is down (D14).
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(250);

/// How long the servers that they name may take.
const SERVER_TIMEOUT: Duration = Duration::from_millis(800);

/// The most servers of one service that are asked (D14). Sentinel also lists the replicas that are
/// long gone.
const MAX_SERVERS: usize = 256;

/// Returns the servers of the service at `address` that are primaries although the sentinels
/// name another one. Servers and sentinels that do not answer are left out. A server that reports
/// its client limit is included, because it may be a primary for the clients that it has. One that only
/// closes the connection is not: a proxy for a dead server would block every bootstrap (D14).
pub(crate) async fn former_primaries(address: &Address) -> Vec<Address> {
    let ConnectTarget::Service(service) = &address.target else {
        return Vec::new();
    };
    let attempt = Attempt::until(clock::now() + SENTINEL_TIMEOUT);
    let (current, listed) = tokio::join!(service.primary(&attempt), service.all_servers(&attempt));
    let Some(current) = current.ok().and_then(|place| place.endpoint()) else {
        return Vec::new();
    };
    let mut servers: Vec<Endpoint> = Vec::new();
    for server in listed {
        if server != current && !servers.contains(&server) && servers.len() < MAX_SERVERS {
            servers.push(server);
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
    former.map(|(_, address)| address).collect()
}

impl Service {
    /// Returns the servers that the sentinels list, with repetitions.
    async fn all_servers(&self, attempt: &Attempt) -> Vec<Endpoint> {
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
    async fn servers(&self, sentinel: &Address, attempt: &Attempt) -> Option<Vec<Endpoint>> {
        let opened = Exchange::open_at(sentinel, &sentinel.target, attempt).await;
        let write = |out: &mut Vec<u8>| {
            for question in [&b"MASTER"[..], b"REPLICAS"] {
                command(out, &[b"SENTINEL", question, self.name.as_bytes()]);
            }
        };
        let answers = opened.ok()?.ask(write, 2).await.ok()?;
        let mut values = Replies::new(&answers);
        while let Some(value) = values.next() {
            // A bootstrap asks at every poll.
            if let Value::Error(reply) = value
                && !self.is_refusal_logged.swap(true, Ordering::Relaxed)
            {
                events::sentinel_refused(&self.name, &String::from_utf8_lossy(reply));
            }
        }
        Some(endpoints(&answers))
    }
}

/// Reads the `ip` and `port` fields of each server in the replies of a sentinel.
fn endpoints(replies: &[u8]) -> Vec<Endpoint> {
    let mut values = Replies::new(replies);
    let mut texts = Vec::new();
    while let Some(value) = values.next() {
        if let Value::Bulk(text) = value {
            texts.push(String::from_utf8_lossy(text));
        }
    }
    let endpoint = |fields: &[_]| match fields {
        [ip, host, port, number] if ip == "ip" && port == "port" => Some(Endpoint {
            host: String::from(std::borrow::Cow::clone(host)),
            port: number.parse().ok()?,
        }),
        _ => None,
    };
    texts.windows(4).filter_map(endpoint).collect()
}
