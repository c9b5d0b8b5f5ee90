//! The behavior that a user's code sees: calls, leases, waiting, errors,
//! events, metrics.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test panics where it fails, and prints what it measured"
)]

mod errors;
mod kinds;
mod locking;
mod runtime;
mod telemetry;
mod waiting;
