//! Pairs of acquire and release, for counting instructions: `scripts/instructions.sh`
//! runs it under callgrind.
//!
//! ```sh
//! cargo bench --bench cost -- --tasks 16 --pairs 1000
//! ```

#![allow(missing_docs, reason = "a program")]
#![allow(clippy::print_stdout, reason = "it reports")]

use std::time::{Duration, Instant};

use ringlock_bench::{Fault, arguments, cost};
use tokio::runtime::Builder;

fn main() -> Result<(), Fault> {
    let [workers, retain, counts @ ..] = arguments::parse([
        (
            "workers",
            "Worker threads; 0 for a single-threaded runtime",
            0.0,
            0.0,
        ),
        ("retain", "Lease retention in seconds", 0.0, 0.0),
        ("nodes", "Number of nodes", 1.0, 1.0),
        ("replicas", "Replicas per key", 1.0, 1.0),
        ("tasks", "Concurrent tasks", 256.0, 4.0),
        ("pairs", "Pairs per task", 1000.0, 5.0),
    ]);
    let runtime = match workers as usize {
        0 => Builder::new_current_thread().enable_all().build()?,
        workers => {
            let mut several = Builder::new_multi_thread();
            several.worker_threads(workers).enable_all().build()?
        }
    };
    runtime.block_on(measure(
        counts.map(|count| count as usize),
        Duration::from_secs_f64(retain),
    ))
}

async fn measure(
    [nodes, replicas, tasks, pairs]: [usize; 4],
    retain: Duration,
) -> Result<(), Fault> {
    let (_servers, router) = cost::start_retaining(nodes, replicas, retain).await?;
    let begin = Instant::now();
    cost::pairs(&router, tasks, pairs).await?;
    let (pairs, took) = (tasks * pairs, begin.elapsed());
    let each = took.as_secs_f64() * 1e6 / pairs as f64;
    println!("{pairs} pairs of {tasks} tasks, one each {each:.2} us");
    Ok(())
}
