//! The contenders.

pub mod bare;
pub(crate) mod ceiling;
pub(crate) mod fleet;
pub(crate) mod foreign;
pub(crate) mod in_process;
pub(crate) mod one_thread;
pub mod patient;
pub(crate) mod routed;
pub(crate) mod scripted;
pub(crate) mod signal;

use redis::IntoConnectionInfo;
use redis::io::tcp::TcpSettings;

use crate::Fault;

/// What all contenders have in common, and where they differ.
pub(crate) const POLICY: &str = "All contenders have TCP_NODELAY, a ttl of 10 s and the same \
    numbers of tasks. Their other settings are their libraries' defaults, also the pauses between \
    two tries. For those that do not wait for a held lock, the bench tries again after a random \
    pause: up to a tenth of the wait so far, from 2 to 200 ms.";

/// TTL of every contender's locks, in milliseconds: longer than any turn.
pub const TTL_MS: u64 = 10_000;

/// A client of the redis crate with TCP_NODELAY, which it lacks by default.
///
/// # Errors
/// The URL is none.
pub fn client(url: &str) -> Result<redis::Client, Fault> {
    let settings = TcpSettings::default().set_nodelay(true);
    let connection = url.into_connection_info()?.set_tcp_settings(settings);
    Ok(redis::Client::open(connection)?)
}

/// A fresh token of 128 bits in hex, like ringlock's.
pub fn token() -> String {
    format!("{:032x}", rand::random::<u128>())
}
