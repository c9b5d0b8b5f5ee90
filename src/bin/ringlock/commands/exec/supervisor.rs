//! The process between `exec` and its command: it terminates the command when `exec` dies or the
//! lease expires.
//!
//! `exec` may be killed with SIGKILL or be stopped; it cannot act then. The supervisor is its
//! child, holds one end of a socket pair, and is the parent of the command. EOF on the socket means
//! that `exec` is gone.
//!
//! To survive a kill by name or by group, it has a session of its own, and its command line names neither ringlock nor
//! the command. If it is killed all the same, `exec` kills the job. If both are killed at once,
//! Linux kills the command by its parent-death signal. A process requests that signal for itself,
//! and the request outlives an `exec` call. The command is therefore started through this program
//! once more ([`become_command`]).

mod command;

use std::ffi::OsString;
use std::io::{BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::Args;
use nix::sys::signal::SigSet;
use rustix::process::{Pid, getpid, getppid, setsid};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};

use self::command::SupervisedCommand;
use super::signals::Signals;
use super::tree::{Daemons, group_of};
use super::wire::{Frame, inherited_socket, queue, recv_with_fd, send_with_fd};

/// The whole command line of a supervisor.
pub(crate) const SUPERVISOR: &str = "lease-keeper";

/// The hidden subcommand that replaces itself with the user's command.
pub(crate) const COMMAND: &str = "exec-command";

/// What a supervisor reads from its socket first.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Options {
    /// Whether the command leads a new process group.
    pub(super) is_group: bool,
    /// The signal sent to the job when the lease expires.
    pub(super) signal: i32,
    /// The user's `--grace`.
    pub(super) grace: Option<Duration>,
    pub(super) command: Vec<OsString>,
}

impl Options {
    pub(super) fn write(&self, socket: &mut UnixStream) -> std::io::Result<()> {
        let text = serde_json::to_vec(self)?;
        socket.write_all(&[&(text.len() as u64).to_ne_bytes()[..], &text].concat())
    }

    fn read(socket: &mut UnixStream) -> std::io::Result<Self> {
        let mut length = [0; 8];
        socket.read_exact(&mut length)?;
        let text = BufReader::new(socket.take(u64::from_ne_bytes(length)));
        Ok(serde_json::from_reader(text)?)
    }
}

#[derive(Args, Debug)]
pub(crate) struct CommandOptions {
    /// The PID of the expected parent process.
    #[arg(long)]
    parent: i32,

    #[arg(last = true, required = true, num_args = 1..)]
    command: Vec<OsString>,
}

/// Returns a command that runs the current executable, even if its file has been replaced.
pub(super) fn this_program() -> std::io::Result<Command> {
    let mut command = if cfg!(target_os = "linux") {
        Command::new("/proc/self/exe")
    } else {
        Command::new(std::env::current_exe()?)
    };
    command.arg0("ringlock");
    Ok(command)
}

/// Turns this process into the command.
///
/// On Linux it is killed when its parent, the supervisor, dies. A parent that
/// died before the request took effect is noticed by its process id.
pub(crate) fn become_command(options: &CommandOptions) -> std::io::Result<ExitCode> {
    let mut socket = inherited_socket()?;
    // If the system refuses this, only the supervisor ends the command.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL));
    let parent = getppid().map(|pid| pid.as_raw_nonzero().get());
    let Some((Frame::Granted(fence), stdin)) = recv_with_fd(&socket)? else {
        return Ok(ExitCode::FAILURE);
    };
    if parent != Some(options.parent) {
        return Ok(ExitCode::FAILURE);
    }
    let mut command = Command::new(&options.command[0]);
    command
        .args(&options.command[1..])
        .env("RINGLOCK_FENCE", fence.to_string())
        .stdin(stdin);
    // Returns only if the command could not be run; otherwise the socket
    // closes.
    let error = command.exec();
    Frame::Unstarted(error.raw_os_error().unwrap_or_default()).write(&mut socket)?;
    Ok(ExitCode::FAILURE)
}

/// Runs and supervises one command.
pub(crate) fn run() -> std::io::Result<ExitCode> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build()?;
    runtime.block_on(supervise())
}

