//! Model checks the protocol by exploring every interleaving within small bounds.
//!
//! The driver, its state machines and the lock table are production code. The model adds two
//! clients, one key, a discrete clock, coordinators that change the membership, and messages that
//! are delayed, duplicated or lost. `cargo test -p ringlock-model -- --nocapture` prints how much
//! was explored, and `scripts/model.sh` explores more.
//!
//! - `engine`: the states, the transitions and the invariants (*claims*)
//! - `scenarios`: bounds within which every claim holds
//! - `components`: separate models of single mechanisms
//! - `mutants`: scenarios with one safeguard removed; each must violate a claim

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a harness: it fails by panicking and prints what it explored"
)]

mod components;
mod engine;
mod mutants;
mod scenarios;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
