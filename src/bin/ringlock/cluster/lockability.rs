//! Whether the nodes could grant one key now, and if not, why and for about how long.

use std::collections::BTreeMap;
use std::time::Duration;

use ringlock::Key;
use ringlock_proto::quorum::{KeyVerdict, VoterSet};

use super::{ClusterSnapshot, Health};

/// Each member that grants nothing, with the reason and the time until its keys can be locked again, if known.
pub(crate) type Unavailable = BTreeMap<String, Obstacle>;

/// What keeps even a free key from being locked.
#[derive(Clone, Debug)]
pub(crate) struct Obstacle {
    pub(crate) reason: String,
    /// `None` if it takes a repair, or the time is not known.
    pub(crate) ends_in: Option<Duration>,
}

impl Obstacle {
    /// Returns true if the wait is over, so that a connect removes the obstacle.
    pub(crate) fn is_due(&self) -> bool {
        self.ends_in == Some(Duration::ZERO)
    }
}

impl ClusterSnapshot<'_> {
    /// Returns the obstacle of `key`, and the voters that can grant it to a new process.
    pub(crate) fn obstacle(&self, key: &Key, health: &Health) -> (Option<Obstacle>, VoterSet) {
        let Some(place) = self.place(key).filter(|_| health.obstacle.is_none()) else {
            return (health.obstacle.clone(), VoterSet::NONE);
        };
        let mut out: Vec<_> = (place.placement.voters().iter().zip(place.names()))
            .filter_map(|(voter, name)| Some((voter, health.unavailable.get(&name)?)))
            .filter(|it| !it.1.is_due())
            .collect();
        let able = (place.placement.voters()).minus(out.iter().map(|it| it.0).collect());
        let grants = |voters| place.placement.judge(VoterSet::NONE, voters) == KeyVerdict::Free;
        if grants(able) {
            return (None, able);
        }
        let reason = Vec::from_iter(out.iter().map(|it| &*it.1.reason)).join(", and ");
        out.sort_by_key(|it| it.1.ends_in.unwrap_or(Duration::MAX));
        let mut back = able;
        let last_needed = out.iter().find(|it| {
            back = back.with(it.0);
            grants(back)
        });
        let ends_in = last_needed.and_then(|it| it.1.ends_in);
        (Some(Obstacle { reason, ends_in }), able)
    }
}
