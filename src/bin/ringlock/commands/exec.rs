//! `ringlock exec`: runs a command under a lock.

mod clock;
mod held;
mod job;
mod lock_delay;
mod program;
mod signals;
pub(crate) mod supervisor;
mod tree;
mod wire;
mod witness;

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use held::Held;
use job::{End, Supervisor, has_terminal};
use lock_delay::Times;
use ringlock::unstable::parse_duration;
use ringlock::{Config, Error, Init, Loss, Released, Router};
use rustix::process::Signal;
use serde::Serialize;
pub(crate) use signals::signal_by_name;
use signals::{Signals, asks_to_stop, killed_by};

use crate::cluster::IN_MEMORY;
use crate::config_source::ConfigSource;
use crate::connection::connect_for;
use crate::init_policy;
use crate::key_text::KeyText;
use crate::output::{Exit, Failure, Output, printable, span};

const DEFAULT_GRACE: Duration = Duration::from_secs(10);

pub(crate) const EXIT_CODES: &str = "Exit codes, if not the command's own, or 128 + the signal that killed it:
  2  invalid command line, configuration or key
  3  another failure, such as an unreachable node (--failed-exit-code)
  6  other clients held the key for the whole wait, and the command was not run (--conflict-exit-code)
  7  the lock was lost while the command ran (--lost-exit-code)
  126  the command is not executable
  127  the command does not exist";

/// How long a deposed leader holds back, so that a waiting candidate gets the key that it has released.
const NEXT_TERM_DELAY: Duration = Duration::from_millis(250);

