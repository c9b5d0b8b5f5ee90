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
    /// A failover was rolled back. The id is 0.
    Rollback,
    /// A router has vouched for the member. The id is 0.
    Reached,
}

/// The kinds that count against a member.
pub(super) const FAILURES: [Kind; 3] = [Kind::Failover, Kind::Return, Kind::Incarnation];

impl Kind {
    /// Returns how the names of this kind begin for the member `name`.
    fn prefix(self, name: &str) -> String {
        let kind = match self {
            Self::Failover => "out",
            Self::Return => "in",
            Self::Incarnation => "life",
            Self::HoldDown => "rest",
            Self::Rollback => "rollback",
            Self::Reached => "reached",
        };
        format!("{:x}:{kind}:", xxh3_64(name.as_bytes()))
    }
}

/// Returns the change that drops the failures of these members from the record, once an operator has
/// repaired them.
pub fn forget_failures<'a>(names: impl IntoIterator<Item = &'a String>) -> TimerUpdate {
    let prefixes = |name: &String| FAILURES.map(|it| it.prefix(name));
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

    /// Returns the recent changes, youngest first, without one that begins in `epoch`. A
    /// restart shows that the failures before it were the server's own, so those do not count.
    pub(super) fn changes(&self, epoch: u32) -> Vec<(Duration, Kind)> {
        let memory = match self.incarnations()[..] {
            [restart, _, ..] => restart,
            _ => MEMORY,
        };
        let mut changes = Vec::new();
        for kind in [Kind::Failover, Kind::Return] {
            let current = self.name(kind, epoch.into());
            let past = (self.all(kind)).filter(|&(name, age)| age < memory && name != current);
            changes.extend(past.map(|(_, age)| (age, kind)));
        }
        changes.sort_unstable();
        changes
    }

    /// Returns true if the last of those changes had to be repeated, so that routers may disagree.
    pub(super) fn is_disputed(&self, epoch: u32) -> bool {
        matches!(self.changes(epoch)[..], [last, earlier, ..] if last.1 == earlier.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::configuration::topology::Topology;
    use crate::membership::configuration::view::View;
    use crate::node::timer_table::Ages;

    #[test]
    fn only_earlier_changes_count() {
        let names = ["a", "b", "c"];
        let nonces = names.map(|it| (it.into(), it.into())).into();
        let view = View::stable(1, Topology::sample(&names, 1), &nonces).unwrap();
        let stored = [("out:1", 90), ("in:3", 50), ("out:5", 9), ("out:7", 0)];
        let timer = |(name, age)| {
            (
                format!("{:x}:{name}.", xxh3_64(b"a")),
                Duration::from_secs(age),
            )
        };
        let ages = Ages::from(stored.map(timer));
        let timers = &Timers::agreed(&view, view.indices().map(|it| (it, &ages))).unwrap();
        let changes = Record {
            timers,
            member: "a",
        }
        .changes(7);
        let kinds: Vec<_> = changes.iter().map(|it| it.1).collect();
        assert_eq!(kinds, [Kind::Failover, Kind::Return, Kind::Failover]);
    }
}
