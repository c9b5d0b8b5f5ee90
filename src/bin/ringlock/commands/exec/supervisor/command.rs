//! Signals and kills the running command and its descendants, as `exec` and the lease require.

use std::time::Duration;

use ringlock_proto::time::Instant;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, kill_process_group,
    test_kill_process_group,
};
use tokio::signal::unix;
use tokio::sync::mpsc;

use super::Options;
use crate::commands::exec::clock::{now, sleep_until};
use crate::commands::exec::tree::descendants;
use crate::commands::exec::wire::Frame;

/// The polling interval while waiting for processes to exit.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The timeout for killing processes, since one may be stuck in the kernel.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of rounds for draining the socket. Each round reads more than `exec` sends in one
/// TTL.
const DRAIN_ROUNDS: usize = 8;

/// The state of the supervised command.
pub(super) struct SupervisedCommand {
    pid: Pid,
    /// The command's process group. The command leads it, unless it has a terminal.
    group: Pid,
    signal: Signal,
    grace: Duration,
    /// The last known lease deadline.
    until: Instant,
    /// When everything must be gone, unless the lease is extended first (R6).
    stop_by: Instant,
    /// The end of the grace period; set once the command is asked to terminate.
    kill_at: Option<Instant>,
    /// How the command has ended. Its process ID may belong to another process by now.
    status: Option<WaitStatus>,
    /// Whether the command has received any signal.
    is_signaled: bool,
    has_lapsed: bool,
}

impl SupervisedCommand {
    pub(super) fn new(options: &Options, pid: Pid, until: Instant, stop_by: Instant) -> Self {
        Self {
            pid,
            group: Pid::from_raw(options.group).unwrap_or(pid),
            signal: Signal::from_named_raw(options.signal).unwrap_or(Signal::TERM),
            grace: Duration::from_millis(options.grace),
            until,
            stop_by,
            kill_at: None,
            status: None,
            is_signaled: false,
            has_lapsed: false,
        }
    }

    /// Returns true if the command was terminated because `exec` had not extended the lease.
    pub(super) fn has_lapsed(&self) -> bool {
        self.has_lapsed
    }

    /// Waits for the command to end. Returns `None`, after killing it, if `exec` is gone.
    pub(super) async fn wait(
        &mut self,
        orders: &mut mpsc::Receiver<Frame>,
        child_signal: &mut unix::Signal,
    ) -> Option<WaitStatus> {
        while self.status.is_none() {
            tokio::select! {
                biased;
                _ = child_signal.recv() => self.reap(),
                order = orders.recv() => match order {
                    Some(order) => self.handle_frame(order),
                    None => {
                        self.kill();
                        return None;
                    }
                },
                () = sleep_until(self.next_deadline()) => self.on_deadline(orders).await,
            }
        }
        self.status
    }

    /// Waits until `exec` has reported the signals that it received before the command ended. A terminal
    /// or a service manager signals both, and the command may react first.
    pub(super) async fn await_signal_check(&mut self, orders: &mut mpsc::Receiver<Frame>) {
        loop {
            tokio::select! {
                biased;
                order = orders.recv() => match order {
                    Some(Frame::SignalCheck) | None => return,
                    Some(order) => self.handle_frame(order),
                },
                () = sleep_until(self.next_deadline()) => return,
            }
        }
    }

