//! What the tests of `ringlock` share: real servers, fake servers,
//! a proxy with a faulty network, a clock that can be stepped, and clusters that
//! look the same to a test whether they are real or in memory.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test that cannot go on fails"
)]

mod c_library;
pub mod cache;
mod cluster;
pub mod edition;
pub mod fake;
pub mod fork;
pub mod node;
mod polling;
pub mod process;
pub mod proxy;
mod redis_cluster;
pub mod server;
pub mod shim;
mod users;

use std::sync::OnceLock;
use std::task::{Context, Poll};
use std::time::Duration;

pub use cluster::{ARMS, Arm, Cluster, TestNode};
pub use polling::{eventually, pause_since, wait_until};
pub use redis_cluster::RedisCluster;
pub use server::RedisServer;
pub use users::{least_user, operators_rights, queue_rights, retention_rights, sharing_rights};

/// A key to contend for.
pub const KEY: &str = "orders/42";

/// Longer than anything may take on a busy machine.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How late anything may be on a shared machine.
pub const MARGIN: Duration = Duration::from_secs(1);

/// A ttl or `max_hold` that is soon over, but not before its lease is granted on a busy machine.
pub const BRIEF_TTL: Duration = Duration::from_millis(500);

/// A ttl that a test can outwait, and that is renewed in time on a busy machine.
pub const RENEWED_TTL: Duration = Duration::from_millis(1_500);

/// How often a test repeats something: `daily` in the tests of a change, and `whole` with
/// `RINGLOCK_EXTENT=whole`, as in `scripts/nightly.sh`.
pub fn amount(daily: usize, whole: usize) -> usize {
    match std::env::var_os("RINGLOCK_EXTENT") {
        Some(extent) if extent == "whole" => whole,
        _ => daily,
    }
}

/// Call it before a subscriber is set for one thread. `tracing` asks the
/// subscriber of the thread that first uses a callsite, as long as the process
/// has one subscriber: a thread without one then turns the callsite off for all.
pub fn share_callsites() {
    static SECOND: OnceLock<tracing::Dispatch> = OnceLock::new();
    SECOND.get_or_init(|| tracing::Dispatch::new(tracing::subscriber::NoSubscriber::default()));
}

/// This many milliseconds.
pub fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// The name of node `index`: one letter.
pub fn name(index: usize) -> String {
    char::from(b'a' + index as u8).to_string()
}

/// Polls a future once: true if it waits.
pub async fn is_waiting<F: Future + Unpin>(future: &mut F) -> bool {
    let mut future = std::pin::Pin::new(future);
    let once = |context: &mut Context<'_>| Poll::Ready(future.as_mut().poll(context).is_pending());
    std::future::poll_fn(once).await
}

/// The seed of a random test: that of the environment variable `RINGLOCK_SEED`,
/// or else a fresh one. It is printed, so that a failure can be repeated.
pub fn seed() -> u64 {
    let seed = match std::env::var("RINGLOCK_SEED") {
        Ok(text) => text.parse().expect("RINGLOCK_SEED is a number"),
        Err(_) => rand::random(),
    };
    println!("RINGLOCK_SEED={seed}");
    seed
}
