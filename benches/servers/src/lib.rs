//! Local Redis processes and a fault-injecting proxy, for `ringlock-bench` and ringlock's tests.

#![allow(
    clippy::expect_used,
    clippy::panic,
    reason = "a fixture that cannot be set up ends its run"
)]

pub mod process;
pub mod proxy;

use std::path::Path;

use redis::{Connection, RedisResult};

/// Returns the URL of the server on this Unix socket.
pub fn url_of(socket: &Path) -> String {
    format!("unix://{}", socket.display())
}

/// Opens a plain client's connection to the server on this Unix socket.
///
/// # Errors
/// The server cannot be reached.
pub fn connect(socket: &Path) -> RedisResult<Connection> {
    redis::Client::open(url_of(socket))?.get_connection()
}
