//! Signals and kills the running command and its descendants, as `exec` and the lease require.

use std::time::Duration;

use futures_util::FutureExt;
use ringlock_proto::time::Instant;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, kill_process, kill_process_group, test_kill_process_group,
};
use tokio::signal::unix;
use tokio::sync::mpsc;

use super::Options;
use crate::commands::exec::DEFAULT_GRACE;
use crate::commands::exec::clock::{now, sleep_until};
use crate::commands::exec::signals::{Signals, asks_to_stop};
use crate::commands::exec::tree::{Daemons, WATCH_INTERVAL, group_of};
use crate::commands::exec::wire::Frame;

/// The polling interval while waiting for processes to exit.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The timeout for killing processes, since one may be stuck in the kernel.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of rounds for draining the socket. Each round reads more than `exec` sends in one
/// TTL.
const DRAIN_ROUNDS: usize = 8;

/// How long `exec` may take to report a signal that this process has received too.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of the supervised command.
pub(super) struct SupervisedCommand {
    pid: Pid,
    /// Whether the command was started in a process group of its own, and not in `outer_group`.
    is_group: bool,
    /// The process group of `exec`.
    outer_group: Option<Pid>,
    signal: Signal,
    grace: Option<Duration>,
    /// The last known lease deadline.
    until: Instant,
    /// When everything must be gone, unless the lease is extended first (R6).
    stop_by: Instant,
    /// The end of the grace period, once that has begun.
    kill_at: Option<Instant>,
    /// How the command has ended. Its process ID may belong to another process by now.
    status: Option<WaitStatus>,
    daemons: Daemons,
    own_signals: Signals,
    /// The signals that this process has received, and when. Their sender signals every process.
    received: Vec<(Signal, Instant)>,
    /// Whether the command has been asked to stop.
    is_stopped: bool,
    /// The last signal, if it has reached other processes too: that group, or else all.
    reached: Option<(Signal, Option<Pid>)>,
    /// When it last got any signal.
    signaled_at: Option<Instant>,
    /// Whether every process of the job has been asked to end.
    is_ending: bool,
    has_lapsed: bool,
}

