//! The process between `exec` and its command: it terminates the command when `exec` dies or the
//! lease expires.
//!
//! `exec` may be killed with SIGKILL or be stopped; it cannot act then. The supervisor is its
//! child, holds one end of a socket pair, and is the parent of the command. EOF on the socket means
//! that `exec` is gone.
//!
//! The supervisor itself may be killed. `exec` then kills the command. If both are killed at once,
//! Linux kills the command by its parent-death signal. A process requests that signal for itself,
//! and the request outlives an `exec` call. The command is therefore started through this program
//! once more ([`become_command`]).

mod command;

use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use clap::Args;
use rustix::process::{Pid, getpid, getppid};
use tokio::signal::unix::{SignalKind, signal};

use self::command::SupervisedCommand;
use super::signals::Signals;
use super::wire::{Frame, inherited_socket, queue, recv_with_fd, send_with_fd};

/// The hidden subcommand that runs a supervisor.
pub(crate) const SUPERVISOR: &str = "exec-supervisor";

/// The hidden subcommand that replaces itself with the user's command.
pub(crate) const COMMAND: &str = "exec-command";

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The process group for the command; 0 creates a new one.
    #[arg(long)]
    group: i32,

    /// The signal sent to the command when the lease expires.
    #[arg(long)]
    signal: i32,

    /// The grace period after that signal, in milliseconds.
    #[arg(long)]
    grace: u64,

    #[arg(last = true, required = true, num_args = 1..)]
    command: Vec<OsString>,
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
pub(crate) fn run(options: &Options) -> std::io::Result<ExitCode> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build()?;
    runtime.block_on(supervise(options))
}

async fn supervise(options: &Options) -> std::io::Result<ExitCode> {
    // A signal that is sent to every process of a service also reaches `exec`, which forwards it:
    // the supervisor must survive it.
    let _handled = Signals::listen(&[])?;
    let mut child_signal = signal(SignalKind::child())?;
    let mut socket = inherited_socket()?;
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
    let (pid, report) = match start(options, (fence, slot), stdin) {
        Ok(started) => started,
        Err(error) => {
            Frame::Unstarted(error.raw_os_error().unwrap_or_default()).write(&mut socket)?;
            return Ok(ExitCode::SUCCESS);
        }
    };
    Frame::Started(pid.as_raw_nonzero().get()).write(&mut socket)?;
    let mut orders = queue(&socket)?;
    let mut report = queue(&report)?;
    let mut command = SupervisedCommand::new(options, pid, until, stop_by);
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
        .stdin(OwnedFd::from(other))
        .process_group(options.group);
    if let Some(slot) = slot {
        command.env("RINGLOCK_SLOT", slot.to_string());
    }
    let mut child = command.spawn()?;
    // Close our copy of the socket, or the child's exit would not cause EOF.
    drop(command);
    if let Err(error) = send_with_fd(&own, Frame::Granted(fence), stdin) {
        child.kill()?;
        child.wait()?;
        return Err(error);
    }
    Ok((Pid::from_child(&child), own))
}
