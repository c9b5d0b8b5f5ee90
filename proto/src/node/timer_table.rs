//! The named timers of a node, through which a wait outlives the process that began it (N20).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::time::Instant;

/// A timer is dropped at this age, by a request that names only others.
const MAX_AGE: Duration = Duration::from_hours(24);

/// The most timers of a node. Beyond it, the oldest are dropped, which only lengthens a wait.
const MAX_TIMERS: usize = 1_024;

/// A change of a node's timers. Names have no whitespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TimerUpdate {
    /// The timers to start, unless they are running.
    pub start: Vec<String>,
    /// The timers with these prefixes are dropped first, so one that is in both lists restarts.
    pub stop: Vec<String>,
}

impl TimerUpdate {
    /// Returns true if this update does all that `other` does.
    pub fn includes(&self, other: &Self) -> bool {
        other.start.iter().all(|it| self.start.contains(it))
            && other.stop.iter().all(|it| self.stop.contains(it))
    }
}

/// The age of each timer by its node's clock, in whole milliseconds.
pub type Ages = BTreeMap<String, Duration>;

/// A node's answer to TIMERS.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TimerReport {
    /// Whether the server would accept a new lock. One that does not still answers STATUS.
    pub accepts_writes: bool,
    /// `None` unless the node serves the view of the request.
    pub ages: Option<Ages>,
}

/// The timers of one incarnation of a node, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TimerTable(Vec<(String, Instant)>);

impl TimerTable {
    /// Applies `update`, and returns the age of each timer.
    pub fn apply(&mut self, now: Instant, update: &TimerUpdate) -> Ages {
        self.0.retain(|(name, started)| {
            let is_stopped = update.stop.iter().any(|it| name.starts_with(it));
            let is_named = update.start.is_empty() || update.start.contains(name);
            !is_stopped && (is_named || now < *started + MAX_AGE)
        });
        for name in &update.start {
            if self.0.iter().all(|(other, _)| other != name) {
                self.0.push((name.clone(), now));
            }
        }
        self.0.drain(..self.0.len().saturating_sub(MAX_TIMERS));
        let age = |(name, started): &(String, _)| (name.clone(), now.saturating_since(*started));
        self.0.iter().map(age).collect()
    }
}

/// Reads the timers that a server stores: its incarnation, and a line `MILLISECONDS NAME` for each. `now` is
/// the server's time. Those of another incarnation do not count, because a clock is often set at a boot.
pub fn parse_ages(text: &str, incarnation: &str, now: Duration) -> Ages {
    let mut lines = text.lines();
    let is_own = lines.next() == Some(incarnation);
    let age = |line: &str| {
        let (started, name) = line.split_once(' ')?;
        let started = Duration::from_millis(started.parse().ok()?);
        Some((name.to_owned(), now.saturating_sub(started)))
    };
    lines.filter(|_| is_own).filter_map(age).collect()
}
