//! Detects that a server has changed under an open connection (B13).
//!
//! A resync replaces the server's data, a promotion starts another history, and a new eviction
//! policy can drop locks. Two mechanisms detect this.
//!
//! **Pushes.** With RESP3 and client tracking, the server pushes an invalidation when its data is
//! flushed or replaced. The push precedes the replies to all later commands. Those are held until
//! the server has confirmed its identity.
//!
//! **Checks.** INFO on the same connection reads the replication id, eviction count, role and
//! policy. A promotion draws a new replication id, and the eviction count only grows. So a check
//! that matches the handshake verifies every reply in between. A check precedes a batch if the
//! last one is older than [`CHECK_INTERVAL`]. If the server does not push, is slow, or can evict, a
//! check follows every batch, and the replies wait for it.
//!
//! **Shared checks.** INFO costs a server more than two locks. A check ahead of locks is therefore a
//! script, which returns any client's recent result (C17). It only ever confirms that nothing has
//! changed. After any other reply, INFO decides.

use std::collections::VecDeque;
use std::time::Duration;

use crate::node::redis::codec::command_group::{CommandGroup, GroupKind};
use crate::node::redis::codec::encode::identity_sections;
use crate::node::redis::connection::server_info::{Identity, lost_data};
use crate::node::redis::pipeline::evictions::Evictions;
use crate::node::redis::resp::error_reply::{ErrorReply, malformed_reply, unexpected};
use crate::node::redis::resp::parser::{Replies, Value};
use crate::proto::node::lossy::has_lost_counter;
use crate::proto::node::message::{FenceCounterId, NodeError, NodeErrorKind, Request, ViewId};
use crate::proto::node::verification::{MAX_SHARED_AGE, Verification};
use crate::proto::time::Instant;

/// How old the last check may be when a request that relies on it is sent.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A server that takes longer to answer is checked behind each batch: a check
/// ahead of the batch would be too old when the answers arrive.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(40);

/// How long INFO is used after a shared check has failed. The server may not allow the script, and
/// each failure costs its batch another round trip.
const SHARING_PAUSE: Duration = Duration::from_secs(600);

/// Compares what a server reports about itself with its incarnation when the
/// connection was made.
///
/// # Errors
/// Fails if the server's incarnation has changed, or if the server is no longer suitable for locks.
pub(crate) fn verify(
    replies: &[u8],
    with_policy: bool,
    incarnation: &[u8],
    evictions: &Evictions,
) -> Result<(), NodeError> {
    let mut identity = Identity::default();
    let mut values = Replies::new(replies);
    for _ in identity_sections(with_policy) {
        match values.next() {
            Some(Value::Bulk(text)) => identity.parse_volatile_fields(text),
            other => return Err(unexpected(other, "INFO")),
        }
    }
    check_fields(&identity, with_policy, incarnation, evictions)?;
    if with_policy {
        evictions.set_possible(identity.can_evict());
    }
    Ok(())
}

/// Returns true if the reply to a shared check shows the server as this connection knows it.
pub(crate) fn is_unchanged(reply: &[u8], incarnation: &[u8], evictions: &Evictions) -> bool {
    let mut identity = Identity::default();
    identity.parse_section(Replies::new(reply).bulk().unwrap_or_default());
    check_fields(&identity, true, incarnation, evictions).is_ok()
        && identity.can_evict() == evictions.are_possible()
}

fn check_fields(
    identity: &Identity,
    with_policy: bool,
    incarnation: &[u8],
    evictions: &Evictions,
) -> Result<(), NodeError> {
    let must_say = if with_policy {
        &["role", "maxmemory_policy"][..]
    } else {
        &["role"]
    };
    if must_say.iter().any(|name| identity.fact(name).is_none()) {
        return Err(malformed_reply("INFO"));
    }
    identity.check_role()?;
    identity.check_same(incarnation, evictions.are_ignored())?;
    if with_policy {
        identity.check_eviction(evictions.on_data_loss())?;
        // A6: the requests to a lossy server differ.
        if identity.lossy() != evictions.lossy() {
            let message = "the server's eviction policy has changed: checking it again";
            return Err(NodeError::new(NodeErrorKind::Unreachable, message));
        }
    }
    Ok(())
}