impl SupervisedCommand {
    pub(super) fn new(
        options: &Options,
        (pid, outer_group): (Pid, Option<Pid>),
        (until, stop_by): (Instant, Instant),
        daemons: Daemons,
        mut own_signals: Signals,
    ) -> Self {
        // The command has not got those that came while `exec` waited for the lock.
        while own_signals.next().now_or_never().is_some() {}
        Self {
            pid,
            is_group: options.is_group,
            outer_group,
            signal: Signal::from_named_raw(options.signal).unwrap_or(Signal::TERM),
            grace: options.grace,
            until,
            stop_by,
            kill_at: None,
            status: None,
            daemons,
            own_signals,
            received: Vec::new(),
            is_stopped: false,
            reached: None,
            signaled_at: None,
            is_ending: false,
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
        let mut watch_at = now() + WATCH_INTERVAL;
        while self.status.is_none() {
            let deadline = self.next_deadline();
            tokio::select! {
                biased;
                signal = self.own_signals.next() => self.received.push((signal, now())),
                _ = child_signal.recv() => self.reap(),
                order = orders.recv() => match order {
                    Some(order) => self.handle_frame(order),
                    None => {
                        self.kill();
                        return None;
                    }
                },
                () = sleep_until(deadline) => self.on_deadline(orders).await,
                () = sleep_until(watch_at) => {
                    // An orphan of the stop is no daemon.
                    if !self.is_ending {
                        self.daemons.watch(self.pid);
                    }
                    self.received.retain(|it| now() < it.1 + REPORT_TIMEOUT);
                    watch_at = now() + WATCH_INTERVAL;
                }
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

    /// If a signal may have ended the command, ends what remains of the job. Otherwise a script's current step would
    /// run beside the next holder. [`KILL_TIMEOUT`] bounds the wait after the grace period.
    pub(super) async fn wait_for_descendants(&mut self, orders: &mut mpsc::Receiver<Frame>) {
        if !self.is_ending {
            // A process gets SIGPIPE from its own write, so it was not waiting for a step.
            let signal = self.status.and_then(WaitStatus::terminating_signal);
            let is_killed = signal.is_some_and(|it| it != Signal::PIPE.as_raw());
            // A command may outlive a reload by days.
            let is_recent = (self.signaled_at).is_some_and(|at| now() < at + DEFAULT_GRACE);
            if !(is_killed || is_recent || self.is_stopped) {
                return;
            }
            self.daemons.begin_stop();
            self.end_rest(self.reached.filter(|_| is_recent));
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
            Frame::Signal(number) => self.forward(number, false),
            Frame::GroupSignal(number) => self.forward(number, true),
            // The job was already asked to end.
            Frame::End(_) if self.is_ending => {}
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

    /// Returns when to ask the job to end, or to kill it.
    fn next_deadline(&self) -> Instant {
        let limit = if self.is_ending {
            self.stop_by
        } else {
            self.until
        };
        self.kill_at.map_or(limit, |it| it.min(limit))
    }

    async fn on_deadline(&mut self, orders: &mut mpsc::Receiver<Frame>) {
        self.catch_up(orders).await;
        if now() < self.next_deadline() {
            return;
        }
        if self.is_ending || self.kill_at.is_some_and(|it| it <= now()) {
            self.kill();
        } else {
            self.has_lapsed = true;
            self.end(self.signal);
        }
    }

    /// Passes a signal of `exec` on to those who would have got it without ringlock, unless they have it already.
    fn forward(&mut self, number: i32, is_for_group: bool) {
        let Some(signal) = Signal::from_named_raw(number) else {
            return;
        };
        self.signaled_at = Some(now());
        if asks_to_stop(signal) {
            self.is_stopped = true;
            self.daemons.begin_stop();
        }
        if let (Signal::TERM, Some(grace)) = (signal, self.grace) {
            self.kill_at.get_or_insert(now() + grace);
        }
        let own = self.received.iter().position(|it| it.0 == signal);
        let is_for_all = own.map(|index| self.received.remove(index)).is_some();
        let group = match self.status {
            None => group_of(self.pid),
            Some(_) if self.is_group => Some(self.pid),
            Some(_) => self.outer_group,
        };
        let is_stop = asks_to_stop(signal) || signal == Signal::HUP;
        self.reached = (is_for_group && is_stop).then_some((signal, group.filter(|_| !is_for_all)));
        if !is_for_group && self.status.is_none() {
            let _ = kill_process(self.pid, signal);
        } else if let Some(group) =
            group.filter(|_| is_for_group && !is_for_all && group != self.outer_group)
        {
            let _ = kill_process_group(group, signal);
        }
    }

    /// Asks the job to end after its command has. A process that has been `reached` by the command's signal is left to
    /// finish what that has begun.
    fn end_rest(&mut self, reached: Option<(Signal, Option<Pid>)>) {
        let Some((signal, group)) = reached else {
            return self.signal_job(Signal::TERM);
        };
        self.begin_grace();
        for process in self.daemons.job() {
            if process.ignores(signal) || group.is_some_and(|it| process.group != Some(it)) {
                let _ = kill_process(process.pid, Signal::TERM);
            }
        }
    }

    /// Ends the job while its command may still run.
    fn end(&mut self, signal: Signal) {
        if !self.is_ending {
            self.daemons.begin_stop();
        }
        self.signal_job(signal);
    }

    fn begin_grace(&mut self) {
        self.is_ending = true;
        self.kill_at
            .get_or_insert(now() + self.grace.unwrap_or(DEFAULT_GRACE));
    }

    /// Asks every process of the job to end. A suspended one handles the signal as soon as it resumes.
    fn signal_job(&mut self, signal: Signal) {
        self.begin_grace();
        let others = self.daemons.job();
        // That is safe after the command was reaped, because a process group ID is not reused while the group has members.
        if self.is_group {
            let _ = kill_process_group(self.pid, signal);
        } else if self.status.is_none() {
            let _ = kill_process(self.pid, signal);
        }
        for process in others {
            if process.pid != self.pid && !(self.is_group && process.group == Some(self.pid)) {
                let _ = kill_process(process.pid, signal);
            }
        }
    }

    /// Kills all processes and schedules another pass, because new ones may have started during the
    /// scan.
    fn kill(&mut self) {
        self.end(Signal::KILL);
        self.stop_by = now() + POLL_INTERVAL;
        self.kill_at = Some(self.stop_by);
    }

    fn has_descendants(&self) -> bool {
        if cfg!(target_os = "linux") {
            !self.daemons.job().is_empty()
        } else {
            self.is_group && test_kill_process_group(self.pid).is_ok()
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
            is_group: true,
            signal: Signal::TERM.as_raw(),
            grace: None,
            command: Vec::new(),
        };
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().unwrap();
        let command = runtime.block_on(async {
            let (pid, signals) = (rustix::process::getpid(), Signals::listen(&[]).unwrap());
            let mut command = SupervisedCommand::new(
                &options,
                (pid, None),
                (now(), now()),
                Daemons::new(None),
                signals,
            );
            command.catch_up(&mut queue(&socket).unwrap()).await;
            command
        });
        assert_eq!(command.until, later);
    }
}