async fn supervise() -> std::io::Result<ExitCode> {
    let signals = Signals::listen(&[])?;
    let mut child_signal = signal(SignalKind::child())?;
    let mut socket = inherited_socket()?;
    let options = &Options::read(&mut socket)?;
    let Some((Frame::Granted(fence), stdin)) = recv_with_fd(&socket)? else {
        return Ok(ExitCode::SUCCESS);
    };
    let (slot, next) = match Frame::read(&mut socket) {
        Some(Frame::Slot(slot)) => (Some(slot), Frame::read(&mut socket)),
        next => (None, next),
    };
    let (Some(Frame::Until(until)), Some(Frame::StopBy(stop_by))) =
        (next, Frame::read(&mut socket))
    else {
        return Ok(ExitCode::SUCCESS);
    };
    // Processes that the command leaves behind become children of the
    // supervisor and stay in its tree.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(getpid()));
    // Like the group, the session may have begun outside this PID namespace.
    let session = nix::unistd::getsid(None).ok();
    let (session, outer_group) = (
        session.and_then(|it| Pid::from_raw(it.as_raw())),
        group_of(getpid()),
    );
    let (pid, report) = match start(options, (fence, slot), stdin) {
        Ok(started) => started,
        Err(error) => {
            Frame::Unstarted(error.raw_os_error().unwrap_or_default()).write(&mut socket)?;
            return Ok(ExitCode::SUCCESS);
        }
    };
    // The command has inherited the mask, and this process needs the signal.
    SigSet::from(nix::sys::signal::SIGCHLD).thread_unblock()?;
    // If `exec` is gone, the queue says so.
    let _ = Frame::Started(pid.as_raw_nonzero().get()).write(&mut socket);
    let mut orders = queue(&socket)?;
    let mut report = queue(&report)?;
    let mut command = SupervisedCommand::new(
        options,
        (pid, outer_group),
        (until, stop_by),
        Daemons::new(session),
        signals,
    );
    let status = command.wait(&mut orders, &mut child_signal).await;
    if Frame::SignalCheck.write(&mut socket).is_ok() {
        command.await_signal_check(&mut orders).await;
    }
    command.wait_for_descendants(&mut orders).await;
    let Some(status) = status else {
        return Ok(ExitCode::SUCCESS);
    };
    // The stream is closed: its writer has either executed the command or exited.
    if let Some(unstarted) = report.recv().await {
        unstarted.write(&mut socket)?;
        return Ok(ExitCode::SUCCESS);
    }
    if command.has_lapsed() {
        Frame::Lapsed.write(&mut socket)?;
    }
    let end = match (status.exit_status(), status.terminating_signal()) {
        (Some(code), _) => Frame::Exited(code),
        (None, signal) => Frame::Killed(signal.unwrap_or_default()),
    };
    end.write(&mut socket)?;
    // Until it hangs up, `exec` would adopt the daemons.
    while orders.recv().await.is_some() {}
    Ok(ExitCode::SUCCESS)
}

/// Starts the command. The socket reports why it could not be run; otherwise
/// the stream ends without a frame.
fn start(
    options: &Options,
    (fence, slot): (u64, Option<i32>),
    stdin: OwnedFd,
) -> std::io::Result<(Pid, UnixStream)> {
    let (own, other) = UnixStream::pair()?;
    let mut command = this_program()?;
    command
        .arg(COMMAND)
        .args(["--parent", &getpid().as_raw_nonzero().to_string(), "--"])
        .args(&options.command)
        .stdin(OwnedFd::from(other));
    if options.is_group {
        command.process_group(0);
    }
    if let Some(slot) = slot {
        command.env("RINGLOCK_SLOT", slot.to_string());
    }
    let mut child = command.spawn()?;
    // Close our copy of the socket, or the child's exit would not cause EOF.
    drop(command);
    // In the command's session, this process would also let Ctrl-Z stop a job that no shell can resume.
    let detached = setsid().map_err(Into::into);
    if let Err(error) = detached.and_then(|_| send_with_fd(&own, Frame::Granted(fence), stdin)) {
        child.kill()?;
        child.wait()?;
        return Err(error);
    }
    Ok((Pid::from_child(&child), own))
}
