//! Runs command lines through `sh -c`, as an operator does.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::NamedTempFile;

use crate::deployment::cli::program;
use crate::recovery::journal::Journal;
use crate::recovery::scenario::Interruption;

/// How long a command may take if it has no protocol wait, such as `status`, or got a signal.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A shell in which `ringlock` is the CLI under test, and `RINGLOCK_CONFIG` is set.
pub(super) struct Shell {
    directory: PathBuf,
    config: PathBuf,
    journal: Journal,
}

impl Shell {
    pub(super) fn new(directory: &Path, config: PathBuf, journal: &Journal) -> Self {
        let program = program().canonicalize().expect("the CLI exists");
        std::os::unix::fs::symlink(program, directory.join("ringlock")).expect("a link");
        Self {
            directory: directory.into(),
            config,
            journal: journal.clone(),
        }
    }

    /// Starts a command whose start, signals, exit status and output are logged.
    pub(super) fn start(&self, line: &str) -> Running {
        self.journal.record(format_args!("$ {line}"));
        let mut running = self.start_unlogged(line);
        running.journal = Some(self.journal.clone());
        running
    }

    pub(super) fn start_unlogged(&self, line: &str) -> Running {
        let new_file = || NamedTempFile::new_in(&self.directory).expect("a file");
        let handle = |file: &NamedTempFile| -> File { file.reopen().expect("a handle") };
        let (stdout, stderr) = (new_file(), new_file());
        let path = std::env::var("PATH").expect("PATH is set");
        let child = Command::new("sh")
            .args(["-c", line])
            .current_dir(&self.directory)
            .env("PATH", format!("{}:{path}", self.directory.display()))
            .env("RINGLOCK_CONFIG", &self.config)
            .env_remove("RINGLOCK_NODES")
            .env_remove("RINGLOCK_INIT")
            .stdin(Stdio::null())
            .stdout(handle(&stdout))
            .stderr(handle(&stderr))
            // A signal must reach the CLI also if the shell forks it.
            .process_group(0)
            .spawn();
        Running {
            line: line.into(),
            child: child.expect("a shell"),
            stdout,
            stderr,
            journal: None,
        }
    }
}

/// A command that was started. It is killed on drop.
pub(super) struct Running {
    pub(super) line: String,
    child: Child,
    stdout: NamedTempFile,
    stderr: NamedTempFile,
    /// Present until the end of the command is logged.
    journal: Option<Journal>,
}

impl Running {
    /// Returns the exit status, or `None` if the command still runs after `timeout`.
    pub(super) fn wait(&mut self, timeout: Duration) -> Option<ExitStatus> {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(status) = self.child.try_wait().expect("an exit status") {
                if let Some(journal) = self.journal.take() {
                    journal.record(format_args!("`{}`: {status}\n{}", self.line, self.output()));
                }
                return Some(status);
            }
            if Instant::now() >= deadline {
                return None;
            }
            std::thread::sleep(EXIT_POLL_INTERVAL);
        }
    }

    /// Waits for a command that must end promptly.
    pub(super) fn finish(&mut self) -> Result<ExitStatus, String> {
        let status = self.wait(COMMAND_TIMEOUT);
        status.ok_or_else(|| format!("`{}` hangs for {COMMAND_TIMEOUT:?}", self.line))
    }

    /// Interrupts the command. Returns its exit status if it ended before the signal was due.
    pub(super) fn interrupt(&mut self, how: Interruption) -> Result<Option<ExitStatus>, String> {
        let status = self.wait(how.delay);
        if status.is_none() {
            self.signal(how.signal);
            self.finish()?;
        }
        Ok(status)
    }

    pub(super) fn stdout(&self) -> String {
        fs::read_to_string(&self.stdout).expect("text")
    }

    /// Returns the standard error, followed by the standard output.
    pub(super) fn output(&self) -> String {
        fs::read_to_string(&self.stderr).expect("text") + &self.stdout()
    }

    /// The child must not have been reaped: its id could belong to another process by now.
    fn signal(&self, signal: Signal) {
        if let Some(journal) = &self.journal {
            journal.record(format_args!("{signal:?} to `{}`", self.line));
        }
        // An error means that the command has just ended.
        let _ = kill_process_group(Pid::from_child(&self.child), signal);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.wait(Duration::ZERO).is_none() {
            self.signal(Signal::KILL);
            self.wait(COMMAND_TIMEOUT);
        }
    }
}