/// Run a command while holding a lock, which is renewed until the command ends.
///
/// The command receives the fencing token in RINGLOCK_FENCE and the key in RINGLOCK_KEY. With
/// --permits, it holds a semaphore permit instead of a lock, and receives the permit number in
/// RINGLOCK_SLOT. The executable is looked up before the lock is acquired.
///
/// (1) The job is the command and all of its descendants, except daemons. A daemon has its own session, and had lost its
/// parent a second before the job was stopped. So a step under `su -c` belongs to the job, and a database that it has
/// started does not. A command that exits by itself leaves its background processes alone, unless it has had a signal in the last 10 s. Under a
/// nested exec, daemons belong to the outer job.
///
/// (2) While the lock is held, the command gets each INT, TERM, HUP, QUIT, USR1 and USR2 once, as it would without
/// ringlock. After TERM it may take as long as it needs, unless you give --grace. If a signal ends it, the rest of the job
/// gets TERM, unless it is handling that signal itself, and KILL after the grace period. ringlock keeps the lock until then, and ends as the command did.
///
/// (3) If the lock is lost, or ringlock is suspended until it expires, the whole job gets --signal, and is killed before the
/// key can be granted again. If ringlock is killed, even by its name or the job's, the job is killed at once.
///
/// (4) The key stays locked for --at-least, and is then free, even if ringlock has exited. If more than max_ttl of that time
/// is left when the command ends, ringlock stays until it is not. Stopping ringlock shortens such a hold.
///
/// No wrapper can stop a process of another user (sudo), work that the job has handed to a service (docker, ssh), or the job
/// of a key that was released by force in time. If ringlock and its helper `lease-keeper` are killed together, as by the path of their
/// executable, only the command dies. A signal that is sent to ringlock and to the command, as by `pkill -f`, reaches the command twice. On
/// systems other than Linux, the job is only the command's process group.
///
/// With a terminal, the command stays in ringlock's process group, so Ctrl-C, Ctrl-Z, fg and bg work. Without one, it leads its own.
///
/// With --json, the command's stdout is redirected to stderr, and the JSON document reports how the
/// command exited.
///
/// The flock(1) options -s, -n, -w and -E are supported. Instead of -c, use `-- sh -c '…'`. The
/// behavior of -o always applies: processes that the command leaves running do not keep the lock.
/// -F is not supported, because ringlock must keep running to renew the lock.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The lock key.
    #[arg(required_unless_present = "permits", conflicts_with = "permits")]
    pub(crate) key: Option<OsString>,

    /// Acquire a permit of this semaphore, which allows one concurrent command per permit.
    /// `ringlock plan permits` sets the number of permits.
    #[arg(long, value_name = "NAME")]
    pub(crate) permits: Option<OsString>,

    /// How long to wait for the lock: 5, 0.5, 100ms, 1m; 0 tries once. The default is router.wait,
    /// which if unset is lengthened for a long lock delay, plus the startup wait of a cluster that is new or has lost its
    /// data. That startup wait can exceed a given wait by connect_timeout + 2s. If it was already over,
    /// finishing the startup may take up to 30s more.
    #[arg(short, long, visible_alias = "timeout", value_name = "DURATION", value_parser = duration)]
    pub(crate) wait: Option<Duration>,

    /// Acquire a shared (read) lock, which excludes only exclusive holders.
    #[arg(short, long, conflicts_with = "permits")]
    pub(crate) shared: bool,

    /// Try once: the same as --wait 0. May still wait if the cluster is new or has lost its data,
    /// as described there.
    #[arg(short, long, visible_alias = "nb", conflicts_with = "wait")]
    pub(crate) nonblock: bool,

    /// The exit code if other clients held the key for the whole wait. With 0, no error is printed
    /// either.
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = Exit::NotLocked as u8)]
    pub(crate) conflict_exit_code: u8,

    /// The exit code if the lock was lost while the command ran.
    #[arg(long, value_name = "CODE", default_value_t = Exit::LockLost as u8)]
    pub(crate) lost_exit_code: u8,

    /// The exit code for any other failure, such as an unreachable node.
    #[arg(long, value_name = "CODE", default_value_t = Exit::Failed as u8)]
    pub(crate) failed_exit_code: u8,

    /// The lease TTL. If ringlock dies, the lock stays held for up to 110% of this time and the lock
    /// delay. The default is router.ttl.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) ttl: Option<Duration>,

    /// The maximum hold time, after which the lock counts as lost and the command is stopped. The
    /// default is router.max_hold, which is no limit unless you have set it.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) max_hold: Option<Duration>,

    /// The minimum hold time, even if the command exits earlier. Use it for a job that several
    /// hosts start at about the same time: 20s under cron, and 90s under systemd timers.
    #[arg(long, value_name = "DURATION", value_parser = duration, conflicts_with = "permits")]
    pub(crate) at_least: Option<Duration>,

    /// How long other clients must wait for the lock after its lease expires, even if the command has
    /// exited. While it runs, they wait for up to 30% of the TTL (5% with --shared), or --grace, in any case.
    #[arg(long, value_name = "DURATION", value_parser = duration, conflicts_with = "permits")]
    pub(crate) lock_delay: Option<Duration>,

    /// A note on why the lock is held, which waiting clients can read.
    #[arg(long, value_name = "TEXT")]
    pub(crate) note: Option<String>,

    /// The signal sent to the command when the lock is lost.
    #[arg(long, default_value = "TERM", value_parser = signal_by_name)]
    pub(crate) signal: Signal,

    /// How long the job has to exit after --signal or SIGTERM before it is killed. By default the command has no limit after SIGTERM.
    /// Otherwise it is 10s, but once the lease has ended only the lock delay and 5% of the TTL: usually 3.5s. A time that you
    /// give sets the lock delay too. The command is always killed within max_ttl of the last renewal.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) grace: Option<Duration>,

    /// Bootstrap the cluster if no node serves a view, even if the configuration or RINGLOCK_INIT
    /// says never.
    #[arg(long)]
    pub(crate) init: bool,

    /// Never create a cluster, like init = "never" or RINGLOCK_INIT=never. Use it
    /// when the URLs name only some of the nodes.
    #[arg(long, conflicts_with = "init")]
    pub(crate) no_init: bool,

    /// The command and its arguments.
    #[arg(last = true, required = true, num_args = 1.., value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,

    #[arg(skip)]
    pub(crate) run_mode: RunMode,
}

/// Whether the lock is acquired once or repeatedly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RunMode {
    /// Hold the lock until the command exits or the lock is lost.
    #[default]
    Once,
    /// Like `Once`, but wait for the lock again after losing it.
    Terms,
}

