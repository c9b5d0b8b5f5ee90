//! Membership: how a cluster starts, changes and recovers.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test panics where it fails, and prints what it measured"
)]

#[cfg(feature = "test-util")]
mod decisions;
mod deployments;
mod distant_servers;
mod first_start;
mod idle;
mod labels;
mod lifecycle;
mod node_death;
mod one_server;
mod paused_router;
mod pauses;
mod raise_fences;
mod rebalancing;
mod renewal;
mod silent_replica;
mod virtual_ip;
