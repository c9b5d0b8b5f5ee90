//! The lock that an application would write by hand. It has its own connection and thread, and
//! waits for every reply.

use std::time::{Duration, Instant};

use redis::{Connection, cmd};
use ringlock_test_support::RedisServer;

use crate::renewals::{TRIAL_TIME, TTL, sleep_until};

pub(super) struct PlainLoop {
    connection: Connection,
    key: String,
}

impl PlainLoop {
    pub(super) fn new(server: &RedisServer, group: u32) -> Self {
        let connection = server.client();
        // Only so that a server that hangs fails the run.
        connection.set_read_timeout(Some(2 * TRIAL_TIME)).unwrap();
        let key = format!("plain/{group}");
        Self { connection, key }
    }

    /// Sets the key at `start`, and renews it every third of the TTL until `end`. Returns the time of
    /// the slowest reply, or [`Duration::MAX`] if the key has expired.
    ///
    /// A reply is timed from when its command was due, so a stall of this process counts too.
    pub(super) fn run(mut self, start: Instant, end: Instant) -> Duration {
        let ttl = TTL.as_millis() as u64;
        let (mut set, mut renew) = (cmd("SET"), cmd("PEXPIRE"));
        set.arg((&self.key, "token", "NX", "PX", ttl));
        renew.arg((&self.key, ttl));
        let (mut command, mut due, mut slowest) = (&set, start, Duration::ZERO);
        while due < end {
            sleep_until(due);
            if !command.query::<bool>(&mut self.connection).unwrap() {
                return Duration::MAX;
            }
            slowest = slowest.max(due.elapsed());
            (command, due) = (&renew, due + TTL / 3);
        }
        slowest
    }
}
