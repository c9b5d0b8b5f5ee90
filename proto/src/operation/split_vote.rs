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

/// When a call starts its last vote, in node timeouts after the first. A vote can take three, so the call
/// ends within eight.
const LAST_VOTE_ROUNDS: u32 = 5;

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
    count: u32,
}

impl SplitVotes {
    /// Records a vote that ran from `began` to `now`. `random` is as in [`Backoff::wait`].
    pub fn record(
        &mut self,
        denied: &Denied,
        (began, now): (Instant, Instant),
        node_timeout: Duration,
        random: u32,
    ) -> SplitStep {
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
        let last_vote = first + LAST_VOTE_ROUNDS * node_timeout;
        if now >= last_vote {
            return SplitStep::Undecided;
        }
        self.count += 1;
        // A vote that fails at once says nothing of how long the rivals keep their entries.
        let rivalry = newest.saturating_since(first).min(node_timeout);
        let backoff = split_backoff(now.saturating_since(began).max(rivalry), node_timeout);
        SplitStep::RetryAt(last_vote.min(now + backoff.wait(self.count, random)))
    }
}

/// Returns the backoff after an attempt that `took` this long. The jitter must exceed that time, or
/// the rivals collide again.
pub fn split_backoff(took: Duration, node_timeout: Duration) -> Backoff {
    let base = Backoff::SPLIT.base.max(2 * took);
    Backoff {
        base,
        cap: base.max(node_timeout / 4),
    }
}
