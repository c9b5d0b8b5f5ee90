//! Chooses how long a key outlasts its lease, so that the command can be stopped in that time.

use std::time::Duration;

use ringlock::settings::RouterConfig;
use ringlock_proto::time::{stop_margin, with_slew_margin};

use super::Options;

/// The times of one call for the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Times {
    /// How long the key stays locked after the lease has ended, while the command runs.
    pub(super) lock_delay: Duration,
    /// How long to wait for the key. `None` makes a single attempt.
    pub(super) wait: Option<Duration>,
}

impl Times {
    pub(super) fn new(options: &Options, defaults: &RouterConfig, max_ttl: Duration) -> Self {
        let ttl = options.ttl.unwrap_or(defaults.ttl).min(max_ttl);
        // A reader's lease is a quarter longer than its TTL.
        let lease = if options.shared { ttl + ttl / 4 } else { ttl };
        // With 130 % in all, a wait of 1.5 times the TTL still outlasts a crashed holder.
        let to_stop = options.grace.unwrap_or(ttl * 13 / 10 - lease);
        let lock_delay = to_stop.max(options.lock_delay.unwrap_or_default());
        let wait = match options.wait {
            _ if options.nonblock => None,
            Some(wait) => Some(wait).filter(|it| !it.is_zero()),
            // A default that outlasts a crashed holder's TTL must also outlast its lock delay.
            None if defaults.has_default_wait() && defaults.wait > with_slew_margin(ttl) => {
                let entries = with_slew_margin(lease.saturating_add(lock_delay).min(max_ttl));
                Some(defaults.wait.max(entries + stop_margin(ttl)))
            }
            None => Some(defaults.wait),
        };
        Self { lock_delay, wait }
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};
    use ringlock::{Config, IntoConfig};

    use super::*;

    #[test]
    fn the_default_wait_outlasts_a_crashed_command_with_the_same_options() {
        let millis = Duration::from_millis;
        for (arguments, default_wait, lock_delay, wait) in [
            ("", 15_000, 3_000, Some(15_000)),
            ("--grace 1s", 15_000, 1_000, Some(15_000)),
            ("--lock-delay 1s", 15_000, 3_000, Some(15_000)),
            ("--shared", 15_000, 500, Some(15_000)),
            ("--shared --grace 10s", 15_000, 10_000, Some(25_250)),
            ("--grace 10s", 15_000, 10_000, Some(22_500)),
            ("--grace 1s --lock-delay 10s", 15_000, 10_000, Some(22_500)),
            ("--grace 60s", 15_000, 60_000, Some(33_500)),
            ("--ttl 12s", 15_000, 3_600, Some(17_760)),
            ("--grace 10s", 2_000, 10_000, Some(2_000)),
            ("--grace 10s", 20_000, 10_000, Some(20_000)),
            ("--grace 10s -w 1", 15_000, 10_000, Some(1_000)),
            ("-w 0", 15_000, 3_000, None),
            ("-n", 15_000, 3_000, None),
        ] {
            let line = format!("exec key {arguments} -- true");
            let command = Options::augment_args(Command::new("exec"));
            let options =
                Options::from_arg_matches(&command.get_matches_from(line.split_whitespace()));
            let defaults = RouterConfig::default().wait(millis(default_wait));
            let times = Times::new(&options.unwrap(), &defaults, defaults.max_ttl);
            let expected = (millis(lock_delay), wait.map(millis));
            assert_eq!((times.lock_delay, times.wait), expected, "{arguments}");
        }
    }

    #[test]
    fn a_stated_wait_is_no_default_even_if_it_is_as_long() {
        let url = "memory://?wait=15s".into_config().unwrap();
        for config in [url, "[router]\nwait = '15s'".parse::<Config>().unwrap()] {
            assert_eq!(config.router.wait, RouterConfig::default().wait);
            assert!(!config.router.has_default_wait());
        }
    }
}
