//! Shared fixtures for the `ringlock` tests: real and fake servers, a fault-injecting proxy, a
//! clock that can be stepped, and one interface for real and in-memory clusters.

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
pub mod failover;
pub mod fake;
mod fences;
pub mod fork;
pub mod log;
pub mod node;
mod polling;
mod redis_cluster;
pub mod sentinel;
pub mod server;
pub mod service;
pub mod shim;
mod stalled_file;
mod users;

use std::cell::RefCell;
use std::sync::OnceLock;
use std::task::{Context, Poll};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub use cluster::{ARMS, Arm, Cluster, TestNode};
pub use fences::{hours_above, is_fence_of};
pub use polling::{eventually, pause_since, until_ok, wait_until};
pub use redis_cluster::RedisCluster;
pub use ringlock_servers::{process, proxy};
pub use server::RedisServer;
pub use stalled_file::StalledFile;
pub use users::{least_user, operators_rights, queue_rights, retention_rights, sharing_rights};

/// A key to contend for.
pub const KEY: &str = "orders/42";

/// A timeout long enough for any operation on a busy machine.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The scheduling delay tolerated on a shared machine.
pub const MARGIN: Duration = Duration::from_secs(1);

/// A TTL or `max_hold` that expires soon, but not before the grant on a busy machine.
pub const BRIEF_TTL: Duration = Duration::from_millis(500);

/// A TTL short enough to wait out, and long enough to be renewed in time on a busy machine.
pub const RENEWED_TTL: Duration = Duration::from_millis(1_500);

/// Returns an iteration count: `daily` by default, or `whole` with `RINGLOCK_EXTENT=whole`, as in
/// `scripts/nightly.sh`.
pub fn amount(daily: usize, whole: usize) -> usize {
    match std::env::var_os("RINGLOCK_EXTENT") {
        Some(extent) if extent == "whole" => whole,
        _ => daily,
    }
}

/// Keeps callsites enabled; call this before setting a thread-local subscriber.
///
/// While the process has only one subscriber, `tracing` consults the thread that first reaches a
/// callsite. If that thread has no subscriber, the callsite is disabled for all threads.
pub fn share_callsites() {
    static SECOND: OnceLock<tracing::Dispatch> = OnceLock::new();
    SECOND.get_or_init(|| tracing::Dispatch::new(tracing::subscriber::NoSubscriber::default()));
}

/// Returns a duration of `millis` milliseconds.
pub fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// The name of node `index`: one letter.
pub fn name(index: usize) -> String {
    char::from(b'a' + index as u8).to_string()
}

/// Polls a future once, and returns true if it is pending.
pub async fn is_waiting<F: Future + Unpin>(future: &mut F) -> bool {
    let mut future = std::pin::Pin::new(future);
    let once = |context: &mut Context<'_>| Poll::Ready(future.as_mut().poll(context).is_pending());
    std::future::poll_fn(once).await
}

/// Returns the seed for a randomized test: `RINGLOCK_SEED` if set, as at night, or a fixed one.
/// Prints the seed so that a failure can be reproduced.
pub fn seed() -> u64 {
    let seed = match std::env::var("RINGLOCK_SEED") {
        Ok(text) => text.parse().expect("RINGLOCK_SEED is a number"),
        Err(_) => 1,
    };
    println!("RINGLOCK_SEED={seed}");
    seed
}

/// Returns the next number in `0.0..1.0` of this thread's sequence, which depends only on [`seed`].
pub fn random_fraction() -> f64 {
    thread_local! {
        static GENERATOR: RefCell<StdRng> = RefCell::new(StdRng::seed_from_u64(seed()));
    }
    GENERATOR.with_borrow_mut(|generator| generator.random())
}
