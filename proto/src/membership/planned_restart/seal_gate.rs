//! Deciding when nodes may be sealed, and sealing them one caller at a time (PROTOCOL M12).
//!
//! Two callers that each saw a healthy cluster must not both seal: together their nodes may be
//! a majority. So a seal is the second phase of a Paxos ballot whose quorum is every member.
//! The caller collects a promise from all members, and a node takes the seal only while that
//! promise is its latest. Of two callers, the one with the higher ballot either reaches the
//! other's node first, which voids the other's seal, or finds that node sealed and gets no
//! promise. No clock is involved, so a caller may pause at any point.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use ringlock_ring::NodeIndex;

use crate::membership::change::requests::seal;
use crate::membership::configuration::view::View;
use crate::membership::planned_restart::seal::{has_all_entries, has_lineage, is_sealed};
use crate::membership::planned_restart::settling::time_to_settle;
use crate::membership::servers::identity::names_sentinels;
use crate::node::message::{Ballot, NodeState, NodeStatus, Reply, Request};
use crate::time::{Instant, drift};

/// The part of a restart budget that is left for routers to readmit the node and extend leases.
const RETURN_MARGIN: Duration = Duration::from_millis(500);

/// The round trips that routers need to reconnect, readmit a sealed node, and extend their leases.
const RETURN_ROUND_TRIPS: u32 = 20;

/// The longest round trip that [`RETURN_MARGIN`] allows for.
const LOCAL_ROUND_TRIP: Duration = Duration::from_millis(10);

/// How much longer than usual the time between two polls may be. A longer gap can hide an outage
/// that made holders give up on a member.
const MAX_POLL_DELAY: Duration = Duration::from_millis(250);

/// How often such gaps restart a watch, so that a caller on an overloaded machine still finishes.
const MAX_WATCH_RESTARTS: u32 = 3;

/// What a member has reported.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MemberReport {
    /// The answer to STATUS.
    pub status: NodeStatus,
    /// For how long the member has served, or has been quarantined. `None` if it is not stored.
    pub age: Option<Duration>,
    /// Whether the server accepts writes. One that does not still answers STATUS.
    pub accepts_writes: bool,
    /// How much longer the caller must see the member answer: [`AnswerWatch::observe`].
    pub watch_left: Duration,
}

/// Why a member keeps a seal waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum SealBlocker {
    /// The member does not answer.
    Silent,
    /// Another caller has sealed the member.
    Sealed,
    /// The member does not serve the view.
    NotServing,
    /// The member accepts no writes, or has not carried out a request of the seal.
    Refuses,
    /// The member was recently readmitted. Leases need this much longer to restore their entries on
    /// it (M6).
    Settling(Duration),
    /// The member may have been unreachable or sealed just now, and is watched for this much
    /// longer.
    Watched(Duration),
}

impl SealBlocker {
    /// Returns the remaining wait, if the member is healthy and only time has to pass.
    #[doc(hidden)]
    pub fn remaining(self) -> Option<Duration> {
        match self {
            Self::Settling(left) | Self::Watched(left) => Some(left),
            _ => None,
        }
    }
}

impl fmt::Display for SealBlocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Silent => "does not answer",
            Self::Sealed => "is sealed and has not restarted yet",
            Self::NotServing => "does not serve yet",
            Self::Refuses => "does not accept writes",
            Self::Watched(_) => "must stay reachable until holders have renewed their leases",
            Self::Settling(_) => "has just returned and is still settling",
        })
    }
}

/// The next step of a caller that wants to seal nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SealStep {
    /// Ask again later: stopping the nodes now could cost leases on other nodes.
    Wait(Vec<(String, SealBlocker)>),
    /// Cancel the seals of the nodes first: they have expired.
    Unseal,
    /// Run this round.
    Seal(SealRound),
    /// The nodes are sealed. The value is the age of the oldest seal.
    Done(Duration),
}

