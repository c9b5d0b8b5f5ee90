//! Runs many waiters on one key and records when each held it.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::checker::{Checker, Faults, Grant};
use super::load::{Locker, ReleaseOutcome, hold};
use super::resources::now;
use super::statistics::{median, percentile};
use crate::Fault;

/// The load that one process generates.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaiterGroup {
    /// The number of the first waiter, among all processes.
    pub(crate) first: usize,
    pub(crate) waiters: usize,
    pub(crate) hold: Duration,
    /// A timestamp from [`now`].
    pub(crate) begin: u64,
    pub(crate) end: u64,
}

/// The grants and timeouts of one turn.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Log {
    pub(crate) history: Vec<Grant>,
    /// The wait of each call that timed out on a held key, in nanoseconds.
    pub(crate) timeouts: Vec<u64>,
}

impl Log {
    pub(crate) fn append(&mut self, other: Self) {
        self.history.extend(other.history);
        self.timeouts.extend(other.timeouts);
    }

    /// Returns the longest wait of any call, whether it was granted or timed out.
    pub(crate) fn longest_wait(&self) -> Duration {
        let granted = self.history.iter().map(|grant| grant.from - grant.asked);
        let waits = granted.chain(self.timeouts.iter().copied());
        Duration::from_nanos(waits.max().unwrap_or(0))
    }

    /// Returns the grants, or an error if any call timed out.
    pub(crate) fn into_history(self) -> Result<Vec<Grant>, Fault> {
        match self.timeouts.len() {
            0 => Ok(self.history),
            count => Err(format!("{count} calls timed out waiting for the hot key").into()),
        }
    }
}

/// Runs the waiters, each acquiring the key in a loop until the turn ends.
pub(crate) async fn gather<L: Locker>(locker: &L, waiter_group: WaiterGroup) -> Result<Log, Fault> {
    let mut waiters = JoinSet::new();
    let locker = Arc::new(locker.clone());
    let pause = waiter_group.begin.saturating_sub(now());
    tokio::time::sleep(Duration::from_nanos(pause)).await;
    for index in 0..waiter_group.waiters {
        let locker = Arc::clone(&locker);
        waiters.spawn(async move { wait(&*locker, index, waiter_group).await });
    }
    let mut log = Log::default();
    while let Some(own) = waiters.join_next().await {
        log.append(own??);
    }
    Ok(log)
}

async fn wait<L: Locker>(
    locker: &L,
    index: usize,
    waiter_group: WaiterGroup,
) -> Result<Log, Fault> {
    let mut own = Log::default();
    let mut asked = now();
    while asked < waiter_group.end {
        let lease = match locker.acquire(index, 0).await {
            Err(fault)
                if fault
                    .downcast_ref()
                    .is_some_and(ringlock::Error::is_contention) =>
            {
                own.timeouts.push(now() - asked);
                asked = now();
                continue;
            }
            result => result?,
        };
        let from = now();
        let fence = L::fence(&lease).and_then(NonZeroU64::new);
        hold(waiter_group.hold).await;
        let to = now();
        let was_late = locker.release(lease).await? == ReleaseOutcome::Late;
        let done = now();
        own.history.push(Grant {
            holder: (waiter_group.first + index) as u32,
            key: 0,
            was_late,
            fence,
            asked,
            from,
            to,
            done,
        });
        asked = done;
    }
    Ok(own)
}

/// Statistics of one turn.
#[derive(Clone, Debug)]
pub(crate) struct WaiterStats {
    /// Grants to a waiter other than the previous holder, per second.
    pub(crate) changes_per_s: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) hold_us: f64,
    /// Jain's fairness index of grants per waiter: 1 if equal, 1/n if one waiter gets all.
    pub(crate) jain: f64,
    /// The greatest number of grants to others while one waited.
    pub(crate) bypasses: f64,
    /// The commands that the server executed, if known.
    pub(crate) commands: Option<Commands>,
    pub(crate) faults: Faults,
}

/// The commands that a server executed during a turn, including those in scripts.
#[derive(Clone, Debug)]
pub(crate) struct Commands {
    calls: BTreeMap<String, u64>,
    /// Holder changes in the turn, counting the first grant.
    changes: f64,
}

impl Commands {
    pub(crate) fn per_change(&self) -> f64 {
        self.calls.values().sum::<u64>() as f64 / self.changes
    }

    /// Each command's count per change, unless it rounds to zero.
    pub(crate) fn breakdown(&self) -> String {
        let each = self.calls.iter().filter_map(|(name, &calls)| {
            let share = calls as f64 / self.changes;
            (share >= 0.005).then(|| format!("{name} {share:.2}"))
        });
        each.collect::<Vec<_>>().join(", ")
    }
}

