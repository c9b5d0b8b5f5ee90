//! Tells a held key from a *split vote*, in which simultaneous attempts each got a minority of the
//! replicas and all failed (G12).

use std::time::Duration;

use ringlock_ring::NodeIndex;

use crate::backoff::Backoff;
use crate::lease::Holder;
use crate::operation::acquire::Denied;
use crate::operation::machine::Refusal;
use crate::quorum::{Placement, VoterSet};
use crate::time::Instant;

/// How long a call repeats split votes, in node timeouts.
const MAX_RETRY_ROUNDS: f64 = 5.5;

/// When its last vote ends, in node timeouts. On a busy node, that vote could otherwise take four.
const MAX_ROUNDS: u32 = 7;

/// A vote that seems to have taken this many node timeouts has waited for its caller.
const STALLED_VOTE_ROUNDS: u32 = 3;

/// The longest delay among rivals that keep splitting the vote, in node timeouts. Beside a silent replica,
/// each keeps its entries for one, and after a short delay would only take the same replicas again.
const MAX_DELAY_ROUNDS: u32 = 4;

/// A node, and the fingerprint of the entry that it has reported.
type Entry = (NodeIndex, Option<u16>);

fn blocking_entries(denied: &Denied) -> impl Iterator<Item = Entry> {
    denied.refusals.iter().filter_map(|(node, refusal)| {
        let Refusal::Busy(current) = refusal else {
            return None;
        };
        let holder = current.as_ref().and_then(|it| it.holder.as_ref());
        Some((*node, holder.map(Holder::fingerprint)))
    })
}

/// Returns true if no single holder was seen on a majority of a group, so the key may be free.
pub fn may_be_split(placement: &Placement, denied: &Denied) -> bool {
    !blocking_entries(denied).any(|(_, holder)| {
        let own = blocking_entries(denied).filter(|&(_, other)| other == holder);
        let voters: VoterSet = own.filter_map(|(node, _)| placement.voter(node)).collect();
        placement
            .groups()
            .any(|group| voters.has_majority_of(group))
    })
}

/// What a call does after a vote that [may be split](may_be_split).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SplitStep {
    /// Attempt again at this time.
    RetryAt(Instant),
    /// The entries have outlasted any attempt, so the key counts as held. The rest of the holder's
    /// majority may be on nodes that do not answer.
    Held,
    /// Time is up, and no holder has been found.
    Undecided,
}

/// The split votes of one call.
#[derive(Debug, Default)]
pub struct SplitVotes {
    /// The start of the vote that first saw each entry, oldest first. Its end would include the wait for a
    /// silent replica.
    seen: Vec<(Entry, Instant)>,
    /// How many votes have been repeated.
    count: u32,
    /// The time from which the limits count.
    start: Option<Instant>,
    /// The node timeout of the latest vote.
    node_timeout: Duration,
}

impl SplitVotes {
    /// Makes the limits count from an attempt that `began` at this time, unless they count already.
    /// That attempt may be repeated for another reason before any vote is split.
    pub fn count_from(&mut self, began: Instant) {
        self.start.get_or_insert(began);
    }

    /// Returns until when a call that has repeated a vote may decide on any further attempt.
    pub fn retry_until(&self) -> Option<Instant> {
        let start = self.start.filter(|_| self.count > 0)?;
        Some(start + self.node_timeout.mul_f64(MAX_RETRY_ROUNDS))
    }

    /// Returns when such an attempt stops waiting for nodes, if it starts at `now`. A caller that was
    /// stalled still gets a whole node timeout.
    pub fn deadline(&self, now: Instant) -> Option<Instant> {
        let start = self.start.filter(|_| self.count > 0)?;
        Some((start + MAX_ROUNDS * self.node_timeout).max(now + self.node_timeout))
    }