/// Schedules the writer's identity checks.
#[derive(Debug)]
pub(crate) struct Checks {
    has_pushes: bool,
    check_at: Instant,
    /// Whether the last check was a shared one.
    was_shared: bool,
    /// No shared check is sent before this time.
    shares_from: Instant,
}

/// The position of a check relative to its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Check {
    Ahead,
    SharedAhead,
    Behind { with_policy: bool },
}

impl Checks {
    /// Creates the schedule for a server last checked at `verified_at`. `has_pushes` says whether
    /// the server pushes invalidations.
    pub(crate) fn new(has_pushes: bool, verified_at: Instant) -> Self {
        Self {
            has_pushes,
            check_at: verified_at + CHECK_INTERVAL,
            was_shared: false,
            shares_from: verified_at,
        }
    }

    /// Returns the check for a batch that relies on the server's identity and has the `expected`
    /// latency. A shared check may write, so it goes only with a batch that `writes`.
    pub(crate) fn due(
        &mut self,
        now: Instant,
        expected: Duration,
        writes: bool,
        evictions: &Evictions,
    ) -> Option<Check> {
        // The age of a shared result leaves less time for the round trip.
        let advance = if self.was_shared {
            (expected + MAX_SHARED_AGE).saturating_sub(MAX_ROUND_TRIP)
        } else {
            Duration::ZERO
        };
        let is_due = now + advance >= self.check_at;
        let check =
            if !self.has_pushes || expected > MAX_ROUND_TRIP || evictions.need_check_behind() {
                Check::Behind {
                    with_policy: is_due,
                }
            } else if !is_due {
                return None;
            } else if writes && now >= self.shares_from {
                Check::SharedAhead
            } else {
                Check::Ahead
            };
        if is_due {
            self.check_at = now + CHECK_INTERVAL;
            self.was_shared = check == Check::SharedAhead;
        }
        Some(check)
    }

    /// Records that a shared check has confirmed nothing.
    pub(crate) fn pause_sharing(&mut self, now: Instant) {
        self.shares_from = now + SHARING_PAUSE;
    }
}

/// Creates the group for an identity check.
pub(crate) fn check(with_policy: bool, now: Instant) -> CommandGroup {
    CommandGroup::new(GroupKind::Identity { with_policy }, Vec::new(), now)
}

/// Decides which replies the reader trusts, and holds the others.
#[derive(Debug)]
pub(crate) struct ReplyTrust {
    has_pushes: bool,
    verification: Verification,
    /// A push arrived in the middle of the replies to a check: what the check
    /// read before the push is out of date.
    check_is_stale: bool,
    asked_at: Instant,
    /// Groups and replies that wait for a check, oldest first. The window bounds their number.
    held: VecDeque<(CommandGroup, Vec<u8>)>,
}

impl ReplyTrust {
    /// See [`Checks::new`].
    pub(crate) fn new(has_pushes: bool, verified_at: Instant) -> Self {
        Self {
            has_pushes,
            verification: Verification::new(verified_at),
            check_is_stale: false,
            asked_at: verified_at,
            held: VecDeque::new(),
        }
    }

    /// Records that the server's data may have changed. `front` is the oldest group in flight, and
    /// `read` bytes of its replies had arrived.
    pub(crate) fn mark_unverified(&mut self, front: Option<&CommandGroup>, read: usize) {
        self.verification.doubt();
        self.check_is_stale |= read > 0 && front.is_some_and(CommandGroup::is_check);
    }

    /// Whether the replies to this group wait for a check. Once one group
    /// waits, all later ones do: replies are completed in their order.
    pub(crate) fn must_hold(
        &self,
        group: &CommandGroup,
        now: Instant,
        evictions: &Evictions,
    ) -> bool {
        let is_vouched_for =
            self.has_pushes && self.verification.vouches_at(now) && !evictions.need_check_behind();
        !self.held.is_empty() || group.kind.relies_on_identity() && !is_vouched_for
    }

    pub(crate) fn hold(&mut self, group: CommandGroup, replies: &[u8]) {
        self.held.push_back((group, replies.to_vec()));
    }

    /// A check that was requested at `asked_at` has passed.
    pub(crate) fn verified(&mut self, asked_at: Instant) {
        if !std::mem::take(&mut self.check_is_stale) {
            self.verification.own_check_passed(asked_at);
        }
    }

