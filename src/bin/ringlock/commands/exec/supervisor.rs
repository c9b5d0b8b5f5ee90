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

use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::Args;
use ringlock::proto::time::Instant;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpid, getppid, kill_process, kill_process_group,
    test_kill_process_group,
};
use rustix::time::{ClockId, Timespec, clock_gettime};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use super::signals::Signals;
use super::tree::descendants;
use super::wire::{Frame, inherited_socket, queue, recv_with_fd, send_with_fd};

/// The hidden subcommand that runs a supervisor.
pub(crate) const SUPERVISOR: &str = "exec-supervisor";

/// The hidden subcommand that replaces itself with the user's command.
pub(crate) const COMMAND: &str = "exec-command";

/// A clock that keeps running during system suspend, like the lease clock.
#[cfg(any(target_os = "linux", target_os = "android"))]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const CLOCK: ClockId = ClockId::Monotonic;

/// The polling interval while waiting for processes to exit.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The timeout for killing processes, since one may be stuck in the kernel.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of rounds for draining the socket. Each round reads more than `exec` sends in one
/// TTL.
const DRAIN_ROUNDS: usize = 8;

/// The maximum sleep between clock readings, because runtime timers pause during system suspend.
const MAX_SLEEP_INTERVAL: Duration = Duration::from_secs(1);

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
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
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
    let Some(Frame::Until(until)) = next else {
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
    let mut charge = SupervisedCommand {
        pid,
        is_group: options.group == 0,
        signal: Signal::from_named_raw(options.signal).unwrap_or(Signal::TERM),
        grace: Duration::from_millis(options.grace),
        until,
        kill_at: None,
        lapsed: false,
    };
    let status = loop {
        tokio::select! {
            biased;
            _ = child_signal.recv() => if let Some(status) = charge.reap() {
                break status;
            },
            order = orders.recv() => match order {
                Some(order) => charge.handle_frame(order),
                None => {
                    charge.kill();
                    charge.terminate_descendants(&mut orders).await;
                    return Ok(ExitCode::SUCCESS);
                }
            },
            () = sleep_until(charge.until), if charge.kill_at.is_none() => {
                charge.on_lease_expired(&mut orders).await;
            }
            () = sleep_until(charge.kill_at.unwrap_or(Instant::MAX)) => charge.kill(),
        }
    };
    charge.terminate_descendants(&mut orders).await;
    // The stream is closed: its writer has either executed the command or exited.
    if let Some(unstarted) = report.recv().await {
        unstarted.write(&mut socket)?;
        return Ok(ExitCode::SUCCESS);
    }
    if charge.lapsed {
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

/// The state of the supervised command.
struct SupervisedCommand {
    pid: Pid,
    /// Whether the command leads its own process group.
    is_group: bool,
    signal: Signal,
    grace: Duration,
    /// The last known lease deadline.
    until: Instant,
    /// When to kill the command and its descendants; set once the command is asked to terminate.
    kill_at: Option<Instant>,
    lapsed: bool,
}

impl SupervisedCommand {
    /// Reaps exited children, and returns the command's status if it is among them.
    fn reap(&self) -> Option<WaitStatus> {
        let mut status = None;
        while let Ok(Some((pid, ended))) = rustix::process::wait(WaitOptions::NOHANG) {
            if pid == self.pid {
                status = Some(ended);
            }
        }
        status
    }

    fn handle_frame(&mut self, order: Frame) {
        match order {
            Frame::Until(until) => self.until = until,
            Frame::Signal(number) => match Signal::from_named_raw(number) {
                Some(Signal::TERM) => self.end(Signal::TERM),
                Some(signal) => self.forward_signal(signal),
                None => {}
            },
            // The command was already asked to terminate.
            Frame::End(_) if self.lapsed => {}
            Frame::End(number) => {
                self.end(Signal::from_named_raw(number).unwrap_or(self.signal));
            }
            _ => {}
        }
    }

    /// Drains pending frames from `exec`: on a busy machine, the lease may have been extended while
    /// this process was stalled. One yield lets the runtime read the socket, another one lets the
    /// queue fill.
    async fn catch_up(&mut self, orders: &mut mpsc::Receiver<Frame>) {
        for _ in 0..DRAIN_ROUNDS {
            tokio::task::yield_now().await;
            while let Ok(order) = orders.try_recv() {
                self.handle_frame(order);
            }
        }
    }

    /// Handles the expiry of the last known lease deadline.
    async fn on_lease_expired(&mut self, orders: &mut mpsc::Receiver<Frame>) {
        self.catch_up(orders).await;
        if now() >= self.until && self.kill_at.is_none() {
            self.lapsed = true;
            self.end(self.signal);
        }
    }

    /// Asks the command and its descendants to terminate. A suspended process handles the signal as
    /// soon as it resumes.
    fn end(&mut self, signal: Signal) {
        self.forward_signal(signal);
        for process in descendants(getpid()) {
            let is_reported = if self.is_group {
                process.group == Some(self.pid)
            } else {
                process.pid == self.pid
            };
            if !is_reported {
                let _ = kill_process(process.pid, signal);
            }
        }
        self.kill_at.get_or_insert(now() + self.grace);
    }

    /// Signals the command, or its process group if it leads one. Does nothing if the process has
    /// already exited.
    fn forward_signal(&self, signal: Signal) {
        let _ = if self.is_group {
            kill_process_group(self.pid, signal)
        } else {
            kill_process(self.pid, signal)
        };
    }

    /// Kills all processes and schedules another pass, because new ones may have started during the
    /// scan.
    fn kill(&mut self) {
        self.forward_signal(Signal::KILL);
        self.kill_descendants();
        self.kill_at = Some(now() + POLL_INTERVAL);
    }

    /// Kills the command's descendants. This is safe after the command was reaped, because a
    /// process group ID is not reused while the group has members.
    fn kill_descendants(&self) {
        if !cfg!(target_os = "linux") && self.is_group {
            let _ = kill_process_group(self.pid, Signal::KILL);
        }
        for process in descendants(getpid()) {
            let _ = kill_process(process.pid, Signal::KILL);
        }
    }

    /// If the command was asked to terminate, waits for its descendants to exit, and kills any that
    /// outlive the grace period. [`KILL_TIMEOUT`] bounds the wait.
    async fn terminate_descendants(&mut self, orders: &mut mpsc::Receiver<Frame>) {
        let Some(mut kill_at) = self.kill_at else {
            return;
        };
        let mut is_alone = false;
        loop {
            if now() >= kill_at {
                self.kill_descendants();
            }
            self.reap();
            if !self.has_descendants() || now() >= kill_at + KILL_TIMEOUT {
                return;
            }
            tokio::select! {
                order = orders.recv(), if !is_alone => if order.is_none() {
                    // `exec` is gone, and the lock with it.
                    is_alone = true;
                    kill_at = kill_at.min(now());
                },
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    fn has_descendants(&self) -> bool {
        if cfg!(target_os = "linux") {
            !descendants(getpid()).is_empty()
        } else {
            self.is_group && test_kill_process_group(self.pid).is_ok()
        }
    }
}

pub(super) fn now() -> Instant {
    let Timespec { tv_sec, tv_nsec } = clock_gettime(CLOCK);
    Instant::from_nanos(tv_sec.cast_unsigned() * 1_000_000_000 + tv_nsec.cast_unsigned())
}

async fn sleep_until(deadline: Instant) {
    loop {
        let left = deadline.saturating_since(now());
        if left.is_zero() {
            return;
        }
        tokio::time::sleep(left.min(MAX_SLEEP_INTERVAL)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extension_that_was_sent_in_time_counts_however_late_it_is_read() {
        let (socket, mut exec) = UnixStream::pair().unwrap();
        let later = now() + Duration::from_secs(60);
        for seconds in 1..=60 {
            let until = now() + Duration::from_secs(seconds);
            Frame::Until(until).write(&mut exec).unwrap();
        }
        Frame::Until(later).write(&mut exec).unwrap();
        let mut charge = SupervisedCommand {
            pid: getpid(),
            is_group: false,
            signal: Signal::TERM,
            grace: Duration::ZERO,
            until: now(),
            kill_at: None,
            lapsed: false,
        };
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().unwrap();
        runtime.block_on(async {
            let mut orders = queue(&socket).unwrap();
            charge.catch_up(&mut orders).await;
        });
        assert_eq!(charge.until, later);
    }
}
