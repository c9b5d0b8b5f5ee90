//! Sharded and quorum mode, compared with each other and with peers.
//!
//! ```sh
//! cargo bench --bench modes               # every scene
//! cargo bench --bench modes -- --quick    # about six minutes
//! cargo bench --bench modes -- --help
//! ```
//!
//! The program `ringlock-bench` runs the same without the crates `distributed-lock-redis` and `redissun`.
//! Without `--bench`, as in `cargo test --benches`, every scene runs once and
//! briefly.

#[path = "distributed_lock.rs"]
mod distributed_lock_peer;
#[path = "redissun.rs"]
mod redissun_peer;

use std::process::ExitCode;

fn main() -> ExitCode {
    ringlock_bench::run_bench(&[
        ringlock_bench::contenders::rslock::RSLOCK,
        distributed_lock_peer::PEER,
        redissun_peer::PEER,
    ])
}
