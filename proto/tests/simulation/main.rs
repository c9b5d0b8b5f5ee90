//! The protocol in a simulated world: hundreds of keys, clients that extend,
//! stall and die, coordinators that change the cluster at the same time, and a
//! network and servers that fail in every way that the seed determines. The
//! driver, its machines, the views and the nodes' table are the ones that run in production.
//!
//! * `world`, `core`: a run, and its shared parts
//! * `network`, `server`: connections and nodes
//! * `client`, `leases`, `operations`, `node_requests`: a router around the driver
//! * `coordinator`, `votes`, `admin`: changes, and their operators
//! * `faults`: the faults
//! * `history`, `checker`: what happened, and whether the claims hold
//! * `endings`: no operation waits for nothing
//! * `change_order`: every plan has a safe order of file edits
//! * `mutants`: one safeguard removed at a time; each must be caught
//!
//! `cargo test -p ringlock-proto --test simulation -- --nocapture` prints what was done.
//! `SIMULATION_SEEDS=10000` runs more seeds.
//! `SIMULATION_SEED=7 cargo test -p ringlock-proto --test simulation replay -- --nocapture` prints
//! one run step by step.
//!
//! Bugs that it has found in the protocol (a seed gives the same run only as long as
//! neither the simulation nor its random draws change):
//!
//! | seed | what happened | what holds since |
//! |---|---|---|
//! | 24 | Two of five nodes lost their memory during a transition that dropped another one. The transition was completed before they were readmitted: of the four nodes that were left to decide, two could not, permanently. | A transition is completed only while most of the new nodes serve it. |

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

/// A mutant is caught within so many.
const MAX_SEEDS: u64 = 500;

fn setting(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().expect("a number"))
}

/// Runs seeds on all processors, either all of them or until one breaks a claim.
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
