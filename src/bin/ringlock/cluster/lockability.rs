//! Whether the nodes could grant one key now, and if not, why and for about how long.

use std::collections::BTreeMap;
use std::time::Duration;

use ringlock::Key;
use ringlock_proto::quorum::{KeyVerdict, VoterSet};

use super::{ClusterSnapshot, Health, State};
use crate::locks_view::Skipped;

/// Each member that grants nothing, with its state and the time until its keys can be locked again, if known.
pub(crate) type Unavailable = BTreeMap<String, (State, Option<Duration>)>;

/// What keeps even a free key from being locked.
#[derive(Clone, Debug)]
pub(crate) struct Obstacle {
    pub(crate) reason: String,
    /// `None` if it takes a repair, or the time is not known.
    pub(crate) ends_in: Option<Duration>,
}

impl ClusterSnapshot<'_> {
    /// Returns the obstacle of `key`, and the voters that can grant it. The `skipped` nodes have failed since `health`.
    pub(crate) fn obstacle(
        &self,
        key: &Key,
        health: &Health,
        skipped: &[Skipped],
    ) -> (Option<Obstacle>, VoterSet) {
        let Some(place) = self.place(key).filter(|_| health.obstacle.is_none()) else {
            return (health.obstacle.clone(), VoterSet::NONE);
        };
        let mut out: Vec<_> = (place.placement.voters().iter().zip(place.names()))
            .filter_map(|(voter, name)| {
                let failed = skipped.iter().any(|it| it.node == name);
                let known = health.unavailable.get(&name).copied();
                let (state, wait) = known.or(failed.then_some((State::Unreachable, None)))?;
                Some((
                    wait.unwrap_or(Duration::MAX),
                    voter,
                    format!("node {name} is {}", state.as_str()),
                ))
            })
            .collect();
        let able = (place.placement.voters()).minus(out.iter().map(|it| it.1).collect());
        let grants = |voters| place.placement.judge(VoterSet::NONE, voters) == KeyVerdict::Free;
        if grants(able) {
            return (None, able);
        }
        let reason = Vec::from_iter(out.iter().map(|it| &*it.2)).join(", and ");
        out.sort_by_key(|it| it.0);
        let mut back = able;
        let last_needed = out.iter().find(|it| {
            back = back.with(it.1);
            grants(back)
        });
        let ends_in = last_needed.map(|it| it.0).filter(|&it| it < Duration::MAX);
        (Some(Obstacle { reason, ends_in }), able)
    }
}
