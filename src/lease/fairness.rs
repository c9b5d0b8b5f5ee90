//! Tracks *streaks*, consecutive grants of a key to this process, to decide when to yield the key.
//!
//! Waiting processes normally form a FIFO queue (`acquire/waiting/place.rs`), which a caller joins if it
//! continues a streak. The pauses computed here are the fallback for calls that join no queue.
//!
//! A release and the acquire that follows it use one connection, so other processes
//! never find the key free in between. Each turn therefore knows how many
//! consecutive grants came before it. This count is kept for a moment after the
//! last caller of the process has gone, because a single task that acquires in a
//! loop leaves the queue empty each time.
//!
//! Waiters write hints to the nodes (see [`Node::interest`]). A process that knows that nobody
//! waits continues without a pause.
//!
//! [`Node::interest`]: crate::node::Node::interest

use std::time::Duration;

use crate::cluster::nodes::ViewNodes;
use crate::node::{Interest, Node};
use crate::proto::lease::Key;
use crate::proto::operation::waiting::MAX_FREE_READS;
use crate::proto::quorum::VoterSet;
use crate::proto::time::Instant;

/// The maximum number of doublings of the pause, which doubles twice after each pause that no other
/// process used. If hints cannot be read, the interval between pauses doubles instead, up to
/// `max_local_handoffs` grants times two to this power.
const MAX_DOUBLINGS: u8 = 6;

/// The minimum pause in which other processes can make an attempt.
const MIN_YIELD_DELAY: Duration = Duration::from_micros(200);

/// The maximum length of that pause.
const MAX_YIELD_DELAY: Duration = Duration::from_millis(500);

/// The minimum time for which a streak is remembered if other processes may want the key. On a busy
/// machine, neither process may be scheduled for a while.
const MIN_CONTENDED_STREAK_TTL: Duration = Duration::from_millis(10);

/// How long a key counts as contended after its streak has expired.
const CONTENTION_TTL: Duration = Duration::from_secs(1);

/// How long a streak may last before the process looks for a wait queue, even if it has had fewer
/// than `max_local_handoffs` grants.
const TURN_TIMEOUT: Duration = Duration::from_millis(100);

/// Round trips that other processes need to be notified that a key is free, to read
/// whether it still is, and to attempt it.
const YIELD_ROUND_TRIPS: u32 = 1 + MAX_FREE_READS;

/// Grants of one key to one process, with no chance for others in between.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Streak {
    /// The number of consecutive grants.
    grants: u16,
    /// The round-trip time of the last grant, in microseconds.
    rtt: u32,
    /// Consecutive pauses that no other process used.
    pauses: u8,
    demand: Demand,
}

/// The strongest reason to look out for other processes that want a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Demand {
    #[default]
    None,
    /// This process had to wait for the key.
    Contended,
    /// The streak has lasted for [`TURN_TIMEOUT`].
    LongStreak,
    /// Another process has asked this one for the key.
    Recalled,
}

impl Streak {
    /// Starts a streak after other processes have had their chance.
    pub(crate) fn contended() -> Self {
        Self {
            demand: Demand::Contended,
            ..Self::default()
        }
    }

    /// Returns true if this process has just held the key, and has a reason to look for a wait
    /// queue. A short streak on a key that has never been busy skips the lookup.
    pub(crate) fn may_delay_others(self, max_local_handoffs: u32) -> bool {
        self.grants > 0 && self.demand != Demand::None || self.is_due(max_local_handoffs)
    }

    /// Returns how long the last grant took.
    pub(crate) fn rtt(self) -> Duration {
        Duration::from_micros(self.rtt.into())
    }

    /// Makes the next pause due, as a recall does.
    pub(crate) fn yield_now(&mut self) {
        self.exhaust();
        self.demand = Demand::Recalled;
    }

    pub(crate) fn is_recalled(self) -> bool {
        self.demand == Demand::Recalled
    }

    /// Records how long the last grant was held, as an estimate for all of them.
    pub(crate) fn record_hold(&mut self, held: Duration) {
        if held.saturating_mul(self.grants.into()) >= TURN_TIMEOUT {
            self.demand = self.demand.max(Demand::LongStreak);
        }
    }

    /// Returns true if the streak has lasted for [`TURN_TIMEOUT`].
    pub(crate) fn is_long(self) -> bool {
        self.demand == Demand::LongStreak
    }

    /// Counts another grant, which took `rtt`.
    pub(crate) fn count(&mut self, rtt: Duration) {
        self.grants = self.grants.saturating_add(1);
        self.rtt = u32::try_from(rtt.as_micros()).unwrap_or(u32::MAX);
    }

    /// Marks the streak as having reached its limit.
    pub(crate) fn exhaust(&mut self) {
        self.grants = u16::MAX;
    }