impl Options {
    /// The name of the lock or the semaphore.
    fn key(&self) -> &OsStr {
        let key = self.key.as_ref().or(self.permits.as_ref());
        key.map(OsString::as_os_str).unwrap_or_default()
    }
}

/// Parses a duration with a unit or, as for flock(1) and sleep(1), a plain number of seconds.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let is_plain = |char: char| char.is_ascii_digit() || char == '.';
    if text.chars().all(is_plain)
        && let Ok(seconds) = text.parse()
    {
        return Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string());
    }
    parse_duration(text)
}

/// How the command ended.
#[derive(Serialize)]
struct ExitReport {
    #[serde(flatten)]
    key: KeyText,
    /// The fencing token as a string, because many JSON parsers round such large numbers.
    fence_text: String,
    /// The number of the permit; `null` for a lock.
    slot: Option<u16>,
    /// The exit code of the command; `null` if a signal killed it.
    code: Option<i32>,
    signal: Option<i32>,
    /// Why the lock was lost while the command ran.
    lost: Option<String>,
    exit_code: u8,
}

pub(crate) async fn run(
    options: &Options,
    source: &ConfigSource,
    output: Output,
) -> Result<ExitCode, Failure> {
    let done = attempt(
        options,
        source.checked()?,
        &source.qualify("ringlock init --now"),
        output,
    )
    .await;
    done.or_else(|failure| match failure.exit {
        // Exit code 0 means that a conflict is expected, and any output would make cron send mail.
        Exit::NotLocked if options.conflict_exit_code == 0 && !output.is_structured() => {
            Ok(ExitCode::SUCCESS)
        }
        Exit::NotLocked => Err(failure.code(options.conflict_exit_code)),
        Exit::LockLost => Err(failure.code(options.lost_exit_code)),
        Exit::Failed => Err(failure.code(options.failed_exit_code)),
        _ => Err(failure),
    })
}

async fn attempt(
    options: &Options,
    mut config: Config,
    init_command: &str,
    output: Output,
) -> Result<ExitCode, Failure> {
    let mut nodes = config.nodes.iter();
    if nodes.any(|node| node.url.starts_with("memory://")) {
        let message = format!("{IN_MEMORY}, and a lock there excludes no other process");
        return Err(Failure::new(Exit::Failed, message).next("configure Redis or Valkey nodes"));
    }
    config.router.init = init_policy::resolve(config.router.init, options.no_init)?;
    if options.init && config.router.init == Init::Never {
        config.router.init = Init::Wait;
    }
    let wait = options.nonblock.then_some(Duration::ZERO).or(options.wait);
    let max_hold = options.max_hold.unwrap_or(config.router.max_hold);
    let defaults = config.router.clone();
    // The process exits with its command, so there is no later caller to retain the lease for.
    config.router.retain = Duration::ZERO;
    config.retain.clear();
    program::check(&options.command[0])?;
    let is_group = !has_terminal();
    // At a terminal, Ctrl-Z stops the whole job: this program and the command.
    let stops: &[Signal] = if is_group { &[Signal::TSTP] } else { &[] };
    let mut signals = Signals::listen(stops)?;
    // Do the fallible setup before acquiring the lock.
    let mut supervisor = Supervisor::spawn(options, is_group, output)?;
    // A HUP that has taken the terminal away is no reload.
    let is_reload = |signal| {
        options.run_mode == RunMode::Terms && !asks_to_stop(signal) && (is_group || has_terminal())
    };
    let router = tokio::select! {
        router = connect_for(wait, config, init_command, output) => router?,
        signal = signals.end(is_reload) => return Ok(interrupted(&signals, signal)),
    };
    loop {
        let times = Times::new(options, &defaults, router.view().max_ttl());
        let turn = run_round(
            options,
            times,
            &router,
            supervisor,
            (&mut signals, &is_reload),
            output,
        )
        .await;
        let is_next = options.run_mode == RunMode::Terms && !signals.exit_requested();
        if let Ok(RoundOutcome::Over { granted, lost, .. }) = &turn
            && let Some(lost) = lost.as_ref().filter(|_| is_next)
        {
            let (fence, key) = (granted.0, printable(options.key().as_bytes()));
            output.note(&format!(
                "term {fence} of {key} has ended: {lost}; waiting to be elected again"
            ));
            supervisor = Supervisor::spawn(options, is_group, output)?;
            tokio::time::sleep(NEXT_TERM_DELAY).await;
            continue;
        }
        // Release any entries left by the attempts before the process exits.
        return match shut_down(router, turn, &mut signals).await? {
            RoundOutcome::Signalled(signal) => Ok(interrupted(&signals, signal)),
            RoundOutcome::Over { granted, end, lost } => {
                let code = report(options, granted, end, lost, max_hold, output)?;
                if let End::Signal(number) = end {
                    signals.end_by(number);
                }
                Ok(code)
            }
        };
    }
}

