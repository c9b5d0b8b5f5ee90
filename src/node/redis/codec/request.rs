//! Pending requests, and the errors that a node produces locally.
//!
//! # Timeouts
//!
//! - A request times out at its `deadline`, which for a lock request starts as the node timeout.
//!   While the server answers other requests, the deadline moves to one node timeout after the
//!   server last replied. A stall of this process does not count as silence of the server.
//! - `latest` caps that postponement, in real time. It is the caller's time limit, or two node
//!   timeouts if there is none, and at most half the TTL. A request without a `ReplyTimeout` is
//!   not postponed in this way.
//! - A *patient* request waits until `latest` even for a silent server, unless its sink objects (X14). For an
//!   extend, `latest` is the end of its lease.
//! - `limit` equals `latest` if the caller set a time limit, and is `None` otherwise. It caps the
//!   extra time for a reply that awaits an identity check; see [`PendingRequest::await_check`].
//! - `SILENCE_TIMEOUT` applies to the connection, which is closed if the server owes a reply and
//!   completes none for that long. A request that times out leaves the connection open.
//! - `StallAwareTimeout` moves none of these. It bounds waits outside the pipeline, such as
//!   connecting, and ends `node::call` if the runtime that enforces the deadline is not running.

use std::time::Duration;

use crate::clock::stall;
use crate::node::ReplyTo;
use crate::proto::node::message::{Answer, NodeError, NodeErrorKind, Request};
use crate::proto::time::Instant;

const NO_ANSWER: &str = "no answer within the node timeout";

/// The time allowed for an identity check even beyond the caller's limit (C5). A reply can arrive
/// in time while this process is stalled. When the process reads it, the last identity check is too
/// old to vouch for it, so a new check needs time to complete.
const MIN_CHECK_TIMEOUT: Duration = Duration::from_millis(50);

/// A request that has not been answered yet.
///
/// Queues and batches store it by value despite its size, so that the CPU can prefetch. With 4,096
/// concurrent calls, boxing made a quorum lock 25 % more expensive.
#[derive(Debug)]
pub(crate) struct PendingRequest {
    pub(crate) request: Request,
    pub(crate) deadline: Instant,
    pub(crate) reply: ReplyTo,
}

impl Default for PendingRequest {
    /// Returns the placeholder that `mem::take` leaves.
    fn default() -> Self {
        Self {
            request: Request::Status,
            deadline: Instant::default(),
            reply: ReplyTo::nobody(),
        }
    }
}

impl PendingRequest {
    /// Updates the deadline for a server that last replied at `heard_at`, and returns true if it
    /// has not passed.
    pub(crate) fn is_awaited(&mut self, now: Instant, heard_at: Instant) -> bool {
        self.deadline = self.deadline.max(self.reply.waits_until(heard_at));
        if now >= self.deadline {
            self.deadline = self.reply.postponed(now).unwrap_or(self.deadline);
        }
        now < self.deadline
    }

    /// Extends the deadline of a request whose reply waits for an identity check (C5). The check
    /// gets as much time as the request had, but at most [`MIN_CHECK_TIMEOUT`] beyond the caller's limit.
    pub(crate) fn await_check(&mut self, sent_at: Instant, now: Instant) {
        let again = now + self.deadline.saturating_since(sent_at);
        let limit = self.reply.limit().unwrap_or(Instant::MAX);
        self.deadline = self
            .deadline
            .max(again.min(limit.max(now + MIN_CHECK_TIMEOUT)));
    }

    /// Returns the latest time at which the answer is still useful.
    pub(crate) fn latest(&self) -> Instant {
        self.deadline.max(self.reply.latest())
    }

    /// Answers with a timeout, and discards any later answer.
    pub(crate) fn expire(&mut self) {
        self.take_reply().send(Err(timeout()));
    }

    /// Takes the destination of the answer, so that a second answer is discarded.
    #[inline]
    pub(crate) fn take_reply(&mut self) -> ReplyTo {
        std::mem::replace(&mut self.reply, ReplyTo::nobody())
    }
}

/// Answers to deliver after the pipeline's mutex is released, because a receiver may submit another
/// request.
pub(crate) type Completions = Vec<(ReplyTo, Answer)>;

#[inline]
pub(crate) fn deliver(answers: &mut Completions) {
    if answers.is_empty() {
        return;
    }
    for (reply, answer) in answers.drain(..) {
        reply.send(answer);
    }
}

/// Creates an error with the `usual` cause, and mentions a recent stall of this process.
fn slow(kind: NodeErrorKind, message: &str, usual: &str) -> NodeError {
    let message = match stall::notable() {
        Some(delay) => format!(
            "{message}{usual} (the router's tasks have recently run up to {delay:.0?} late)"
        ),
        None => format!("{message}{usual}"),
    };
    NodeError::new(kind, message)
}

/// The error of a request that timed out in the queue.
pub(crate) fn queue_timeout() -> NodeError {
    let usual = ": earlier requests to the node are still unanswered";
    slow(NodeErrorKind::Timeout, NO_ANSWER, usual).unsent()
}

pub(crate) fn overloaded() -> NodeError {
    let message = "too many requests are queued for this node";
    slow(
        NodeErrorKind::Overloaded,
        message,
        ": it cannot keep up with its callers",
    )
}

pub(crate) fn unsent_in_time() -> NodeError {
    let message = "the request was not sent in time";
    let usual = ": too many requests are queued for the node";
    slow(NodeErrorKind::Overloaded, message, usual).unsent()
}

/// The error of a request that was canceled in the queue.
pub(crate) fn withdrawn() -> NodeError {
    NodeError::new(NodeErrorKind::Timeout, "the request was withdrawn").unsent()
}

pub(crate) fn timeout() -> NodeError {
    slow(NodeErrorKind::Timeout, NO_ANSWER, "")
}

pub(crate) fn closed() -> NodeError {
    let message = "the router was shut down, or its background tasks have ended";
    NodeError::new(NodeErrorKind::Closed, message)
}

pub(crate) fn forked() -> NodeError {
    let message = "the connection belongs to the process that this one was forked from";
    NodeError::new(NodeErrorKind::Closed, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::ReplyTimeout;

    #[test]
    fn a_check_has_the_time_of_its_request_within_the_limit_of_its_caller() {
        let at = |millis| Instant::default() + Duration::from_millis(millis);
        for (what, is_limited, read_at, expected) in [
            ("an early answer", true, 120, 420),
            ("a late one", true, 280, 500),
            ("after a stall", true, 900, 950),
            ("the same without a limit", false, 900, 1_200),
        ] {
            let reply_timeout = ReplyTimeout::new(Duration::from_millis(300), at(500), is_limited);
            let mut pending = PendingRequest {
                deadline: at(300),
                reply: ReplyTo::nobody().with(reply_timeout),
                ..PendingRequest::default()
            };
            pending.await_check(at(0), at(read_at));
            assert_eq!(pending.deadline, at(expected), "{what}");
        }
    }
}
