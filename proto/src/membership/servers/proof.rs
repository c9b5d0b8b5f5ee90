//! Proves that a server is still its node's primary (PROTOCOL Y1 to Y8).
//!
//! A primary that is cut off does not learn that its replica has been promoted, and would confirm its
//! view for ever. So its replies confirm the view only as of its latest *proof*. That comes from its
//! replicas, which stop acknowledging before they are promoted, or else from the [`Authority`] that
//! would replace it.
//!
//! Each connection has a [`Prover`]. What a later process must know is in the server's [`Record`].

mod authority;
mod record;

use std::collections::VecDeque;
use std::time::Duration;

pub use self::authority::{Authority, Doubt, SentinelReply, SentinelVotes};
pub use self::record::{Record, Replica, Replication, Silence, Update};
use crate::membership::configuration::view::View;
use crate::time::{Instant, stop_margin};

/// Bounds the cost of the checks at very short settings.
const MIN_PROOF_INTERVAL: Duration = Duration::from_millis(60);

/// The longest `lag` that is not stored as a silence. By default no primary drops a replica this soon: it pings
/// only every 10 s.
const MAX_SILENCE_DELAY: Duration = Duration::from_secs(8);

/// The times of the checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Times {
    /// The age at which the replicas' proof must be replaced by the authority's. The view then stays
    /// confirmed without probes (G3), and a lease loses at most a sixth of `max_ttl` to it (Y2).
    pub interval: Duration,
    /// The cluster's `max_ttl`, once the router has a view.
    pub max_ttl: Option<Duration>,
    /// Whether the cluster has other members, or else is not known to.
    has_peers: bool,
}

impl Times {
    /// Returns the times of a router that has only its configuration.
    pub fn configured(max_ttl: Duration, view_lease: Duration) -> Self {
        Self {
            interval: (view_lease / 3).min(max_ttl / 6).max(MIN_PROOF_INTERVAL),
            max_ttl: None,
            has_peers: false,
        }
    }

    /// Returns the times under `view`.
    pub fn from_view(view: &View) -> Self {
        Self {
            max_ttl: Some(view.longest_ttl()),
            has_peers: view.len() > 1,
            ..Self::configured(view.max_ttl(), view.view_lease())
        }
    }

    /// Returns the `lag` from which a late replica is silent.
    fn silence(self) -> Duration {
        (3 * self.interval).min(MAX_SILENCE_DELAY)
    }
}

/// Returns the confirmation time that the `proof` of a single node amounts to (Y2).
///
/// No other member can change the view, so `view_lease` does not apply. The proof is good for as long as it
/// leaves a lease some room before its [`lease_limit`]: five sixths of `max_ttl`.
#[inline]
pub fn confirmation(view: &View, proof: Instant) -> Instant {
    if proof == Instant::MAX || proof == Instant::default() {
        return proof;
    }
    proof + view.max_ttl() * 5 / 6 - view.view_lease()
}

/// Returns the latest end of a lease in `view`, for an operation with this [`confirmation`] (Y2).
///
/// The quarantine of a single node's successor may begin right after the proof, and lasts only `max_ttl`.
/// The holder's time to stop (R6) must fit into it too.
#[inline]
pub fn lease_limit(view: &View, confirmed_at: Instant) -> Instant {
    if confirmed_at == Instant::MAX || view.len() > 1 {
        return Instant::MAX;
    }
    confirmed_at + view.view_lease() + view.max_ttl() / 6 - stop_margin(view.max_ttl())
}

/// What may end a silence (Y8).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// A connection has checked its server.
    Checked(Times),
    /// A router has polled the members.
    Polled {
        /// The cluster's `max_ttl`.
        max_ttl: Duration,
        /// Whether the other members confirm the view, so that no successor has granted a lock.
        is_confirmed: bool,
    },
    /// An operator says that the replicas which are silent or gone were not promoted.
    Dismissed {
        /// Whether the server lacks a proof. Otherwise the word applies only to a server without replicas.
        has_doubt: bool,
        /// Whether sentinels or a Redis Cluster could still promote a replica that returns.
        is_located: bool,
    },
}

