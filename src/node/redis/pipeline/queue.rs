//! The priority queue of unsent requests: lock holders go before waiters.
//!
//! With a single FIFO queue, an overloaded node would keep renewals behind acquires until their
//! leases expire. So there are five FIFO *lines*, served in this order:
//!
//! - `again`: requests that must be resent, and cleanups after a reply (B4).
//! - `urgent`: view probes and membership requests.
//! - `extends`.
//! - `releases`.
//! - `ordinary`: acquires and inspections.
//!
//! # Invariants
//!
//! - A release never overtakes the acquire of its token (C8), which would leave an entry that
//!   nobody releases. If that acquire is still queued, either both are dropped
//!   ([`Queue::withdraw`]) or the release joins `ordinary` behind it.
//! - The index of an acquire in `ordinary` is its `QueuePosition::number` minus `popped`. A removal from the
//!   middle therefore leaves a `None`, and `vacant` counts those.
//! - `expires` is no later than any queued deadline, and `block_deadlines` no later than any in their blocks.
//!
//! # Locking
//!
//! The queue lives inside the pipeline's mutex. It returns the requests that it drops, so that they
//! can be answered after the mutex is released.

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasherDefault;
use std::time::Duration;

use crate::node::redis::codec::request::PendingRequest;
use crate::node::redis::pipeline::congestion::{self, MAX_BATCH};
use crate::proto::lease::Token;
use crate::proto::node::message::Request;
use crate::proto::time::Instant;
use crate::runtime::identity_hasher::IdentityHasher;

/// The capacity of each line except `releases`. Further requests are refused.
const MAX_LINE: usize = 65_536;

/// How many consecutive sequence numbers of `ordinary` form a *block*. A power of two, because they wrap.
const BLOCK_LEN: usize = 32;

/// How many empty vectors are kept for reuse: one per batch that can be in flight.
const MAX_SPARE: usize = congestion::MAX_DISTANT_BATCHES as usize;

/// Requests that have not been sent yet.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// Disables priorities, for comparisons with the specification.
    is_literal: bool,
    /// Requests that were sent before and must be sent again in another form.
    again: VecDeque<PendingRequest>,
    /// Requests about the node rather than a key.
    urgent: VecDeque<PendingRequest>,
    extends: VecDeque<PendingRequest>,
    releases: VecDeque<PendingRequest>,
    /// Acquires, inspections, and releases that must stay behind an acquire. `None` replaces a request that was
    /// withdrawn or has timed out.
    ordinary: VecDeque<Option<PendingRequest>>,
    /// How many elements have been popped from `ordinary`.
    popped: usize,
    /// How many elements of `ordinary` are `None`.
    vacant: usize,
    /// A lower bound of the deadlines in each block of `ordinary`, from the one that `popped` is in. Under
    /// overload some request times out every millisecond, which must not take a scan of the whole line.
    block_deadlines: VecDeque<Instant>,
    /// The acquires in `ordinary`, by the random bits of their tokens.
    acquires_by_token: HashMap<u128, QueuePosition, BuildHasherDefault<IdentityHasher>>,
    /// No request has an earlier deadline.
    expires: Instant,
    /// Emptied vectors of batches that have been answered.
    spare: Vec<Vec<PendingRequest>>,
}

/// The position of a queued acquire.
#[derive(Clone, Copy, Debug)]
struct QueuePosition {
    /// Its sequence number in `ordinary`.
    number: usize,
    /// The server may have an entry of the token even if this acquire is never sent, so the release
    /// must be sent.
    has_entry: bool,
}

impl Queue {
    pub(crate) fn new(is_literal: bool) -> Self {
        Self {
            is_literal,
            ..Self::default()
        }
    }

