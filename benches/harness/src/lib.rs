//! The benchmark harness. It compares sharded mode, quorum mode and other libraries in one run. The
//! `ringlock-bench` binary and the `modes` benchmark both run it; `modes` adds the libraries that
//! need extra dependencies. The standalone benchmarks reuse its servers, load loops and tables.
//!
//! A *scene* is one comparison. Its *contenders* each run for one *turn* per *round*, under a
//! [`load`] of *pairs*: one acquire and its release. The `checker` verifies each turn, `control`
//! runs show that the checker can fail, and `report` formats the results.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a program: it reports"
)]

pub mod arguments;
mod batch;
pub mod cgroup;
mod checker;
mod cleanup;
pub mod cluster;
pub mod contenders;
mod control;
pub mod cost;
pub mod deployment;
pub mod keys;
pub mod load;
mod monitor;
mod occupancy;
mod options;
pub mod peers;
pub mod probe;
pub mod process;
mod program;
mod report;
pub mod resources;
mod rounds;
mod run;
mod scenes;
pub mod servers;
mod signals;
mod stage;
pub mod statistics;
mod steady;
mod waiter_group;
mod worker;

use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use ringlock::Config;

pub use checker::Faults;
use contenders::POLICY;
use contenders::foreign::SEMAPHORE;
use options::{Effort, Options};
use peers::Peer;
pub use program::{run_bench, run_program};
use report::Report;
use report::machine::Machine;
pub use report::table::Table;
pub use ringlock_servers::proxy;
use run::{Run, Workload};
use stage::Stage;

/// An error that is shown to the user.
pub type Fault = Box<dyn std::error::Error + Send + Sync>;

/// How a complete run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Clean,
    /// Holders overlapped, a fencing token was out of order, or a release was late.
    Faulty,
}

impl Outcome {
    fn new(faults: &Faults) -> Self {
        if faults.is_clean() {
            Self::Clean
        } else {
            Self::Faulty
        }
    }

    fn exit_code(self) -> ExitCode {
        match self {
            Self::Clean => ExitCode::SUCCESS,
            Self::Faulty => ExitCode::from(1),
        }
    }
}

/// Runs the benchmark on a new runtime and prints the results as tables or as JSON.
fn bench(
    options: &Options,
    config: Config,
    workload: Workload,
    effort: Effort,
    peers: &'static [Peer],
    is_json: bool,
) -> Result<Outcome, Fault> {
    let mut builder = match options.workers {
        0 => tokio::runtime::Builder::new_current_thread(),
        workers => {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            builder.worker_threads(workers);
            builder
        }
    };
    let unwritable = |error| format!("cannot write to {}: {error}", options.out.display());
    std::fs::create_dir_all(&options.out)
        .and_then(|()| tempfile::tempfile_in(&options.out))
        .map_err(unwritable)?;
    let keys = options.keys.unwrap_or(effort.keys());
    let mut stage = Stage::new(config, options.delay, keys, options.hot_share)?;
    if stage.owns_servers() {
        eprintln!("Using temporary local servers. Only --nodes or --config selects your own.");
    }
    let runtime = builder.enable_all().build()?;
    let report = runtime.block_on(signals::unless_interrupted(play(
        options, &mut stage, workload, effort, peers,
    )));
    // Threads that wait for input would delay the shutdown.
    runtime.shutdown_timeout(Duration::from_secs(2));
    // A server may still be executing the writes of an aborted turn, which one pass could miss.
    let passes = if report.is_ok() { 1 } else { 2 };
    if let Err(fault) = (0..passes).try_for_each(|_| stage.clear()) {
        eprintln!("warning: {fault}");
    }
    let report = report?;
    report.write(&options.out)?;
    if is_json {
        println!("{}", report.json()?);
    } else {
        print!(
            "{}",
            report.text(options.quick && options.only.iter().all(|it| it.name == "rate"))
        );
        println!("report: {}", options.out.join("report.html").display());
    }
    let faults = &report.faults;
    let outcome = Outcome::new(faults);
    match outcome {
        Outcome::Clean => {
            control::check(&report.controls)?;
            if !is_json {
                println!("{}", control::verdict(&report.controls));
            }
        }
        Outcome::Faulty => eprintln!(
            "error: {} overlaps, {} out-of-order fencing tokens, {} late releases; first: {}",
            faults.overlaps,
            faults.reversals,
            faults.late_releases,
            faults.first.as_deref().unwrap_or_default()
        ),
    }
    Ok(outcome)
}