    /// If a signal may have ended the command, waits for its descendants to exit, and kills any that
    /// outlive the grace period. Otherwise a script's current step would run beside the next holder.
    /// [`KILL_TIMEOUT`] bounds the wait.
    pub(super) async fn wait_for_descendants(&mut self, orders: &mut mpsc::Receiver<Frame>) {
        if self.kill_at.is_none() {
            // A process gets SIGPIPE from its own write, so it was not waiting for a step.
            let has_ended_by_itself = |it: WaitStatus| {
                it.terminating_signal()
                    .is_none_or(|it| it == Signal::PIPE.as_raw())
            };
            if !self.is_signaled && self.status.is_some_and(has_ended_by_itself) {
                return;
            }
            // The command's own group is left to finish what the first signal has begun.
            self.signal_descendants(Signal::TERM, Some(self.group));
            self.kill_at = Some(now() + self.grace);
        }
        let (mut is_alone, mut give_up_at) = (false, Instant::MAX);
        loop {
            if now() >= self.next_deadline() {
                self.on_deadline(orders).await;
                if self.next_deadline() <= now() + POLL_INTERVAL {
                    give_up_at = give_up_at.min(now() + KILL_TIMEOUT);
                }
            }
            self.reap();
            if !self.has_descendants() || now() >= give_up_at {
                return;
            }
            tokio::select! {
                order = orders.recv(), if !is_alone => match order {
                    Some(order) => self.handle_frame(order),
                    // `exec` is gone, and the lock with it.
                    None => (is_alone, self.kill_at) = (true, Some(now())),
                },
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Reaps exited children, and records the command's status if it is among them.
    fn reap(&mut self) {
        while let Ok(Some((pid, ended))) = rustix::process::wait(WaitOptions::NOHANG) {
            if pid == self.pid {
                self.status.get_or_insert(ended);
            }
        }
    }

    fn handle_frame(&mut self, order: Frame) {
        match order {
            Frame::Until(until) => self.until = until,
            Frame::StopBy(stop_by) => self.stop_by = stop_by,
            Frame::Signal(number) => match Signal::from_named_raw(number) {
                Some(Signal::TERM) => self.end(Signal::TERM),
                Some(signal) => self.forward_signal(signal),
                None => {}
            },
            Frame::Interrupted => self.is_signaled = true,
            // The command was already asked to terminate.
            Frame::End(_) if self.has_lapsed => {}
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

    /// Returns when to terminate the command or, once that has begun, when to kill it.
    fn next_deadline(&self) -> Instant {
        self.kill_at.map_or(self.until, |it| it.min(self.stop_by))
    }

    async fn on_deadline(&mut self, orders: &mut mpsc::Receiver<Frame>) {
        self.catch_up(orders).await;
        if now() < self.next_deadline() {
            return;
        }
        if self.kill_at.is_some() {
            self.kill();
        } else {
            self.has_lapsed = true;
            self.end(self.signal);
        }
    }

    /// Asks the command and its descendants to terminate. A suspended process handles the signal as
    /// soon as it resumes.
    fn end(&mut self, signal: Signal) {
        self.forward_signal(signal);
        self.signal_descendants(signal, self.leads_group().then_some(self.group));
        self.kill_at.get_or_insert(now() + self.grace);
    }

    /// Kills all processes and schedules another pass, because new ones may have started during the
    /// scan.
    fn kill(&mut self) {
        self.forward_signal(Signal::KILL);
        self.signal_descendants(Signal::KILL, None);
        self.stop_by = now() + POLL_INTERVAL;
        self.kill_at = Some(self.stop_by);
    }

    /// Signals the command, or its process group if it leads one. That is safe after the command was
    /// reaped, because a process group ID is not reused while the group has members.
    fn forward_signal(&mut self, signal: Signal) {
        self.is_signaled = true;
        if self.leads_group() {
            let _ = kill_process_group(self.group, signal);
        } else if self.status.is_none() {
            let _ = kill_process(self.pid, signal);
        }
    }

    /// Signals the command's descendants, except for those in the group `spared`.
    fn signal_descendants(&self, signal: Signal, spared: Option<Pid>) {
        for process in descendants(getpid()) {
            if process.pid != self.pid && (spared.is_none() || process.group != spared) {
                let _ = kill_process(process.pid, signal);
            }
        }
    }

    fn leads_group(&self) -> bool {
        self.group == self.pid
    }

    fn has_descendants(&self) -> bool {
        if cfg!(target_os = "linux") {
            !descendants(getpid()).is_empty()
        } else {
            self.leads_group() && test_kill_process_group(self.group).is_ok()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::commands::exec::wire::queue;

    #[test]
    fn an_extension_that_was_sent_in_time_counts_however_late_it_is_read() {
        let (socket, mut exec) = UnixStream::pair().unwrap();
        let later = now() + Duration::from_secs(60);
        for seconds in 1..=60 {
            let until = now() + Duration::from_secs(seconds);
            Frame::Until(until).write(&mut exec).unwrap();
        }
        Frame::Until(later).write(&mut exec).unwrap();
        let options = Options {
            group: 0,
            signal: Signal::TERM.as_raw(),
            grace: 0,
            command: Vec::new(),
        };
        let mut command = SupervisedCommand::new(&options, getpid(), now(), now());
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().unwrap();
        runtime.block_on(async {
            let mut orders = queue(&socket).unwrap();
            command.catch_up(&mut orders).await;
        });
        assert_eq!(command.until, later);
    }
}
