//! The `ringlock` CLI.

mod change_run;
mod checklist;
mod cluster;
mod commands;
mod config_source;
mod connection;
mod followed_keys;
mod help;
mod init_policy;
mod interrupts;
mod key_state;
mod key_text;
mod lease_row;
mod locks_view;
mod node_text;
mod notices;
mod output;
mod overview;
mod progress;
mod table;
mod version;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use commands::{
    abort, apply, bench, completions, doctor, drain, elect, exec, force, init, locks, man, plan,
    raise_fences, readmit, release, resume, ring, route, seal, serve_status, status, top,
};
use config_source::{ConfigSource, SourceOptions};
use console::Term;
use output::{Exit, Failure, Format, FormatOptions, Output, exit_codes};
use ringlock_proto::redact::redact;
use table::fold;

/// Distributed locks over many Redis nodes.
#[derive(Debug, Parser)]
#[command(version, long_version = version::LONG_VERSION.as_str(), after_help = fold(&exit_codes(), &Term::stdout()))]
struct Cli {
    #[command(flatten)]
    source: SourceOptions,

    #[command(flatten)]
    format: FormatOptions,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Init(init::Options),
    Plan(Box<plan::Options>),
    Apply(apply::Options),
    Resume(resume::Options),
    Abort(abort::Options),
    Seal(seal::Options),
    Drain(drain::Options),
    Force(force::Options),
    Readmit(readmit::Options),
    RaiseFences(raise_fences::Options),
    Route(route::Options),
    Ring(ring::Options),
    Locks(locks::Options),
    Release(release::Options),
    #[command(after_help = fold(exec::EXIT_CODES, &Term::stdout()))]
    Exec(Box<exec::Options>),
    Elect(Box<elect::Options>),
    Status(status::Options),
    Top(top::Options),
    ServeStatus(serve_status::Options),
    Doctor(doctor::Options),
    Bench(bench::Options),
    Completions(completions::Options),
    Man(man::Options),
    /// Internal helper for exec: replaces itself with the command.
    #[command(name = exec::supervisor::COMMAND, hide = true)]
    ExecProgram(exec::supervisor::CommandOptions),
}

fn main() -> ExitCode {
    if std::env::args_os().eq([exec::supervisor::SUPERVISOR]) {
        return exec::supervisor::run().unwrap_or(ExitCode::FAILURE);
    }
    let matches = help::with_groups(Cli::command()).try_get_matches();
    let mut cli = match matches.and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        Err(error) => return report_usage_error(&error),
    };
    if let Command::Plan(options) = &mut cli.command
        && let Err(failure) = options.read_further(&mut cli.source, &mut cli.format)
    {
        let format = intended_format();
        return Output { format }.fail(&failure);
    }
    let format = cli.format.format();
    let output = Output { format };
    if output.is_structured() {
        notices::suppress();
    }
    let done = match cli.command {
        Command::Bench(options) => bench::run::<Cli>(&options, cli.source, output),
        Command::Completions(options) => completions::run::<Cli>(options, output),
        Command::Man(options) => man::run::<Cli>(&options, output),
        Command::ExecProgram(options) => {
            exec::supervisor::become_command(&options).map_err(Failure::from)
        }
        command => run(command, &cli.source, output).map_err(|failure| Failure {
            next: failure.next.map(|it| cli.source.qualify_with_file(&it)),
            ..failure
        }),
    };
    done.unwrap_or_else(|failure| output.fail(&failure))
}

fn run(command: Command, source: &SourceOptions, output: Output) -> Result<ExitCode, Failure> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build()?;
    runtime.block_on(async {
        if let Command::Doctor(options) = command {
            return doctor::run(&options, source, output).await;
        }
        if let Command::Init(options) = &command
            && let Some(proposed) = options.propose(source, output).await
        {
            return proposed;
        }
        let source = ConfigSource::choose(source)?;
        // Locking needs only seed nodes, and must not wait for all of them.
        let command = match command {
            Command::Elect(options) => Command::Exec(Box::new((*options).into())),
            command => command,
        };
        if let Command::Exec(options) = command {
            return exec::run(&options, &source, output).await;
        }
        let is_offline = match &command {
            Command::Route(options) => options.offline,
            Command::Ring(options) => options.offline,
            _ => false,
        };
        let given = source.checked()?;
        let config = if is_offline {
            given.clone()
        } else {
            source.complete(given.clone()).await?
        };
        match command {
            Command::Init(options) => init::run(&options, given, config, &source, output).await,
            Command::Plan(options) => plan::run(&options, config, &source, output).await,
            Command::Apply(options) => apply::run(&options, config, output).await,
            Command::Resume(options) => resume::run(&options, config, output).await,
            Command::Abort(options) => abort::run(&options, config, output).await,
            Command::Seal(options) => seal::run(&options, config, &source, output).await,
            Command::Drain(options) => drain::run(&options, config, &source, output).await,
            Command::Force(options) => force::run(&options, config, &source, output).await,
            Command::Readmit(options) => readmit::run(&options, config, &source, output).await,
            Command::RaiseFences(options) => raise_fences::run(&options, config, output).await,
            Command::Route(options) => route::run(&options, config, output).await,
            Command::Ring(options) => ring::run(&options, &config, output).await,
            Command::Locks(options) => locks::run(&options, &config, &source, output).await,
            Command::Release(options) => release::run(&options, &config, output).await,
            Command::Status(options) => status::run(&options, &config, &source, output).await,
            Command::Top(options) => top::run(options, config, &source, output).await,
            Command::ServeStatus(options) => {
                serve_status::run(options, config, &source, output).await
            }
            Command::Doctor(_)
            | Command::Exec(_)
            | Command::Elect(_)
            | Command::Bench(_)
            | Command::Completions(_)
            | Command::Man(_)
            | Command::ExecProgram(_) => Ok(ExitCode::SUCCESS),
        }
    })
}

/// Reports what is wrong with the command line, or prints the requested help.
fn report_usage_error(error: &clap::Error) -> ExitCode {
    let format = intended_format();
    let text = error.to_string();
    // clap's own output has colors, but repeats an argument with its password.
    if error.use_stderr() && (format != Format::Table || redact(&text) != text) {
        let message = text.trim().trim_start_matches("error: ");
        return Output { format }.fail(&Failure::new(Exit::Usage, message));
    }
    // There is nowhere left to report this failure.
    let _ = error.print();
    if error.use_stderr() {
        Exit::Usage.into()
    } else {
        ExitCode::SUCCESS
    }
}

/// Guesses the requested output format from a command line that failed to parse.
fn intended_format() -> Format {
    let own = std::env::args_os().take_while(|argument| argument != "--");
    let own = own.fold(String::new(), |all, one| all + &one.to_string_lossy() + " ");
    let asks_for = |form: &str| {
        let mut flags = ["-o", "-o ", "-o=", "--output ", "--output="].into_iter();
        flags.any(|flag| own.contains(&format!(" {flag}{form} ")))
    };
    match () {
        () if own.contains(" --json ") || asks_for("json") => Format::Json,
        () if asks_for("yaml") => Format::Yaml,
        () => Format::Table,
    }
}