    /// Removes all requests, in sending order.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = PendingRequest> + use<> {
        let empty = Self::new(self.is_literal);
        let all = std::mem::replace(self, empty);
        let first = [all.again, all.urgent, all.extends, all.releases]
            .into_iter()
            .flatten();
        first.chain(all.ordinary.into_iter().flatten())
    }

    /// Whether `request` must be refused because too many wait already.
    pub(crate) fn is_full_for(&self, request: &Request) -> bool {
        let line = match self.line(request) {
            Line::Urgent => self.urgent.len(),
            Line::Extends => self.extends.len(),
            // Each frees a lease that this process had in memory, which bounds their number.
            Line::Releases => return false,
            Line::Ordinary => self.ordinary.len(),
        };
        line >= MAX_LINE
    }

    fn line(&self, request: &Request) -> Line {
        match request {
            _ if self.is_literal || request.acquirer().is_some() => Line::Ordinary,
            // C8: in the faster line, this release would overtake its acquire.
            Request::Release { token, .. }
                if self.acquires_by_token.contains_key(&token.random()) =>
            {
                Line::Ordinary
            }
            Request::Release { .. } | Request::Expire { .. } => Line::Releases,
            Request::Extend { .. } => Line::Extends,
            // Callers can send any number of these, which must not delay a renewal.
            Request::Inspect { .. } => Line::Ordinary,
            _ => Line::Urgent,
        }
    }

    pub(crate) fn has_extends(&self) -> bool {
        !self.extends.is_empty()
    }

    /// Returns the number of queued acquires.
    pub(crate) fn acquires(&self) -> usize {
        self.acquires_by_token.len()
    }

    pub(crate) fn len(&self) -> usize {
        debug_assert!(self.vacant + self.acquires_by_token.len() <= self.ordinary.len());
        let waiting = self.again.len() + self.urgent.len() + self.extends.len();
        waiting + self.releases.len() + self.ordinary.len() - self.vacant
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// If `request` releases an acquire that is still queued, removes and returns that acquire.
    /// Neither needs to be sent, so a flood of canceled calls does not load the server.
    pub(crate) fn withdraw(&mut self, request: &Request) -> Option<PendingRequest> {
        let Request::Release { key, token } = request else {
            return None;
        };
        let place = self.acquires_by_token.get(&token.random())?;
        let waits = self
            .ordinary
            .get_mut(place.number.wrapping_sub(self.popped))?;
        let is_meant = !place.has_entry && waits.as_ref()?.request.key() == Some(key);
        let withdrawn = waits.take_if(|_| is_meant)?;
        self.acquires_by_token.remove(&token.random());
        self.vacant += 1;
        Some(withdrawn)
    }

    /// Queues a request.
    #[inline]
    pub(crate) fn push(&mut self, pending: PendingRequest) {
        self.track_deadline(pending.deadline);
        let line = self.line(&pending.request);
        if !self.is_literal {
            self.index_request(&pending.request);
        }
        match line {
            Line::Urgent => self.urgent.push_back(pending),
            Line::Extends => self.extends.push_back(pending),
            Line::Releases => self.releases.push_back(pending),
            Line::Ordinary => {
                self.track_block_deadline(pending.deadline);
                self.ordinary.push_back(Some(pending));
            }
        }
    }

    /// Records the `deadline` of the request that joins `ordinary` next.
    fn track_block_deadline(&mut self, deadline: Instant) {
        let block = (self.popped % BLOCK_LEN + self.ordinary.len()) / BLOCK_LEN;
        match self.block_deadlines.get_mut(block) {
            Some(earliest) => *earliest = deadline.min(*earliest),
            None => self.block_deadlines.push_back(deadline),
        }
    }

    /// Removes the first element of `ordinary`, which must have one.
    #[inline]
    fn advance(&mut self) -> Option<PendingRequest> {
        self.popped = self.popped.wrapping_add(1);
        if self.popped.is_multiple_of(BLOCK_LEN) {
            self.block_deadlines.pop_front();
        }
        self.ordinary.pop_front()?
    }

    /// Records what [`Self::withdraw`] needs to know about `request`.
    fn index_request(&mut self, request: &Request) {
        if let Some(token) = request.acquirer() {
            let place = QueuePosition {
                number: self.popped.wrapping_add(self.ordinary.len()),
                // A swap takes over an existing entry.
                has_entry: matches!(request, Request::Swap(_)),
            };
            // The token is queued twice. Withdrawing this acquire would not stop the other.
            if self
                .acquires_by_token
                .insert(token.random(), place)
                .is_some()
            {
                let has_entry = true;
                self.acquires_by_token
                    .insert(token.random(), QueuePosition { has_entry, ..place });
            }
        } else if let Request::Extend { token, .. } = request
            && let Some(place) = self.acquires_by_token.get_mut(&token.random())
        {
            // The extend goes first, and may create the entry (N5).
            place.has_entry = true;
        }
    }

    /// Queues `requests` ahead of all others, keeping their order.
    pub(crate) fn push_again(&mut self, requests: Vec<PendingRequest>) {
        for pending in requests.into_iter().rev() {
            self.track_deadline(pending.deadline);
            self.again.push_front(pending);
        }
    }

    /// Returns the request that is sent next.
    #[inline]
    pub(crate) fn front(&mut self) -> Option<&PendingRequest> {
        if self.again.is_empty()
            && self.urgent.is_empty()
            && self.extends.is_empty()
            && self.releases.is_empty()
        {
            return self.oldest();
        }
        let first = [&self.again, &self.urgent, &self.extends, &self.releases];
        first.into_iter().find_map(VecDeque::front)
    }

    /// The first request in the ordinary line.
    fn oldest(&mut self) -> Option<&PendingRequest> {
        while self.ordinary.front().is_some_and(Option::is_none) {
            self.advance();
            self.vacant -= 1;
        }
        self.ordinary.front()?.as_ref()
    }

    /// Removes the request that is sent next.
    // Inlined, so that the request is copied into its batch only.
    #[inline]
    pub(crate) fn pop(&mut self) -> Option<PendingRequest> {
        let first = [
            &mut self.again,
            &mut self.urgent,
            &mut self.extends,
            &mut self.releases,
        ];
        let line = first.into_iter().find(|line| !line.is_empty());
        match line {
            Some(line) => line.pop_front(),
            None => self.pop_ordinary(),
        }
    }

    #[inline]
    fn pop_ordinary(&mut self) -> Option<PendingRequest> {
        if let Some(random) = self.oldest()?.request.acquirer().map(Token::random) {
            self.acquires_by_token.remove(&random);
        }
        self.advance()
    }

    /// Removes the oldest acquire if more than a batch of them is queued, and a reply at
    /// `answered_at` would be too late for it.
    pub(crate) fn pop_overdue(&mut self, answered_at: Instant) -> Option<PendingRequest> {
        if self.acquires() <= MAX_BATCH {
            return None;
        }
        let oldest = self.oldest()?;
        let should_shed = oldest.latest() < answered_at && oldest.request.acquirer().is_some();
        should_shed.then(|| self.pop_ordinary())?
    }

    /// Returns an empty vector with capacity for `room` requests.
    pub(crate) fn vector(&mut self, room: usize) -> Vec<PendingRequest> {
        let mut vector = self.spare.pop().unwrap_or_default();
        vector.reserve(room);
        vector
    }

    /// Keeps an emptied [`Self::vector`] for reuse.
    pub(crate) fn reuse(&mut self, vector: Vec<PendingRequest>) {
        if self.spare.len() < MAX_SPARE {
            self.spare.push(vector);
        }
    }

    /// Frees the memory of an empty queue.
    pub(crate) fn shrink(&mut self) {
        if self.is_empty() {
            *self = Self::new(self.is_literal);
        }
    }

    /// Returns a lower bound of the earliest deadline.
    pub(crate) fn expires(&self) -> Option<Instant> {
        (!self.is_empty()).then_some(self.expires)
    }

    /// Gives requests about the node more time. Those about a key keep their deadlines, which
    /// follow from a lease or from a caller's wait.
    pub(crate) fn postpone(&mut self, delay: Duration) {
        for pending in self
            .urgent
            .iter_mut()
            .chain(self.ordinary.iter_mut().flatten())
        {
            if pending.request.key().is_none() {
                pending.deadline = pending.deadline + delay;
            }
        }
    }

    /// Removes the requests that have timed out. The server last replied at `heard_at`.
    pub(crate) fn expire(&mut self, now: Instant, heard_at: Instant) -> Vec<PendingRequest> {
        let mut expired = Vec::new();
        if self.is_empty() || now < self.expires {
            return expired;
        }
        let mut earliest = Instant::MAX;
        for line in [
            &mut self.again,
            &mut self.urgent,
            &mut self.extends,
            &mut self.releases,
        ] {
            line.retain_mut(|pending| {
                let stays = pending.is_awaited(now, heard_at);
                if stays {
                    earliest = earliest.min(pending.deadline);
                } else {
                    expired.push(std::mem::take(pending));
                }
                stays
            });
        }
        for block in 0..self.block_deadlines.len() {
            if self.block_deadlines[block] <= now {
                self.expire_block(block, now, heard_at, &mut expired);
            }
            earliest = earliest.min(self.block_deadlines[block]);
        }
        self.expires = earliest;
        expired
    }

    /// Moves the requests of `block` that have timed out to `expired`. The others keep their indexes.
    fn expire_block(
        &mut self,
        block: usize,
        now: Instant,
        heard_at: Instant,
        expired: &mut Vec<PendingRequest>,
    ) {
        let end = (block + 1) * BLOCK_LEN - self.popped % BLOCK_LEN;
        let indexes = end.saturating_sub(BLOCK_LEN)..end.min(self.ordinary.len());
        let mut earliest = Instant::MAX;
        for place in self.ordinary.range_mut(indexes) {
            if let Some(late) = place.take_if(|pending| !pending.is_awaited(now, heard_at)) {
                if let Some(token) = late.request.acquirer() {
                    self.acquires_by_token.remove(&token.random());
                }
                expired.push(late);
                self.vacant += 1;
            } else if let Some(pending) = place {
                earliest = earliest.min(pending.deadline);
            }
        }
        self.block_deadlines[block] = earliest;
    }

    fn track_deadline(&mut self, deadline: Instant) {
        self.expires = if self.is_empty() {
            deadline
        } else {
            self.expires.min(deadline)
        };
    }
}

