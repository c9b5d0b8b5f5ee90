//! `ringlock elect`: runs a command while this process is the leader.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use rustix::process::Signal;

use crate::commands::exec;
use crate::commands::exec::{RunMode, duration, signal_by_name};
use crate::output::Exit;

/// Run a command on one host at a time (leader election).
///
/// The other candidates wait, and one takes over when the leader resigns, dies or is disconnected.
///
/// This differs from exec in two ways. There is no time limit on waiting for the lock or on holding
/// it. And if the lock is lost, ringlock stops the command, waits to be elected again, and restarts
/// it. Only after a forced release can the next leader start before the command has stopped. When the command exits on its own, or
/// after SIGTERM, SIGINT or SIGQUIT, ringlock exits too. A candidate that is waiting ignores the signals of a reload: SIGHUP, SIGUSR1 and
/// SIGUSR2. While the cluster is unreachable, it keeps
/// trying, and warns on standard error in every output format.
///
/// RINGLOCK_FENCE holds the term number, which increases with every term. `ringlock locks --key
/// NAME` shows the leader and its note.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The name of the election, used as the lock key.
    name: OsString,

    /// A note about this candidate that other clients can read, such as its address.
    #[arg(long, value_name = "TEXT")]
    note: Option<String>,

    /// The lease TTL. After the leader dies, there is none for up to 110% of this time and the lock
    /// delay. The default is router.ttl.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    ttl: Option<Duration>,

    /// How long to delay the next election after a leader's term expires, even if its command has
    /// exited. While it runs, the delay is up to 30% of the TTL, or --grace, in any case.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    lock_delay: Option<Duration>,

    /// The signal sent to the command when the term is lost.
    #[arg(long, default_value = "TERM", value_parser = signal_by_name)]
    signal: Signal,

    /// How long the job has to exit after --signal or SIGTERM before it is killed. By default the command has no limit after SIGTERM.
    /// Otherwise it is 10s, but once the term has ended only the lock delay and 5% of the TTL: usually 3.5s. A time that you
    /// give sets the lock delay too. The command is always killed within max_ttl of the last renewal.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    grace: Option<Duration>,

    /// Initialize the cluster if no node serves a view, even if the configuration or RINGLOCK_INIT
    /// says never.
    #[arg(long)]
    init: bool,

    /// Never create a cluster, like init = "never" or RINGLOCK_INIT=never. Use it
    /// when the URLs name only some of the nodes.
    #[arg(long, conflicts_with = "init")]
    no_init: bool,

    /// The command and its arguments.
    #[arg(last = true, required = true, num_args = 1.., value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl From<Options> for exec::Options {
    fn from(options: Options) -> Self {
        Self {
            key: Some(options.name),
            permits: None,
            wait: Some(Duration::MAX),
            shared: false,
            nonblock: false,
            conflict_exit_code: Exit::NotLocked as u8,
            lost_exit_code: Exit::LockLost as u8,
            failed_exit_code: Exit::Failed as u8,
            ttl: options.ttl,
            max_hold: Some(Duration::MAX),
            at_least: None,
            lock_delay: options.lock_delay,
            note: options.note,
            signal: options.signal,
            grace: options.grace,
            init: options.init,
            no_init: options.no_init,
            command: options.command,
            run_mode: RunMode::Terms,
        }
    }
}
