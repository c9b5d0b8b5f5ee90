//! Congestion control: limits the number of batches in flight.
//!
//! Requests that queue inside a slow server can be neither prioritized nor canceled. So the window
//! is halved when latency rises far above its minimum, and otherwise grows by one, like TCP's
//! (Jacobson, “Congestion Avoidance and Control”, 1988). Stalls of this process do not count as
//! latency.
//!
//! The minimum must be able to rise, because the network path may change. A lasting queue looks the same,
//! so the rise is bounded by a fraction of the TTL. Renewals would otherwise wait ever longer.
//!
//! Many routers can exceed that bound with one batch each. So a batch takes only as many acquires as the
//! server would answer within it. Renewals and releases can always fill a batch.

use std::time::Duration;

use crate::proto::time::Instant;

/// The maximum number of requests in a batch. They take a server about 0.1 ms, and a larger batch
/// gains nothing.
pub(crate) const MAX_BATCH: usize = 64;

/// A batch may always have this many acquires.
const MIN_ACQUIRES: usize = 4;

/// The largest window for a nearby server, in batches.
pub(crate) const MAX_NEARBY_BATCHES: u32 = 16;

/// The largest window for any server, in batches.
pub(crate) const MAX_DISTANT_BATCHES: u32 = 64;

/// The time that a fast server needs for a full batch. Keeping `rtt / BATCH_INTERVAL` batches in
/// flight keeps the server busy; any more would only queue there.
const BATCH_INTERVAL: Duration = Duration::from_micros(50);

/// A server that has never replied faster than this is distant.
const MIN_DISTANT_RTT: Duration = Duration::from_micros(250);

/// The window shrinks when a reply takes longer than this multiple of the fastest, plus [`JITTER_MARGIN`].
const SLOW_RTT_FACTOR: u32 = 4;

/// Allows for scheduling noise, which on a local network exceeds any multiple of the round trip.
const JITTER_MARGIN: Duration = Duration::from_millis(20);

/// The interval of the heartbeat by which a busy connection detects stalls of this process. A
/// shorter stall goes unnoticed, but is within [`JITTER_MARGIN`].
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(10);

/// Each reply raises `base_rtt` by one part in this many, because the network path may change.
const AGING: u32 = 64;

/// The window accepts queueing of up to the node timeout, but between these parts of the TTL. A path that
/// grows by less must not slow the router.
const QUEUEING_PER_TTL: [u32; 2] = [20, 8];

/// However short the TTL, a node timeout counts up to this. It covers the longest supported round trip.
const MIN_QUEUEING_CAP: Duration = Duration::from_millis(500);

/// The share of that bound at which the acquires aim. The rest is for their releases, and for renewals.
const ACQUIRE_SHARE: f32 = 0.7;

/// The timing of a batch in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoundTrip {
    sent_at: Instant,
    /// How long this process has been stalled since.
    own_delay: Duration,
}

impl RoundTrip {
    pub(crate) fn new(sent_at: Instant) -> Self {
        let own_delay = Duration::ZERO;
        Self { sent_at, own_delay }
    }

    /// Discounts a stall of this process from `due` to `now`.
    pub(crate) fn discount_stall(&mut self, due: Instant, now: Instant) {
        self.own_delay += now.saturating_since(due.max(self.sent_at));
    }
}

/// What a connection has in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) batches: usize,
    pub(crate) requests: usize,
}

/// The window of one connection.
#[derive(Debug)]
pub(crate) struct Window {
    batches: u32,
    /// How many acquires a batch may have.
    acquires: usize,
    /// Timely replies since the window last changed.
    in_time: u32,
    base_rtt: Duration,
    /// The bound of the latency above `min_rtt`.
    max_queueing: Duration,
    /// The shortest round trip ever. Unlike `base_rtt` it does not age, so that load cannot make a
    /// nearby server look distant.
    min_rtt: Option<Duration>,
    /// The upper bound of `batches`, which follows from `min_rtt`.
    limit: u32,
    /// The moving average of the latency.
    expected: Duration,
    /// The same average without the stalls of this process.
    server_latency: Duration,
    /// When the window last shrank. Batches sent earlier do not show the effect.
    shrunk_at: Instant,
}

