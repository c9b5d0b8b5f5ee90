//! Determines for how long a server has provably lost no data, and how old its stored state is.
//!
//! INFO does not say when data was lost, but it counts the commands that can lose data. If none of
//! them has run, the answer is the uptime. A server that hides these statistics, as managed ones
//! may, proves nothing.

use std::time::Duration;

use memchr::memmem;

use crate::node::redis::connection::address::Address;
use crate::node::redis::connection::attempt::Attempt;
use crate::node::redis::connection::clock_monitor;
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::connection::handshake::check_durable;
use crate::node::redis::connection::server_info::Identity;
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::error_reply::unexpected;
use crate::node::redis::resp::parser::{Replies, Value, read_text};
use crate::proto::node::message::NodeError;
use crate::proto::node::timer_table::{Ages, parse_ages};

/// The uptime is a difference of whole seconds, so it may be this much too high.
const ROUNDING_MARGIN: Duration = Duration::from_secs(1);

/// Commands that delete all data.
const DELETES: [&str; 2] = ["flushall", "flushdb"];

/// Commands that find the keys to delete, where a cache is cleared without a flush.
const LISTS_KEYS: [&str; 2] = ["scan", "keys"];

/// Commands that can replace the data.
const REPLACES: [&str; 5] = ["swapdb", "debug", "replicaof", "slaveof", "failover"];

/// Commands that reset the statistics. Redis 6.2 does not count CONFIG by subcommand.
const RESETS: [&str; 2] = ["config|resetstat", "config"];

/// Returns for how long the server at `address` has lost no data, if it can prove that and is still
/// `incarnation`.
///
/// A Sentinel or Redis Cluster address proves nothing, because it may just have led to another
/// server.
pub(crate) async fn query(
    address: &Address,
    incarnation: &str,
    attempt: Attempt,
) -> Option<Duration> {
    if address.is_located() {
        return None;
    }
    let asked = async {
        let mut exchange = Exchange::open(address, &attempt).await.ok()?;
        let identity = exchange.identify().await.ok()?;
        let count = |out: &mut Vec<u8>| command(out, &[b"INFO", b"commandstats"]);
        let answer = exchange.ask(count, 1).await.ok()?;
        let is_same = !identity.is_opaque() && identity.incarnation() == incarnation;
        match Replies::new(&answer).next() {
            Some(Value::Bulk(counts)) if is_same => from_info(&identity, counts),
            _ => None,
        }
    };
    attempt.limit(asked).await.flatten()
}

/// Returns the uptime of the server at `address`, if it passes the checks for a durable node (C9).
pub(crate) async fn uptime_if_durable(address: &Address, attempt: Attempt) -> Option<Duration> {
    let asked = async {
        let mut exchange = Exchange::open(address, &attempt).await.ok()?;
        let identity = exchange.identify().await.ok()?;
        check_durable(address, &identity).ok()?;
        uptime(&identity)
    };
    attempt.limit(asked).await.flatten()
}

fn uptime(identity: &Identity) -> Option<Duration> {
    identity
        .fact("uptime_in_seconds")?
        .parse()
        .ok()
        .map(Duration::from_secs)
}

/// Derives the age of the data from INFO. `counts` is its `commandstats` section.
fn from_info(identity: &Identity, counts: &[u8]) -> Option<Duration> {
    let is_zero = |name| identity.fact(name) == Some("0");
    // A Redis that flushes in the background does not count the command if its client has left by
    // the end. The freed values are the only trace.
    let has_freed = || !is_zero("lazyfreed_objects") || !is_zero("lazyfree_pending_objects");
    // Clearing a cache key by key deletes ringlock's state too. A server that has served
    // since its start has run HINCRBY, in ADOPT or RESTAMP.
    let may_be_cleared = has_run(counts, "hincrby") && !has_run_none(counts, &LISTS_KEYS);
    let may_have_forgotten = !is_zero("evicted_keys")
        || identity.was_replica() != Some(false)
        || identity.flushes_in_background() && has_freed()
        || may_be_cleared
        || !has_run_none(counts, &DELETES)
        || !has_run_none(counts, &REPLACES)
        || !has_run_none(counts, &RESETS);
    if may_have_forgotten {
        return None;
    }
    uptime(identity)?.checked_sub(ROUNDING_MARGIN)
}