/// The line that a new request joins.
#[derive(Clone, Copy, Debug)]
enum Line {
    Urgent,
    Extends,
    Releases,
    Ordinary,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::{ReplyTimeout, ReplyTo};
    use crate::proto::lease::{Key, Ttl};
    use crate::proto::node::message::{FenceCounterId, IfMissing, ViewId};

    const VIEW: ViewId = ViewId {
        epoch: 1,
        digest: 7,
    };

    fn at(millis: u64) -> Instant {
        Instant::default() + Duration::from_millis(millis)
    }

    fn pending(request: Request, millis: u64) -> PendingRequest {
        PendingRequest {
            request,
            deadline: at(millis),
            reply: ReplyTo::nobody(),
        }
    }

    fn ttl() -> Ttl {
        Ttl::new(Duration::from_secs(1), Duration::from_secs(1)).unwrap()
    }

    fn acquire(key: &str) -> Request {
        acquire_by(key, 1)
    }

    fn acquire_by(key: &str, random: u128) -> Request {
        Request::Acquire {
            view: VIEW,
            key: Key::new(key).unwrap(),
            token: Token::new(random, None),
            ttl: ttl(),
            slot: FenceCounterId::SINGLE,
            floor: 0,
            count: 1,
        }
    }

    fn extend(key: &str) -> Request {
        Request::Extend {
            view: VIEW,
            key: Key::new(key).unwrap(),
            token: Token::new(2, None),
            ttl: ttl(),
            slot: FenceCounterId::SINGLE,
            floor: 0,
            if_missing: IfMissing::Report,
        }
    }

