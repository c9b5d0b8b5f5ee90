//! Gathers waiting requests into as few commands as possible.

use std::collections::VecDeque;

use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use crate::node::redis::codec::capabilities::Capabilities;
use crate::node::redis::codec::command_group::{CommandGroup, CounterIncrements, GroupKind};
use crate::node::redis::codec::request::Completions;
use crate::node::redis::pipeline::congestion::{MAX_BATCH, RoundTrip};
use crate::node::redis::pipeline::queue::Queue;
use crate::proto::lease::Key;
use crate::proto::node::message::{Answer, IfMissing, NodeError, Request, ViewId};
use crate::proto::time::Instant;

/// The requests that are sent together.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    /// Most batches have one or two groups.
    pub(crate) groups: SmallVec<CommandGroup, 2>,
    pub(crate) set_keys: SetKeys,
}

/// The keys that a batch acquires with plain commands. Their entries may have to be undone (E1).
#[derive(Debug, Default)]
pub(crate) struct SetKeys {
    keys: KeySet,
    /// The keys are set by one MSETEX, and may all have to be resent (E3).
    are_together: bool,
}

impl SetKeys {
    /// Adds a key. The batch has at most `room` more keys, including this one.
    fn insert(&mut self, hash: u64, room: usize) {
        if self.keys.is_empty() {
            self.keys = KeySet::with_room(room);
        }
        self.keys.insert(hash);
    }
}

/// Exponential backoff for MSETEX. One held key fails the whole command, and costs all its keys
/// another round trip.
#[derive(Debug, Default)]
pub(crate) struct MsetexBackoff {
    /// How many batches skip MSETEX after each attempt.
    pause: u32,
    /// How many of these have yet to be skipped.
    left: u32,
}

impl MsetexBackoff {
    /// The requests that are sent again are the first to be skipped.
    const MIN_PAUSE: u32 = 2;

    /// At this rate the cost of trying is negligible.
    const MAX_PAUSE: u32 = 128;

    fn allows_a_try(&mut self) -> bool {
        let is_over = self.left == 0;
        self.left = if is_over { self.pause } else { self.left - 1 };
        is_over
    }

    /// Records whether a try succeeded.
    pub(crate) fn learn(&mut self, was_good: bool) {
        if was_good {
            self.pause /= 2;
            self.left = 0;
        } else {
            self.pause = (2 * self.pause).clamp(Self::MIN_PAUSE, Self::MAX_PAUSE);
            self.left = self.pause;
        }
    }
}

/// The batches in flight, as far as later requests depend on them.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    /// The keys, size and timing of each batch, oldest first.
    batches: VecDeque<(SetKeys, usize, RoundTrip)>,
    requests: usize,
    /// The number of batches that use MSETEX.
    together: usize,
}

impl InFlight {
    /// Batches in flight.
    pub(crate) fn batches(&self) -> usize {
        self.batches.len()
    }

    /// Requests in flight.
    pub(crate) fn requests(&self) -> usize {
        self.requests
    }

    /// Records that a batch of `requests` requests was sent.
    pub(crate) fn begin(&mut self, requests: usize, set_keys: SetKeys, now: Instant) {
        self.together += usize::from(set_keys.are_together);
        self.batches
            .push_back((set_keys, requests, RoundTrip::new(now)));
        self.requests += requests;
    }

    /// Frees unused capacity.
    pub(crate) fn shrink(&mut self) {
        self.batches.shrink_to_fit();
    }

    /// See [`RoundTrip::discount_stall`].
    pub(crate) fn discount_stall(&mut self, due: Instant, now: Instant) {
        for (.., round_trip) in &mut self.batches {
            round_trip.discount_stall(due, now);
        }
    }

    /// Removes the oldest batch, and returns its size and timing.
    pub(crate) fn end(&mut self) -> Option<(usize, RoundTrip)> {
        let (set_keys, requests, round_trip) = self.batches.pop_front()?;
        self.together -= usize::from(set_keys.are_together);
        self.requests -= requests;
        Some((requests, round_trip))
    }

    /// Returns true if `request` must wait for a batch in flight (B4).
    ///
    /// - An acquire by plain commands is undone if its view was stale. An extend or swap in between
    ///   would succeed on an entry that is about to be deleted.
    /// - A view change must not come between such an acquire and its undo.
    /// - An acquire by MSETEX may be resent. No request for its key may overtake it, above all not
    ///   its release.
    fn must_wait(&self, request: &Request, hash: Option<u64>) -> bool {
        let mut batches = self.batches.iter().map(|(set_keys, ..)| set_keys);
        match (request, hash) {
            (Request::Extend { .. } | Request::Swap(_), Some(hash)) => {
                batches.any(|batch| batch.keys.has(hash))
            }
            (_, Some(_)) if self.together == 0 => false,
            (_, Some(hash)) => batches.any(|batch| batch.are_together && batch.keys.has(hash)),
            (request, None) => changes_view(request) && batches.any(|batch| !batch.keys.is_empty()),
        }
    }
}

