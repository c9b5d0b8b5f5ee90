//! Repeats one call, for counting instructions: `scripts/instructions.sh`
//! runs it under callgrind.
//!
//! ```sh
//! cargo bench --bench cost -- --tasks 16 --pairs 1000
//! ```

#![allow(missing_docs, reason = "a program")]
#![allow(clippy::print_stdout, reason = "it reports")]

use std::time::{Duration, Instant};

use clap::Parser;
use ringlock_bench::Fault;
use ringlock_bench::cost::{self, Call};
use ringlock_bench::servers::Server;
use tokio::runtime::Builder;

/// A local server answers within this time, plus [`TIME_PER_REQUEST`] for each request.
const ANSWER_TIME: Duration = Duration::from_millis(1);
const TIME_PER_REQUEST: Duration = Duration::from_micros(20);

#[derive(Parser)]
struct Options {
    /// The call to repeat.
    #[arg(long, value_enum, default_value = "acquire")]
    call: Call,
    /// Worker threads; 0 for a single-threaded runtime.
    #[arg(long, default_value = "0")]
    workers: usize,
    /// Form the same batches in every run: use one thread, and read replies only when all have arrived.
    #[arg(long, conflicts_with = "workers")]
    fixed_batches: bool,
    /// Lease retention in seconds.
    #[arg(long, default_value = "0")]
    retain: f64,
    /// Number of nodes.
    #[arg(long, default_value = "1")]
    nodes: usize,
    /// Replicas per key.
    #[arg(long, default_value = "1")]
    replicas: usize,
    /// The permits of the semaphore.
    #[arg(long, default_value = "10")]
    permits: u16,
    /// Concurrent tasks.
    #[arg(long, default_value = "256")]
    tasks: usize,
    /// Calls per task. [default: 1000]
    #[arg(long)]
    pairs: Option<usize>,
    /// Passed by cargo for a measurement.
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> Result<(), Fault> {
    let options = Options::parse();
    let requests = u32::try_from(options.tasks * options.replicas)?;
    let runtime = match options.workers {
        0 if options.fixed_batches => Builder::new_current_thread()
            .event_interval(u32::MAX)
            .on_thread_park(move || std::thread::sleep(ANSWER_TIME + requests * TIME_PER_REQUEST))
            .enable_all()
            .build()?,
        0 => Builder::new_current_thread().enable_all().build()?,
        workers => Builder::new_multi_thread()
            .worker_threads(workers)
            .enable_all()
            .build()?,
    };
    runtime.block_on(measure(options))
}

async fn measure(options: Options) -> Result<(), Fault> {
    let Options {
        call,
        nodes,
        replicas,
        tasks,
        ..
    } = options;
    let times = options
        .pairs
        .unwrap_or(if options.bench { 1000 } else { 5 });
    let retain = Duration::try_from_secs_f64(options.retain)?;
    let (servers, router) = cost::start_with(nodes, replicas, |mut builder| {
        if options.fixed_batches {
            builder = builder.on_current_runtime();
        }
        if call == Call::Permit {
            builder = builder.permits(cost::SEMAPHORE, options.permits);
        }
        builder.retain(retain)
    })
    .await?;
    let begin = Instant::now();
    cost::repeat(call, &router, &servers[0], tasks, times).await?;
    let calls = tasks * times;
    let each = begin.elapsed().as_secs_f64() * 1e6 / calls as f64;
    println!("{calls} calls by {tasks} tasks, one every {each:.2} us");
    servers.into_iter().try_for_each(Server::shut_down)
}
