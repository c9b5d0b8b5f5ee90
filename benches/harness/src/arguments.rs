//! Command-line options and exit codes of the standalone benchmarks.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{Arg, ArgAction, Command};

/// A numeric option: its name, its help text, its default under `cargo bench`, and its default
/// under `cargo test --benches`.
pub type Number = (&'static str, &'static str, f64, f64);

/// Parses the command line and returns the value of each option, in order. Prints the help for
/// `--help`, and exits with status 2 on an unknown option or an invalid value.
pub fn parse<const N: usize>(options: [Number; N]) -> [f64; N] {
    try_parse(options, std::env::args_os()).unwrap_or_else(|error| error.exit())
}

fn try_parse<const N: usize>(
    options: [Number; N],
    command_line: impl IntoIterator<Item = impl Into<OsString> + Clone>,
) -> Result<[f64; N], clap::Error> {
    let numbers = options.map(|(name, help, default, _)| {
        Arg::new(name)
            .long(name)
            .value_name("N")
            .value_parser(non_negative)
            .help(format!("{help} [default: {default}]"))
    });
    let bench = Arg::new("bench").long("bench").action(ArgAction::SetTrue);
    let command = Command::new("benchmark")
        .args(numbers)
        .arg(bench.hide(true));
    let matches = command.try_get_matches_from(command_line)?;
    Ok(options.map(|(name, _, measured, quick)| {
        let default = if matches.get_flag("bench") {
            measured
        } else {
            quick
        };
        matches.get_one(name).copied().unwrap_or(default)
    }))
}

fn non_negative(text: &str) -> Result<f64, &'static str> {
    let number = text.parse().ok();
    let number = number.filter(|number| (0.0..f64::INFINITY).contains(number));
    number.ok_or("must be a number, 0 or more")
}

/// Returns true under `cargo bench`, which passes `--bench`. Under `cargo test --benches`,
/// benchmarks run only briefly.
pub fn is_measurement() -> bool {
    std::env::args().any(|argument| argument == "--bench")
}

/// Returns the exit code of a benchmark whose results have bounds.
pub fn verdict(is_good: bool) -> ExitCode {
    if is_good {
        ExitCode::SUCCESS
    } else {
        println!(
            "FAILED: a result is outside the bounds stated at the top of this benchmark's source"
        );
        ExitCode::FAILURE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> Result<[f64; 2], clap::Error> {
        let options = [("leases", "", 100.0, 5.0), ("ttl", "", 10.0, 1.0)];
        try_parse(options, line.split(' '))
    }

    #[test]
    fn given_values_override_the_defaults_of_either_mode() {
        assert_eq!(parse_line("held --ttl 0.5 --bench").unwrap(), [100.0, 0.5]);
        assert_eq!(parse_line("held --leases=7").unwrap(), [7.0, 1.0]);
    }

    #[test]
    fn a_misspelled_option_is_rejected_with_a_suggestion() {
        let error = parse_line("held --laeses 7").unwrap_err();
        assert_eq!(error.exit_code(), 2);
        assert!(error.to_string().contains("'--leases'"), "{error}");
    }

    #[test]
    fn invalid_values_are_rejected() {
        for rest in [
            "--ttl",
            "--ttl 5s",
            "--ttl=-1",
            "--ttl NaN",
            "--ttl inf",
            "ttl 5",
        ] {
            assert!(parse_line(&format!("held {rest}")).is_err(), "{rest}");
        }
    }
}