async fn play(
    options: &Options,
    stage: &mut Stage,
    workload: Workload,
    effort: Effort,
    peers: &'static [Peer],
) -> Result<Report, Fault> {
    let plan = options.plan(effort);
    let progress = progress();
    let mut run = Run {
        workload,
        plan,
        tasks: options.tasks(effort),
        hold: options.hold,
        hot_hold: options.hot_hold,
        max_ttl: options.max_ttl,
        server_cpu: options.server_cpu,
        uses_cgroups: !options.no_cgroups,
        is_full: effort == Effort::Full,
        report: Report::new(Machine::describe(stage, options.workers)?, plan),
        stage,
        peers,
        progress: progress.clone(),
    };
    let renewing = peers.iter().filter(|peer| peer.renews);
    let renewing = renewing.map(|peer| peer.name).chain([SEMAPHORE.name]);
    run.report.renewing = renewing.collect();
    run.note(POLICY);
    if run.stage.is_in_memory() {
        run.note("THE NODES ARE IN MEMORY: these results do not apply to Redis.");
    }
    if cfg!(debug_assertions) {
        run.note("THIS IS A DEBUG BUILD: ringlock is many times slower than in a release build.");
    }
    if run.stage.has_user_servers() {
        run.note("Server CPU, commands and bytes include those of the servers' other clients.");
    }
    let general_notes = run.report.notes.len();
    for scene in options.scenes() {
        (scene.play)(&mut run).await?;
    }
    progress.finish_and_clear();
    if !run.report.faults.is_clean() {
        return Ok(run.report);
    }
    // Fails if a server has restarted since its last turn.
    for probe in run.stage.probes(usize::MAX) {
        probe.work()?;
    }
    if run.report.is_empty() {
        let reason = run.report.notes.get(general_notes).map_or(
            "these benchmarks need more nodes, or other servers",
            String::as_str,
        );
        return Err(format!("nothing was measured: {reason}").into());
    }

    Ok(run.report)
}

fn progress() -> ProgressBar {
    let progress = ProgressBar::new(0);
    // The template is constant. If it were invalid, the default style would do.
    if let Ok(style) = ProgressStyle::with_template("{elapsed:>4} {bar:30} {pos}/{len} {msg}") {
        progress.set_style(style);
    }
    progress.enable_steady_tick(Duration::from_millis(500));
    if !std::io::stderr().is_terminal() {
        let progress = progress.clone();
        std::thread::spawn(move || print_progress(&progress));
    }
    progress
}

/// Prints progress as occasional lines, for output that is not a terminal.
fn print_progress(progress: &ProgressBar) {
    let mut pause = Duration::from_secs(2);
    loop {
        std::thread::sleep(pause);
        if progress.is_finished() {
            return;
        }
        eprintln!(
            "{:>4} s  {}",
            progress.elapsed().as_secs(),
            progress.message()
        );
        pause = Duration::from_secs(10);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_fault_is_an_error_of_the_run() {
        assert_eq!(Outcome::new(&Faults::default()), Outcome::Clean);
        let faulty = [
            Faults {
                overlaps: 1,
                ..Faults::default()
            },
            Faults {
                reversals: 1,
                ..Faults::default()
            },
            Faults {
                late_releases: 1,
                ..Faults::default()
            },
        ];
        for faults in faulty {
            assert_eq!(Outcome::new(&faults), Outcome::Faulty);
        }
    }
}
