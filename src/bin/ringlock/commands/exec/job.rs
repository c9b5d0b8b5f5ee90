//! The `exec` side of a command that runs under a supervisor process.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::pin::pin;
use std::process::{Child, Stdio};
use std::time::Duration;

use futures_util::FutureExt;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, kill_process_group};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::Options;
use super::held::Held;
use super::program::refuse;
use super::signals::Signals;
use super::supervisor::{self, SUPERVISOR, this_program};
use super::tree::{await_exit, children, descendants};
use super::wire::{Frame, queue, send_with_fd};
use super::witness::Witness;
use crate::output::{Exit, Failure, Output};

/// The maximum and minimum interval between lease deadline updates to the supervisor.
const DEADLINE_UPDATE_INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_millis(1)];

/// How often to check whether a killed command is gone.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long a signal waits, to see whether its sender goes on to the other processes.
const FORWARDING_DELAY: Duration = Duration::from_millis(100);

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
    process: Child,
    socket: UnixStream,
    is_group: bool,
    witness: Option<Witness>,
    /// The children that this process had before, as after `sidecar & exec ringlock`.
    inherited: Vec<Pid>,
}

/// Waits for the supervisor. Otherwise it could stay as a zombie, and `time` would miss the job's CPU time.
impl Drop for Supervisor {
    fn drop(&mut self) {
        #[cfg(target_os = "linux")]
        let _ = rustix::process::set_child_subreaper(None);
        let _ = self.socket.shutdown(Shutdown::Both);
        await_exit(&mut self.process);
    }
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
        let (mut socket, other) = UnixStream::pair()?;
        let inherited = children().iter().map(|it| it.pid).collect();
        // If the supervisor dies, this process inherits the job.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
        let mut command = this_program()?;
        command.arg0(SUPERVISOR).env("RINGLOCK_KEY", options.key());
        if output.is_structured() {
            command.stdout(Stdio::from(std::io::stderr()));
        }
        let process = command
            .stdin(OwnedFd::from(other))
            .spawn()
            .map_err(|error| {
                let message = format!("cannot start the command's supervisor: {error}");
                Failure::new(Exit::Failed, message)
            })?;
        drop(command);
        let orders = supervisor::Options {
            is_group,
            signal: options.signal.as_raw(),
            grace: options.grace,
            command: options.command.clone(),
        };
        orders.write(&mut socket)?;
        Ok(Self {
            process,
            socket,
            inherited,
            is_group,
            witness: Witness::spawn().ok(),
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
            pending: VecDeque::new(),
        })
    }
}

/// The running command.
pub(super) struct Job {
    supervisor: Supervisor,
    frames: mpsc::Receiver<Frame>,
    /// The process id of the command, once it is known.
    pid: Option<Pid>,
    /// The signals that are yet to be forwarded, and when.
    pending: VecDeque<(Instant, Signal)>,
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
            let forward_at = self.pending.front().map(|it| it.0);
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
                signal = signals.next() => self.pending.push_back((Instant::now() + FORWARDING_DELAY, signal)),
                () = sleep_until(forward_at.unwrap_or(report_at)), if forward_at.is_some() => self.forward_next(),
                () = sleep_until(report_at), if loss.is_none() => {
                    let [longest, shortest] = DEADLINE_UPDATE_INTERVALS;
                    // Send four updates within the remaining validity, however late the lease was
                    // extended.
                    let pause = (held.remaining() / 4).clamp(shortest, longest);
                    self.report(Frame::Until(held.valid_until()));
                    self.report(Frame::StopBy(held.stop_by()));
                    report_at = Instant::now() + pause;
                    if let (Some(witness), None) = (&mut self.supervisor.witness, forward_at) {
                        witness.clear();
                    }
                    reap();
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
            self.pending.push_back((Instant::now(), signal));
        }
        while !self.pending.is_empty() {
            self.forward_next();
        }
        self.report(Frame::SignalCheck);
    }

    fn forward_next(&mut self) {
        // TSTP is ignored: in its own group, the command would keep running while this process is
        // suspended and the lease expires.
        let Some((_, signal)) = self.pending.pop_front().filter(|it| it.1 != Signal::TSTP) else {
            return;
        };
        let is_for_group = match &mut self.supervisor.witness {
            Some(witness) => witness.has_seen(signal),
            None => !self.supervisor.is_group && matches!(signal, Signal::INT | Signal::QUIT),
        };
        let frame = if is_for_group {
            Frame::GroupSignal
        } else {
            Frame::Signal
        };
        self.report(frame(signal.as_raw()));
    }

    /// Sends a frame, ignoring errors. A supervisor that is not reading is suspended, and will act
    /// on the last frame that it received. A dead supervisor is detected by EOF.
    fn report(&mut self, frame: Frame) {
        let _ = frame.write(&mut self.supervisor.socket);
    }

    /// Kills the job after its supervisor has died, and waits until it is gone or the lock is lost. Only the supervisor
    /// knew the daemons, so they are killed too.
    async fn kill(self, held: &Held) -> Failure {
        if let Some(pid) = self.pid {
            let kill = if self.supervisor.is_group {
                kill_process_group
            } else {
                kill_process
            };
            let _ = kill(pid, Signal::KILL);
        }
        loop {
            let job = descendants(&self.supervisor.inherited);
            job.iter()
                .for_each(|it| _ = kill_process(it.pid, Signal::KILL));
            if job.is_empty() || held.loss().is_some() {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        let message = "the supervisor of the command was killed, and the command with it";
        Failure::new(Exit::Failed, message)
            .next("check the command's last writes, then run it again")
    }
}

/// Collects the children that have exited: earlier helpers, and orphans.
fn reap() {
    while let Ok(Some(_)) = rustix::process::wait(WaitOptions::NOHANG) {}
}

fn start_failure(program: &OsString, error: i32) -> Failure {
    let error = std::io::Error::from_raw_os_error(error);
    let exit = match error.kind() {
        std::io::ErrorKind::NotFound => Exit::NotFound,
        _ => Exit::NotExecutable,
    };
    refuse(program, exit, &error.to_string())
}
