//! `ringlock elect`: runs a command while this process is the leader.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use rustix::process::Signal;

use crate::commands::exec;
use crate::commands::exec::{Tenure, duration, signal_by_name};
use crate::output::Exit;

/// Runs a command on one host at a time: the leader. The others wait, and one
/// of them takes over when the leader resigns, dies or is cut off.
///
/// It is like exec, with two differences. It waits for as long as it takes, and
/// keeps the lock for as long. And if the lock is lost, the command gets
/// --signal and has --grace to end; then this program waits for its next term,
/// and starts the command again. When the command ends by itself, or after
/// SIGTERM, SIGINT or SIGQUIT, this program ends with it.
///
/// The command gets the number of the term in RINGLOCK_FENCE: each one is higher
/// than all before. `ringlock locks --key NAME` shows the leader and its note.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The name of the election. It is a lock key.
    name: OsString,

    /// What others read about this candidate, such as its address.
    #[arg(long, value_name = "TEXT")]
    note: Option<String>,

    /// How long there is no leader after one has died. The default is
    /// router.ttl of the configuration.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    ttl: Option<Duration>,

    /// How long nobody else is elected after a leader has lost its term. With at
    /// least --grace, two commands never run at once.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    lock_delay: Option<Duration>,

    /// The signal that the command gets when the term is lost.
    #[arg(long, default_value = "TERM", value_parser = signal_by_name)]
    signal: Signal,

    /// How long the command has, after that signal or after SIGTERM, until it
    /// is killed.
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = duration)]
    grace: Duration,

    /// Start the cluster if no node serves a view, although the configuration or
    /// RINGLOCK_INIT says never.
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
            tenure: Tenure::Terms,
        }
    }
}
