//! Deterministic simulation of the protocol: hundreds of keys, clients that extend, stall and
//! crash, concurrent coordinators, and network and server faults chosen by the seed. The driver,
//! its state machines, the views and the lock table are production code.
//!
//! - `world`, `core`: a run and its shared state
//! - `network`, `server`: connections and nodes
//! - `client`, `leases`, `operations`, `node_requests`: a simulated router that runs the driver
//! - `coordinator`, `votes`, `admin`: membership changes and operators
//! - `faults`: fault injection
//! - `history`, `checker`: the recorded events, and the invariants (*claims*) checked on them
//! - `endings`: every operation finishes once its requests are answered
//! - `change_order`: every plan has a safe order of config file edits
//! - `mutants`: one safeguard removed at a time; each must be caught
//!
//! `cargo test -p ringlock-proto --test simulation -- --nocapture` prints what was done.
//! `SIMULATION_SEEDS=10000` runs more seeds.
//! `SIMULATION_SEED=7 cargo test -p ringlock-proto --test simulation replay -- --nocapture` prints
//! one run step by step.
//!
//! Protocol bugs found by the simulation (a seed reproduces a run only while the simulation and its
//! random draws are unchanged):
//!
//! - Seed 24: two of five nodes lost their data during a transition that removed a third. The
//!   transition completed before they were readmitted, so two of the four remaining acceptors could
//!   never vote again. A transition now completes only while a majority of the new nodes serve it.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a harness: it fails by panicking and prints what it did"
)]

mod admin;
mod change_order;
mod checker;
mod client;
mod coordinator;
mod core;
mod endings;
mod faults;
mod history;
mod leases;
mod mutants;
mod network;
mod node_requests;
mod operations;
mod report;
mod server;
mod votes;
mod world;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use crate::checker::{Violation, check};
use crate::mutants::Mutant;
use crate::report::Tally;

/// Number of seeds in every test run; `scripts/nightly.sh` has more.
const SEEDS: u64 = 100;

/// Each mutant must be caught within this many seeds.
const MAX_SEEDS: u64 = 500;

fn setting(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().expect("a number"))
}

/// Runs seeds on all CPUs, either to the last seed or until one violates a claim.
fn run_all(seeds: u64, mutant: Option<Mutant>, stops: bool) -> (Tally, Vec<(u64, Vec<Violation>)>) {
    let next = AtomicU64::new(0);
    let found = std::sync::Mutex::new((Tally::default(), Vec::new()));
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds {
                        return;
                    }
                    let (history, tally) = world::run(seed, mutant, false);
                    let violations = check(&history);
                    let mut found = found.lock().unwrap();
                    found.0 += &tally;
                    if !violations.is_empty() {
                        found.1.push((seed, violations));
                        if stops {
                            next.store(seeds, Ordering::Relaxed);
                        }
                    }
                }
            });
        }
    });
    found.into_inner().unwrap()
}

#[test]
fn no_seed_breaks_a_claim() {
    let begun = Instant::now();
    let seeds = setting("SIMULATION_SEEDS").unwrap_or(SEEDS);
    let (tally, mut broken) = run_all(seeds, None, false);
    broken.sort_by_key(|(seed, _)| *seed);
    println!("{tally}");
    let violations: usize = broken.iter().map(|(_, violations)| violations.len()).sum();
    println!("violations  {violations}, after {:?}", begun.elapsed());
    for (seed, violations) in &broken {
        println!("seed {seed}: {:?}", violations[0]);
    }
    assert!(broken.is_empty(), "replay with SIMULATION_SEED");
}

#[test]
fn replay() {
    let Some(seed) = setting("SIMULATION_SEED") else {
        // A run is determined by its seed alone.
        let (one, other) = (world::run(1, None, false), world::run(1, None, false));
        assert_eq!(one.0.records, other.0.records);
        return;
    };
    let (history, tally) = world::run(seed, None, true);
    let violations = check(&history);
    println!("{tally}\n{violations:#?}");
    assert!(violations.is_empty());
}

#[test]
fn every_mutant_is_caught() {
    for mutant in Mutant::ALL {
        let begun = Instant::now();
        let (tally, broken) = run_all(MAX_SEEDS, Some(mutant), true);
        let (runs, elapsed) = (tally.runs, begun.elapsed());
        println!(
            "{mutant:?}: {runs} seeds, {elapsed:?}, {:?}",
            broken.first()
        );
        assert!(!broken.is_empty(), "{mutant:?} survives {MAX_SEEDS} seeds");
    }
}
