//! Output formats, error reports and exit codes.

use std::fmt::{self, Write as _};
use std::io::{self, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use console::{Term, style};
use ringlock::{Cause, ConfigError, Error};
use ringlock_proto::escape::for_display;
use ringlock_proto::redact::redact;
use serde::Serialize;

use crate::table::fold;

/// The advice to reset a server. A flush or a restart could delete other data.
pub(crate) const DELETE_STATE: &str =
    "delete ringlock's state there (see \"Emptying a server\" in the guide's Operations page)";

/// The exit status of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Exit {
    Success = 0,
    CheckFailed = 1,
    Usage = 2,
    Failed = 3,
    Degraded = 4,
    Outdated = 5,
    NotLocked = 6,
    LockLost = 7,
    Incomplete = 8,
    NotExecutable = 126,
    NotFound = 127,
    Interrupted = 130,
    Terminated = 143,
}

/// Every exit code and what it means.
pub(crate) const EXITS: [(Exit, &str); 13] = [
    (Exit::Success, "success"),
    (
        Exit::CheckFailed,
        "bench: holders overlapped, a fence decreased, or a release was late",
    ),
    (
        Exit::Usage,
        "invalid command line, configuration or key; force, raise-fences: refused, nothing was done",
    ),
    (
        Exit::Failed,
        "ringlock failed: a node cannot be reached, a file cannot be written; seal: the server must not stop",
    ),
    (
        Exit::Degraded,
        "status, doctor: a problem was found; status: a change is in progress; readmit: nodes are unavailable; locks: some nodes were skipped",
    ),
    (
        Exit::Outdated,
        "apply, drain, resume, abort, force: another change was committed first, or this one was aborted; make a new plan",
    ),
    (
        Exit::NotLocked,
        "exec: other clients held the key for the whole wait; the command was not run",
    ),
    (
        Exit::LockLost,
        "exec: the lock was lost while the command ran",
    ),
    (
        Exit::Incomplete,
        "locks: the list is incomplete; the output says why",
    ),
    (
        Exit::NotExecutable,
        "exec: the command is not executable; it was not run; bench: ringlock-bench is not executable",
    ),
    (
        Exit::NotFound,
        "exec: the command does not exist; it was not run; bench: ringlock-bench is not installed",
    ),
    (
        Exit::Interrupted,
        "interrupted by SIGINT; completed steps of init, apply, drain, resume, abort, force, readmit or raise-fences remain in effect",
    ),
    (
        Exit::Terminated,
        "terminated by SIGTERM; otherwise like 130",
    ),
];

/// The exit codes, as `--help` lists them.
pub(crate) fn exit_codes() -> String {
    let mut text = String::from("Exit codes:");
    for (exit, meaning) in EXITS {
        let _ = write!(text, "\n  {}  {meaning}", exit as u8);
    }
    text + "\n\nexec otherwise ends as its command did; see `ringlock exec --help`."
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// A command's error.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    pub(crate) message: String,
    /// What to do next, if the message does not include it.
    pub(crate) next: Option<String>,
    /// An exit code that replaces the usual one.
    pub(crate) code: Option<u8>,
}

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self {
            exit,
            message: message.into(),
            next: None,
            code: None,
        }
    }

    /// Overrides the exit code.
    pub(crate) fn code(self, code: u8) -> Self {
        Self {
            code: Some(code),
            ..self
        }
    }

    pub(crate) fn next(self, next: impl Into<String>) -> Self {
        Self {
            next: Some(next.into()),
            ..self
        }
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        let failure = Self::new(Exit::Usage, format!("{error:#}"));
        match error {
            ConfigError::Conflict {
                problem, remedy, ..
            } => Self::new(Exit::Usage, problem).next(remedy),
            ConfigError::File { error, .. } if error.kind() != io::ErrorKind::InvalidData => {
                failure.next("specify the file with --config, or in RINGLOCK_CONFIG")
            }
            _ => failure.next("correct the configuration; the guide shows every setting"),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match &error {
            error if is_misuse(error) => Exit::Usage,
            Error::Config(error) => return error.clone().into(),
            Error::LessSafe {
                differences,
                remedy,
                ..
            } => {
                let message = format!("the cluster is less safe than configured: {differences}");
                return Self::new(Exit::Failed, message).next(remedy);
            }
            error if error.is_contention() => Exit::NotLocked,
            _ => Exit::Failed,
        };
        let failure = Self::new(exit, format!("{error:#}"));
        match &error {
            error if is_misuse(error) => failure,
            error if lacks_permits(error) => failure
                .next("wait longer with --wait, or see who holds the permits with `ringlock locks --key KEY`"),
            error if error.is_contention() => failure
                .next("wait longer with --wait, or see who holds it with `ringlock locks --key KEY`"),
            Error::ConflictingViews { .. } | Error::TwoClusters { .. } => failure.next(
                "compare the views with `ringlock status` before you change any server",
            ),
            error if lacks_data(error) => failure.next(
                "the node needs no repair: repeat the command with a --wait that outlasts its quarantine",
            ),
            _ => failure.next("check each node with `ringlock doctor`"),
        }
    }
}

