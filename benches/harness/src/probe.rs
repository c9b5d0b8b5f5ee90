//! Reads a server's statistics with INFO before and after a turn.

mod connection;

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ringlock::unstable::node::redis::RedisOptions;
use ringlock::unstable::node::redis::inspect::Server;

use self::connection::Connection;
use crate::Fault;

/// A connection to one node, for queries between the turns.
pub struct Probe {
    connection: Connection,
    /// How often this probe has sent INFO.
    readings: AtomicU64,
    /// The server process whose work was read first.
    run_id: OnceLock<Option<String>>,
}

impl std::fmt::Debug for Probe {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Probe").finish_non_exhaustive()
    }
}

/// A parsed INFO reply.
#[derive(Clone, Debug)]
pub struct Info {
    fields: BTreeMap<String, String>,
    len: usize,
    /// How often the probe had sent INFO before.
    earlier_readings: u64,
}

impl Info {
    fn parse(text: &str, earlier_readings: u64) -> Self {
        let pairs = text.lines().filter_map(|line| line.split_once(':'));
        Self {
            fields: pairs
                .map(|(name, value)| (name.to_owned(), value.trim().to_owned()))
                .collect(),
            len: text.len(),
            earlier_readings,
        }
    }

    /// Returns a numeric field, or 0 if the field is missing.
    pub fn number(&self, field: &str) -> f64 {
        let value = self.fields.get(field);
        value.and_then(|value| value.parse().ok()).unwrap_or(0.0)
    }

    /// Returns the call count of `command`, including calls from scripts.
    pub fn calls(&self, command: &str) -> u64 {
        self.all_calls().get(command).copied().unwrap_or(0)
    }

    /// Returns the call count of each command, without the probe's own INFO.
    pub fn all_calls(&self) -> BTreeMap<String, u64> {
        let fields = self.fields.iter();
        let commands = fields.filter_map(|(name, stats)| {
            let name = name.strip_prefix("cmdstat_")?;
            let own = if name == "info" {
                self.earlier_readings
            } else {
                0
            };
            Some((name.to_owned(), calls(stats).saturating_sub(own)))
        });
        commands.collect()
    }

    /// Seconds of CPU time.
    pub fn cpu_time(&self) -> f64 {
        self.number("used_cpu_user") + self.number("used_cpu_sys")
    }
}

/// Extracts the call count from a `cmdstat_` value.
fn calls(stats: &str) -> u64 {
    let mut stats = stats.split(',');
    let calls = stats.find_map(|stat| stat.strip_prefix("calls="));
    calls.and_then(|calls| calls.parse().ok()).unwrap_or(0)
}

/// A server's cumulative counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct Work {
    pub(crate) cpu: Duration,
    /// Every command executed, including those within scripts.
    pub(crate) commands: u64,
    pub(crate) bytes: u64,
    /// The size of the probe's INFO reply, which the next reading includes.
    own_bytes: u64,
}

impl Probe {
    /// Connects to the node at `url`.
    pub fn connect(url: &str) -> Result<Self, Fault> {
        Self::open(Server::new(url, &RedisOptions::default())?)
    }

    pub(crate) fn open(server: Server) -> Result<Self, Fault> {
        Ok(Self {
            connection: Connection::open(server)?,
            readings: AtomicU64::new(0),
            run_id: OnceLock::new(),
        })
    }

    /// Returns the server's URL for other clients, with the password.
    pub(crate) fn direct_url(&self) -> Option<String> {
        self.connection.direct_url.clone()
    }

    /// Sends a pipeline, and fails at its first error.
    pub(crate) fn send(&self, commands: &[redis::Cmd]) -> Result<(), Fault> {
        self.connection.send(commands).map(drop)
    }

    /// Sends one command and waits for its reply.
    pub fn query<T: redis::FromRedisValue>(&self, command: &redis::Cmd) -> Result<T, Fault> {
        let mut replies = self.connection.send(std::slice::from_ref(command))?;
        Ok(redis::from_redis_value(replies.remove(0))?)
    }

    /// Fails if the server refuses writes, for example because its memory is full.
    pub(crate) fn check_writable(&self) -> Result<(), Fault> {
        // The key never exists, so nothing is written. In a Redis Cluster, it may belong to another server.
        let result = self.query(redis::cmd("SET").arg(&["bench-probe!never", "", "XX"]));
        match result {
            Err(fault) if self.direct_url().is_some() => {
                Err(format!("the server refuses writes: {fault}").into())
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// All sections of INFO.
    pub fn info(&self) -> Result<Info, Fault> {
        let text: String = self.query(redis::cmd("INFO").arg("all"))?;
        Ok(Info::parse(
            &text,
            self.readings.fetch_add(1, Ordering::Relaxed),
        ))
    }

    pub(crate) fn work(&self) -> Result<Work, Fault> {
        let info = self.info()?;
        let run_id = info.fields.get("run_id").cloned();
        if *self.run_id.get_or_init(|| run_id.clone()) != run_id {
            return Err(
                "a server has restarted or failed over, so the results are invalid: run again"
                    .into(),
            );
        }
        let bytes = info.number("total_net_input_bytes") + info.number("total_net_output_bytes");
        Ok(Work {
            cpu: Duration::from_secs_f64(info.cpu_time()),
            commands: info.all_calls().values().sum(),
            bytes: bytes as u64,
            own_bytes: info.len as u64,
        })
    }

    /// Name and version of the server program.
    pub(crate) fn version(&self) -> Result<String, Fault> {
        let info = self.info()?;
        let of = |name: &str| info.fields.get(name).cloned();
        let name = of("server_name").unwrap_or_else(|| "redis".into());
        let version = of("valkey_version").or_else(|| of("redis_version"));
        Ok(format!("{name} {}", version.unwrap_or_default()))
    }
}

impl Work {
    pub(crate) fn since(&self, before: &Self) -> Self {
        let bytes = self.bytes.saturating_sub(before.bytes);
        Self {
            cpu: self.cpu.saturating_sub(before.cpu),
            commands: self.commands.saturating_sub(before.commands),
            bytes: bytes.saturating_sub(before.own_bytes),
            own_bytes: 0,
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.cpu += other.cpu;
        self.commands += other.commands;
        self.bytes += other.bytes;
        self.own_bytes += other.own_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_read_from_info() {
        let info = Info::parse(
            "# CPU\r\nused_cpu_sys:0.25\r\nused_cpu_user:1.5\r\n\
             # Commandstats\r\ncmdstat_evalsha:calls=7,usec=19\r\ncmdstat_info:calls=5\r\n",
            2,
        );
        assert_eq!(info.cpu_time(), 1.75);
        assert_eq!((info.calls("evalsha"), info.calls("get")), (7, 0));
        assert_eq!(
            info.all_calls(),
            BTreeMap::from([("evalsha".to_owned(), 7), ("info".to_owned(), 3)])
        );
        assert_eq!(info.number("uptime_in_seconds"), 0.0);
    }
}
