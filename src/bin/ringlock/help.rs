//! The top-level help, which lists the commands by task. clap cannot group subcommands.

use std::fmt::Write;

use clap::Command;
use console::Term;

use crate::table::wrap;

/// Every visible command, the everyday ones first.
const GROUPS: [(&str, &[&str]); 5] = [
    (
        "Everyday commands",
        &["exec", "elect", "locks", "status", "doctor", "init"],
    ),
    (
        "Inspecting a cluster",
        &["top", "serve-status", "route", "ring"],
    ),
    (
        "Changing a cluster",
        &["plan", "apply", "drain", "seal", "resume", "abort"],
    ),
    ("Recovery", &["readmit", "release", "raise-fences", "force"]),
    ("Tools", &["bench", "completions", "man"]),
];

const EXAMPLE: &str = "ringlock exec --nodes redis://127.0.0.1:6379 backup -- echo locked";

/// The column at which descriptions start.
const INDENT: usize = 16;

/// The width of help that is not shown on a terminal, as in clap.
const DEFAULT_WIDTH: usize = 100;

/// Replaces the flat list of commands in the help of `program`, and adds an example.
pub(crate) fn with_groups(program: Command) -> Command {
    let width = Term::stdout()
        .size_checked()
        .map_or(DEFAULT_WIDTH, |(_, columns)| columns.into());
    let example = wrap(EXAMPLE, width.saturating_sub(6)).join(" \\\n    ");
    let mut text = format!("{{about}}\n\n{{usage-heading}} {{usage}}\n\nExample:\n  {example}\n");
    for (heading, names) in GROUPS {
        let _ = writeln!(text, "\n{heading}:");
        for command in names
            .iter()
            .filter_map(|name| program.find_subcommand(name))
        {
            let about = command.get_about().cloned().unwrap_or_default().to_string();
            let mut label = format!("  {}", command.get_name());
            for line in wrap(&about, width.saturating_sub(INDENT)) {
                let _ = writeln!(text, "{label:INDENT$}{line}");
                label.clear();
            }
        }
    }
    program.help_template(text + "\nOptions:\n{options}{after-help}")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn every_visible_command_is_in_one_group() {
        let program = crate::Cli::command();
        let visible = program
            .get_subcommands()
            .filter(|command| !command.is_hide_set());
        let mut visible: Vec<&str> = visible.map(Command::get_name).collect();
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }
}