impl Window {
    /// Creates the window of a router whose leases last for `ttl`.
    pub(crate) fn new(ttl: Duration, node_timeout: Option<Duration>) -> Self {
        let [min, max] = QUEUEING_PER_TTL.map(|parts| ttl / parts);
        let max = max.max(MIN_QUEUEING_CAP);
        Self {
            batches: MAX_NEARBY_BATCHES,
            acquires: MAX_BATCH,
            in_time: 0,
            base_rtt: Duration::MAX,
            max_queueing: node_timeout.unwrap_or_default().clamp(min, max),
            min_rtt: None,
            limit: MAX_NEARBY_BATCHES,
            expected: Duration::ZERO,
            server_latency: Duration::ZERO,
            shrunk_at: Instant::default(),
        }
    }

    /// Whether one more batch may be sent while `batches` are in flight.
    pub(crate) fn has_room(&self, batches: usize) -> bool {
        batches < self.batches as usize
    }

    /// Returns how many acquires the next batch may have.
    pub(crate) fn acquires(&self) -> usize {
        self.acquires
    }

    /// Returns the expected latency of a batch.
    pub(crate) fn expected(&self) -> Duration {
        self.expected
    }

    /// Returns the expected latency without the stalls of this process.
    pub(crate) fn server_latency(&self) -> Duration {
        self.server_latency
    }

    /// Returns how long batches have lately queued inside the server, up to the bound.
    pub(crate) fn queueing(&self) -> Duration {
        let unloaded = self.min_rtt() + JITTER_MARGIN;
        let queueing = self.server_latency.saturating_sub(unloaded);
        queueing.min(self.max_queueing)
    }

    /// Returns how long a batch may queue inside the server.
    pub(crate) fn max_queueing(&self) -> Duration {
        self.max_queueing
    }

    /// Returns the shortest round trip so far, which is zero before the first reply.
    pub(crate) fn min_rtt(&self) -> Duration {
        self.min_rtt.unwrap_or_default()
    }

    /// Returns the round-trip time if the server is distant.
    pub(crate) fn distant_rtt(&self) -> Option<Duration> {
        (self.min_rtt? >= MIN_DISTANT_RTT).then_some(self.base_rtt)
    }

    fn set_min_rtt(&mut self, rtt: Duration) {
        let batches = rtt.div_duration_f32(BATCH_INTERVAL) as u32;
        self.limit = batches.clamp(MAX_NEARBY_BATCHES, MAX_DISTANT_BATCHES);
        self.batches = match self.min_rtt.replace(rtt) {
            None => self.limit,
            Some(_) => self.batches.min(self.limit),
        };
    }