    fn release(key: &str) -> Request {
        release_by(key, 1)
    }

    fn release_by(key: &str, random: u128) -> Request {
        Request::Release {
            key: Key::new(key).unwrap(),
            token: Token::new(random, None),
        }
    }

    #[test]
    fn renewals_and_votes_go_first_and_releases_before_acquires() {
        let mut queue = Queue::default();
        for request in [
            acquire("a"),
            release_by("b", 7),
            extend("b"),
            Request::Status,
        ] {
            queue.push(pending(request, 9));
        }
        queue.push_again(
            [acquire("c"), release("c")]
                .map(|next| pending(next, 9))
                .into(),
        );
        let order = [
            acquire("c"),
            release("c"),
            Request::Status,
            extend("b"),
            release_by("b", 7),
            acquire("a"),
        ];
        assert_eq!(queue.len(), order.len());
        for expected in order {
            assert_eq!(queue.front().map(|front| &front.request), Some(&expected));
            assert_eq!(queue.pop().map(|next| next.request), Some(expected));
        }
        assert!(queue.is_empty() && queue.pop().is_none());
    }

    #[test]
    fn a_flood_of_acquires_leaves_room_for_renewals() {
        let mut queue = Queue::default();
        for _ in 0..MAX_LINE {
            queue.push(pending(acquire("a"), 9));
        }
        assert!(queue.is_full_for(&acquire("b")));
        for request in [extend("b"), release_by("b", 7), Request::Status] {
            assert!(!queue.is_full_for(&request), "{request:?}");
        }
    }