impl Exchange<'_> {
    /// Returns true if the server has been a primary without a break since it got the stamp
    /// `stamped`, although its replication id has changed (C13). A primary draws a new id when its
    /// first replica connects, and when it drops its backlog.
    pub(super) async fn was_always_primary(
        &mut self,
        member: &[u8],
        identity: &Identity,
        stamped: &str,
    ) -> Result<bool, NodeError> {
        let run = |stamp: &str| stamp.split_once('/').map(|(run, _)| run.to_owned());
        if run(stamped) != run(&identity.incarnation()) {
            return Ok(false);
        }
        let Some(history) = self.history(identity).await? else {
            return Ok(false);
        };
        let read = |out: &mut Vec<u8>| command(out, &[b"HGET", member, b"history"]);
        Ok(history.is_empty()
            || Replies::new(&self.ask(read, 1).await?).bulk() == Some(history.as_bytes()))
    }

    /// See [`history`].
    pub(super) async fn history(
        &mut self,
        identity: &Identity,
    ) -> Result<Option<String>, NodeError> {
        let count = |out: &mut Vec<u8>| command(out, &[b"INFO", b"commandstats"]);
        let answer = self.ask(count, 1).await?;
        Ok((Replies::new(&answer).bulk()).and_then(|counts| history(identity, counts)))
    }

    /// Returns how long ago a time of the node was whose state is the hash `member`. `None` if
    /// that time is not stored.
    pub(crate) async fn age_of(
        &mut self,
        member: &[u8],
        time: StoredTime,
    ) -> Result<Option<Duration>, NodeError> {
        let field: &[u8] = match time {
            StoredTime::Admission => b"admitted",
            StoredTime::Quarantine => b"since",
        };
        let read = |out: &mut Vec<u8>| command(out, &[b"HGET", member, field]);
        let answer = self.ask(read, 1).await?;
        let then = match Replies::new(&answer).next() {
            Some(Value::Nil) => return Ok(None),
            Some(Value::Bulk(millis)) => read_text(millis).map(Duration::from_millis),
            other => return Err(unexpected(other, "HGET")),
        };
        let answer = self.ask(|out| command(out, &[b"TIME"]), 1).await?;
        let now = clock_monitor::time(&answer)?;
        // A clock that was set back by an hour does not make the node new for an hour.
        Ok(then.map(|then| now.abs_diff(then)))
    }

    /// Returns the timers of this `incarnation` in the hash `member`, without a script.
    pub(crate) async fn timers(
        &mut self,
        member: &[u8],
        incarnation: &str,
    ) -> Result<Ages, NodeError> {
        let read = |out: &mut Vec<u8>| command(out, &[b"HGET", member, b"timers"]);
        let stored = self.ask(read, 1).await?;
        let Some(text) = Replies::new(&stored).bulk() else {
            return Ok(Ages::new());
        };
        let answer = self.ask(|out| command(out, &[b"TIME"]), 1).await?;
        let now = clock_monitor::time(&answer)?;
        Ok(parse_ages(&String::from_utf8_lossy(text), incarnation, now))
    }
}

/// Returns a text that changes whenever the server's data may be replaced, and is empty if that has not happened since
/// its start. `None` if the server cannot show that, or has evicted keys.
fn history(identity: &Identity, counts: &[u8]) -> Option<String> {
    // A replica that never got a link has received nothing, but its state is from before another server was the node.
    let commands = REPLACES.iter().map(|name| calls(counts, name));
    let total = commands.fold(
        identity.number("total_net_repl_input_bytes"),
        u64::saturating_add,
    );
    // A Redis Cluster demotes a server without a command.
    let is_complete = identity.mode() == Some("standalone")
        && identity.fact("evicted_keys") == Some("0")
        && has_run_none(counts, &RESETS);
    let text = format!("{}:{total}", identity.fact("run_id").unwrap_or_default());
    is_complete.then(|| if total == 0 { String::new() } else { text })
}

/// Returns true if the server shows that it has carried out none of these commands.
fn has_run_none(counts: &[u8], names: &[&str]) -> bool {
    // This connection has sent INFO. If that is not counted, the statistics are hidden.
    has_run(counts, "info") && !names.iter().any(|name| has_run(counts, name))
}

/// Whether the server has carried out this command.
fn has_run(counts: &[u8], name: &str) -> bool {
    calls(counts, name) > 0
}

/// Returns how often the server has carried out this command. A count that cannot be read is the highest.
fn calls(counts: &[u8], name: &str) -> u64 {
    let line = format!("cmdstat_{name}:calls=");
    memmem::find(counts, line.as_bytes()).map_or(0, |at| {
        let number = counts[at + line.len()..].split(|&it| it == b',').next();
        number.and_then(read_text).unwrap_or(u64::MAX)
    })
}

/// A time that a node stores.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StoredTime {
    /// The start of its service.
    Admission,
    /// The start of its quarantine or seal.
    Quarantine,
}

#[cfg(test)]
mod tests {
    use super::*;