/// Returns the next step toward sealing `targets`. `reports` has an item for each member of
/// `view`, in its order. `ballot` must never have been used.
pub fn next_seal_step(
    view: &View,
    targets: &[NodeIndex],
    reports: &[Option<MemberReport>],
    ballot: Ballot,
) -> SealStep {
    debug_assert_eq!(reports.len(), view.len(), "every member must be checked");
    let members = view.indices();
    let serves = |report: &&MemberReport| report.status.served().is_some();
    let ages = || reports.iter().flatten().filter(serves).map(|it| it.age);
    let (mut blockers, mut sealed_for) = (Vec::new(), Duration::ZERO);
    let (mut round, mut watched) = (SealRound::new(view, ballot), Vec::new());
    for (node, report) in members.zip(reports) {
        let (listed, is_target) = (view.nonce(node), targets.contains(&node));
        let blocker = match report {
            None => Some(SealBlocker::Silent),
            Some(MemberReport { status, age, .. }) if has_seal(status, listed) => {
                sealed_for = sealed_for.max(age.filter(|_| is_target).unwrap_or_default());
                (!is_target).then_some(SealBlocker::Sealed)
            }
            Some(report) if !report.accepts_writes => Some(SealBlocker::Refuses),
            Some(MemberReport {
                status,
                age,
                watch_left,
                ..
            }) if status.served() == Some(view.id()) && status.nonce.as_ref() == Some(listed) => {
                round.add(node, status, is_target);
                let watch_left = if is_target {
                    time_to_renew(view, listed, *age).max(*watch_left)
                } else if view.has_quorums() {
                    *watch_left
                } else if names_sentinels(&view.member(node).address) {
                    // The server may have returned in the middle of a failover. Its node would
                    // then lose its data while the targets are sealed, and cost the majority.
                    match age {
                        // The age was read from the promoted replica, which is still sealed.
                        None if has_lineage(listed) => *watch_left,
                        _ => time_to_renew(view, listed, *age),
                    }
                } else {
                    Duration::ZERO
                };
                if !watch_left.is_zero() {
                    let name = view.member(node).name.clone();
                    watched.push((name, SealBlocker::Watched(watch_left)));
                }
                let left = time_to_settle(view, listed, *age, ages());
                left.filter(|_| !is_target).map(SealBlocker::Settling)
            }
            Some(_) => Some(SealBlocker::NotServing),
        };
        blockers.extend(blocker.map(|blocker| (view.member(node).name.clone(), blocker)));
    }
    // Only one caller's nodes are sealed at a time, so these were sealed together with the targets.
    if round.seals.is_empty() && blockers.iter().all(|(_, why)| *why == SealBlocker::Sealed) {
        blockers.clear();
    }
    // M10: routers cancel a seal after `max_ttl`. Until then an earlier caller relies on it, but
    // this one needs some time to stop the server.
    if sealed_for >= view.longest_ttl() {
        SealStep::Unseal
    } else if !leaves_time_to_stop(view, sealed_for) {
        let expires = |&node| (view.member(node).name.clone(), SealBlocker::Sealed);
        SealStep::Wait(targets.iter().map(expires).collect())
    } else if !blockers.is_empty() {
        SealStep::Wait(blockers)
    } else if round.seals.is_empty() {
        SealStep::Done(sealed_for)
    } else if !watched.is_empty() {
        SealStep::Wait(watched)
    } else {
        round.sealed_for = sealed_for;
        SealStep::Seal(round)
    }
}

/// Returns how much longer a node that is back from a seal must serve before the next one. Its
/// leases were not renewed during the seal, and the [`restart_budget`] assumes that they have been
/// since.
fn time_to_renew(view: &View, nonce: &str, served_for: Option<Duration>) -> Duration {
    let served_for = served_for.filter(|_| has_lineage(nonce));
    served_for.map_or(Duration::ZERO, |it| {
        (view.longest_ttl() / 2).saturating_sub(it)
    })
}

/// Returns true if a seal of this `age` lasts long enough for a caller to stop the server.
pub fn leaves_time_to_stop(view: &View, age: Duration) -> bool {
    age <= view.longest_ttl() * 9 / 10
}

/// Returns true if the server was sealed as the member with the nonce `listed`, and has not
/// restarted since.
fn has_seal(status: &NodeStatus, listed: &str) -> bool {
    let is_seal_of_member = |nonce: &str| is_sealed(nonce) && has_all_entries(nonce, listed);
    status.standing() == NodeState::Quarantined
        && status.nonce.as_deref().is_some_and(is_seal_of_member)
}

/// Tracks how long a caller has seen each member respond.
///
/// A member that was unreachable or rejected writes lacks the entries of some leases, but has not
/// restarted and stores no record of the outage. Each lease's next renewal restores its entry.
#[derive(Clone, Debug, Default)]
pub struct AnswerWatch {
    /// When the watch of each member ends; `None` while the member does not answer.
    ends: BTreeMap<String, Option<Instant>>,
    polled_at: Option<Instant>,
    /// The shortest and the longest time between two polls since the watch last started.
    intervals: Option<(Duration, Duration)>,
    restarts: u32,
    restarted_until: Instant,
}

impl AnswerWatch {
    /// Records that a poll has ended at `now`. Call it before [`observe`](Self::observe).
    ///
    /// A delayed poll restarts the watch: a member was stalled, or the caller was paused and saw
    /// nothing. The delay is relative to the fastest poll, because polls of distant servers are slow.
    pub fn on_poll(&mut self, now: Instant, view: &View) {
        let Some(previous) = self.polled_at.replace(now) else {
            return;
        };
        let interval = now.saturating_since(previous);
        let (shortest, longest) = self.intervals.get_or_insert((interval, interval));
        (*shortest, *longest) = (interval.min(*shortest), interval.max(*longest));
        if *longest > *shortest + MAX_POLL_DELAY && self.restarts < MAX_WATCH_RESTARTS {
            *longest = *shortest;
            self.restarts += 1;
            self.restarted_until = now + view.longest_ttl() / 2;
        }
    }