/// Returns true if the request itself was invalid. Such errors already include advice.
fn is_misuse(error: &Error) -> bool {
    matches!(
        error,
        Error::Key(_) | Error::Ttl(_) | Error::NoPermits { .. } | Error::Weight { .. }
    )
}

/// Whether too few permits were free.
fn lacks_permits(error: &Error) -> bool {
    match error {
        Error::TimedOut { last, .. } => lacks_permits(last),
        _ => matches!(error, Error::Exhausted { .. }),
    }
}

/// Whether a node that waits for its readmission blocks the call.
fn lacks_data(error: &Error) -> bool {
    let causes = match error {
        Error::NoQuorum { causes, .. } | Error::Unconfirmed { causes, .. } => causes,
        Error::TimedOut { last, .. } => return lacks_data(last),
        _ => return false,
    };
    let mut causes = causes.iter().map(|cause| &cause.cause);
    causes.any(|cause| {
        matches!(
            cause,
            Cause::NoView | Cause::Sealed | Cause::Quarantined { .. }
        )
    })
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::new(Exit::Failed, format!("{error:#}"))
    }
}

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text, fitted to the terminal width.
    #[default]
    Table,
    /// One JSON document; errors are JSON too.
    Json,
    /// Like json, but in YAML.
    Yaml,
    /// Only the names of the listed nodes or keys, one per line.
    Name,
    /// Like name, but NUL-terminated, for `xargs -0`: keys may contain newlines.
    Name0,
}

/// Options that select the output format.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct FormatOptions {
    /// The output format.
    #[arg(short = 'o', long = "output", global = true, value_name = "FORMAT")]
    format: Option<Format>,

    /// The same as --output json.
    #[arg(long, global = true)]
    json: bool,
}

impl FormatOptions {
    /// Merges in options that appear later on the command line.
    pub(crate) fn add(&mut self, later: Self) {
        self.format = later.format.or(self.format);
        self.json |= later.json;
    }

    /// Returns true if no output format was specified.
    pub(crate) fn is_unspecified(self) -> bool {
        self.format.is_none() && !self.json
    }

    pub(crate) fn format(self) -> Format {
        let json = self.json.then_some(Format::Json);
        json.or(self.format).unwrap_or_default()
    }
}

/// Prints results in the selected format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    pub(crate) format: Format,
}

#[derive(Serialize)]
struct ErrorReport<'a> {
    error: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<&'a str>,
    exit_code: u8,
}

/// Returns the failure for a result that cannot be written in the requested format.
fn write_failure(error: impl fmt::Display) -> Failure {
    Failure::new(Exit::Failed, format!("{error:#}"))
}

impl Output {
    /// Returns true if the output is JSON or YAML, with no human-readable text.
    pub(crate) fn is_structured(self) -> bool {
        matches!(self.format, Format::Json | Format::Yaml)
    }

    /// Reports a result: as one document, or as the text that `human` returns.
    pub(crate) fn report<T: Serialize>(
        self,
        result: &T,
        human: impl FnOnce(&T) -> String,
    ) -> Result<(), Failure> {
        let text = match self.format {
            Format::Json => serde_json::to_string_pretty(result).map_err(write_failure)?,
            Format::Yaml => yaml_serde::to_string(result).map_err(write_failure)?,
            Format::Table | Format::Name | Format::Name0 => fold(&human(result), &Term::stdout()),
        };
        self.print_text(&text)
    }

    /// Serializes one document of a stream: a line of JSON, or YAML after a `---` marker.
    pub(crate) fn document<T: Serialize>(self, result: &T) -> Result<String, Failure> {
        match self.format {
            Format::Yaml => {
                let text = yaml_serde::to_string(result).map_err(write_failure)?;
                Ok(format!("---\n{}", text.trim_end()))
            }
            _ => serde_json::to_string(result).map_err(write_failure),
        }
    }

    /// Returns true if only names are printed.
    pub(crate) fn is_names(self) -> bool {
        matches!(self.format, Format::Name | Format::Name0)
    }

    /// Reports a result that lists things, or only their names.
    pub(crate) fn list<T: Serialize>(
        self,
        result: &T,
        names: impl FnOnce(&T) -> Vec<&[u8]>,
        human: impl FnOnce(&T) -> String,
    ) -> Result<(), Failure> {
        if !self.is_names() {
            return self.report(result, human);
        }
        let is_for_people = Term::stdout().is_term();
        let names = names(result);
        if self.format == Format::Name && names.iter().any(|name| name.contains(&b'\n')) {
            self.note("a name contains a line break: use -o name0 for NUL-terminated names");
        }
        let mut lines = Vec::new();
        for name in names {
            match (self.format, is_for_people) {
                (Format::Name0, _) => lines.extend([name, b"\0"].concat()),
                (_, true) => lines.extend((printable(name) + "\n").into_bytes()),
                (_, false) => lines.extend([name, b"\n"].concat()),
            }
        }
        self.print_bytes(&lines)
    }

