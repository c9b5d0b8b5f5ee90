//! `ringlock completions`: prints a shell completion script.

use std::process::ExitCode;

use clap::{Args, Command, CommandFactory};
use clap_complete::{Shell, generate};

use crate::output::{Failure, Output};

const FILES: &str = "Install the script as:
  bash  ~/.local/share/bash-completion/completions/ringlock
  fish  ~/.config/fish/completions/ringlock.fish
  zsh   _ringlock, in a directory in $fpath";

/// Print a shell completion script.
#[derive(Args, Clone, Copy, Debug)]
#[command(after_help = FILES)]
pub(crate) struct Options {
    /// The shell.
    shell: Shell,
}

pub(crate) fn run<C: CommandFactory>(
    options: Options,
    output: Output,
) -> Result<ExitCode, Failure> {
    let mut script = Vec::new();
    generate(
        options.shell,
        &mut visible(C::command()),
        "ringlock",
        &mut script,
    );
    output.print_text(&String::from_utf8_lossy(&script))?;
    Ok(ExitCode::SUCCESS)
}

/// Removes the hidden subcommands, which the generator would otherwise offer.
fn visible(command: Command) -> Command {
    let subcommands = command.get_subcommands();
    let subcommands = subcommands.filter(|subcommand| !subcommand.is_hide_set());
    Command::new("ringlock")
        .version(env!("CARGO_PKG_VERSION"))
        .args(command.get_arguments())
        .subcommands(subcommands)
}
