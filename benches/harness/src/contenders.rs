//! The lock implementations that are measured.

pub mod bare;
pub(crate) mod batched;
pub(crate) mod fleet;
pub(crate) mod foreign;
pub(crate) mod in_stream;
pub mod retrying;
pub mod routed;
pub mod rslock;
pub(crate) mod scripted;
pub(crate) mod signal;

use redis::IntoConnectionInfo;
use redis::io::tcp::TcpSettings;

use crate::Fault;

/// The report's note on the contenders' settings.
pub(crate) const POLICY: &str = "Compared libraries use TCP_NODELAY, the same TTL and the same task \
    counts. Other settings, including retry delays, are each library's defaults. If a library does \
    not wait for a held lock, the benchmark retries after a random delay whose maximum is a tenth \
    of the wait so far, clamped to 2 to 200 ms.";

/// The default TTL of every contender's locks, in milliseconds.
pub const TTL_MS: u64 = 10_000;

/// Creates a `redis` client with TCP_NODELAY, which is off by default.
///
/// # Errors
/// The URL is invalid.
pub fn client(url: &str) -> Result<redis::Client, Fault> {
    let settings = TcpSettings::default().set_nodelay(true);
    let connection = url.into_connection_info()?.set_tcp_settings(settings);
    Ok(redis::Client::open(connection)?)
}

/// A fresh token of 128 bits in hex, like ringlock's.
pub fn token() -> String {
    format!("{:032x}", rand::random::<u128>())
}