    /// A shared check that was requested at `asked_at` has passed. Held replies stay held.
    pub(crate) fn shared_check_passed(&mut self, asked_at: Instant) {
        self.verification.shared_check_passed(asked_at);
    }

    /// Removes the oldest held group, unless the server is still unverified.
    pub(crate) fn next_verified(&mut self) -> Option<(CommandGroup, Vec<u8>)> {
        if self.verification.is_in_doubt() {
            return None;
        }
        self.held.pop_front()
    }

    /// Returns true if a check should be in flight. Without held replies this is rate limited,
    /// because a server may be flushed continuously.
    pub(crate) fn wants_check(&mut self, now: Instant) -> bool {
        let wants = !self.held.is_empty()
            || self.verification.is_in_doubt() && now >= self.asked_at + CHECK_INTERVAL;
        if wants {
            self.asked_at = now;
        }
        wants
    }

    /// The groups that wait for a check with their replies, the oldest first.
    pub(crate) fn waiting(&self) -> &VecDeque<(CommandGroup, Vec<u8>)> {
        &self.held
    }

    /// The groups that wait for a check.
    pub(crate) fn held(&mut self) -> impl Iterator<Item = &mut CommandGroup> {
        self.held.iter_mut().map(|(group, _)| group)
    }

    /// Returns the earliest deadline of the held requests.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.held.iter().map(|(group, _)| group.due()).min()
    }

    /// Frees unused capacity.
    pub(crate) fn shrink(&mut self) {
        self.held.shrink_to_fit();
    }

    pub(crate) fn into_held(self) -> impl Iterator<Item = CommandGroup> {
        self.held.into_iter().map(|(group, _)| group)
    }
}

/// The last count that a server returned for a key with a single owner, and the
/// view of that count: under one view counts only grow. Where keys have several
/// owners, a count that went back on one of them lowers no fence.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Count(Option<(ViewId, u64)>);

impl Count {
    /// Records the count that a granted `request` got.
    ///
    /// # Errors
    /// The count is not higher than the one before, or is too low for a counter that `has_base`: the counter
    /// was lost, and perhaps locks with it.
    pub(crate) fn grow(
        &mut self,
        request: &Request,
        counter: u64,
        has_base: bool,
    ) -> Result<(), NodeError> {
        let (view, slot) = match request {
            Request::Acquire { view, slot, .. } => (*view, *slot),
            Request::AcquireAny(any) => (any.view, any.slot),
            Request::Swap(swap) if !swap.is_restore() => (swap.view, swap.slot),
            _ => return Ok(()),
        };
        if slot != FenceCounterId::SINGLE {
            return Ok(());
        }
        let last = self.0.replace((view, counter));
        let has_fallen = last.is_some_and(|(before, last)| before == view && counter <= last);
        if has_fallen || has_base && has_lost_counter(counter) {
            return Err(lost_data(
                "the server has lost its fence counter, and possibly locks",
            ));
        }
        Ok(())
    }
}

