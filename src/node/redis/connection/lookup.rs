//! Name lookups. All connections of a process to one host share them.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use parking_lot::Mutex;

use crate::node::redis::connection::reread::{Fallback, Reread};
use crate::runtime::fork::PerProcess;

/// The most lookups of one host that run at a time.
const MAX_RUNNING: usize = 64;

/// An answer is reused for as long as its lookup took, up to this limit. So a late answer serves the
/// next attempt, while a healthy resolver is asked for every connection (C16).
const MAX_ANSWER_TTL: Duration = Duration::from_secs(5);

/// The most hosts whose last answers are kept: one for each node of the largest cluster.
const MAX_HOSTS: usize = 4_096;

type Host = Reread<Vec<SocketAddr>>;

static HOSTS: PerProcess<Mutex<HashMap<String, Host>>> = PerProcess::new();

/// Returns the addresses of `name`, without a time limit. Cancel safe.
pub(super) async fn resolve(
    name: &str,
    port: u16,
    fallback: Fallback,
) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = name.parse::<IpAddr>() {
        return Ok(vec![(address, port).into()]);
    }
    let (host, name) = (host(name), name.to_owned());
    #[expect(clippy::disallowed_methods, reason = "runs on a helper")]
    let lookup = move || Ok((&*name, 0).to_socket_addrs()?.collect());
    let mut addresses = host.get(fallback, lookup).await?;
    addresses.iter_mut().for_each(|it| it.set_port(port));
    Ok(addresses)
}

fn host(name: &str) -> Host {
    let hosts = HOSTS.get();
    let mut hosts = hosts.lock();
    if hosts.len() > MAX_HOSTS {
        hosts.retain(|_, host| !host.is_unused());
    }
    let host = hosts.entry(name.into());
    host.or_insert_with(|| Host::new(MAX_RUNNING).reusing_answers(MAX_ANSWER_TTL))
        .clone()
}
