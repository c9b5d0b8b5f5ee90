//! A connection, from its address to the end of the handshake.

pub(crate) mod address;
pub(crate) mod attempt;
pub(crate) mod authority;
pub(crate) mod clock_monitor;
pub(crate) mod cluster;
pub(crate) mod data_age;
pub(crate) mod error;
pub(crate) mod exchange;
pub(crate) mod handshake;
pub(crate) mod locators;
mod login;
mod lookup;
pub(crate) mod replication;
pub(crate) mod required_commands;
mod reread;
pub(crate) mod sentinel;
mod sentinel_votes;
pub(crate) mod server_info;
pub(crate) mod stream;
#[cfg(feature = "tls-no-provider")]
mod system_roots;
#[cfg(feature = "tls-no-provider")]
pub(crate) mod tls;
