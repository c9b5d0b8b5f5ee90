//! Automatic failover: which members a router wants *out*, without a share of the ring (K3 to K8).
//!
//! [`Transition`](super::transition::Transition) moves the keys through an ordinary joint phase, which is
//! safe for any choice. So these rules affect only availability.
//!
//! A [`Round`] is the only entry point. It applies the `rules` to two sources: the `history` of this
//! process's own polls, and the `record` that all processes keep in the members' timers.

mod contact;
mod history;
mod record;
mod round;
mod rules;

use std::time::Duration;

pub use self::contact::{Contact, MemberPoll, is_silence, may_fail_over};
pub use self::record::forget_failures;
pub use self::round::{Outcome, Round};
use crate::membership::configuration::view::View;
use crate::time::Instant;

/// How long a restart, an outage, a change or a dispute is remembered.
const MEMORY: Duration = Duration::from_hours(1);

/// Returns how often a router polls while a member is suspected or its keys are moving.
pub fn poll_interval(view: &View) -> Duration {
    view.view_lease() / 10
}

/// Returns how long a member must fail before a router acts.
pub fn failure_timeout(view: &View) -> Duration {
    view.view_lease() / 3
}

/// A member whose keys will move away or back, if the members stay as they are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The member's name.
    pub name: String,
    /// When the joint phase begins, at the earliest now.
    pub starts_at: Instant,
    /// When the keys have moved.
    pub ends_at: Instant,
    /// Why the move takes longer than usual, or may not happen.
    pub delay: Option<Delay>,
}

/// Why keys do not move after the usual time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Delay {
    /// Its last failovers were rolled back. Its keys stay if another process still reaches it.
    Disputed,
    /// The member has had many changes, so its return is delayed.
    RateLimit,
    /// The member has restarted many times.
    CrashLoop,
    /// No majority accepts writes, so the vote may fail.
    FewWriters,
}

impl Move {
    /// Returns true if the member's keys are about to leave it.
    pub fn is_near_failover(&self, view: &View, now: Instant) -> bool {
        !view.out().contains(&self.name)
            && self.delay.is_none()
            && self.starts_at <= now + failure_timeout(view)
    }
}