    /// Creates the exhausted streak that follows a reused lease. A process that recalled the lease
    /// would never find the key free if this one reacquired it at once. `rtt` and `pauses` come
    /// from the lease's own grant, so a pause that was too short is followed by a longer one.
    pub(crate) fn retained(rtt: Duration, pauses: u8, is_recalled: bool) -> Self {
        let mut streak = Self::default();
        streak.count(rtt);
        streak.exhaust();
        streak.pauses = pauses;
        if is_recalled {
            streak.demand = Demand::Recalled;
        }
        streak
    }

    /// Returns the number of consecutive pauses that no other process used.
    pub(crate) fn pauses(self) -> u8 {
        self.pauses
    }

    /// Returns true if the streak has reached its limit, so a fallback pause may be due.
    pub(crate) fn is_due(self, max_local_handoffs: u32) -> bool {
        u32::from(self.grants) >= max_local_handoffs.max(1)
    }

    /// Returns the fallback pause before the next attempt at `key`, if any. While other processes
    /// are known to wait, a pause follows at most `max_local_handoffs` grants. Zero counts as one.
    pub(crate) fn pause(
        &mut self,
        view_nodes: &ViewNodes,
        key: &Key,
        max_local_handoffs: u32,
    ) -> Option<Duration> {
        let interest = match std::mem::take(&mut self.demand) {
            Demand::Recalled => Interest::Somebody,
            _ => interest(view_nodes, key, <dyn Node>::interest),
        };
        self.pause_for(interest, max_local_handoffs)
    }

    fn pause_for(&mut self, interest: Interest, max_local_handoffs: u32) -> Option<Duration> {
        let max = max_local_handoffs.max(1);
        let doublings = self.pauses.min(MAX_DOUBLINGS);
        let twice = (2 * doublings).min(MAX_DOUBLINGS);
        let yield_time = yield_time(self.rtt());
        let pause = match interest {
            Interest::Nobody => {
                // The next check comes after as many grants.
                (self.grants, self.pauses) = (0, 0);
                return None;
            }
            // Doubled, so that slower processes also have time for an attempt.
            Interest::Somebody => (2 * yield_time * (1 << twice)).min(MAX_YIELD_DELAY),
            Interest::Unknown if u32::from(self.grants) < max << doublings => return None,
            Interest::Unknown => yield_time,
        };
        self.grants = 0;
        self.pauses = self.pauses.saturating_add(1);
        Some(pause)
    }
}

/// Returns the base pause, given the round-trip time of this process's last attempt.
fn yield_time(rtt: Duration) -> Duration {
    (YIELD_ROUND_TRIPS * rtt).clamp(MIN_YIELD_DELAY, MAX_YIELD_DELAY)
}