/// Takes up to [`MAX_BATCH`] requests from the front of `queue`, sorted into
/// groups. At most `acquires` of them are acquires.
///
/// Sorting changes their order, so they must be independent: no two groups have one
/// key, and a request that changes what the node serves goes alone. A request that
/// must wait for batches in flight stays, with all behind it.
pub(crate) fn gather(
    queue: &mut Queue,
    mut acquires: usize,
    capabilities: Capabilities,
    served: Option<ViewId>,
    in_flight: &InFlight,
    now: Instant,
) -> Batch {
    let mut batch = Batch::default();
    let room = queue.len().min(MAX_BATCH);
    let mut keys = KeySet::with_room(room);
    for taken in 0..room {
        let Some(front) = queue.front() else { break };
        let request = &front.request;
        let Some(left) = acquires.checked_sub(request.acquirer().is_some().into()) else {
            break;
        };
        acquires = left;
        let hash = request.key().map(hash);
        let is_alone = changes_view(request);
        let is_in_order =
            hash.is_none_or(|hash| keys.insert(hash)) || batch.has_same_permits(request);
        if !is_in_order || is_alone && taken > 0 || in_flight.must_wait(request, hash) {
            break;
        }
        let kind = GroupKind::from_request(request, capabilities, served);
        if let (GroupKind::AcquireCommands(..), Some(hash)) = (&kind, hash) {
            batch.set_keys.insert(hash, room - taken);
        }
        // The group is chosen first, so that the large request is moved only once.
        let mut groups = batch.groups.iter();
        let index = groups.position(|group| group.takes(&kind, request));
        let index = index.unwrap_or_else(|| {
            let requests = queue.vector(room - taken);
            batch.groups.push(CommandGroup::new(kind, requests, now));
            batch.groups.len() - 1
        });
        let group = &mut batch.groups[index];
        if let Some(pending) = queue.pop() {
            group.push(pending);
        }
        if is_alone {
            break;
        }
    }
    batch
}

impl Batch {
    /// Returns true if `request` would join the group of an earlier request for the same permits. Their
    /// script runs them in order.
    fn has_same_permits(&self, request: &Request) -> bool {
        let Request::AcquireAny(next) = request else {
            return false;
        };
        self.groups.iter().flat_map(|group| &group.requests).any(|pending| {
            matches!(&pending.request, Request::AcquireAny(it) if it.key == next.key && it.view == next.view)
        })
    }

    /// Returns false if the batch consists of plain releases.
    pub(crate) fn relies_on_identity(&self) -> bool {
        let mut groups = self.groups.iter();
        groups.any(|group| group.kind.relies_on_identity())
    }

    /// Returns true if the batch releases a lock.
    pub(crate) fn releases(&self) -> bool {
        let mut firsts = self.groups.iter().filter_map(|it| it.requests.first());
        firsts.any(|it| matches!(it.request, Request::Release { .. }))
    }

    /// Prevents the batch from creating entries: acquires fail with `refusal`, and extends only
    /// keep existing entries.
    pub(crate) fn forbid_new_entries(&mut self, refusal: NodeError, answers: &mut Completions) {
        self.reject_unsendable(CommandGroup::acquires, &Err(refusal), answers);
        let requests = self.groups.iter_mut().flat_map(|group| &mut group.requests);
        for pending in requests {
            if let Request::Extend { if_missing, .. } = &mut pending.request {
                *if_missing = IfMissing::Report;
            }
        }
    }

    /// Answers the groups that must not be sent, and removes them.
    pub(crate) fn reject_unsendable(
        &mut self,
        is_void: impl Fn(&CommandGroup) -> bool,
        answer: &Answer,
        answers: &mut Completions,
    ) {
        self.groups.retain_mut(|group| {
            let is_void = is_void(group);
            if is_void {
                let requests = group.requests.drain(..);
                answers.extend(requests.map(|pending| (pending.reply, answer.clone())));
            }
            !is_void
        });
    }

    /// Switches acquires to MSETEX where that is possible and the backoff allows it.
    pub(crate) fn join(&mut self, join_backoff: &mut MsetexBackoff) {
        for group in &mut self.groups {
            if let GroupKind::AcquireCommands(view, _) = group.kind
                && group.can_be_joined()
                && join_backoff.allows_a_try()
            {
                group.kind = GroupKind::AcquireTogether(view, CounterIncrements::new());
                self.set_keys.are_together = true;
            }
        }
    }
}

fn changes_view(request: &Request) -> bool {
    matches!(
        request,
        Request::Quarantine { .. }
            | Request::QuarantineWithView { .. }
            | Request::Seal { .. }
            | Request::Adopt { .. }
            | Request::Restamp { .. }
    )
}

fn hash(key: &Key) -> u64 {
    xxh3_64(key.as_bytes()).max(KeySet::FREE + 1)
}

/// An open-addressing set of key hashes. A collision only defers the second key to a later batch.
#[derive(Debug, Default)]
struct KeySet(SmallVec<u64, { KeySet::INLINE }>);

impl KeySet {
    /// The number of buckets that need no allocation.
    const INLINE: usize = 32;