/// Whether one of the errors in `replies` may mean that the server has changed,
/// for example that it is, or briefly was, a replica.
pub(crate) fn suggests_failover(replies: &[u8]) -> bool {
    ErrorReply::all(replies)
        .any(|error| !error.is_wrong_type() && !error.is_denial() && error.code != "NOSCRIPT")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::ReplyTo;
    use crate::node::redis::fuzzing::groups::group;
    use crate::proto::lease::{Key, Token, Ttl};

    fn at(millis: u64) -> Instant {
        Instant::default() + Duration::from_millis(millis)
    }

    /// Two or three sections of INFO.
    fn info(facts: &[&str]) -> Vec<u8> {
        let bulk = |text: &&str| format!("${}\r\n{text}\r\n", text.len());
        facts.iter().map(bulk).collect::<String>().into_bytes()
    }

    #[test]
    fn what_a_check_reports() {
        const ROLE: &str = "# Replication\r\nrole:master\r\nmaster_replid:b\r\n";
        const NONE: &str = "evicted_keys:0\r\n";
        const KEEPS: &str = "maxmemory_policy:noeviction\r\n";
        let reported = |facts: &[&str], known: &str| {
            let outcome = verify(
                &info(facts),
                facts.len() == 3,
                known.as_bytes(),
                &Evictions::default(),
            );
            outcome.map_err(|error| error.kind())
        };
        assert_eq!(reported(&[ROLE, NONE, KEEPS], "a/b"), Ok(()));
        assert_eq!(reported(&[ROLE, NONE], "a/b"), Ok(()));
        // A server that reports no evictions; one that had some before.
        assert_eq!(reported(&[ROLE, ""], "a/b"), Ok(()));
        assert_eq!(reported(&[ROLE, "evicted_keys:7\r\n"], "a/b/7"), Ok(()));
        let lost = Err(NodeErrorKind::LostData);
        assert_eq!(reported(&[ROLE, NONE], "a/c"), lost);
        assert_eq!(reported(&[ROLE, NONE], "a/bb"), lost);
        assert_eq!(reported(&[ROLE, "evicted_keys:7\r\n"], "a/b"), lost);
        assert_eq!(reported(&[ROLE, "evicted_keys:8\r\n"], "a/b/7"), lost);
        // The statistics were reset.
        assert_eq!(reported(&[ROLE, NONE], "a/b/7"), lost);
        let replica = "role:slave\r\nmaster_replid:b\r\n";
        let unsuitable = Err(NodeErrorKind::Unsuitable);
        assert_eq!(reported(&[replica, NONE], "a/b"), unsuitable);
        let evicts = "maxmemory_policy:allkeys-lru\r\n";
        assert_eq!(reported(&[ROLE, NONE, evicts], "a/b"), unsuitable);
        let protocol_error = Err(NodeErrorKind::Protocol);
        assert_eq!(reported(&["role:master\r\n", NONE], "a/b"), protocol_error);
        let refused = verify(b"-NOPERM no\r\n", false, b"a/b", &Evictions::default()).unwrap_err();
        assert_eq!(refused.kind(), NodeErrorKind::Denied);
    }

    #[test]
    fn checks_go_ahead_sometimes_and_behind_without_pushes() {
        let (quick, none) = (Duration::from_millis(1), Evictions::default());
        let behind = |with_policy| Some(Check::Behind { with_policy });
        let mut reported = Checks::new(true, at(0));
        assert_eq!(reported.due(at(49), quick, false, &none), None);
        assert_eq!(
            reported.due(at(50), quick, false, &none),
            Some(Check::Ahead)
        );
        assert_eq!(reported.due(at(99), quick, false, &none), None);
        // The first after a pause.
        assert_eq!(
            reported.due(at(5_000), quick, false, &none),
            Some(Check::Ahead)
        );
        assert_eq!(
            reported.due(at(5_001), MAX_ROUND_TRIP + quick, false, &none),
            behind(false)
        );
        let mut unreported = Checks::new(false, at(0));
        assert_eq!(unreported.due(at(1), quick, false, &none), behind(false));
        assert_eq!(unreported.due(at(50), quick, false, &none), behind(true));
        assert_eq!(unreported.due(at(51), quick, false, &none), behind(false));
    }

    #[test]
    fn a_server_that_can_evict_is_checked_behind_every_batch_unless_evictions_are_ignored() {
        let evictions = Evictions::default();
        let check = |evicted: &str| {
            let role = "role:master\r\nmaster_replid:b\r\n";
            let memory = "maxmemory:9\r\nmaxmemory_policy:volatile-lru\r\n";
            verify(&info(&[role, evicted, memory]), true, b"a/b", &evictions).is_ok()
        };
        let is_checked_behind = || {
            let sent = Checks::new(true, at(0)).due(at(1), Duration::ZERO, false, &evictions);
            let is_held =
                ReplyTrust::new(true, at(0)).must_hold(&sample_group(EXTEND), at(1), &evictions);
            assert_eq!(sent.is_some(), is_held);
            is_held
        };
        assert!(!is_checked_behind());
        assert!(check("evicted_keys:0\r\n") && is_checked_behind());
        assert!(!check("evicted_keys:1\r\n"));
        evictions.set_ignored(true);
        assert!(check("evicted_keys:1\r\n") && !is_checked_behind());
    }

    #[test]
    fn a_shared_check_is_repeated_before_it_is_too_old_for_a_reply() {
        let none = Evictions::default();
        for round_trip in [0, 16, 17, 40] {
            let mut checks = Checks::new(true, at(0));
            let mut verification = Verification::new(at(0));
            for now in 0..500 {
                if let Some(check) =
                    checks.due(at(now), Duration::from_millis(round_trip), true, &none)
                {
                    assert_eq!(check, Check::SharedAhead);
                    verification.shared_check_passed(at(now));
                }
                assert!(verification.vouches_at(at(now + round_trip + 10)));
            }
            checks.pause_sharing(at(500));
            assert_eq!(
                checks.due(at(600), Duration::ZERO, true, &none),
                Some(Check::Ahead)
            );
        }
    }

    fn sample_group(kind: u8) -> CommandGroup {
        let keys = [Key::new("a").unwrap()];
        group(kind, &keys, &mut ReplyTo::nobody)
    }

    /// Groups by their number: an extend, a release, STATUS, a check.
    const EXTEND: u8 = 3;
    const RELEASE: u8 = 4;
    const STATUS: u8 = 11;
    const CHECK: u8 = 19;

    #[test]
    fn replies_wait_for_a_check_in_their_order() {
        let mut trust = ReplyTrust::new(true, at(0));
        let holds = |trust: &ReplyTrust, kind, millis| {
            trust.must_hold(&sample_group(kind), at(millis), &Evictions::default())
        };
        for kind in [EXTEND, RELEASE, STATUS] {
            assert!(!holds(&trust, kind, 100), "{kind}");
            assert_eq!(holds(&trust, kind, 101), kind != RELEASE, "{kind}");
        }
        trust.mark_unverified(Some(&sample_group(EXTEND)), 0);
        assert!(holds(&trust, EXTEND, 1) && !holds(&trust, RELEASE, 1));
        trust.hold(sample_group(EXTEND), b"first");
        assert!(holds(&trust, RELEASE, 1), "it does not overtake");
        trust.hold(sample_group(RELEASE), b"second");
        assert!(trust.wants_check(at(1)) && trust.next_verified().is_none());
        trust.verified(at(1));
        let released: Vec<_> = std::iter::from_fn(|| trust.next_verified())
            .map(|(_, replies)| replies)
            .collect();
        assert_eq!(released, [&b"first"[..], b"second"]);
        assert!(!holds(&trust, EXTEND, 101) && holds(&trust, EXTEND, 102));
        assert!(!trust.wants_check(at(1_000)));
    }

    #[test]
    fn a_push_during_a_check_voids_it() {
        let mut trust = ReplyTrust::new(true, at(0));
        trust.mark_unverified(Some(&sample_group(CHECK)), 9);
        trust.verified(at(1));
        assert!(trust.must_hold(&sample_group(EXTEND), at(1), &Evictions::default()));
        trust.verified(at(2));
        assert!(!trust.must_hold(&sample_group(EXTEND), at(2), &Evictions::default()));
        // A push ahead of all its replies does not void it.
        trust.mark_unverified(Some(&sample_group(CHECK)), 0);
        trust.verified(at(3));
        assert!(!trust.must_hold(&sample_group(EXTEND), at(3), &Evictions::default()));
    }

    #[test]
    fn a_server_that_is_flushed_all_the_time_is_checked_now_and_then() {
        let mut trust = ReplyTrust::new(true, at(0));
        let mut checks = 0;
        for millis in 0..1_000 {
            trust.mark_unverified(None, 0);
            checks += u32::from(trust.wants_check(at(millis)));
        }
        assert_eq!(checks, 19);
    }

    #[test]
    fn counts_grow_under_one_view() {
        let request = |epoch, slot| {
            let second = Duration::from_secs(1);
            Request::Acquire {
                view: ViewId { epoch, digest: 1 },
                key: Key::new("a").unwrap(),
                token: Token::new(1, None),
                ttl: Ttl::new(second, second).unwrap(),
                slot,
                floor: 0,
                count: 1,
            }
        };
        let shared = FenceCounterId {
            replicas: 3,
            ..FenceCounterId::SINGLE
        };
        let mut count = Count::default();
        let mut grow =
            |epoch, slot, counter| count.grow(&request(epoch, slot), counter, false).is_ok();
        assert!(grow(1, FenceCounterId::SINGLE, 5) && grow(1, FenceCounterId::SINGLE, 6));
        assert!(grow(1, shared, 1), "it has a counter of its own");
        assert!(grow(2, FenceCounterId::SINGLE, 1), "counters restart");
        assert!(!grow(2, FenceCounterId::SINGLE, 1), "an equal one");
        assert!(!grow(2, FenceCounterId::SINGLE, 0));
    }
}
