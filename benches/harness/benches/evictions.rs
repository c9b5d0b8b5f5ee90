//! The cost of the check after every batch on a server that can evict.
//!
//! ```sh
//! cargo bench --bench evictions
//! ```
//!
//! One server alternates between `noeviction` and `volatile-lru`, with spare memory. Fails if an
//! acquire fails, or if the server was not checked more often under `volatile-lru`.

#![allow(missing_docs, reason = "a program")]
#![allow(clippy::print_stdout, reason = "it reports")]

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use redis::cmd;
use ringlock_bench::contenders::routed::run_turn;
use ringlock_bench::keys::KeySpace;
use ringlock_bench::load::Load;
use ringlock_bench::probe::Probe;
use ringlock_bench::servers::Server;
use ringlock_bench::statistics::{median, ratios};
use ringlock_bench::{Fault, Table, arguments, cluster};

const POLICIES: [&str; 2] = ["noeviction", "volatile-lru"];

/// Returns the pairs of acquire and release per second, where each task has its own key.
async fn round(url: &str, tasks: usize, duration: Duration) -> Result<f64, Fault> {
    let router = cluster::builder([url.to_owned()]).connect().await?;
    let keys = Arc::new(KeySpace::new("key/", tasks, 0.0));
    let turn = run_turn(&router, &keys, &Load::closed(tasks, duration)).await?;
    match turn.first_failure {
        Some(error) => Err(error.into()),
        None => Ok(turn.pairs_per_second()),
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode, Fault> {
    let [seconds, rounds] = arguments::parse([
        ("seconds", "Length of a turn", 2.0, 0.2),
        ("rounds", "Number of rounds", 5.0, 1.0),
    ]);
    let duration = Duration::from_secs_f64(seconds);
    let rounds = rounds as usize;
    let server = Server::start()?;
    let url = server.url();
    let mut admin = server.client()?;
    let probe = Probe::connect(&url)?;
    cmd("CONFIG")
        .arg(&["SET", "maxmemory", "1gb"])
        .exec(&mut admin)?;
    let mut table = Table::new(
        format!("Pairs per second, median of {rounds} rounds"),
        "tasks, noeviction, volatile-lru, ratio (higher is better)",
    );
    let mut checks = [0; 2];
    for tasks in [1, 16, 256] {
        let mut rates = POLICIES.map(|_| Vec::new());
        for _ in 0..rounds {
            for (index, policy) in POLICIES.into_iter().enumerate() {
                cmd("CONFIG")
                    .arg(&["SET", "maxmemory-policy", policy])
                    .exec(&mut admin)?;
                let before = probe.info()?.calls("info");
                rates[index].push(round(&url, tasks, duration).await?);
                checks[index] += probe.info()?.calls("info") - before;
            }
        }
        let ratio = median(&ratios(&rates[1], &rates[0]));
        let [plain, checked] = rates.map(|rates| format!("{:.0}", median(&rates)));
        table.add([tasks.to_string(), plain, checked, format!("{ratio:.2}")]);
    }
    print!("{table}");
    Ok(arguments::verdict(checks[1] > 2 * checks[0]))
}
