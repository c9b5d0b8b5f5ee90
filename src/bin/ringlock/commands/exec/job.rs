//! The `exec` side of a command that runs under a supervisor process.

use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;

use futures_util::FutureExt;
use rustix::process::{
    Pid, Signal, WaitOptions, getpgrp, kill_process, kill_process_group, test_kill_process,
    test_kill_process_group,
};
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::Options;
use super::held::Held;
use super::program::refuse;
use super::signals::Signals;
use super::supervisor::{SUPERVISOR, this_program};
use super::wire::{Frame, queue, send_with_fd};
use crate::output::{Exit, Failure, Output};

/// The maximum and minimum interval between lease deadline updates to the supervisor.
const DEADLINE_UPDATE_INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_millis(1)];

/// How often to check whether a killed command is gone.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns true if this process has a controlling terminal, even if stdin is redirected.
pub(super) fn has_terminal() -> bool {
    std::fs::File::open("/dev/tty").is_ok()
}

/// How the command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Code(i32),
    Signal(i32),
}

/// A supervisor that has not started its command yet.
pub(super) struct Supervisor {
    child: Child,
    socket: UnixStream,
    is_group: bool,
}

impl Supervisor {
    /// Starts the supervisor.
    ///
    /// Only the foreground process group can read from a terminal and receives its signals, and
    /// shell job control moves whole groups. With a terminal, the command therefore stays in this
    /// process's group; without one it gets its own.
    pub(super) fn spawn(
        options: &Options,
        is_group: bool,
        output: Output,
    ) -> Result<Self, Failure> {
        let (socket, other) = UnixStream::pair()?;
        let group = if is_group {
            0
        } else {
            getpgrp().as_raw_nonzero().get()
        };
        let grace = u64::try_from(options.grace().as_millis()).unwrap_or(u64::MAX);
        let mut command = Command::from(this_program()?);
        command
            .arg(SUPERVISOR)
            .args(["--group", &group.to_string()])
            .args(["--signal", &options.signal.as_raw().to_string()])
            .args(["--grace", &grace.to_string(), "--"])
            .args(&options.command)
            .env("RINGLOCK_KEY", options.key())
            .stdin(OwnedFd::from(other))
            // Keep the supervisor safe from signals that kill or stop this process's group.
            .process_group(0);
        if output.is_structured() {
            command.stdout(Stdio::from(std::io::stderr()));
        }
        let child = command.spawn().map_err(|error| {
            let message = format!("cannot start the command's supervisor: {error}");
            Failure::new(Exit::Failed, message)
        })?;
        Ok(Self {
            child,
            socket,
            is_group,
        })
    }

    /// Runs the command, now that the lock is held.
    pub(super) fn start(mut self, held: &Held) -> Result<Job, Failure> {
        send_with_fd(&self.socket, Frame::Granted(held.fence()), std::io::stdin())?;
        if let Some(slot) = held.slot() {
            Frame::Slot(slot.into()).write(&mut self.socket)?;
        }
        Frame::Until(held.valid_until()).write(&mut self.socket)?;
        Frame::StopBy(held.stop_by()).write(&mut self.socket)?;
        let frames = queue(&self.socket)?;
        Ok(Job {
            supervisor: self,
            frames,
            pid: None,
        })
    }
}

/// The running command.
pub(super) struct Job {
    supervisor: Supervisor,
    frames: mpsc::Receiver<Frame>,
    /// The process id of the command, once it is known.
    pid: Option<Pid>,
}

