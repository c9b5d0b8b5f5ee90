//! Measures how long a server has not replied, without the stalls of this process (C7).

use std::time::Duration;

use crate::config::timeouts::HANDSHAKE_ROUND_TRIPS;
use crate::proto::time::Instant;

/// A connection that owes a reply and completes none for this long is closed.
pub(crate) const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);

/// Replaces [`SILENCE_TIMEOUT`] for a server that may be slow. Its handshake would take longer than the reply that it owes.
const SLOW_SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The least time that a lease needs after the end of a dead connection, for a new one and a renewal.
const MIN_RECONNECT_TIME: Duration = Duration::from_secs(1);

/// The shortest lease that still has time for a new connection after [`SLOW_SILENCE_TIMEOUT`].
const MIN_SLOW_TTL: Duration = Duration::from_secs(9);

/// A server that has needed this long for a reply is slow, for [`SLOW_PERIOD`].
const SLOW_REPLY: Duration = Duration::from_millis(500);
const SLOW_PERIOD: Duration = Duration::from_secs(30);

/// The shortest stall that postpones the closing of a connection. A busy runtime delays every timer
/// a little but still reads the socket. The sum of those delays would keep a dead connection open
/// until its leases had expired.
const LONG_STALL: Duration = Duration::from_secs(1);

/// When a server last replied, moved forward by the stalls of this process since.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Silence {
    for_requests: Instant,
    for_connection: Instant,
    slow_until: Instant,
}

impl Silence {
    pub(crate) fn since(at: Instant) -> Self {
        Self {
            for_requests: at,
            for_connection: at,
            slow_until: Instant::default(),
        }
    }

    /// Records a reply to a request that was sent at `asked_at`.
    pub(crate) fn end(&mut self, asked_at: Instant, now: Instant) {
        if now >= self.for_connection.max(asked_at) + SLOW_REPLY {
            self.slow_until = now + SLOW_PERIOD;
        }
        (self.for_requests, self.for_connection) = (now, now);
    }

    /// Fits the timeout to the leases whose renewals are unanswered, given their shortest `ttl` and their earliest `end`.
    ///
    /// A stalled server looks like a dead connection. Leases that have the time wait as for a slow server, because
    /// they then survive either. They need more of it if the server is a long `round_trip` away.
    pub(crate) fn fit_to_leases(&mut self, ttl: Duration, end: Instant, round_trip: Duration) {
        let reconnect_time = MIN_RECONNECT_TIME.max(round_trip * (HANDSHAKE_ROUND_TRIPS + 1));
        if self.for_connection + SLOW_SILENCE_TIMEOUT + reconnect_time <= end {
            self.slow_until = Instant::MAX;
        } else if ttl < MIN_SLOW_TTL {
            self.slow_until = Instant::default();
        }
    }

    /// Discounts the time before `at`.
    pub(crate) fn discount_until(&mut self, at: Instant) {
        self.for_requests = self.for_requests.max(at);
        self.for_connection = self.for_connection.max(at);
    }

    /// Discounts a stall of length `delay` that ended at `now`.
    pub(crate) fn discount_stall(&mut self, delay: Duration, now: Instant) {
        self.for_requests = (self.for_requests + delay).min(now);
        if delay >= LONG_STALL {
            self.for_connection = (self.for_connection + delay).min(now);
        }
    }

    /// Discounts the usual `queueing` of a busy server, during which it answers other clients.
    pub(crate) fn after(mut self, queueing: Duration) -> Self {
        self.for_requests = self.for_requests + queueing;
        self
    }

    /// Returns the time from which the timeouts of requests count.
    pub(crate) fn heard_at(self) -> Instant {
        self.for_requests
    }

    /// Returns when the connection times out.
    pub(crate) fn closes_at(self) -> Instant {
        if self.for_connection < self.slow_until {
            self.for_connection + SLOW_SILENCE_TIMEOUT
        } else {
            self.for_connection + SILENCE_TIMEOUT
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_was_slow_lately_gets_more_time() {
        let at = |millis| Instant::default() + Duration::from_millis(millis);
        let mut silence = Silence::since(at(0));
        for (asked, answered, closed) in [
            (9_000, 9_400, 12_400),
            (10_000, 10_600, 15_600),
            (40_000, 40_001, 45_001),
            (41_000, 41_001, 44_001),
        ] {
            silence.end(at(asked), at(answered));
            assert_eq!(silence.closes_at(), at(closed));
        }
        silence.end(at(50_000), at(51_000));
        for (ttl, closed) in [(10, 56_000), (6, 54_000)] {
            silence.fit_to_leases(Duration::from_secs(ttl), at(55_000), Duration::ZERO);
            assert_eq!(silence.closes_at(), at(closed));
        }
    }

    #[test]
    fn leases_wait_longer_for_a_fast_server_if_they_have_the_time() {
        let at = |millis| Instant::default() + Duration::from_millis(millis);
        for (round_trip, end, closed) in [
            (0, 6_999, 4_000),
            (0, 7_000, 6_000),
            (200, 8_199, 4_000),
            (200, 8_200, 6_000),
        ] {
            let round_trip = Duration::from_millis(round_trip);
            let mut silence = Silence::since(at(1_000));
            silence.fit_to_leases(Duration::from_secs(10), at(end), round_trip);
            assert_eq!(silence.closes_at(), at(closed));
        }
    }

    #[test]
    fn only_a_long_stall_keeps_a_silent_connection_open() {
        let (start, total) = (Instant::default(), Duration::from_secs(2));
        for (stalls, postponed_by) in [(100, Duration::ZERO), (1, total)] {
            let (mut silence, each) = (Silence::since(start), total / stalls);
            for count in 1..=stalls {
                silence.discount_stall(each, start + each * count);
            }
            assert_eq!(silence.heard_at(), start + total);
            assert_eq!(silence.closes_at(), start + SILENCE_TIMEOUT + postponed_by);
        }
    }
}
