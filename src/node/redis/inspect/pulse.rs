//! A server's cumulative activity counters, and samples of its locked keys. Callers compare two
//! successive readings.

use std::collections::BTreeMap;
use std::str::FromStr;

use super::scan::{ANY, KeyKind, page};
use super::{Inspector, text, unexpected_reply};
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::parser::{Replies, Value};
use crate::proto::lease::Key;
use crate::proto::node::message::{FenceCounterId, NodeError, ViewId};

/// The maximum number of fence counters to read, about a megabyte. A view has a few thousand,
/// except during a membership change.
const MAX_COUNTERS: i64 = 30_000;

/// The maximum number of SCAN calls per sample, which covers about 20,000 keys.
const SAMPLE_ROUNDS: usize = 20;

/// A snapshot of a server's activity counters.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Pulse {
    /// The fence counters, which count every acquire attempt, granted or not. `None` if the node
    /// does not serve the requested view, or has too many counters.
    pub counters: Option<BTreeMap<FenceCounterId, u64>>,
    /// The number of commands processed since the server started.
    pub commands: Option<u64>,
    /// The CPU time used since the server started, in seconds.
    pub cpu_seconds: Option<f64>,
    /// The number of keys with an expiry: locks, short-lived waiter hints, and any such keys of
    /// other applications.
    pub expiring: Option<u64>,
    /// The number of keys under client tracking: those that routers wait for, and any that other
    /// applications track.
    pub watched: Option<u64>,
}

/// The SCAN cursor at which the next sample continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor(Vec<u8>);

impl Default for Cursor {
    fn default() -> Self {
        Self(b"0".to_vec())
    }
}

impl Inspector<'_> {
    /// Reads the server's activity; the counters are those under `view`.
    ///
    /// # Errors
    /// As [`facts`](Self::facts).
    ///
    /// # Cancel safety
    /// A dropped call changes nothing on the server.
    pub async fn pulse(&mut self, view: ViewId) -> Result<Pulse, NodeError> {
        let (id, counters) = (self.server.state("id"), self.server.state("c"));
        let answer = self
            .ask(|out| command(out, &[b"HLEN", &counters]), 1)
            .await?;
        let len = Replies::new(&answer).int();
        let are_few = len.ok_or_else(|| unexpected_reply(&answer, "HLEN"))? <= MAX_COUNTERS;
        let write = |out: &mut Vec<u8>| {
            command(out, &[b"INFO", b"stats"]);
            command(out, &[b"INFO", b"cpu"]);
            command(out, &[b"INFO", b"keyspace"]);
            if are_few {
                command(out, &[b"HGETALL", &counters]);
            }
            // As in `counters`, the served view is read after the counters.
            command(out, &[b"GET", &id]);
        };
        let answers = self.ask(write, 4 + usize::from(are_few)).await?;
        let read = || {
            let mut values = Replies::new(&answers);
            let (stats, cpu) = (text(&mut values)??, text(&mut values)??);
            let keyspace = text(&mut values)??;
            let counters = if are_few {
                Some(parse_counters(&mut values)?)
            } else {
                None
            };
            let is_served = text(&mut values)?.as_deref() == Some(&*view.to_string());
            let (user, system) = (fact(&cpu, "used_cpu_user"), fact(&cpu, "used_cpu_sys"));
            Some(Pulse {
                counters: counters.filter(|_| is_served),
                commands: fact(&stats, "total_commands_processed"),
                cpu_seconds: user
                    .zip(system)
                    .map(|(user, system): (f64, f64)| user + system),
                expiring: expiring(&keyspace, self.server.database()),
                watched: fact(&stats, "tracking_total_keys"),
            })
        };
        read().ok_or_else(|| unexpected_reply(&answers, "INFO, HGETALL and GET"))
    }

    /// Returns roughly `max` keys of a `kind`, starting at `from`, and the cursor for the next sample.
    /// Makes at most 20 SCAN calls.
    ///
    /// # Errors
    /// As [`facts`](Self::facts).
    ///
    /// # Cancel safety
    /// A dropped call changes nothing on the server.
    pub async fn sample(
        &mut self,
        kind: KeyKind,
        from: Cursor,
        max: usize,
    ) -> Result<(Vec<Key>, Cursor), NodeError> {
        let server = self.server;
        let pattern = kind.pattern(server, b"");
        let (mut keys, mut cursor) = (Vec::new(), from.0);
        for _ in 0..SAMPLE_ROUNDS {
            let answer = self.page(&cursor, &pattern, ANY).await?;
            let (next, names) = page(&answer).ok_or_else(|| unexpected_reply(&answer, "SCAN"))?;
            keys.extend(names.into_iter().filter_map(|it| kind.key(server, it)));
            cursor = next.to_vec();
            if keys.len() >= max || cursor == b"0" {
                break;
            }
        }
        Ok((keys, Cursor(cursor)))
    }
}

/// Parses the value of an INFO field.
fn fact<T: FromStr>(info: &str, name: &str) -> Option<T> {
    let lines = info.lines().filter_map(|line| line.split_once(':'));
    let mut values = lines.filter(|(known, _)| *known == name);
    values.next()?.1.trim().parse().ok()
}

/// Returns the number of keys with an expiry from `INFO keyspace`, which omits empty databases.
fn expiring(keyspace: &str, database: u64) -> Option<u64> {
    let Some(counts) = fact::<String>(keyspace, &format!("db{database}")) else {
        return Some(0);
    };
    let mut counts = counts.split(',').filter_map(|count| count.split_once('='));
    counts.find(|(name, _)| *name == "expires")?.1.parse().ok()
}

/// Parses the HGETALL reply for the fence counters.
fn parse_counters(values: &mut Replies<'_>) -> Option<BTreeMap<FenceCounterId, u64>> {
    let Value::List(len) = values.next()? else {
        return None;
    };
    let mut counters = BTreeMap::new();
    for _ in 0..len / 2 {
        let (slot, count) = (text(values)??, text(values)??);
        counters.insert(parse_counter_id(&slot)?, count.parse().ok()?);
    }
    Some(counters)
}

fn parse_counter_id(text: &str) -> Option<FenceCounterId> {
    let mut parts = text.split('/');
    let slot = FenceCounterId {
        replicas: parts.next()?.parse().ok()?,
        arc: parts.next()?.parse().ok()?,
        part: parts.next()?.parse().ok()?,
    };
    parts.next().is_none().then_some(slot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counter_ids_are_read_as_they_are_written() {
        let slot = FenceCounterId {
            replicas: 3,
            arc: 70_000,
            part: 4,
        };
        assert_eq!(parse_counter_id(&slot.to_string()), Some(slot));
        for text in ["", "1/0", "1/0/0/0", "x/0/0", "300/0/0"] {
            assert_eq!(parse_counter_id(text), None, "{text}");
        }
    }

    #[test]
    fn facts_are_found_by_their_whole_name() {
        let info = "# CPU\r\nused_cpu_user_children:9\r\nused_cpu_user:1.5\r\n";
        assert_eq!(fact(info, "used_cpu_user"), Some(1.5));
        assert_eq!(fact::<f64>(info, "used_cpu_sys"), None);
    }

    #[test]
    fn keys_that_expire_are_counted_in_their_own_database() {
        let info = "# Keyspace\r\ndb0:keys=9,expires=2,avg_ttl=5\r\ndb10:keys=4,expires=4\r\n";
        for (database, count) in [(0, Some(2)), (10, Some(4)), (1, Some(0))] {
            assert_eq!(expiring(info, database), count, "{database}");
        }
        assert_eq!(expiring("db0:keys=9", 0), None);
    }
}
