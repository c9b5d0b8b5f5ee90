//! The retry policy and time limits of an acquire call.

use std::time::Duration;

use crate::clock;
use crate::error::Error;
use crate::proto::backoff::Backoff;
use crate::proto::lease::Ttl;
use crate::proto::operation::waiting::Pace;
use crate::proto::time::Instant;

/// The minimum time for the first attempt, from the start of the call, even if the
/// wait is shorter: with less time no node could answer.
const MIN_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(50);

/// The limits of all attempts of a call that has started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) ttl: Ttl,
    pub(crate) started: Instant,
    /// When to stop trying and waiting.
    pub(crate) deadline: Option<Instant>,
    /// Whether the call makes a single attempt and returns its error unwrapped.
    pub(crate) is_single: bool,
    /// Whether an attempt gives up on a silent node although the call may wait (X14).
    pub(crate) is_hasty: bool,
    /// Whether the call keeps this key while it waits for others (G15).
    pub(crate) is_of_set: bool,
    /// Whether the lease begins only together with those of the call's other keys.
    pub(crate) is_of_group: bool,
}

/// How long a call that does not wait for other holders waits for its router's vote.
const VOTE_TIMEOUT: Duration = Duration::from_secs(1);

impl Limits {
    /// Returns how long the call waits for the permits or shared leases that its router is adding.
    pub(crate) fn addition_deadline(&self) -> Instant {
        self.deadline.unwrap_or(self.started + VOTE_TIMEOUT)
    }

    /// Returns when to stop waiting for nodes, unless the node timeout comes first.
    pub(crate) fn answer_by(&self) -> Option<Instant> {
        let min = self.started + MIN_ATTEMPT_TIMEOUT;
        self.deadline.map(|deadline| deadline.max(min))
    }

    /// Returns the call's final error, given the number of attempts and the `last` error.
    pub(crate) fn give_up(&self, attempts: u32, last: Error) -> Error {
        if self.is_single || !last.is_transient() {
            return last;
        }
        let waited = clock::now().saturating_since(self.started);
        Error::TimedOut {
            attempts,
            waited,
            last: Box::new(last),
        }
    }
}

/// How long to keep trying.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetryPolicy {
    pub(crate) wait: Option<Duration>,
    pub(crate) attempts: Option<u32>,
    pub(crate) retry_delay: Option<Duration>,
    /// Whether the call makes a single attempt and returns its error unwrapped.
    pub(crate) is_single: bool,
}

impl RetryPolicy {
    /// Returns true if the call makes a single attempt and waits for no holder.
    pub(crate) fn is_one_try(&self) -> bool {
        self.is_single || self.wait.is_some_and(|wait| wait.is_zero())
    }

    /// Returns the maximum number of attempts, or `None` if only the wait limits them.
    pub(crate) fn max_attempts(&self) -> Option<u32> {
        if self.is_one_try() {
            Some(1)
        } else {
            self.attempts
        }
    }

    /// Returns true if the call skips a busy key, because it makes only one attempt.
    pub(crate) fn skips(&self) -> bool {
        self.max_attempts() == Some(1)
    }

    /// Returns the call's deadline. A call with only an attempt limit also needs one, because it
    /// may wait in the local queue. It gets the longest time that its attempts could take.
    pub(crate) fn deadline(&self, started: Instant, node_timeout: Duration) -> Option<Instant> {
        if self.is_one_try() {
            return None;
        }
        let by_attempts = |attempts| {
            let longest_pause = self.retry_delay.unwrap_or(Backoff::CONTENTION.cap);
            let longest_attempt = node_timeout.saturating_mul(2);
            let longest = longest_pause.saturating_add(longest_attempt);
            longest.saturating_mul(attempts)
        };
        let limit = self.wait.or_else(|| self.attempts.map(by_attempts))?;
        Some(started + limit)
    }

    /// Returns a positive number that calls share if their retry delays are within a factor of two.
    pub(crate) fn delay_class(&self) -> u64 {
        let nanos = self.retry_delay.map_or(0, |delay| delay.as_nanos());
        (1 + nanos.bit_width()).into()
    }

    /// Returns how the call waits. An attempt limit or a retry delay makes it poll.
    pub(crate) fn pace(&self) -> Pace {
        match (self.retry_delay, self.attempts) {
            (None, _) if self.is_one_try() => Pace::Watched,
            (None, None) => Pace::Queued,
            (delay, _) => Pace::Polled(delay),
        }
    }
}
