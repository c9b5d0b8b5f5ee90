//! The benchmark harness. It compares sharded mode, quorum mode and other libraries in one run. The
//! `ringlock-bench` binary and the `modes` benchmark both run it; `modes` adds the libraries that
//! need extra dependencies. The standalone benchmarks reuse its servers, proxy and statistics.
//!
//! A *scene* is one comparison. Its *contenders* each run for one short *turn* per *round*, under a
//! [`load`] of *pairs*: one acquire and its release. The `checker` verifies each turn, `control`
//! runs show that the checker can fail, and `report` formats the results.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a program: it reports"
)]

pub mod arguments;
pub mod cgroup;
mod checker;
pub mod cluster;
pub mod contenders;
mod control;
pub mod cost;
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
mod stage;
pub mod statistics;
mod waiter_group;
mod worker;
mod workloads;

use std::io::IsTerminal as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

pub use checker::Faults;
use contenders::POLICY;
use contenders::foreign::SEMAPHORE;
use options::{Effort, Options};
use peers::Peer;
pub use program::{run_bench, run_program};
use report::{Machine, Report};
pub use ringlock_test_support::proxy;
use run::Run;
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
    if effort == Effort::Quick {
        eprintln!("a quick run of all scenes takes one to two minutes");
    }
    let runtime = builder.enable_all().build()?;
    let report = runtime.block_on(play(options, effort, peers))?;
    // Threads that wait for input would delay the shutdown.
    runtime.shutdown_timeout(Duration::from_millis(100));
    report.write(&options.out)?;
    if is_json {
        println!("{}", report.json()?);
    } else {
        report.print();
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

async fn play(options: &Options, effort: Effort, peers: &'static [Peer]) -> Result<Report, Fault> {
    let plan = options.plan(effort);
    let keys = options.keys.unwrap_or(effort.keys());
    let stage = Stage::new(&options.nodes, options.delay, keys, options.hot_share)?;
    let progress = progress();
    let mut run = Run {
        plan,
        tasks: options.tasks(effort),
        rates: options.rates(effort),
        hold: options.hold,
        hot_hold: options.hot_hold,
        max_ttl: options.max_ttl,
        server_cpu: options.server_cpu,
        uses_cgroups: !options.no_cgroups,
        is_full: effort == Effort::Full,
        report: Report::new(machine(options, &stage)?, plan),
        stage,
        peers,
        progress: progress.clone(),
    };
    let renewing = peers.iter().filter(|peer| peer.renews);
    let renewing = renewing.map(|peer| peer.name).chain([SEMAPHORE.name]);
    run.report.renewing = renewing.collect();
    run.note(POLICY);
    if run.stage.is_in_memory() {
        let note = "NO SERVER WAS FOUND: nodes are in memory, so these results do not apply \
                    to Redis. Install redis-server, or name your nodes with --nodes.";
        progress.suspend(|| eprintln!("\n{note}\n"));
        run.note(note);
    }
    if cfg!(debug_assertions) {
        run.note("THIS IS A DEBUG BUILD: ringlock is many times slower than in a release build.");
    }
    if peers.is_empty() {
        run.note("comparisons with other libraries are part of `cargo bench --bench modes` only");
    }
    for scene in options.scenes() {
        (scene.play)(&mut run).await?;
    }
    progress.finish_and_clear();
    run.stage.clear()?;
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
        let (done, all) = (progress.position(), progress.length().unwrap_or_default());
        let left = match Duration::from_secs(progress.eta().as_secs()) {
            Duration::ZERO => String::new(),
            left => format!(", {left:?} left in this scene"),
        };
        eprintln!("{}: {done} of {all} turns{left}", progress.message());
        pause = Duration::from_secs(10);
    }
}

fn machine(options: &Options, stage: &Stage) -> Result<Machine, Fault> {
    let mut versions = Vec::new();
    for probe in stage.probes(usize::MAX) {
        let version = probe.version()?;
        if !versions.contains(&version) {
            versions.push(version);
        }
    }
    let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let processor = cpuinfo
        .lines()
        .find_map(|line| line.strip_prefix("model name")?.split_once(": "))
        .map_or("unknown CPU", |(_, name)| name);
    Ok(Machine {
        date: humantime::format_rfc3339_seconds(std::time::SystemTime::now()).to_string(),
        cores: std::thread::available_parallelism()?.get(),
        processor: processor.to_owned(),
        servers: if stage.is_in_memory() {
            "NODES IN MEMORY".into()
        } else {
            format!("{} x {}", stage.nodes.len(), versions.join(", "))
        },
        runtime: match options.workers {
            0 => "tokio current_thread".into(),
            workers => format!("tokio with {workers} workers"),
        },
        command: command(),
        version: env!("CARGO_PKG_VERSION"),
    })
}

/// Returns the command line without the program's directory and without credentials.
fn command() -> String {
    let mut arguments: Vec<String> = std::env::args().collect();
    if let Some(program) = arguments.first_mut() {
        let name = Path::new(program.as_str()).file_name();
        *program = name.map_or_else(String::new, |name| name.to_string_lossy().into_owned());
    }
    without_logins(&arguments.join(" "))
}

/// Removes the credentials from every URL in `text`.
fn without_logins(text: &str) -> String {
    let mut parts = text.split("://");
    let mut clean = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.find([',', ' ', '/']).unwrap_or(part.len());
        let host = part[..end].rfind('@').map_or(0, |at| at + 1);
        clean += "://";
        clean += &part[host..];
    }
    clean
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_reports_no_password() {
        let line = "bench --nodes redis://u:p@a:1/2,rediss://:p@b,redis://c --out x@y";
        let clean = "bench --nodes redis://a:1/2,rediss://b,redis://c --out x@y";
        assert_eq!(without_logins(line), clean);
    }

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
