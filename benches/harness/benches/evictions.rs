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
use std::time::{Duration, Instant};

use redis::{Client, Connection, InfoDict, cmd};
use ringlock::{Init, Router};
use ringlock_bench::servers::Server;
use ringlock_bench::{Fault, arguments};
use tokio::task::JoinSet;

const POLICIES: [&str; 2] = ["noeviction", "volatile-lru"];

/// Returns the pairs of acquire and release per second, where each task has its own key.
async fn round(url: &str, tasks: usize, duration: Duration) -> Result<f64, Fault> {
    let router = Router::builder()
        .node("a", url)
        .init(Init::Now)
        .connect()
        .await?;
    let begin = Instant::now();
    let mut lockers = JoinSet::new();
    for task in 0..tasks {
        let (router, key) = (router.clone(), format!("key/{task}"));
        lockers.spawn(async move {
            let mut pairs = 0_u32;
            while begin.elapsed() < duration {
                router.acquire(&key).await?.release().await?;
                pairs += 1;
            }
            Ok::<_, ringlock::Error>(pairs)
        });
    }
    let mut pairs = 0;
    while let Some(done) = lockers.join_next().await {
        pairs += done??;
    }
    Ok(f64::from(pairs) / begin.elapsed().as_secs_f64())
}

fn info_calls(admin: &mut Connection) -> Result<u64, Fault> {
    let stats: InfoDict = cmd("INFO").arg("commandstats").query(admin)?;
    let line: String = stats.get("cmdstat_info").unwrap_or_default();
    let calls = line.split(['=', ',']).nth(1).unwrap_or("0");
    Ok(calls.parse()?)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode, Fault> {
    let [seconds, rounds] = arguments::parse([
        ("seconds", "Length of a turn", 1.0, 0.2),
        ("rounds", "Number of rounds", 5.0, 1.0),
    ]);
    let duration = Duration::from_secs_f64(seconds);
    let rounds = rounds as usize;
    let server = Server::start()?.ok_or("no redis-server is installed")?;
    let url = server.url();
    let mut admin = Client::open(&*url)?.get_connection()?;
    cmd("CONFIG")
        .arg(&["SET", "maxmemory", "1gb"])
        .exec(&mut admin)?;
    println!("median of {rounds} rounds, pairs of acquire and release per second\n");
    println!(
        "{:>6}{:>14}{:>14}{:>8}",
        "tasks", POLICIES[0], POLICIES[1], "ratio"
    );
    let mut checks = [0; 2];
    for tasks in [1, 16, 256] {
        let mut rates = POLICIES.map(|_| Vec::new());
        for _ in 0..rounds {
            for (index, policy) in POLICIES.into_iter().enumerate() {
                cmd("CONFIG")
                    .arg(&["SET", "maxmemory-policy", policy])
                    .exec(&mut admin)?;
                let before = info_calls(&mut admin)?;
                rates[index].push(round(&url, tasks, duration).await?);
                checks[index] += info_calls(&mut admin)? - before;
            }
        }
        let [plain, checked] = rates.map(|mut rates| {
            rates.sort_by(f64::total_cmp);
            rates[rates.len() / 2]
        });
        println!(
            "{tasks:>6}{plain:>14.0}{checked:>14.0}{:>8.2}",
            checked / plain
        );
    }
    Ok(arguments::verdict(checks[1] > 2 * checks[0]))
}