impl WaiterStats {
    /// Sorts and checks all of `history`, and summarizes the grants between `begin` and `end`.
    pub(crate) fn new(history: &mut [Grant], begin: u64, end: u64) -> Self {
        let checker = Checker::new(1);
        checker.check(history);
        let is_counted = |grant: &&Grant| (begin..end).contains(&grant.from);
        let changes = changes(history, is_counted);
        let mut waits: Vec<u64> = history
            .iter()
            .filter(is_counted)
            .map(|grant| grant.from - grant.asked)
            .collect();
        let mut wait_ms = |share| {
            if waits.is_empty() {
                f64::NAN
            } else {
                percentile(&mut waits, share) as f64 / 1e6
            }
        };
        let (p50_ms, p99_ms) = (wait_ms(0.5), wait_ms(0.99));
        let holds: Vec<f64> = history
            .iter()
            .map(|grant| (grant.to - grant.from) as f64 / 1e3)
            .collect();
        Self {
            changes_per_s: changes / ((end - begin) as f64 / 1e9),
            p50_ms,
            p99_ms,
            hold_us: median(&holds),
            jain: jain(history, is_counted),
            bypasses: bypasses(history, begin) as f64,
            commands: None,
            faults: checker.faults(),
        }
    }

    /// Adds the server's command counts, given its counters before and after the turn.
    pub(crate) fn with_commands(
        self,
        history: &[Grant],
        before: &BTreeMap<String, u64>,
        mut calls: BTreeMap<String, u64>,
    ) -> Self {
        for (name, calls) in &mut calls {
            *calls -= before.get(name).copied().unwrap_or(0);
        }
        let commands = Some(Commands {
            calls,
            changes: changes(history, |_| true) + 1.0,
        });
        Self { commands, ..self }
    }
}

/// Grants to a waiter other than the previous holder, in a sorted history.
fn changes(history: &[Grant], is_counted: impl Fn(&&Grant) -> bool) -> f64 {
    let pairs = history.windows(2);
    pairs
        .filter(|pair| pair[0].holder != pair[1].holder && is_counted(&&pair[1]))
        .count() as f64
}

fn jain(history: &[Grant], is_counted: impl Fn(&&Grant) -> bool) -> f64 {
    // Every waiter is in the history: each waits for at least one lease.
    let mut grants: BTreeMap<u32, f64> = BTreeMap::new();
    for grant in history {
        *grants.entry(grant.holder).or_default() += f64::from(u8::from(is_counted(&grant)));
    }
    let sum: f64 = grants.values().sum();
    let squares: f64 = grants.values().map(|count| count * count).sum();
    sum * sum / (grants.len() as f64 * squares)
}

/// Returns the most grants to others during one wait. Grants after the end of the turn count too,
/// because they have the longest waits.
fn bypasses(history: &[Grant], begin: u64) -> usize {
    let waits = history.iter().enumerate();
    let passed = waits.filter(|(_, grant)| grant.from >= begin);
    let counts = passed.map(|(index, grant)| {
        // A waiter has no lease of its own while it waits.
        index - history.partition_point(|other| other.from <= grant.asked)
    });
    counts.max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(holder: u32, from: u64) -> Grant {
        Grant {
            holder,
            key: 0,
            was_late: false,
            fence: None,
            asked: from - 5,
            from,
            to: from + 1,
            done: from + 1,
        }
    }

    #[test]
    fn a_timeout_counts_as_a_wait_and_is_never_dropped() {
        let log = Log {
            history: vec![grant(1, 10)],
            timeouts: vec![70],
        };
        assert_eq!(log.longest_wait(), Duration::from_nanos(70));
        assert!(log.into_history().is_err());
    }

    #[test]
    fn an_overtaken_waiter_is_detected() {
        let late = Grant {
            asked: 15,
            ..grant(2, 50)
        };
        let (a, b, c) = (grant(1, 10), grant(1, 20), grant(1, 30));
        let mut history = [a, b, c, grant(3, 40), late];
        let stats = WaiterStats::new(&mut history, 0, 1_000_000_000);
        assert_eq!(stats.bypasses, 3.0);
        // 3, 1 and 1 grants: 5 * 5 / (3 * 11).
        assert!((stats.jain - 25.0 / 33.0).abs() < 1e-9, "{}", stats.jain);
        let before = BTreeMap::from([("set".to_owned(), 7)]);
        let after = BTreeMap::from([("set".to_owned(), 13), ("publish".to_owned(), 3)]);
        let commands = stats.with_commands(&history, &before, after).commands;
        let commands = commands.unwrap();
        assert_eq!(commands.per_change(), 3.0);
        assert_eq!(commands.breakdown(), "publish 1.00, set 2.00");
    }

    #[test]
    fn only_changes_of_the_holder_count() {
        let mut history = [grant(1, 10), grant(1, 20), grant(2, 30), grant(1, 40)];
        let stats = WaiterStats::new(&mut history, 0, 1_000_000_000);
        assert_eq!(stats.changes_per_s, 2.0);
        assert_eq!(stats.p50_ms, 5e-6);
        assert!(stats.faults.is_clean());
    }
}
