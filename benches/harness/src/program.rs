//! The command line of the program `ringlock-bench` and of the bench `modes`.

use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use clap::error::ErrorKind;

use crate::contenders::rslock::RSLOCK;
use crate::{Effort, Fault, Options, Outcome, Peer, bench, worker};

/// The exit code of a run that could not be completed.
const FAILED: u8 = 3;

/// The exit code of an invalid command line.
const USAGE: u8 = 2;

const EXIT_CODES: &str = "Exit codes:
  0  success
  1  holders overlapped, a fencing token was out of order, or a release was late
  2  invalid command line
  3  the run failed: a node is unreachable, a file cannot be written,
     a control run found no overlap, a turn had no grants, the run was interrupted";

/// Benchmark sharded and quorum mode, on temporary local servers or on your own.
#[derive(Debug, Parser)]
#[command(name = "ringlock-bench", version, after_help = EXIT_CODES)]
struct Cli {
    #[command(flatten)]
    options: Options,

    /// Print the result as one JSON document, and errors as JSON too.
    #[arg(long)]
    json: bool,

    /// Passed by cargo for a measurement.
    #[arg(long, hide = true)]
    bench: bool,
}

/// Runs `ringlock-bench`, which compares ringlock with rslock only.
pub fn run_program() -> ExitCode {
    main(&[RSLOCK], true)
}

/// A bench target, with `peers` that are not part of the program. Without the
/// argument `--bench`, as in `cargo test --benches`, every scene runs once and
/// briefly.
pub fn run_bench(peers: &'static [Peer]) -> ExitCode {
    // Cargo runs a benchmark in its package directory, but paths are relative to the workspace.
    if let Some(package) = std::env::var_os("CARGO_MANIFEST_DIR")
        && let Err(error) = std::env::set_current_dir(Path::new(&package).join("../.."))
    {
        return failed(&error.to_string(), FAILED, false);
    }
    main(peers, false)
}

fn main(peers: &'static [Peer], is_program: bool) -> ExitCode {
    // The `redis` crate panics if its dependencies enable no provider, or two.
    #[allow(deprecated, reason = "the same provider as ringlock's")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    if std::env::args_os()
        .nth(1)
        .is_some_and(|argument| argument == worker::ARGUMENT)
    {
        let done = worker::run().map(|()| ExitCode::SUCCESS);
        return done.unwrap_or_else(|fault| failed(&fault.to_string(), FAILED, false));
    }
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return refuse(&error),
    };
    let effort = match (is_program || cli.bench, cli.options.quick) {
        (false, _) => Effort::Test,
        (true, true) => Effort::Quick,
        (true, false) => Effort::Full,
    };
    let config = match cli.options.config() {
        Ok(config) => config,
        Err(fault) => return failed(&fault.to_string(), FAILED, cli.json),
    };
    let workload = match cli.options.workload(&config, effort) {
        Ok(workload) => workload,
        Err(fault) => return failed(&fault.to_string(), USAGE, cli.json),
    };
    let done = bench(&cli.options, config, workload, effort, peers, cli.json);
    done.map_or_else(
        |fault: Fault| failed(&fault.to_string(), FAILED, cli.json),
        Outcome::exit_code,
    )
}

/// Prints a usage error or the requested help.
fn refuse(error: &clap::Error) -> ExitCode {
    let is_json = std::env::args_os().any(|argument| argument == "--json");
    let is_answer = matches!(
        error.kind(),
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion
    );
    if is_answer {
        error.exit()
    }
    let mut message = error.to_string();
    // A URL in the wrong place would be quoted with its password.
    for argument in std::env::args_os() {
        let argument = argument.to_string_lossy();
        if argument.contains("://") {
            message = message.replace(&*argument, "URL");
        }
    }
    failed(message.trim().trim_start_matches("error: "), USAGE, is_json)
}

/// Prints an error to standard error and returns `exit_code`.
fn failed(message: &str, exit_code: u8, is_json: bool) -> ExitCode {
    if is_json {
        let report = serde_json::json!({ "error": message, "exit_code": exit_code });
        eprintln!("{report}");
    } else {
        eprintln!("error: {message}")
    }
    exit_code.into()
}