/// The next step after a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Check again at [`Prover::next_check`].
    Wait,
    /// Pass the authority's answer to [`Prover::on_authority`].
    AskAuthority,
    /// Store this, and check again.
    Store(Update),
}

/// The proofs of one connection's server.
#[derive(Clone, Debug, Default)]
pub struct Prover {
    proven_at: Instant,
    /// When the address last led to the server.
    reached_at: Instant,
    /// The primary's offset at each recent check, oldest first.
    offsets: VecDeque<(Instant, u64)>,
    /// When the authority was last asked, and the record at that time.
    asked: Option<(Instant, Option<Record>)>,
}

impl Prover {
    /// Returns the latest time at which no other server had taken this one's place.
    pub fn proven_at(&self) -> Instant {
        self.proven_at
    }

    /// Returns from when the proof confirms nothing, however young it is. A single node outlasts three intervals only
    /// while its address keeps leading to it, because a proof by the address may have lagged a promotion (Y2).
    pub fn lapses_at(&self, times: Times) -> Instant {
        if times.has_peers {
            return Instant::MAX;
        }
        self.proven_at.max(self.reached_at) + 3 * times.interval
    }

    /// Processes a check.
    pub fn on_check(&mut self, seen: &Replication, times: Times) -> Step {
        let interval = times.interval;
        if let Some(update) = seen.resolve(Resolution::Checked(times)) {
            return Step::Store(update);
        }
        // Y3: `lag` is no proof. It counts from when the primary read an acknowledgment, which may have
        // waited in its socket during a freeze.
        let is_acknowledged = |offset| seen.replicas.iter().all(|it| it.offset > offset);
        let latest = self.offsets.iter().rfind(|it| is_acknowledged(it.1));
        if let Some(&(at, _)) = latest.filter(|_| seen.has_expected_replicas()) {
            self.proven_at = self.proven_at.max(at);
        }
        (self.offsets).retain(|it| it.1 < seen.offset && seen.asked_at < it.0 + 3 * interval);
        self.offsets.push_back((seen.asked_at, seen.offset));
        let age = seen.asked_at.saturating_since(self.proven_at);
        // A node can go without a proof for days, so the questions become rarer. A late replica must be
        // found silent before the primary drops it.
        let pause = if seen.may_fall_silent() {
            interval / 4
        } else {
            (age / 5).min(interval)
        };
        let is_early = |(at, record): &(Instant, Option<Record>)| {
            *record == seen.record && seen.asked_at < *at + pause
        };
        if age < interval || self.asked.as_ref().is_some_and(is_early) {
            return Step::Wait;
        }
        self.asked = Some((seen.asked_at, seen.record.clone()));
        Step::AskAuthority
    }

    /// Processes an answer that the `authority` gave no earlier than the check `seen` began.
    ///
    /// If this returns an update, the answer proves nothing yet: store the update, and call this once
    /// more with the record that the server then has.
    pub fn on_authority(
        &mut self,
        seen: &Replication,
        times: Times,
        authority: Authority,
    ) -> Option<Update> {
        let update = seen.revise(authority, times);
        if authority == Authority::Address {
            self.reached_at = seen.asked_at;
        }
        if update.is_none()
            && (authority == Authority::Address || seen.doubt(authority, times).is_none())
        {
            self.proven_at = self.proven_at.max(seen.proved_by(authority));
        }
        update
    }

    /// Returns when the check after the one that began at `last` is due.
    pub fn next_check(&self, last: Instant, Times { interval, .. }: Times) -> Instant {
        // While the confirmation runs out, a stalled replica's return must be seen at once.
        let is_urgent = (interval..8 * interval).contains(&last.saturating_since(self.proven_at));
        last + interval / if is_urgent { 12 } else { 3 }
    }
}
