//! One `ringlock exec`: its process, the command that it runs, and its records.
//!
//! The command appends heartbeats to a file. They show when it ran, and with which fence.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::Child;
use std::time::Duration;

use crate::deployment::cli::Cli;
use crate::deployment::schedule::Request;
use crate::history::{Action, CallId, Refusal, Setup, Time};
use crate::log::{Log, now};
use crate::settings::MAX_TTL;

/// The variable that tells the command its heartbeat file and how long to run.
const JOB: &str = "TORTURE_JOB";

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(20);

/// The last heartbeats that do not count if the lock was lost: the signal that ends the command
/// is late on a busy machine. A count, unlike a duration, also allows for a stall of the command.
const UNCERTAIN_HEARTBEATS: usize = 25;

/// The exit code of `exec` if other clients held the key.
const CONTENDED: i32 = 6;

/// A running job. It is killed on drop.
pub(super) struct Job {
    call_id: CallId,
    child: Child,
    heartbeats: PathBuf,
    stderr: PathBuf,
}

impl Job {
    pub(super) fn launch(
        cli: &Cli,
        log: &Log,
        call_id: CallId,
        setup: &Setup,
        request: &Request,
    ) -> Self {
        let (heartbeats, stderr) = (cli.scratch_file("beats"), cli.scratch_file("err"));
        let mut command = cli.command(setup);
        command.args(["exec", &request.key, "--signal", "KILL"]);
        command.args(["--wait", &format!("{}ms", request.wait.as_millis())]);
        if matches!(setup, Setup::Urls(_)) {
            // The default TTL exceeds this cluster's `max_ttl`.
            command.args(["--ttl", &format!("{}ms", MAX_TTL.as_millis())]);
        }
        command
            .arg("--")
            .arg(std::env::current_exe().expect("this program"));
        command.args(["the_job", "--exact"]);
        let job = serde_json::to_string(&(&heartbeats, request.hold)).expect("plain data");
        command
            .env(JOB, job)
            .stderr(File::create(&stderr).expect("a file"));
        log.write(Action::Requested {
            call_id,
            key: request.key.clone(),
            ttl: MAX_TTL.as_nanos() as Time,
            wait: request.wait.as_nanos() as Time,
        });
        let setup = setup.clone();
        log.write(Action::Launched { call_id, setup });
        Self {
            call_id,
            child: command
                .spawn()
                .expect("the CLI, built with the feature `cli`"),
            heartbeats,
            stderr,
        }
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Whether the command has started.
    pub(super) fn is_granted(&self) -> bool {
        self.heartbeats.exists()
    }

    pub(super) fn is_running(&mut self) -> bool {
        self.child.try_wait().expect("its status").is_none()
    }

    /// Kills the job if it still runs, and records its outcome.
    pub(super) fn finish(mut self, log: &Log) {
        let call_id = self.call_id;
        self.child.kill().expect("a child");
        let code = self.child.wait().expect("its status").code();
        let heartbeats = std::fs::read_to_string(&self.heartbeats).unwrap_or_default();
        let (view, replicas) = (String::new(), Vec::new());
        match (held(&heartbeats, code == Some(0)), code) {
            (Some((fence, from, until)), _) => {
                log.write_at(
                    from,
                    Action::Granted {
                        call_id,
                        decided_after: from,
                        fence,
                        until,
                        view,
                        replicas,
                    },
                );
                log.write_at(until, Action::Ended { call_id });
            }
            (None, None) => log.write(Action::Abandoned { call_id }),
            (None, Some(code)) => {
                let stderr = std::fs::read_to_string(&self.stderr).expect("its output");
                let refusal = match code {
                    CONTENDED => Refusal::Contended,
                    _ => Refusal::Other,
                };
                let error = format!("exit code {code}: {stderr}");
                log.write(Action::Refused {
                    call_id,
                    refusal,
                    view,
                    replicas,
                    error,
                });
            }
        }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the fence, and from when until when the lock was certainly held. `has_succeeded`:
/// `exec` reported that it held the lock until the command ended.
fn held(heartbeats: &str, has_succeeded: bool) -> Option<(u64, Time, Time)> {
    let complete = heartbeats
        .split_inclusive('\n')
        .filter(|line| line.ends_with('\n'));
    let heartbeats: Vec<(u64, Time)> = complete
        .map(|line| serde_json::from_str(line).expect("a heartbeat"))
        .collect();
    let &(fence, from) = heartbeats.first()?;
    let uncertain = if has_succeeded {
        0
    } else {
        UNCERTAIN_HEARTBEATS
    };
    let (_, until) = heartbeats[heartbeats.len().saturating_sub(1 + uncertain)];
    Some((fence, from, until))
}

/// Runs the command of a job; does nothing in any other process.
pub(crate) fn run_command() {
    let Ok(job) = std::env::var(JOB) else {
        return;
    };
    let (path, hold): (PathBuf, Duration) = serde_json::from_str(&job).expect("a job");
    let fence = std::env::var("RINGLOCK_FENCE").expect("a fence");
    let mut file = File::create(path).expect("a file");
    let end = now() + hold.as_nanos() as Time;
    loop {
        let at = now();
        file.write_all(format!("[{fence},{at}]\n").as_bytes())
            .expect("a heartbeat");
        if at >= end {
            return;
        }
        std::thread::sleep(HEARTBEAT_INTERVAL);
    }
}

#[test]
fn only_certain_heartbeats_count_as_held() {
    let heartbeats: String = (1..=30)
        .map(|at| format!("[7,{at}]\n"))
        .collect::<Vec<_>>()
        .concat();
    assert_eq!(held(&heartbeats, true), Some((7, 1, 30)));
    assert_eq!(held(&heartbeats, false), Some((7, 1, 5)));
    assert_eq!(held("[7,1]\n[7,2]\n[7,", false), Some((7, 1, 1)));
    assert_eq!(held("", false), None);
}
