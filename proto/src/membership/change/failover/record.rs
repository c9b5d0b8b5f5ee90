//! What all processes have recorded about one member. Each entry is a timer named `MEMBER:KIND:ID.`.

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use crate::membership::change::timers::Timers;
use crate::node::timer_table::TimerUpdate;

/// How long a restart or an outage counts against a member.
pub(super) const FAILURE_MEMORY: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A router wanted the member out. The id is the epoch of its view.
    Alarm,
    /// A router wanted the member back. The id is the epoch of its view.
    Return,
    /// A server answered for the member after a failure. The id is its life.
    Life,
    /// That server has had no keys since.
    Rest,
}

impl Kind {
    /// Returns how the names of this kind begin for the member `name`.
    pub(super) fn prefix(self, name: &str) -> String {
        let kind = match self {
            Self::Alarm => "alarm",
            Self::Return => "return",
            Self::Life => "life",
            Self::Rest => "rest",
        };
        format!("{:x}:{kind}:", xxh3_64(name.as_bytes()))
    }
}

pub(super) struct Record<'a> {
    timers: &'a Timers,
    member: &'a str,
}

impl<'a> Record<'a> {
    pub(super) fn new(timers: &'a Timers, member: &'a str) -> Self {
        Self { timers, member }
    }

    /// The period keeps one name from being a prefix of another.
    fn name(&self, kind: Kind, id: u64) -> String {
        format!("{}{id}.", kind.prefix(self.member))
    }

    fn all(&self, kind: Kind) -> impl Iterator<Item = (&'a str, Duration)> + use<'a> {
        self.timers.with_prefix(&kind.prefix(self.member))
    }

    pub(super) fn age(&self, kind: Kind, id: u64) -> Option<Duration> {
        self.timers.age(&self.name(kind, id))
    }

    pub(super) fn start(&self, update: &mut TimerUpdate, kind: Kind, id: u64) {
        if self.age(kind, id).is_none() {
            update.start.push(self.name(kind, id));
        }
    }

    pub(super) fn stop(&self, update: &mut TimerUpdate, kind: Kind, id: u64) {
        if self.age(kind, id).is_some() {
            update.stop.push(self.name(kind, id));
        }
    }

    pub(super) fn stop_all(&self, update: &mut TimerUpdate, kind: Kind) {
        if self.all(kind).next().is_some() {
            update.stop.push(kind.prefix(self.member));
        }
    }

    pub(super) fn recent_lives(&self) -> usize {
        let lives = self.all(Kind::Life);
        lives.filter(|&(_, age)| age < FAILURE_MEMORY).count()
    }

    /// Returns how many returns in a row have begun.
    pub(super) fn returns(&self) -> usize {
        let changes = self.last_changes(0);
        changes.iter().filter(|it| it.1 == Kind::Return).count()
    }

    /// For a member that is in at `epoch`, returns how many of its changes in a row were rolled back, and
    /// the age of the last change.
    pub(super) fn rollbacks(&self, epoch: u32) -> Option<(u32, Duration)> {
        let changes = self.last_changes(epoch);
        let &(age, kind) = changes.first()?;
        // The last return has succeeded.
        Some((changes.len() as u32 - u32::from(kind == Kind::Return), age))
    }

    /// Returns the latest changes in the same direction, youngest first, without one that is about to
    /// begin in `epoch`. A restart shows that the failures before it were real, so those do not count.
    fn last_changes(&self, epoch: u32) -> Vec<(Duration, Kind)> {
        let mut lives: Vec<_> = self.all(Kind::Life).map(|(_, age)| age).collect();
        lives.sort_unstable();
        let restarted = lives.get(1).map_or(Duration::MAX, |_| lives[0]);
        let mut changes = Vec::new();
        for kind in [Kind::Alarm, Kind::Return] {
            let pending = self.name(kind, epoch.into());
            let past = self
                .all(kind)
                .filter(|&(name, age)| name != pending && age < restarted);
            changes.extend(past.map(|(_, age)| (age, kind)));
        }
        changes.sort_unstable();
        let same = changes.iter().take_while(|it| it.1 == changes[0].1).count();
        changes.truncate(same);
        changes
    }
}
