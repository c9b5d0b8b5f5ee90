//! The recovery property: after any faults, an operator who only follows `ringlock status` gets a
//! healthy cluster within a stated time.
//!
//! ```sh
//! TORTURE_RECOVERY_SEEDS=0..200 cargo test --all-features --test torture -- --exact recovery --nocapture
//! ```
//!
//! The variable holds a range without its end, or one seed, whose log is then always printed.
//! Without the variable two seeds run. `TORTURE_CLI` selects another CLI; the long-running router
//! and the probe always use this build's library. A seed fixes the cluster, the faults and the
//! operator's choices, but not the timing of the processes.
//!
//! Each seed starts real servers, injects its faults, and then checks:
//!
//! 1. **No dead end** (`dead_end`, which also derives the time limit). The operator waits, or runs
//!    exactly the commands in `next` and `if_lost`, and the cluster becomes healthy.
//! 2. **Exit code 0 is true** (`monitor`). Whenever `status` or `doctor` exits with 0, a probe can
//!    lock a key on every node.
//! 3. **Announced waits are true** (`waits`), within 20 %. Every fourth seed checks this, with a
//!    longer `max_ttl`.
//!
//! The other modules:
//!
//! * `scenario`: draws everything from the seed
//! * `cluster`, `shell`, `holder`: the servers and the config file, the CLI, the long-running router
//! * `faults`, `operator`: the two phases of a seed
//! * `status`, `probe`, `journal`: the JSON of `status`, the probe, and the log

mod cluster;
mod dead_end;
mod faults;
mod holder;
mod journal;
mod monitor;
mod operator;
mod probe;
mod scenario;
mod shell;
mod status;
mod waits;

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::recovery::cluster::Cluster;
use crate::recovery::holder::Holder;
use crate::recovery::journal::Journal;
use crate::recovery::scenario::Scenario;

const SEEDS_VARIABLE: &str = "TORTURE_RECOVERY_SEEDS";

/// One seed that checks announced waits, and one in which the operator must run commands.
const DEFAULT_SEEDS: Range<u64> = 3..5;

const MAX_PARALLEL_SEEDS: usize = 3;

/// Runs the selected seeds, and panics with a list of those that failed.
pub(crate) fn run() {
    let seeds = std::env::var(SEEDS_VARIABLE).map_or(DEFAULT_SEEDS, |text| parse_seeds(&text));
    assert!(!seeds.is_empty(), "{SEEDS_VARIABLE} selects no seed");
    let is_verbose = seeds.end - seeds.start == 1;
    let (seeds, failures) = (Mutex::new(seeds), Mutex::new(Vec::new()));
    let next_seed = || seeds.lock().next();
    std::thread::scope(|scope| {
        for _ in 0..MAX_PARALLEL_SEEDS {
            scope.spawn(|| {
                while let Some(seed) = next_seed() {
                    if let Err(error) = run_seed(seed, is_verbose) {
                        let line = format!("{SEEDS_VARIABLE}={seed}: {error}");
                        failures.lock().push(line);
                    }
                }
            });
        }
    });
    let failures = failures.into_inner();
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

fn parse_seeds(text: &str) -> Range<u64> {
    let number = |text: &str| -> u64 { text.parse().expect("a seed, or a range such as 0..200") };
    match text.split_once("..") {
        Some((start, end)) => number(start)..number(end),
        None => number(text)..number(text) + 1,
    }
}

/// Runs one seed and prints its result, with the log if the seed failed.
fn run_seed(seed: u64, is_verbose: bool) -> Result<(), String> {
    let (scenario, journal, began) = (Scenario::from_seed(seed), Journal::new(), Instant::now());
    let result = catch_unwind(AssertUnwindSafe(|| check(&scenario, &journal)))
        .unwrap_or_else(|_| Err("the test panicked".into()));
    let outcome = match &result {
        Ok(recovery) => {
            let periods = recovery.div_duration_f64(scenario.layout.period());
            format!("healthy after {recovery:.1?} = {periods:.1} x (max_ttl + view_lease)")
        }
        Err(error) => format!("FAILED: {error}"),
    };
    let mut report = format!("seed {seed} ({:.1?}): {outcome}", began.elapsed());
    if is_verbose || result.is_err() {
        report += &format!("\n{:?}\n{}", scenario.layout, journal.text());
    }
    println!("{report}");
    result.map(drop)
}

/// Returns the time from the last fault until the cluster was healthy.
fn check(scenario: &Scenario, journal: &Journal) -> Result<Duration, String> {
    let mut cluster = Cluster::start(scenario.layout, journal);
    let _holder = (scenario.layout.has_router).then(|| Holder::start(cluster.config()));
    faults::inject(&mut cluster, scenario)?;
    journal.record("the faults have stopped");
    let nodes = cluster.configured_nodes();
    for node in &nodes {
        cluster.query::<()>(node, &redis::Cmd::set("balance", 1));
    }
    let time = operator::recover(&cluster, scenario)?;
    let is_erased =
        |node: &&String| cluster.query(node, &redis::Cmd::exists("balance")) == Some(false);
    match nodes.iter().find(is_erased) {
        Some(node) => Err(format!(
            "the advice has erased the application's data on {node}"
        )),
        None => Ok(time),
    }
}