/// Returns whether other processes wait for `key`, by calling `ask` on its nodes. A waiter has left
/// a hint on a majority, unless nodes were unreachable.
pub(super) fn interest(
    view_nodes: &ViewNodes,
    key: &Key,
    ask: fn(&(dyn Node + 'static), &Key) -> Interest,
) -> Interest {
    let placement = view_nodes.view.place(key);
    let mut without = VoterSet::NONE;
    for voter in placement.voters().iter() {
        match ask(&*view_nodes.handle(placement.node(voter)).node, key) {
            Interest::Somebody => return Interest::Somebody,
            Interest::Nobody => without = without.with(voter),
            Interest::Unknown => {}
        }
    }
    if placement.has_quorum(without) {
        Interest::Nobody
    } else {
        Interest::Unknown
    }
}

/// Streaks per set.
const WAYS: usize = 4;

/// Number of sets.
const SETS: usize = 8;

/// The latest streaks of keys that no caller of the process contends for now. When
/// a set is full, its oldest streak is forgotten first.
#[derive(Debug)]
pub(crate) struct RecentStreaks {
    slots: [Remembered; WAYS * SETS],
}

impl Default for RecentStreaks {
    fn default() -> Self {
        Self {
            slots: [Remembered::default(); WAYS * SETS],
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Remembered {
    /// The hash of the key.
    hash: u64,
    streak: Streak,
    /// When the streak expires, because other processes have had time to take the key.
    until: Instant,
}

impl RecentStreaks {
    fn set(&mut self, hash: u64) -> &mut [Remembered] {
        let first = hash as usize % SETS * WAYS;
        &mut self.slots[first..first + WAYS]
    }

    /// Keeps the streak of a key that has lost its last local contender at `now`.
    pub(crate) fn keep(&mut self, hash: u64, streak: Streak, now: Instant) {
        if streak.grants == 0 && streak.pauses == 0 {
            return;
        }
        let rtt = streak.rtt();
        let until = match streak.demand {
            Demand::None => now + yield_time(rtt),
            _ => now + yield_time(rtt).max(MIN_CONTENDED_STREAK_TTL),
        };
        let set = self.set(hash);
        let index = set.iter().position(|slot| slot.hash == hash);
        let oldest = || (0..WAYS).min_by_key(|&index| set[index].until);
        if let Some(index) = index.or_else(oldest) {
            set[index] = Remembered {
                hash,
                streak,
                until,
            };
        }
    }

    /// Removes and returns the key's streak, or returns an empty one if it has expired. A key that
    /// was contended stays so for [`CONTENTION_TTL`].
    pub(crate) fn resume(&mut self, hash: u64, now: Instant) -> Streak {
        let set = self.set(hash);
        let Some(slot) = set.iter_mut().find(|slot| slot.hash == hash) else {
            return Streak::default();
        };
        let Remembered { streak, until, .. } = std::mem::take(slot);
        match streak.demand {
            _ if now < until => streak,
            Demand::Contended if now < until + CONTENTION_TTL => Streak::contended(),
            _ => Streak::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant::from_nanos(1_000_000_000_000);

    fn streak(grants: u16) -> Streak {
        Streak {
            grants,
            // Makes the streak last for the maximum time.
            rtt: u32::MAX,
            ..Streak::default()
        }
    }

    #[test]
    fn a_streak_is_continued_once() {
        let mut streaks = RecentStreaks::default();
        streaks.keep(7, streak(3), NOW);
        assert_eq!(streaks.resume(7, NOW).grants, 3);
        assert_eq!(streaks.resume(7, NOW).grants, 0);
    }

    #[test]
    fn a_contended_key_is_checked_for_waiters_in_its_next_streak() {
        for (mut first, expected) in [(Streak::contended(), true), (Streak::default(), false)] {
            let mut streaks = RecentStreaks::default();
            first.count(Duration::ZERO);
            streaks.keep(7, first, NOW);
            let mut next = streaks.resume(7, NOW + MAX_YIELD_DELAY);
            assert!(!next.may_delay_others(16));
            next.count(Duration::ZERO);
            assert_eq!(next.may_delay_others(16), expected);
        }
    }

    #[test]
    fn the_oldest_of_a_set_is_forgotten() {
        let mut streaks = RecentStreaks::default();
        let hashes = (0..=WAYS).map(|index| (index * SETS) as u64 + 1);
        for (later, hash) in (0..).zip(hashes.clone()) {
            streaks.keep(hash, streak(2), NOW + Duration::from_nanos(later));
        }
        let kept: Vec<u16> = hashes
            .map(|hash| streaks.resume(hash, NOW).grants)
            .collect();
        assert_eq!(kept, [0, 2, 2, 2, 2]);
    }

    #[test]
    fn a_key_that_was_free_for_a_while_begins_again() {
        let mut streaks = RecentStreaks::default();
        let short = Streak {
            rtt: 0,
            ..streak(2)
        };
        for (later, grants) in [(Duration::from_nanos(1), 2), (Duration::ZERO, 0)] {
            streaks.keep(1, short, NOW);
            let now = NOW + yield_time(Duration::ZERO) - later;
            assert_eq!(streaks.resume(1, now).grants, grants);
        }
    }

    /// On a busy machine, the next call may come after the base pause has passed.
    #[test]
    fn a_key_that_was_recalled_is_left_untouched_for_longer_each_time() {
        let mut streaks = RecentStreaks::default();
        let mut last = Duration::ZERO;
        for unused in 0..3 {
            let recalled = Streak::retained(Duration::ZERO, unused, true);
            streaks.keep(1, recalled, NOW);
            let mut next = streaks.resume(1, NOW + MIN_CONTENDED_STREAK_TTL / 2);
            assert!(next.is_due(16) && next.is_recalled());
            let pause = next.pause_for(Interest::Somebody, 16).unwrap();
            assert!(pause > last && next.pauses() == unused + 1);
            last = pause;
        }
    }

    /// Returns the grants before each of the first pauses, and the pause lengths in round trips.
    fn pauses(interest: Interest) -> (Vec<u32>, Vec<u128>) {
        let rtt = Duration::from_millis(1);
        let mut streak = Streak::default();
        let (mut grants, mut before, mut pauses) = (0, Vec::new(), Vec::new());
        for _ in 0..5_000 {
            if streak.is_due(16)
                && let Some(pause) = streak.pause_for(interest, 16)
            {
                before.push(std::mem::take(&mut grants));
                pauses.push(pause.as_nanos() / rtt.as_nanos());
            }
            streak.count(rtt);
            grants += 1;
        }
        before.truncate(8);
        pauses.truncate(8);
        (before, pauses)
    }

    #[test]
    fn a_key_is_left_to_others_for_longer_each_time() {
        assert!(pauses(Interest::Nobody).0.is_empty());
        let (grants, pauses) = pauses(Interest::Somebody);
        assert_eq!(grants, [16; 8]);
        assert_eq!(pauses, [8, 32, 128, 500, 500, 500, 500, 500]);
    }

    #[test]
    fn where_no_waiter_hint_can_be_read_a_key_is_left_with_backoff() {
        let (grants, pauses) = pauses(Interest::Unknown);
        assert_eq!(grants, [16, 32, 64, 128, 256, 512, 1_024, 1_024]);
        assert_eq!(pauses, [4; 8]);
    }
}
