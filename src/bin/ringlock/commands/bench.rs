//! `ringlock bench`: executes the separate program `ringlock-bench`, the way `cargo` and `git` run
//! external subcommands. This keeps the benchmark's dependencies out of the CLI.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use clap::{Args, CommandFactory};

use crate::config_source::SourceOptions;
use crate::output::{Exit, Failure, Format, Output};

const PROGRAM: &str = "ringlock-bench";

/// Benchmark sharded and quorum mode, on temporary servers or on your own.
///
/// This runs the program `ringlock-bench`, which must be next to this one or in
/// PATH. In a checkout of ringlock, `cargo install --path
/// benches/harness` installs it, and `cargo run -p ringlock-bench --release --
/// ARGS` runs it directly.
#[derive(Args, Clone, Debug)]
#[command(disable_help_flag = true)]
pub(crate) struct Options {
    /// The arguments of `ringlock-bench`, which `--help` lists if it is
    /// installed.
    #[arg(
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "ARGS"
    )]
    arguments: Vec<OsString>,
}

/// Replaces this process, and returns only on failure. The global options `--config` and
/// `--nodes` are passed on.
pub(crate) fn run<C: CommandFactory>(
    options: &Options,
    source: SourceOptions,
    output: Output,
) -> Result<ExitCode, Failure> {
    let mut arguments = options.arguments.clone();
    if let Some(file) = source.config {
        arguments.extend(["--config".into(), file.into()]);
    }
    if let Some(nodes) = source.urls {
        arguments.extend(["--nodes".into(), nodes.into()]);
    }
    let has = |name: &str| arguments.iter().any(|argument| argument == name);
    let asks_for_help = has("--help") || has("-h");
    let output = match (output.format == Format::Json, has("--json")) {
        (_, true) => Output {
            format: Format::Json,
        },
        // The CLI consumed `--json` as its own option, so pass it on.
        (true, false) => {
            arguments.push("--json".into());
            output
        }
        (false, false) => output,
    };
    let failure = match become_program(&arguments) {
        Ok(never) => match never {},
        Err(failure) => failure,
    };
    if failure.exit == Exit::NotFound && asks_for_help {
        own_help::<C>(output)
    } else {
        Ok(output.fail(&failure))
    }
}

/// Looks for `ringlock-bench` next to this program, then in PATH.
fn installed() -> Option<PathBuf> {
    let own = std::env::current_exe().map(|own| own.with_file_name(PROGRAM));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let in_path = std::env::split_paths(&path).map(|folder| folder.join(PROGRAM));
    own.into_iter()
        .chain(in_path)
        .find(|program| program.is_file())
}

fn become_program(arguments: &[OsString]) -> Result<!, Failure> {
    let Some(program) = installed() else {
        let message = format!("{PROGRAM} is neither next to this program nor in PATH");
        return Err(Failure::new(Exit::NotFound, message).next(format!(
            "in a checkout of ringlock, install it with `cargo install --path benches/harness`, or run it with `cargo run -p {PROGRAM} --release -- …`"
        )));
    };
    let error = Command::new(program).args(arguments).exec();
    Err(match error.kind() {
        ErrorKind::PermissionDenied => Failure::new(
            Exit::NotExecutable,
            format!("{PROGRAM} is not executable: {error}"),
        ),
        _ => Failure::new(Exit::Failed, format!("{PROGRAM}: {error}")),
    })
}

/// Prints this subcommand's help when `ringlock-bench` is not installed.
fn own_help<C: CommandFactory>(output: Output) -> Result<ExitCode, Failure> {
    let mut command = C::command();
    command.build();
    if let Some(bench) = command.find_subcommand_mut("bench") {
        output.print_text(&bench.render_long_help().to_string())?;
    }
    Ok(ExitCode::SUCCESS)
}