    /// Prints preformatted text.
    pub(crate) fn print_text(self, text: &str) -> Result<(), Failure> {
        self.print_bytes(format!("{}\n", text.trim_end()).as_bytes())
    }

    fn print_bytes(self, bytes: &[u8]) -> Result<(), Failure> {
        let mut stdout = io::stdout().lock();
        match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
            // The reader closed the pipe: it has read enough.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            reported => Ok(reported?),
        }
    }

    /// Prints a human-readable note on stderr.
    pub(crate) fn note(self, text: &str) {
        if !self.is_structured() {
            eprint_line(&fold(&redact(text), &Term::stderr()));
        }
    }

    pub(crate) fn notes(self, notes: impl IntoIterator<Item = String>) {
        notes.into_iter().for_each(|it| self.note(&it));
    }

    /// Reports a lasting problem of a command that keeps running, on stderr and in every format.
    pub(crate) fn warn(self, text: &str) {
        let report = serde_json::json!({ "warning": redact(text) });
        let document = match self.format {
            Format::Json => report.to_string(),
            // The separator keeps later reports apart.
            Format::Yaml => yaml_serde::to_string(&report).unwrap_or_default() + "---",
            Format::Table | Format::Name | Format::Name0 => {
                return self.note(&format!("ringlock: warning: {text}"));
            }
        };
        eprint_line(&document);
    }

    /// Reports a failure on stderr.
    pub(crate) fn fail(self, failure: &Failure) -> ExitCode {
        let Failure {
            exit,
            message,
            next,
            code,
        } = failure;
        let exit_code = code.unwrap_or(*exit as u8);
        // An error may repeat any argument, and often ends up in mail or a CI log.
        let (message, next) = (&redact(message), next.as_deref().map(redact));
        let reported = ErrorReport {
            error: message,
            next: next.as_deref(),
            exit_code,
        };
        let document = match self.format {
            Format::Json => serde_json::to_string(&reported).ok(),
            Format::Yaml => yaml_serde::to_string(&reported).ok(),
            Format::Table | Format::Name | Format::Name0 => None,
        };
        let text = document.unwrap_or_else(|| {
            let error = style("error:").red().bold().for_stderr();
            let head = style("next:").bold().for_stderr();
            let next = next.iter().map(|next| format!("\n  {head} {next}"));
            let text = format!("{error} {message}{}", next.collect::<String>());
            fold(&text, &Term::stderr())
        });
        eprint_line(&text);
        exit_code.into()
    }
}

fn eprint_line(text: &str) {
    // There is nowhere left to report this failure.
    let _ = writeln!(io::stderr(), "{}", text.trim_end());
}

/// Converts bytes of any length to text [for display](for_display).
pub(crate) fn printable(bytes: &[u8]) -> String {
    for_display(bytes, usize::MAX)
}

/// Formats a duration with millisecond precision.
pub(crate) fn span(span: Duration) -> String {
    format!("{:?}", Duration::from_millis(millis(span)))
}

/// Formats the rest of a wait, rounded up to whole seconds.
pub(crate) fn countdown(left: Duration) -> String {
    span(Duration::from_secs(millis(left).div_ceil(1000)))
}

/// Converts a duration to whole milliseconds.
pub(crate) fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// The value, or a dash if there is none.
pub(crate) fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".into(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_names_every_code_once() {
        let help = exit_codes();
        for (index, (exit, meaning)) in EXITS.into_iter().enumerate() {
            let code = exit as usize;
            assert!(code == index || code > 125, "{exit:?}");
            assert!(help.contains(&format!("\n  {code}  {meaning}")), "{help}");
        }
    }

    #[test]
    fn no_key_can_drive_a_terminal() {
        assert_eq!(printable(b"a\x1b[2J\n\xff"), "a\\u{1b}[2J\\n\\xff");
        for hidden in [
            '\u{202e}', '\u{200b}', '\u{feff}', '\u{2028}', '\u{2066}', '\u{9b}',
        ] {
            let key = format!("a{hidden}b");
            let shown = format!("a\\u{{{:x}}}b", u32::from(hidden));
            assert_eq!(printable(key.as_bytes()), shown);
        }
        assert_eq!(printable(br#"it's "a\b""#), r#"it's "a\b""#);
        assert_eq!(printable("schl\u{fc}ssel".as_bytes()), "schl\u{fc}ssel");
    }
}