    const FACTS: &str = "uptime_in_seconds:90\r\nevicted_keys:0\r\nlazyfreed_objects:0\r\n\
        lazyfree_pending_objects:0\r\nmaster_replid2:0000000000000000000000000000000000000000\r\n";
    const COUNTS: &str = "# Commandstats\r\ncmdstat_info:calls=6,usec=9\r\n\
        cmdstat_config|get:calls=2,usec=9\r\n";

    fn shown_by(facts: &str, counts: &str) -> Option<Duration> {
        let mut identity = Identity::default();
        identity.parse_section(facts.as_bytes());
        from_info(&identity, counts.as_bytes())
    }

    #[test]
    fn the_data_age_is_the_uptime() {
        assert_eq!(shown_by(FACTS, COUNTS), Some(Duration::from_secs(89)));
        let refused = format!("{COUNTS}cmdstat_flushall:calls=0,usec=0,rejected_calls=1\r\n");
        assert_eq!(shown_by(FACTS, &refused), Some(Duration::from_secs(89)));
        let just_started = FACTS.replace(":90", ":0");
        assert_eq!(shown_by(&just_started, COUNTS), None);
    }

    #[test]
    fn a_server_that_may_have_forgotten_has_no_data_age() {
        for (fact, other) in [
            ("evicted_keys:0", "evicted_keys:3"),
            ("lazyfreed_objects:0", "lazyfreed_objects:7"),
            ("pending_objects:0", "pending_objects:7"),
            ("replid2:0", "replid2:a"),
        ] {
            let facts = FACTS.replace(fact, other);
            assert_eq!(shown_by(&facts, COUNTS), None, "{other}");
        }
        for name in DELETES.into_iter().chain(REPLACES) {
            let counts = format!("{COUNTS}cmdstat_{name}:calls=1,usec=9\r\n");
            assert_eq!(shown_by(FACTS, &counts), None, "{name}");
        }
    }

    #[test]
    fn freed_values_hide_a_flush_only_from_redis_7_4_on() {
        let unlinked = FACTS.replace("lazyfreed_objects:0", "lazyfreed_objects:7");
        let shows = |version: &str| shown_by(&format!("{unlinked}{version}"), COUNTS).is_some();
        assert!(shows("redis_version:6.2.14") && shows("redis_version:7.2.4"));
        assert!(!shows("redis_version:7.4.0") && !shows("redis_version:8.8.0"));
    }

    #[test]
    fn a_server_that_served_and_listed_keys_may_have_been_cleared() {
        let shows = |names: &[&str]| {
            let line = |name| format!("cmdstat_{name}:calls=1,usec=9\r\n");
            let counts = String::from(COUNTS) + &names.iter().map(line).collect::<String>();
            shown_by(FACTS, &counts).is_some()
        };
        assert!(shows(&["hincrby", "del"]) && shows(&["scan", "del"]));
        assert!(!shows(&["hincrby", "scan"]) && !shows(&["hincrby", "keys"]));
    }

    #[test]
    fn only_a_server_that_never_replicated_keeps_its_stamp() {
        let holds = |facts: &str, counts: &str| {
            let mut identity = Identity::default();
            identity.parse_section(facts.as_bytes());
            history(&identity, counts.as_bytes()).is_some_and(|it| it.is_empty())
        };
        let with = |fact: &str| format!("{FACTS}{fact}\r\n");
        let (standalone, cluster) = (with("redis_mode:standalone"), with("redis_mode:cluster"));
        assert!(holds(&standalone, COUNTS) && !holds(&cluster, COUNTS));
        let received = |facts: &str, bytes| format!("{facts}total_net_repl_input_bytes:{bytes}");
        assert!(holds(&received(&standalone, 0), COUNTS));
        assert!(!holds(&received(&standalone, 9), COUNTS));
        assert!(!holds(&received(&cluster, 0), COUNTS));
        assert!(!holds(&standalone.replace("keys:0", "keys:1"), COUNTS));
        assert!(!holds(&standalone, ""));
        for name in REPLACES.into_iter().chain(RESETS) {
            let counts = format!("{COUNTS}cmdstat_{name}:calls=1,usec=9\r\n");
            assert!(!holds(&standalone, &counts), "{name}");
        }
    }

    #[test]
    fn a_server_that_hides_something_has_no_data_age() {
        for line in FACTS.lines() {
            let facts = FACTS.replace(line, "");
            assert_eq!(shown_by(&facts, COUNTS), None, "without {line}");
        }
        for counts in ["", "# Commandstats\r\n", &COUNTS.replace("info", "get")] {
            assert_eq!(shown_by(FACTS, counts), None, "{counts:?}");
        }
    }
}