impl Job {
    /// Waits for the command to exit, forwarding signals. If the lock is lost, terminates the
    /// command and also returns the reason.
    pub(super) async fn finish(
        mut self,
        held: &Held,
        options: &Options,
        signals: &mut Signals,
    ) -> Result<(End, Option<String>), Failure> {
        let mut lost = pin!(held.lost());
        let mut loss = None;
        let mut lapsed = None;
        let mut report_at = Instant::now();
        let end = loop {
            tokio::select! {
                biased;
                frame = self.frames.recv() => match frame {
                    Some(Frame::Exited(code)) => break End::Code(code),
                    Some(Frame::Killed(signal)) => break End::Signal(signal),
                    Some(Frame::Unstarted(error)) => return Err(start_failure(&options.command[0], error)),
                    Some(Frame::Started(pid)) => self.pid = Pid::from_raw(pid),
                    Some(Frame::Lapsed) => {
                        lapsed = Some("it was not extended in time".to_owned());
                    }
                    Some(Frame::SignalCheck) => self.check_signals(signals).await,
                    Some(_) => {}
                    None => return Err(self.kill(held).await),
                },
                reason = &mut lost, if loss.is_none() => {
                    loss = Some(reason);
                    self.report(Frame::StopBy(held.stop_by()));
                    self.report(Frame::End(options.signal.as_raw()));
                }
                signal = signals.next() => self.forward_signal(signal),
                () = sleep_until(report_at), if loss.is_none() => {
                    let [longest, shortest] = DEADLINE_UPDATE_INTERVALS;
                    // Send four updates within the remaining validity, however late the lease was
                    // extended.
                    let pause = (held.remaining() / 4).clamp(shortest, longest);
                    self.report(Frame::Until(held.valid_until()));
                    self.report(Frame::StopBy(held.stop_by()));
                    report_at = Instant::now() + pause;
                }
            }
        };
        let loss = loss.or(held.loss()).map(|loss| loss.to_string());
        Ok((end, loss.or(lapsed)))
    }

    /// Reports every signal that has arrived, and then that there are no more.
    async fn check_signals(&mut self, signals: &mut Signals) {
        // The runtime reads the signal handlers' pipe before it resumes this task.
        tokio::task::yield_now().await;
        while let Some(signal) = signals.next().now_or_never() {
            self.forward_signal(signal);
        }
        self.report(Frame::SignalCheck);
    }

    fn forward_signal(&mut self, signal: Signal) {
        match signal {
            // Ignored: in its own group, the command would keep running while this process is
            // suspended and the lease expires.
            Signal::TSTP => {}
            // The terminal has sent these to the command as well.
            Signal::INT | Signal::QUIT if !self.supervisor.is_group => {
                self.report(Frame::Interrupted)
            }
            signal => self.report(Frame::Signal(signal.as_raw())),
        }
    }

    /// Sends a frame, ignoring errors. A supervisor that is not reading is suspended, and will act
    /// on the last frame that it received. A dead supervisor is detected by EOF.
    fn report(&mut self, frame: Frame) {
        let _ = frame.write(&mut self.supervisor.socket);
    }

    /// Kills the command after the supervisor has died, and waits until the command is dead or the
    /// lock is lost.
    async fn kill(mut self, held: &Held) -> Failure {
        // The supervisor has ended, or is about to.
        let _ = self.supervisor.child.wait().await;
        while let Some(pid) = self.pid {
            // The command may be a child of this process now.
            let _ = rustix::process::waitpid(Some(pid), WaitOptions::NOHANG);
            // On Linux the kernel killed the command when the supervisor died.
            let (killed, found) = if self.supervisor.is_group {
                (
                    kill_process_group(pid, Signal::KILL),
                    test_kill_process_group(pid),
                )
            } else {
                (kill_process(pid, Signal::KILL), test_kill_process(pid))
            };
            if killed.and(found).is_err() || held.loss().is_some() {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        let message = "the supervisor of the command was killed, and the command with it";
        Failure::new(Exit::Failed, message)
            .next("check the command's last writes, then run it again")
    }
}

fn start_failure(program: &OsString, error: i32) -> Failure {
    let error = std::io::Error::from_raw_os_error(error);
    let exit = match error.kind() {
        std::io::ErrorKind::NotFound => Exit::NotFound,
        _ => Exit::NotExecutable,
    };
    refuse(program, exit, &error.to_string())
}