    /// Excludes the time until the next poll from [`on_poll`](Self::on_poll), because the caller
    /// is waiting for something else.
    pub fn skip_interval(&mut self) {
        self.polled_at = None;
    }

    /// Records whether the member `name` replied and accepted writes at `now`, and returns how much
    /// longer it must keep doing so.
    ///
    /// The period is half of `max_ttl`, which covers one renewal of every lease, or all of
    /// `max_ttl` after an observed outage. A node that is about to be sealed must wait only after
    /// such an outage, which has used up part of its leases' validity.
    pub fn observe(
        &mut self,
        now: Instant,
        view: &View,
        (name, is_target): (&str, bool),
        has_answered: bool,
    ) -> Duration {
        let first_end = if is_target {
            now
        } else {
            now + view.longest_ttl() / 2
        };
        let end = self.ends.entry(name.into()).or_insert(Some(first_end));
        *end = has_answered.then(|| end.unwrap_or(now + view.longest_ttl()));
        let earliest = if is_target { now } else { self.restarted_until };
        end.map_or(now, |end| end.max(earliest))
            .saturating_since(now)
    }
}

/// One ballot: a promise from every member that serves, and then the seals.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SealRound {
    prepare: Request,
    ballot: Ballot,
    /// The members whose promise is missing.
    unpromised: Vec<NodeIndex>,
    /// The seals that are not confirmed.
    seals: Vec<(NodeIndex, Request)>,
    sealed_for: Duration,
}

impl SealRound {
    fn new(view: &View, ballot: Ballot) -> Self {
        let view = view.id();
        Self {
            prepare: Request::Prepare { view, ballot },
            ballot,
            unpromised: Vec::new(),
            seals: Vec::new(),
            sealed_for: Duration::ZERO,
        }
    }

    fn add(&mut self, node: NodeIndex, status: &NodeStatus, is_target: bool) {
        self.unpromised.push(node);
        // The node finds the ballot in its new nonce.
        let request = seal(status, &self.ballot.to_string()).filter(|_| is_target);
        self.seals.extend(request.map(|request| (node, request)));
    }

    /// Returns the requests to send next, in any order. None are left once the nodes are sealed.
    pub fn requests(&self) -> Vec<(NodeIndex, Request)> {
        if self.unpromised.is_empty() {
            return self.seals.clone();
        }
        let members = self.unpromised.iter();
        members.map(|&node| (node, self.prepare.clone())).collect()
    }

    /// Records the reply to one of the [`requests`](Self::requests). Returns false if the round
    /// has failed: the caller must observe the members again.
    #[must_use]
    pub fn on_reply(&mut self, from: NodeIndex, reply: &Reply) -> bool {
        match reply {
            Reply::Promised(_) => self.unpromised.retain(|&node| node != from),
            Reply::Done => self.seals.retain(|(node, _)| *node != from),
            _ => return false,
        }
        true
    }

    /// Returns the age of the oldest seal that the target nodes had before this round.
    pub fn sealed_for(&self) -> Duration {
        self.sealed_for
    }
}

/// Returns true if the members outside `targets` can confirm `view` and vote `targets` back in.
pub fn can_readmit(view: &View, targets: &[NodeIndex]) -> bool {
    view.has_majority(|node| !targets.contains(&node))
}

/// Returns true if some keys can be neither locked nor extended while `targets` are sealed.
pub fn blocks_keys(view: &View, targets: &[NodeIndex]) -> bool {
    let is_target = |name: &str| targets.iter().any(|&node| view.member(node).name == name);
    view.sides().any(|(topology, out)| {
        let overrides = topology.overrides.iter().map(|other| other.replicas);
        overrides.chain([topology.replicas]).any(|replicas| {
            let Ok(sets) = topology.replica_sets(replicas).map(|it| it.avoiding(out)) else {
                return true;
            };
            let is_sealed = |node: &&NodeIndex| is_target(sets.ring().member(**node).name());
            let is_blocked =
                |set: &[NodeIndex]| 2 * set.iter().filter(is_sealed).count() > replicas;
            sets.sets().any(is_blocked)
        })
    })
}

/// Returns the time within which a sealed server must respond again, so that no lease with `ttl`
/// and keep-alive expires. Such a lease is renewed after a third of its TTL, so as little as two
/// thirds may remain. `round_trip` is that of the most distant member.
pub fn restart_budget(ttl: Duration, round_trip: Duration) -> Duration {
    let network_time = round_trip.saturating_sub(LOCAL_ROUND_TRIP) * RETURN_ROUND_TRIPS;
    (ttl * 2 / 3).saturating_sub(drift(ttl) + RETURN_MARGIN + network_time)
}

#[cfg(test)]
mod tests;
