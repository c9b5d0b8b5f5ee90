//! The cost of fencing a write to Redis: the same two commands as a pipeline and as a
//! transaction, each with and without a fence.
//!
//! ```sh
//! cargo bench --bench fenced
//! ```
//!
//! The four take turns on one connection, and each has its own keys. Fails if a write is
//! missing on the server, or if it accepts a late one.

#![allow(missing_docs, reason = "a program")]
#![allow(clippy::print_stdout, reason = "it reports")]

use std::process::ExitCode;
use std::time::Instant;

use redis::aio::MultiplexedConnection;
use redis::{Client, RedisResult, pipe};
use ringlock::Fence;
use ringlock::redis::{Fenced, is_late};
use ringlock_bench::servers::Server;
use ringlock_bench::statistics::median;
use ringlock_bench::{Fault, Table, arguments};
use tokio::task::JoinSet;

#[derive(Clone, Copy, Debug)]
enum WriteMode {
    Pipeline,
    Transaction,
    FencedPipeline(Fence),
    FencedTransaction(Fence),
}

impl WriteMode {
    /// Writes once; returns how many writes the server has counted.
    async fn write(self, data: &mut MultiplexedConnection) -> RedisResult<u64> {
        let (key, count) = match self {
            Self::Pipeline => ("{plain}", "{plain}:count"),
            Self::Transaction => ("{atomic}", "{atomic}:count"),
            Self::FencedPipeline(_) => ("{fenced}", "{fenced}:count"),
            Self::FencedTransaction(_) => ("{both}", "{both}:count"),
        };
        let mut write = pipe();
        write.set(key, "paid").ignore().incr(count, 1);
        let (count,) = match self {
            Self::Pipeline => write.query_async(data).await?,
            Self::Transaction => write.atomic().query_async(data).await?,
            Self::FencedPipeline(fence) => write.fenced(key, fence).query_async(data).await?,
            Self::FencedTransaction(fence) => {
                write.atomic().fenced(key, fence).query_async(data).await?
            }
        };
        Ok(count)
    }
}

/// Returns the microseconds per write with concurrent tasks.
async fn round(
    data: &MultiplexedConnection,
    way: WriteMode,
    tasks: u64,
    writes: u64,
) -> Result<f64, Fault> {
    let before = way.write(&mut data.clone()).await?;
    let begin = Instant::now();
    let mut writers = JoinSet::new();
    for _ in 0..tasks {
        let mut data = data.clone();
        writers.spawn(async move {
            for _ in 0..writes / tasks {
                way.write(&mut data).await?;
            }
            RedisResult::Ok(())
        });
    }
    while let Some(written) = writers.join_next().await {
        written??;
    }
    let took = begin.elapsed();
    let written = way.write(&mut data.clone()).await? - before - 1;
    if written != writes / tasks * tasks {
        return Err(format!("{way:?}: the server has {written} writes").into());
    }
    Ok(took.as_secs_f64() * 1e6 / written as f64)
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> Result<ExitCode, Fault> {
    let [writes, rounds] = arguments::parse([
        ("writes", "Writes per turn", 100_000.0, 2_000.0),
        ("rounds", "Number of rounds", 5.0, 1.0),
    ]);
    let writes = writes as u64;
    let rounds = rounds as usize;
    let server = Server::start()?;
    let client = Client::open(server.url())?;
    let mut data = client.get_multiplexed_async_connection().await?;
    let (first, second) = (Fence::try_from(1_u64)?, Fence::try_from(2_u64)?);
    let ways = [
        WriteMode::Pipeline,
        WriteMode::Transaction,
        WriteMode::FencedPipeline(second),
        WriteMode::FencedTransaction(second),
    ];
    let mut table = Table::new(
        format!(
            "Microseconds per write (against a transaction; lower is better), median of {rounds} rounds"
        ),
        "tasks, pipeline, transaction, fenced pipeline, fenced transaction",
    );
    for tasks in [1, 16, 256] {
        let mut took = ways.map(|_| Vec::new());
        for _ in 0..rounds {
            for (way, took) in ways.into_iter().zip(&mut took) {
                // One task waits for every answer.
                let writes = if tasks == 1 { writes / 5 } else { writes };
                took.push(round(&data, way, tasks, writes).await?);
            }
        }
        let [plain, atomic, fenced, both] = took.map(|took| median(&took));
        let [fenced, both] = [fenced, both].map(|took| format!("{took:.1} ({:.2})", took / atomic));
        table.add([
            tasks.to_string(),
            format!("{plain:.1}"),
            format!("{atomic:.1}"),
            fenced,
            both,
        ]);
    }
    print!("{table}");
    let mut is_refused = true;
    for way in [
        WriteMode::FencedPipeline(first),
        WriteMode::FencedTransaction(first),
    ] {
        is_refused &= way
            .write(&mut data)
            .await
            .is_err_and(|error| is_late(&error));
    }
    Ok(arguments::verdict(is_refused))
}
