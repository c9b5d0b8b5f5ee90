//! When smaller calls pass a call for several permits (U9, U10). No safety rule depends on this.
//!
//! Nobody knows how long a hold will last, so both sides go by what they have seen. A small call lets the
//! permits *drain* for as long as its router's own holds last. If the large call is passed although the
//! permits keep changing hands, it *claims* them for longer than that took.
//!
//! With holds of at most H, each turnover takes at most H. A claim is 1.5 times the turnovers so far, and
//! fails only if it is shorter than H. So the turnovers before the last one add up to less than 2/3 H, the
//! last one takes H, and the drain after it another H. That is the promise of three holds.
//!
//! Some calls do not honor a claim. If they keep passing for the default wait, the large call withdraws it.
//! So nobody stands back in vain for more than that and four holds.

use std::time::Duration;

use crate::node::wait_queue::{MAX_RACE_TIME, WaiterProfile, head_timeout};
use crate::time::Instant;

/// How long a call waits by default. Shorter waits count as this long, or a stream of impatient calls
/// would starve every large one.
pub const DEFAULT_WAIT: Duration = Duration::from_secs(15);

/// How much longer a drain or a claim is than the time that it goes by. Holds vary, and nobody sees all.
const MARGIN: f64 = 1.5;

/// A hold is remembered for this many times its length, which spans a promised wait.
const RECENT_HOLDS: u32 = 3;

/// The claim of a large call for which nobody need stand back. Every real claim is longer.
pub const WITHDRAWN: Duration = Duration::from_millis(1);

/// One router's holds of one semaphore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Holds {
    /// How many have not ended.
    pub running: u32,
    longest: Duration,
    forgotten_at: Instant,
    /// When a hold within the default wait last ended.
    short_ended_at: Instant,
}

impl Holds {
    /// Records the end of a hold. One beyond the default wait counts only on a router without short jobs,
    /// which would all stand still for it.
    pub fn on_end(&mut self, length: Duration, now: Instant) {
        self.running = self.running.saturating_sub(1);
        let mut longest = self.longest(now);
        if length <= DEFAULT_WAIT {
            self.short_ended_at = now;
            longest = Some(longest)
                .filter(|&it| it <= DEFAULT_WAIT)
                .unwrap_or_default();
        } else if now - length < self.short_ended_at {
            return;
        }
        // A hold that is nearly as long confirms the longest, which would otherwise be forgotten in steady use.
        if length.mul_f64(MARGIN) >= longest {
            self.longest = longest.max(length);
            self.forgotten_at = now + self.longest.saturating_mul(RECENT_HOLDS);
        }
    }

    /// Returns the longest recent hold, or zero.
    pub fn longest(&self, now: Instant) -> Duration {
        if now < self.forgotten_at {
            self.longest
        } else {
            Duration::ZERO
        }
    }
}

/// What a router knows while it lets the permits drain for a larger call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Drain {
    /// When it first saw that call's current place at the head.
    pub since: Instant,
    /// Its own longest recent hold of these permits.
    pub hold: Duration,
    /// Whether it holds one of these permits. That holder may be the caller that waits for another.
    pub is_holding: bool,
}

impl Drain {
    /// Returns when `head` has had its chance, for a small call that can `wait` so long.
    pub(super) fn ends_at(self, head: WaiterProfile, wait: Duration) -> Instant {
        let claim = head.claim().unwrap_or_default();
        if claim == WITHDRAWN {
            return self.since;
        }
        // Nested calls pass first, so that their jobs end before new ones start.
        let after_nested = if self.is_holding {
            Duration::ZERO
        } else {
            claim
        };
        self.after(claim.max(self.expected(wait)) + after_nested, head, wait)
    }

    /// Returns until when even a call that is about to time out stays behind `head`. That is only asked
    /// once `head` has been passed, and only of calls with at most the default wait.
    pub(super) fn protects_until(self, head: WaiterProfile) -> Instant {
        if head.claim() == Some(Duration::ZERO) {
            return Instant::default();
        }
        self.after(self.expected(DEFAULT_WAIT), head, DEFAULT_WAIT)
    }

    /// Returns how long the holds need to end, or zero if a call with this `wait` could not wait them out.
    fn expected(self, wait: Duration) -> Duration {
        let hold = Some(self.hold).filter(|&it| it <= wait.max(DEFAULT_WAIT));
        hold.unwrap_or_default().mul_f64(MARGIN)
    }

    /// Returns when `head` has reacted to a drain of `length`, or just before a small call's `wait` is over.
    fn after(self, length: Duration, head: WaiterProfile, wait: Duration) -> Instant {
        self.since + (length + reaction_time(head)).min(wait.max(DEFAULT_WAIT) - MAX_RACE_TIME)
    }
}

/// Returns the time in which `head` notices a turnover, and either takes the permits or claims them.
fn reaction_time(head: WaiterProfile) -> Duration {
    head_timeout(head) + head_timeout(head)
}

/// The claim of a call for several permits against smaller calls (U10).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Claim {
    /// The value for the call's place in the queue.
    pub time: Duration,
    /// The last turnover, plus the earlier ones whose claims were too short.
    turnovers: Duration,
    /// When both nested calls and new jobs have been able to pass it.
    ends_at: Instant,
    /// When it was first passed in spite of a claim.
    ignored_since: Option<Instant>,
}

impl Claim {
    /// Records that an attempt failed, although enough different permits have been free or released `since`
    /// that time. So no long holder is in the way. Returns true if [`time`](Self::time) needs a new place.
    pub fn on_passed(&mut self, since: Instant, now: Instant, own: WaiterProfile) -> bool {
        let turnover = now.saturating_since(since);
        if self.time == WITHDRAWN {
            if now < self.ends_at {
                return false;
            }
            *self = Self::default();
        }
        // Brief tries pass too, but the claim wins in the first gap between them.
        if self
            .ignored_since
            .is_some_and(|it| now >= it + DEFAULT_WAIT)
        {
            (self.time, self.ends_at) = (WITHDRAWN, self.ends_at.max(now + MAX_RACE_TIME));
            return true;
        }
        if turnover > self.time {
            self.turnovers += turnover;
        } else {
            self.ignored_since.get_or_insert(now);
            if now < self.ends_at {
                // Repeating the claim now would only keep back those who honor it.
                return false;
            }
            self.turnovers = turnover;
        }
        let needed = self.turnovers.mul_f64(MARGIN) + head_timeout(own);
        // The times that an id can express.
        self.time = Duration::from_millis((needed.as_millis() as u64 + 1).next_power_of_two() - 1);
        self.ends_at = now + self.time + self.time + reaction_time(own);
        true
    }
}