    #[test]
    fn acquires_that_cannot_be_answered_in_time_are_not_sent() {
        let mut queue = Queue::default();
        let many = MAX_BATCH as u128 + 1;
        for random in 1..=many {
            queue.push(pending(acquire_by("a", random), 5));
        }
        assert!(queue.pop_overdue(at(5)).is_none());
        let shed = queue.pop_overdue(at(6)).map(|pending| pending.request);
        assert_eq!(shed, Some(acquire_by("a", 1)));
        assert!(
            queue.pop_overdue(at(6)).is_none(),
            "the last show how quick the server is"
        );
    }

    /// Unless the server may have an entry although the acquire was not sent.
    #[test]
    fn an_unsent_acquire_needs_no_release() {
        let mut queue = Queue::default();
        let withdrawn = |queue: &mut Queue, release: &Request| {
            let withdrawn = queue.withdraw(release);
            withdrawn.map(|pending| pending.request)
        };
        assert_eq!(withdrawn(&mut queue, &release("a")), None, "it may be sent");
        // An extend has the token 2.
        let held = acquire_by("b", 2);
        let waiting = [acquire_by("c", 3), acquire("a"), held.clone(), extend("b")];
        for request in waiting {
            queue.push(pending(request, 9));
        }
        assert_eq!(queue.pop().map(|next| next.request), Some(extend("b")));
        assert_eq!(
            queue.pop().map(|next| next.request),
            Some(acquire_by("c", 3))
        );
        assert_eq!(withdrawn(&mut queue, &release("a")), Some(acquire("a")));
        assert_eq!(withdrawn(&mut queue, &release("a")), None, "only once");
        assert_eq!(withdrawn(&mut queue, &release_by("b", 2)), None);
        queue.push(pending(release_by("b", 2), 9));
        assert_eq!((queue.len(), queue.acquires()), (2, 1));
        for expected in [held, release_by("b", 2)] {
            assert_eq!(queue.front().map(|front| &front.request), Some(&expected));
            assert_eq!(queue.pop().map(|next| next.request), Some(expected));
        }
        assert!(queue.is_empty() && queue.pop().is_none());
    }

    #[test]
    fn late_requests_leave_every_queue() {
        let mut queue = Queue::default();
        assert_eq!(queue.expires(), None);
        for (request, deadline) in [(acquire("a"), 5), (acquire("b"), 9), (extend("c"), 5)] {
            queue.push(pending(request, deadline));
        }
        queue.push_again(vec![pending(release("d"), 7)]);
        assert_eq!(queue.expires(), Some(at(5)));
        let silent = Instant::default();
        assert!(queue.expire(at(4), silent).is_empty());
        assert_eq!(queue.expire(at(5), silent).len(), 2);
        assert_eq!((queue.len(), queue.expires()), (2, Some(at(7))));
        let left: Vec<_> = queue.take_all().map(|pending| pending.request).collect();
        assert_eq!(left, [release("d"), acquire("b")]);
    }

