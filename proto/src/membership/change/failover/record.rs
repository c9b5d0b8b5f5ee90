//! What all processes have recorded about one member. Each entry is a timer named `MEMBER:KIND:ID.`.

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::MEMORY;
use crate::membership::change::timers::Timers;
use crate::node::timer_table::TimerUpdate;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A router began to take the member out. The id is the epoch of its view.
    Failover,
    /// The member was last seen returning. The id is the epoch of the view before that change.
    Return,
    /// A server answered for the member after a failure. The id is its incarnation.
    Incarnation,
    /// That server has had no keys since.
    HoldDown,
    /// A router found the member serving, although another had missed it. The id is 0.
    Reached,
}

impl Kind {
    /// Returns how the names of this kind begin for the member `name`.
    fn prefix(self, name: &str) -> String {
        let stored = match self {
            Self::Failover => "alarm",
            Self::Return => "return",
            Self::Incarnation => "life",
            Self::HoldDown => "rest",
            Self::Reached => "reached",
        };
        format!("{:x}:{stored}:", xxh3_64(name.as_bytes()))
    }
}

/// Returns the change that drops the failures of these members from the record, once an operator has
/// repaired them.
pub fn forget_failures<'a>(names: impl IntoIterator<Item = &'a String>) -> TimerUpdate {
    let kinds = [Kind::Failover, Kind::Return, Kind::Incarnation];
    let prefixes = |name: &String| kinds.map(|it| it.prefix(name));
    TimerUpdate {
        start: Vec::new(),
        stop: names.into_iter().flat_map(prefixes).collect(),
    }
}

pub(super) struct Record<'a> {
    pub(super) timers: &'a Timers,
    pub(super) member: &'a str,
}

impl Record<'_> {
    /// The period keeps one name from being a prefix of another.
    fn name(&self, kind: Kind, id: u64) -> String {
        format!("{}{id}.", kind.prefix(self.member))
    }

    fn all(&self, kind: Kind) -> impl Iterator<Item = (&str, Duration)> {
        self.timers.with_prefix(&kind.prefix(self.member))
    }

    pub(super) fn age(&self, kind: Kind, id: u64) -> Option<Duration> {
        self.timers.age(&self.name(kind, id))
    }

    pub(super) fn youngest(&self, kind: Kind) -> Option<Duration> {
        self.all(kind).map(|(_, age)| age).min()
    }

    pub(super) fn start(&self, update: &mut TimerUpdate, kind: Kind, id: u64) {
        update.start.push(self.name(kind, id));
    }

    pub(super) fn restart(&self, update: &mut TimerUpdate, kind: Kind, id: u64) {
        update.stop.push(self.name(kind, id));
        self.start(update, kind, id);
    }

    pub(super) fn stop_all(&self, update: &mut TimerUpdate, kind: Kind) {
        if self.all(kind).next().is_some() {
            update.stop.push(kind.prefix(self.member));
        }
    }

    /// Returns the ages of the member's recent servers, youngest first.
    pub(super) fn incarnations(&self) -> Vec<Duration> {
        let mut ages: Vec<_> = self.all(Kind::Incarnation).map(|(_, age)| age).collect();
        ages.retain(|&age| age < MEMORY);
        ages.sort_unstable();
        ages
    }

    /// Returns the recent changes, youngest first, without one that is about to begin in `epoch`. A
    /// restart shows that the failures before it were the server's own, so those do not count.
    pub(super) fn changes(&self, epoch: u32) -> Vec<(Duration, Kind)> {
        let memory = match self.incarnations()[..] {
            [restart, _, ..] => restart,
            _ => MEMORY,
        };
        let mut changes = Vec::new();
        for kind in [Kind::Failover, Kind::Return] {
            let pending = self.name(kind, epoch.into());
            let past = self.all(kind).filter(|it| it.0 != pending && it.1 < memory);
            changes.extend(past.map(|(_, age)| (age, kind)));
        }
        changes.sort_unstable();
        changes
    }
}