/// Ends this process by `signal`, or else returns the code that stands for it.
fn interrupted(signals: &Signals, signal: Signal) -> ExitCode {
    signals.end_by(signal.as_raw());
    ExitCode::from(killed_by(signal.as_raw()))
}

/// Shuts the router down. After a failed call that can include the start of a failover, which a signal ends.
async fn shut_down(
    router: Router,
    mut turn: Result<RoundOutcome, Failure>,
    signals: &mut Signals,
) -> Result<RoundOutcome, Failure> {
    let mut shutdown = std::pin::pin!(router.clone().shutdown());
    if turn.is_err() {
        tokio::select! {
            _ = &mut shutdown => return turn,
            signal = signals.end(|_| false) => turn = Ok(RoundOutcome::Signalled(signal)),
        }
    }
    router.hurry_shutdown();
    shutdown.await;
    turn
}

/// The outcome of one round of waiting for the lock and running the command.
enum RoundOutcome {
    /// A signal ended the wait.
    Signalled(Signal),
    /// The command has run.
    Over {
        /// The fencing token, and the permit number for a semaphore.
        granted: (u64, Option<u16>),
        end: End,
        lost: Option<String>,
    },
}

async fn run_round(
    options: &Options,
    times: Times,
    router: &Router,
    supervisor: Supervisor,
    (signals, is_reload): (&mut Signals, &impl Fn(Signal) -> bool),
    output: Output,
) -> Result<RoundOutcome, Failure> {
    let guard = tokio::select! {
        locked = lock(options, times, router) => locked?,
        never = report_outages(options, router, output), if options.run_mode == RunMode::Terms => match never {},
        signal = signals.end(is_reload) => return Ok(RoundOutcome::Signalled(signal)),
    };
    let (granted, granted_at) = ((guard.fence(), guard.slot()), Instant::now());
    let outcome = match supervisor.start(&guard) {
        Ok(job) => job.finish(&guard, options, signals).await,
        Err(failure) => Err(failure),
    };
    let rest = (options.at_least.unwrap_or_default()).saturating_sub(granted_at.elapsed());
    let stay = rest.saturating_sub(router.view().max_ttl());
    if let (Ok((end, None)), false) = (&outcome, stay.is_zero()) {
        let (end, lost, leave_at) = (*end, None, Instant::now() + stay);
        let mut outcome = RoundOutcome::Over { granted, end, lost };
        // After a stop, the key lasts only for the lease.
        if !signals.exit_requested() {
            output.note(&format!("the command has ended; renewing the lock for another {}, because --at-least exceeds max_ttl", span(stay)));
            tokio::select! {
                _ = guard.release() => {}
                signal = signals.end(|it| !asks_to_stop(it)) => outcome = RoundOutcome::Signalled(signal),
            }
        }
        if Instant::now() + Duration::from_secs(1) < leave_at {
            output.warn("the lock ends before --at-least is over, so another host may run the command again");
        }
        return Ok(outcome);
    }
    let (end, lost) = release(guard, outcome).await?;
    Ok(RoundOutcome::Over { granted, end, lost })
}

/// Warns once of each outage of the key's nodes. A candidate would otherwise look like a healthy standby.
async fn report_outages(options: &Options, router: &Router, output: Output) -> ! {
    let mut is_reported = false;
    loop {
        tokio::time::sleep(router.view().view_lease() / 2).await;
        let error = router.inspect(options.key().as_bytes()).await.err();
        if let Some(error) = error.as_ref().filter(|_| !is_reported) {
            output.warn(&format!("cannot be elected, and will retry: {error:#}"));
        }
        is_reported = error.is_some();
    }
}