    /// Records a vote that ran from `began` to `now`. The caller has time for another one that starts
    /// before `latest`. `random` is as in [`Backoff::wait`].
    pub fn record(
        &mut self,
        denied: &Denied,
        (mut began, now): (Instant, Instant),
        latest: Instant,
        node_timeout: Duration,
        random: u32,
    ) -> SplitStep {
        self.node_timeout = node_timeout;
        let span = node_timeout.mul_f64(MAX_RETRY_ROUNDS);
        let start = self.start.get_or_insert(began);
        // Only a stalled caller is out of time before its first repetition.
        if self.count == 0 && now >= *start + span {
            *start = now;
        }
        let end = *start + span;
        if now >= began + STALLED_VOTE_ROUNDS * node_timeout {
            began = now;
        }
        let mut newest = Instant::default();
        for entry in blocking_entries(denied) {
            let since = self
                .seen
                .iter()
                .find(|(seen, _)| *seen == entry)
                .map(|it| it.1);
            self.seen.extend(since.is_none().then_some((entry, began)));
            newest = newest.max(since.unwrap_or(began));
        }
        if began >= newest + node_timeout {
            return SplitStep::Held;
        }
        let first = self.seen.first().map_or(began, |it| it.1);
        if now >= end {
            return SplitStep::Undecided;
        }
        self.count += 1;
        let jitter =
            split_backoff(now.saturating_since(began), node_timeout).wait(self.count, random);
        if newest < first + node_timeout {
            return SplitStep::RetryAt(now + jitter);
        }
        let cap = MAX_DELAY_ROUNDS * node_timeout;
        let delay = Backoff { base: cap, cap }.wait(1, random.reverse_bits());
        // The jitter keeps the last votes of the rivals apart.
        SplitStep::RetryAt(
            (now + delay)
                .min(end.min(latest) - jitter)
                .max(now + jitter),
        )
    }
}

/// Returns the backoff after an attempt that `took` this long. The jitter must exceed that time, or
/// the rivals collide again.
pub fn split_backoff(took: Duration, node_timeout: Duration) -> Backoff {
    Backoff {
        base: Backoff::SPLIT.base.max(2 * took),
        cap: node_timeout / 4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::Token;
    use crate::node::message::CurrentHolder;

    fn at(millis: u64) -> Instant {
        Instant::default() + Duration::from_millis(millis)
    }

    /// Returns the step after `votes`, each with its rival, start and end. The node timeout is 1 s, and
    /// every delay is the longest.
    fn after(votes: &[(u128, u64, u64)], latest: Instant) -> SplitStep {
        record_all(&mut SplitVotes::default(), votes, latest)
    }

    fn record_all(
        splits: &mut SplitVotes,
        votes: &[(u128, u64, u64)],
        latest: Instant,
    ) -> SplitStep {
        let mut step = SplitStep::Undecided;
        for &(rival, began, ended) in votes {
            let holder = CurrentHolder::new(Token::new(rival, None).holder(), None);
            let denied = Denied {
                refusals: vec![(NodeIndex::new(0), Refusal::Busy(Some(holder)))],
                ..Denied::UNANSWERED
            };
            step = splits.record(
                &denied,
                (at(began), at(ended)),
                latest,
                Duration::from_secs(1),
                u32::MAX,
            );
        }
        step
    }

    #[test]
    fn only_a_lasting_split_gets_a_long_delay_within_the_limits() {
        let votes = [(1, 0, 1_000), (2, 1_100, 2_100), (3, 4_500, 5_500)];
        assert_eq!(
            after(&votes[..1], Instant::MAX),
            SplitStep::RetryAt(at(1_250))
        );
        assert_eq!(
            after(&votes[..2], Instant::MAX),
            SplitStep::RetryAt(at(5_250))
        );
        assert_eq!(after(&votes[..2], at(3_000)), SplitStep::RetryAt(at(2_750)));
        assert_eq!(after(&votes, Instant::MAX), SplitStep::Undecided);
    }

    #[test]
    fn the_wait_for_a_silent_replica_does_not_age_an_entry() {
        assert_ne!(
            after(&[(1, 0, 1), (1, 5, 1_005)], Instant::MAX),
            SplitStep::Held
        );
        assert_eq!(
            after(&[(1, 0, 1_000), (1, 1_005, 2_005)], Instant::MAX),
            SplitStep::Held
        );
    }

    #[test]
    fn a_restart_or_a_slow_first_vote_counts_toward_the_limits() {
        for first_vote in [(1, 1_900, 2_900), (1, 0, 3_500)] {
            let mut splits = SplitVotes::default();
            splits.count_from(at(0));
            assert_eq!(splits.retry_until(), None);
            assert_eq!(splits.deadline(at(0)), None);
            let step = record_all(&mut splits, &[first_vote, (2, 4_500, 5_500)], Instant::MAX);
            assert_eq!(step, SplitStep::Undecided);
            assert_eq!(splits.deadline(at(4_500)), Some(at(7_000)));
            assert_eq!(splits.deadline(at(9_000)), Some(at(10_000)));
        }
    }

    #[test]
    fn a_stalled_caller_tries_again() {
        assert_eq!(
            after(&[(1, 0, 9_000)], Instant::MAX),
            SplitStep::RetryAt(at(9_004))
        );
    }
}
