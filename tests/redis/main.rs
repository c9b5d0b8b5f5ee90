//! The wire protocol, against real servers and servers that misbehave.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test panics where it fails, and prints what it measured"
)]

mod addresses;
#[cfg(feature = "redis-1")]
mod clients;
mod clocks;
mod credentials;
mod denied_commands;
mod differential;
mod encodings;
mod evictions;
#[cfg(feature = "redis-1")]
mod fenced;
mod guide_code;
#[cfg(feature = "cli")]
mod hostile;
mod identity;
mod interop;
mod lossy;
mod migration;
mod read_storm;
mod refusals;
mod sentinel;
mod shared_checks;
mod slots;
mod slow_servers;
mod stalled_files;
mod stalls;
#[cfg(feature = "tls")]
mod tls;
mod traffic;
mod transport;
mod upgrade;
mod wait_queue;