fn report(
    options: &Options,
    (fence, slot): (u64, Option<u16>),
    end: End,
    lost: Option<String>,
    max_hold: Duration,
    output: Output,
) -> Result<ExitCode, Failure> {
    let (code, signal) = match end {
        End::Code(code) => (Some(code), None),
        End::Signal(signal) => (None, Some(signal)),
    };
    let exit_code = match (&lost, end) {
        (Some(_), _) => options.lost_exit_code,
        (None, End::Code(code)) => u8::try_from(code).unwrap_or(u8::MAX),
        (None, End::Signal(signal)) => killed_by(signal),
    };
    let ended = ExitReport {
        key: KeyText::new(options.key().as_bytes()),
        fence_text: fence.to_string(),
        slot,
        code,
        signal,
        lost,
        exit_code,
    };
    if output.is_structured() {
        output.report(&ended, |_| String::new())?;
    }
    match &ended.lost {
        Some(lost) => {
            let message = format!(
                "the lock on {} was lost while the command ran: {lost}",
                ended.key
            );
            if *lost == Loss::MaxHold.to_string() {
                let message = format!(
                    "{message}, which is {}",
                    humantime::format_duration(max_hold)
                );
                let next = "check the command's last writes, and give it more time with --max-hold";
                return Err(Failure::new(Exit::LockLost, message).next(next));
            }
            let next = "check the command's last writes; a resource that checks fencing tokens rejects them only after it has seen a newer token";
            Err(Failure::new(Exit::LockLost, message).next(next))
        }
        None => Ok(ExitCode::from(exit_code)),
    }
}

/// Applies the options to a lock or permit builder; both have the same setters.
macro_rules! with_options {
    ($call:expr, $options:expr, $times:expr) => {{
        let mut call = $call.keep_alive().stop_time($times.lock_delay);
        if let Some(wait) = $times.wait {
            call = call.wait(wait);
        }
        if let Some(ttl) = $options.ttl {
            call = call.ttl(ttl);
        }
        if let Some(limit) = $options.max_hold {
            call = call.max_hold(limit);
        }
        if let Some(note) = &$options.note {
            call = call.note(note);
        }
        call
    }};
}

async fn lock(options: &Options, times: Times, router: &Router) -> Result<Held, Error> {
    let key = options.key().as_bytes();
    let is_single = times.wait.is_none();
    if options.permits.is_some() {
        let permits = router.permits(key);
        let call = if is_single {
            permits.try_acquire()
        } else {
            permits.acquire()
        };
        let permit = with_options!(call, options, times).await?;
        return Ok(Held::Permit(permit));
    }
    let mut call = if is_single {
        router.try_acquire(key)
    } else {
        router.acquire(key)
    };
    if options.shared {
        call = call.shared();
    }
    let call = call.at_least(options.at_least.unwrap_or_default());
    let call = call.grace(options.lock_delay.unwrap_or_default());
    let guard = with_options!(call, options, times).await?;
    Ok(Held::Lock(guard))
}

/// Releases the lock, and reports a loss that is noticed only now.
async fn release(
    guard: Held,
    outcome: Result<(End, Option<String>), Failure>,
) -> Result<(End, Option<String>), Failure> {
    let released = guard.release().await;
    let (end, lost) = outcome?;
    let lost = lost.or(match released {
        Ok(Released::InTime) => None,
        Ok(Released::TooLate) => Some("the lease had ended before it was released".into()),
        // No loss is known; the lock expires with its ttl.
        Ok(Released::Unknown) => None,
        Err(error) => Some(format!("{error:#}")),
    });
    Ok((end, lost))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_number_is_seconds() {
        for (text, millis) in [
            ("0", 0),
            ("5", 5_000),
            ("0.5", 500),
            (".25", 250),
            ("0s", 0),
            ("100ms", 100),
            ("1m 5s", 65_000),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        let huge = "9".repeat(30);
        for text in ["", ".", "1.2.3", "-1", "inf", "NaN", "1e3", "5x", &huge] {
            assert!(duration(text).is_err(), "{text}");
        }
    }
}