    /// Marks an empty bucket. No key has this hash.
    const FREE: u64 = 0;

    /// Creates a set for `keys` keys, with a load factor of at most one half.
    fn with_room(keys: usize) -> Self {
        let mut slots = SmallVec::new();
        slots.resize((2 * keys).next_power_of_two(), Self::FREE);
        Self(slots)
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn has(&self, hash: u64) -> bool {
        !self.is_empty() && self.0[self.place(hash)] != Self::FREE
    }

    /// Returns false if the hash is there already.
    fn insert(&mut self, hash: u64) -> bool {
        let place = self.place(hash);
        std::mem::replace(&mut self.0[place], hash) == Self::FREE
    }

    /// Returns the bucket that holds `hash`, or the empty one where it belongs.
    fn place(&self, hash: u64) -> usize {
        let mask = self.0.len() - 1;
        let mut place = hash as usize & mask;
        while self.0[place] != Self::FREE && self.0[place] != hash {
            place = (place + 1) & mask;
        }
        place
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::redis::codec::request::PendingRequest;
    use crate::proto::lease::{Token, Ttl};
    use crate::proto::node::message::FenceCounterId;
    use std::time::Duration;

    fn release(key: &str) -> PendingRequest {
        let request = Request::Release {
            key: Key::new(key).unwrap(),
            token: Token::new(1, None),
        };
        pending(request)
    }

    fn pending(request: Request) -> PendingRequest {
        PendingRequest {
            request,
            ..PendingRequest::default()
        }
    }

    fn queued(requests: impl IntoIterator<Item = PendingRequest>) -> Queue {
        let mut queue = Queue::default();
        requests.into_iter().for_each(|pending| queue.push(pending));
        queue
    }

    fn taken(queue: &mut Queue) -> usize {
        let batch = gather(
            queue,
            MAX_BATCH,
            Capabilities::default(),
            None,
            &InFlight::default(),
            Instant::default(),
        );
        batch.groups.iter().map(|group| group.requests.len()).sum()
    }

    #[test]
    fn a_key_is_in_a_batch_once() {
        let mut queue = queued(["a", "b", "a", "c"].map(release));
        assert_eq!(taken(&mut queue), 2);
        assert_eq!(taken(&mut queue), 2);
        assert!(queue.is_empty());
    }

    #[test]
    fn a_batch_has_its_limit() {
        let mut queue = queued((0..100).map(|i| release(&format!("k{i}"))));
        assert_eq!(taken(&mut queue), MAX_BATCH);
        assert_eq!(taken(&mut queue), 100 - MAX_BATCH);
    }

    #[test]
    fn only_acquires_count_against_their_limit() {
        let acquire = |key| {
            let request = Request::Acquire {
                view: ViewId {
                    epoch: 1,
                    digest: 7,
                },
                key: Key::new(key).unwrap(),
                token: Token::new(2, None),
                ttl: Ttl::new(Duration::from_secs(1), Duration::from_secs(1)).unwrap(),
                slot: FenceCounterId::SINGLE,
                floor: 0,
                count: 1,
            };
            pending(request)
        };
        let acquires = ["a", "b", "c"].map(acquire);
        let mut queue = queued(acquires.into_iter().chain(["d", "e", "f"].map(release)));
        let (in_flight, now) = (InFlight::default(), Instant::default());
        gather(
            &mut queue,
            2,
            Capabilities::default(),
            None,
            &in_flight,
            now,
        );
        let left = queue.take_all().map(|it| it.request.key().cloned());
        assert_eq!(left.collect::<Vec<_>>(), [Key::new("c").ok()]);
    }

    #[test]
    fn setting_together_is_tried_with_backoff() {
        let mut join_backoff = MsetexBackoff::default();
        let skipped = |join_backoff: &mut MsetexBackoff| {
            let tries = std::iter::repeat_with(|| join_backoff.allows_a_try());
            tries.take_while(|is_allowed| !is_allowed).count()
        };
        for pause in [0, 2, 4, 8, 16, 32, 64, 128, 128] {
            assert_eq!(skipped(&mut join_backoff), pause);
            join_backoff.learn(false);
        }
        assert_eq!(skipped(&mut join_backoff), 128);
        // There is no other try until the outcome is known.
        assert_eq!(skipped(&mut join_backoff), 128);
        for _ in 0..8 {
            join_backoff.learn(true);
            assert!(join_backoff.allows_a_try());
        }
        assert!(join_backoff.allows_a_try());
    }

    #[test]
    fn a_view_change_is_sent_alone() {
        let restamp = || {
            pending(Request::Restamp {
                expected: "run".into(),
            })
        };
        let restamps = || [restamp(), restamp()];
        let mut queue = queued(restamps());
        for _ in 0..2 {
            assert_eq!(taken(&mut queue), 1);
        }
        // The same holds while other requests wait.
        let mut queue = queued(restamps().into_iter().chain([release("a"), release("b")]));
        for expected in [1, 1, 2] {
            assert_eq!(taken(&mut queue), expected);
        }
    }
}
