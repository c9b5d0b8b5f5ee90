//! Sharded and quorum mode, compared with each other and with peers.
//!
//! ```sh
//! cargo bench --bench modes               # everything, about an hour
//! cargo bench --bench modes -- --quick    # about five minutes
//! cargo bench --bench modes -- --help
//! ```
//!
//! The program `ringlock-bench` runs the same without the crates
//! `distributed-lock-redis` and `fred`.
//! Without `--bench`, as in `cargo test --benches`, every scene runs once and
//! briefly.

#[path = "distributed_lock.rs"]
mod distributed_lock_peer;
#[path = "fred.rs"]
mod fred_peer;

use std::process::ExitCode;

fn main() -> ExitCode {
    ringlock_bench::run_bench(&[
        ringlock_bench::contenders::rslock::RSLOCK,
        distributed_lock_peer::PEER,
        fred_peer::PEER,
    ])
}
