//! The behavior that a user's code sees: calls, leases, waiting, errors,
//! events, metrics.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test panics where it fails, and prints what it measured"
)]

mod bad_input;
mod blocked_workers;
mod blocking;
mod bounds;
mod cancellation;
mod composing;
mod dashboard;
mod election;
mod events;
mod fallible_work;
mod fences;
mod fifo;
mod free_keys;
mod guards;
mod handing_over;
mod inspection;
mod lazy_connect;
mod leases;
mod lock;
mod many;
#[cfg(feature = "metrics")]
mod metrics;
mod overload;
#[cfg(feature = "test-util")]
mod paused_time;
mod permit_order;
mod permits;
#[cfg(feature = "test-util")]
mod read_load;
mod recipes;
mod release_outcome;
mod reserve;
mod retention;
mod runtimes;
mod scope;
mod shared;
mod shutdown;
mod waiting;
mod wakeups;