    /// Adjusts the window for a batch that was answered at `now`, and is still part of `load`.
    pub(crate) fn answered(&mut self, round_trip: RoundTrip, load: Load, now: Instant) {
        let whole = now.saturating_since(round_trip.sent_at);
        if self.min_rtt.is_none_or(|min| whole < min) {
            self.set_min_rtt(whole);
        }
        // The server kept working during a stall, so a discounted time would understate the
        // minimum.
        self.base_rtt = self.base_rtt.min(whole);
        let took = whole
            .saturating_sub(round_trip.own_delay)
            .max(self.base_rtt);
        self.expected = (self.expected * 3 + whole) / 4;
        self.server_latency = (self.server_latency * 3 + took) / 4;
        let min_rtt = self.min_rtt.unwrap_or(whole);
        let queueing = took.saturating_sub(min_rtt + JITTER_MARGIN);
        let size = load.requests as f32 / load.batches as f32;
        let acquires = size * ACQUIRE_SHARE * self.max_queueing.div_duration_f32(queueing);
        self.acquires = (acquires as usize).clamp(MIN_ACQUIRES, MAX_BATCH);
        let is_slow = |base_rtt| took > SLOW_RTT_FACTOR * base_rtt + JITTER_MARGIN;
        let highest = min_rtt + self.max_queueing / SLOW_RTT_FACTOR;
        // A queue beyond the bound leaves no time to await the effect of each step.
        if round_trip.sent_at < self.shrunk_at && !is_slow(highest) {
            return;
        }
        if is_slow(self.base_rtt) {
            // A lone batch has queued behind nothing, so the path itself has become slower.
            if self.batches == 1 {
                self.base_rtt = took / SLOW_RTT_FACTOR;
            }
            self.batches = (self.batches / 2).max(1);
            self.shrunk_at = now;
            self.in_time = 0;
        } else {
            self.in_time += 1;
            if self.in_time >= self.batches && self.batches < self.limit {
                self.batches += 1;
                self.in_time = 0;
            }
        }
        self.base_rtt = highest.min(self.base_rtt + self.base_rtt / AGING);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    fn full(batches: usize) -> Load {
        let requests = batches * MAX_BATCH;
        Load { batches, requests }
    }

    fn lone(requests: usize) -> Load {
        Load {
            batches: 1,
            requests,
        }
    }

    /// Models a server that answers one batch after the other, each in `each`,
    /// while there is always more to send. Returns how long the last of
    /// `batches` took.
    fn last_took(window: &mut Window, start: Instant, each: Duration, batches: usize) -> Duration {
        let (mut sent, mut free_at, mut took) = (Vec::new(), start, Duration::ZERO);
        let mut now = start;
        for _ in 0..batches {
            while window.has_room(sent.len()) {
                sent.push(now);
            }
            free_at = free_at.max(now) + each;
            now = free_at;
            let sent_at = sent.remove(0);
            took = now.saturating_since(sent_at);
            window.answered(RoundTrip::new(sent_at), full(sent.len() + 1), now);
        }
        took
    }

    #[test]
    fn a_quick_server_gets_all_at_once() {
        let mut window = Window::new(TTL, None);
        last_took(
            &mut window,
            Instant::default(),
            Duration::from_micros(700),
            500,
        );
        assert!(
            window.has_room(MAX_NEARBY_BATCHES as usize - 1)
                && !window.has_room(MAX_NEARBY_BATCHES as usize)
        );
    }

    #[test]
    fn a_slow_server_gets_little_and_a_quick_one_much_again() {
        let mut window = Window::new(TTL, None);
        let start = Instant::default();
        last_took(&mut window, start, Duration::from_micros(100), 50);
        let slow = Duration::from_millis(15);
        let took = last_took(&mut window, start + Duration::from_secs(1), slow, 100);
        assert!(took <= 4 * slow, "{took:?}");
        assert!(window.server_latency() >= slow);
        let later = start + Duration::from_secs(60);
        last_took(&mut window, later, Duration::from_micros(100), 500);
        assert!(window.has_room(MAX_NEARBY_BATCHES as usize - 1));
        assert!(window.server_latency() < Duration::from_millis(5));
    }

    #[test]
    fn a_lasting_overload_queues_for_only_a_fraction_of_the_ttl() {
        let each = Duration::from_millis(200);
        for batches in [100, 1_000, 10_000] {
            let (mut window, start) = (Window::new(TTL, None), Instant::default());
            window.answered(
                RoundTrip::new(start),
                full(1),
                start + Duration::from_millis(4),
            );
            let took = last_took(&mut window, start + TTL, each, batches);
            assert!(took <= TTL / 10, "{took:?} after {batches} batches");
        }
    }

    #[test]
    fn many_routers_together_queue_for_only_a_fraction_of_the_ttl() {
        let (each, mut now) = (Duration::from_millis(3), Instant::default());
        // The server's queue has one batch of each router: its window, its size, and when it was sent.
        let mut queue = std::collections::VecDeque::new();
        for _ in 0..30 {
            let mut window = Window::new(TTL, None);
            window.answered(RoundTrip::new(now), lone(1), now + each);
            queue.push_back((window, 1, now));
        }
        for turn in 0..3_000 {
            let (mut window, size, sent_at) = queue.pop_front().unwrap();
            now = now + each * size as u32;
            window.answered(RoundTrip::new(sent_at), lone(size), now);
            let took = now.saturating_since(sent_at);
            assert!(turn < 150 || took <= TTL / 10, "{took:?} in turn {turn}");
            let size = window.acquires();
            queue.push_back((window, size, now));
        }
    }

    #[test]
    fn a_path_that_grows_to_the_longest_supported_one_keeps_its_window() {
        keeps_its_window(Window::new(TTL, None));
        keeps_its_window(Window::new(TTL / 10, Some(TTL / 20)));
    }

    fn keeps_its_window(mut window: Window) {
        let mut now = Instant::default();
        for rtt in std::iter::once(1).chain([300; 3_000]) {
            let sent = RoundTrip::new(now);
            now = now + Duration::from_millis(rtt);
            window.answered(sent, full(1), now);
            assert_eq!(window.acquires(), MAX_BATCH);
        }
        assert!(window.has_room(MAX_NEARBY_BATCHES as usize - 1));
    }

    #[test]
    fn only_the_queueing_prolongs_a_timeout_and_only_up_to_the_bound() {
        for (took, expected) in [(80, 0), (300, 200), (3_000, 500)] {
            let (mut window, start) = (Window::new(TTL, None), Instant::default());
            for millis in std::iter::once(80).chain([took; 100]) {
                let now = start + Duration::from_millis(millis);
                window.answered(RoundTrip::new(start), lone(1), now);
            }
            let error = window.queueing().abs_diff(Duration::from_millis(expected));
            assert!(error < Duration::from_millis(1), "{window:?}");
        }
    }

    #[test]
    fn one_timely_reply_after_a_pause_allows_full_batches() {
        let (mut window, start) = (Window::new(TTL, None), Instant::default());
        let (rtt, resumed) = (Duration::from_millis(80), start + TTL);
        window.answered(RoundTrip::new(start), lone(1), start + rtt);
        window.answered(RoundTrip::new(start), lone(1), resumed);
        assert_eq!(window.acquires(), MIN_ACQUIRES);
        window.answered(RoundTrip::new(resumed), lone(1), resumed + rtt);
        assert_eq!(window.acquires(), MAX_BATCH);
    }

    #[test]
    fn one_quick_reply_proves_that_a_server_is_nearby() {
        let (mut window, start) = (Window::new(TTL, None), Instant::default());
        let rtt = Duration::from_millis(10);
        window.answered(RoundTrip::new(start), full(1), start + rtt);
        assert!(window.distant_rtt().is_some());
        assert!(window.has_room(63) && !window.has_room(64));
        window.answered(
            RoundTrip::new(start),
            full(1),
            start + Duration::from_micros(100),
        );
        for _ in 0..1_000 {
            window.answered(RoundTrip::new(start), full(1), start + rtt);
        }
        assert_eq!(window.distant_rtt(), None);
        assert!(window.has_room(15) && !window.has_room(16));
    }

    #[test]
    fn one_batch_is_always_allowed() {
        let mut window = Window::new(TTL, None);
        let second = Duration::from_secs(1);
        last_took(&mut window, Instant::default(), second, 30);
        assert!(window.has_room(0));
    }

    #[test]
    fn a_long_round_trip_is_not_slowness() {
        let mut window = Window::new(TTL, None);
        for batch in 0..200 {
            let sent_at = Instant::default() + Duration::from_millis(10 * batch);
            window.answered(
                RoundTrip::new(sent_at),
                full(1),
                sent_at + Duration::from_millis(80),
            );
        }
        assert!(window.has_room(MAX_NEARBY_BATCHES as usize - 1));
    }

    /// Nor does it make the round trip look shorter, so that the usual one would be slow.
    #[test]
    fn a_stall_is_not_slowness() {
        let [round_trip, stall] = [80, 500].map(Duration::from_millis);
        let mut window = Window::new(TTL, None);
        for batch in 0..200 {
            let sent_at = Instant::default() + Duration::from_secs(batch);
            let (mut trip, mut now) = (RoundTrip::new(sent_at), sent_at + round_trip);
            if batch % 2 == 1 {
                now = sent_at + stall;
                trip.discount_stall(sent_at + HEARTBEAT_INTERVAL, now);
            }
            window.answered(trip, full(1), now);
            assert!(
                window.has_room(MAX_NEARBY_BATCHES as usize - 1),
                "{window:?}"
            );
        }
        assert!(
            window.server_latency() < round_trip + JITTER_MARGIN,
            "{window:?}"
        );
        assert!(window.expected() > stall / 2, "{window:?}");
    }

    #[test]
    fn the_window_reopens_soon_after_the_path_has_become_longer() {
        let (mut window, mut now) = (Window::new(TTL, None), Instant::default());
        for rtt in std::iter::once(1).chain([100; 30]) {
            let sent = RoundTrip::new(now);
            now = now + Duration::from_millis(rtt);
            window.answered(sent, full(1), now);
        }
        assert!(window.has_room(4));
    }
}