    /// Compares the queue with a plain list, across blocks and a wrap of the sequence numbers.
    #[test]
    fn every_acquire_of_a_long_line_expires_on_time() {
        let mut queue = Queue {
            popped: usize::MAX - 100,
            ..Queue::default()
        };
        let mut expected = Vec::new();
        for now in 0..2_000 {
            // The line drains between two floods.
            for random in (3 * now..3 * now + 3).filter(|_| now % 1_000 < 500) {
                let deadline = now + 1 + random * 7_919 % 401;
                queue.push(pending(acquire_by("a", random.into()), deadline));
                expected.push(at(deadline));
            }
            if let Some(sent) = queue.pop() {
                assert_eq!(sent.deadline, expected.remove(0));
            }
            let expired = queue.expire(at(now), Instant::default());
            let due = expected.extract_if(.., |deadline| *deadline <= at(now));
            assert!(expired.iter().map(|it| it.deadline).eq(due), "at {now}");
            assert_eq!(queue.len(), expected.len());
            assert!(queue.expires().is_none_or(|next| next > at(now)));
        }
        assert!(queue.block_deadlines.len() <= 1);
    }

    #[test]
    fn memory_is_freed_after_a_flood() {
        let mut queue = Queue::default();
        for random in 10..1000 {
            for request in [acquire_by("a", random), extend("b"), release("c")] {
                queue.push(pending(request, 9));
            }
        }
        queue.shrink();
        assert_eq!(queue.len(), 3 * 990);
        while queue.pop().is_some() {}
        queue.shrink();
        let room = [
            queue.urgent.capacity(),
            queue.releases.capacity(),
            queue.ordinary.capacity(),
            queue.acquires_by_token.capacity(),
        ];
        assert_eq!(room, [0; 4]);
    }

    /// Under load the deadline timer fires often, and the queue is empty after every batch.
    #[test]
    fn a_deadline_check_keeps_the_buffers() {
        let mut queue = Queue::default();
        queue.reuse(Vec::with_capacity(MAX_BATCH));
        assert!(queue.expire(at(9), at(9)).is_empty());
        assert!(queue.vector(1).capacity() >= MAX_BATCH);
    }

    #[test]
    fn only_requests_about_the_node_are_postponed() {
        let mut queue = Queue::default();
        for request in [acquire("a"), extend("b"), release("c"), Request::Status] {
            queue.push(pending(request, 5));
        }
        queue.postpone(Duration::from_millis(10));
        assert_eq!(queue.expire(at(5), Instant::default()).len(), 3);
        assert_eq!(queue.expires(), Some(at(15)));
        assert_eq!(queue.pop().map(|next| next.request), Some(Request::Status));
    }

    #[test]
    fn a_responsive_server_extends_queued_timeouts() {
        let mut queue = Queue::default();
        let reply_timeout = ReplyTimeout::new(Duration::from_millis(5), at(20), false);
        queue.push(PendingRequest {
            reply: ReplyTo::nobody().with(reply_timeout),
            ..pending(acquire("a"), 5)
        });
        assert!(queue.expire(at(6), at(3)).is_empty());
        assert_eq!(queue.expires(), Some(at(8)));
        assert!(queue.expire(at(19), at(18)).is_empty());
        assert_eq!(
            queue.expire(at(20), at(19)).len(),
            1,
            "nobody waits any more"
        );
        queue.push(PendingRequest {
            reply: ReplyTo::nobody().with(reply_timeout),
            ..pending(acquire("a"), 5)
        });
        assert_eq!(queue.expire(at(8), at(3)).len(), 1, "the server is silent");
    }
}
