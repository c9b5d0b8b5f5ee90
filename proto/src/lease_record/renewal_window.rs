//! Decides which of the due renewals of one replica set may start (X13).
//!
//! An extend counts its TTL from its start, so the time that it spends in a node's queue is lost.
//! A backlog therefore waits here, before the start. A *window* limits the renewals in flight to
//! those that the nodes can answer within about one node timeout.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::time::Instant;

/// The smallest window: one batch.
const MIN_WINDOW: usize = 64;

/// The largest window: twice what a connection to a distant server has in flight.
const MAX_WINDOW: usize = 8_192;

/// The most that the window grows in one round trip.
const MAX_GROWTH: f64 = 8.0;

/// The due renewals of the leases on one replica set.
#[derive(Debug)]
pub struct RenewalWindow<L> {
    /// The renewals that wait, by their lease's expiry and identity.
    backlog: BTreeMap<(Instant, usize), L>,
    in_flight: usize,
    window: usize,
    /// How long the last renewal took.
    latency: Duration,
    /// How long the fastest renewal took. That part is distance, which no window can shorten.
    min_latency: Duration,
}

/// A renewal in flight.
#[derive(Clone, Copy, Debug)]
pub struct StartedRenewal {
    at: Instant,
    /// The renewals in flight at that time, including this one.
    in_flight: usize,
}

impl<L> Default for RenewalWindow<L> {
    fn default() -> Self {
        Self {
            backlog: BTreeMap::new(),
            in_flight: 0,
            window: MIN_WINDOW,
            latency: Duration::ZERO,
            min_latency: Duration::MAX,
        }
    }
}

impl<L> RenewalWindow<L> {
    /// Adds the renewal of the lease `id`, unless it waits already.
    pub fn push(&mut self, expiry: Instant, id: usize, lease: L) {
        self.backlog.insert((expiry, id), lease);
    }

    /// Returns true if a renewal waits, and the window has room for it.
    pub fn is_ready(&self) -> bool {
        self.in_flight < self.window && !self.backlog.is_empty()
    }

    /// Returns true if at least a whole batch of renewals waits or is in flight.
    pub fn is_busy(&self) -> bool {
        self.in_flight + self.backlog.len() >= MIN_WINDOW
    }

    /// Returns true if no renewal waits or is in flight.
    pub fn is_idle(&self) -> bool {
        self.in_flight == 0 && self.backlog.is_empty()
    }

    /// Starts the renewal of the lease that expires first, among those that a reply can still save.
    /// The others come last. Otherwise overloaded nodes would do nothing but answer too late.
    pub fn start_next(&mut self, now: Instant) -> Option<(L, StartedRenewal)> {
        while let Some(expired) = self.backlog.first_entry().filter(|it| it.key().0 <= now) {
            expired.remove();
        }
        if !self.is_ready() {
            return None;
        }
        let mut savable = self.backlog.range((now + self.latency * 3 / 2, 0)..);
        let (&key, _) = savable.next().or(self.backlog.last_key_value())?;
        self.in_flight += 1;
        let started = StartedRenewal {
            at: now,
            in_flight: self.in_flight,
        };
        Some((self.backlog.remove(&key)?, started))
    }

    /// Frees the place of a renewal that was not sent.
    pub fn cancel(&mut self) {
        self.in_flight -= 1;
    }

    /// Records the outcome of a renewal, and sizes the window for a queueing delay of `target`.
    pub fn finish(&mut self, started: StartedRenewal, now: Instant, target: Duration) {
        self.in_flight -= 1;
        self.latency = now.saturating_since(started.at);
        self.min_latency = self.min_latency.min(self.latency);
        // By Little's law, the delay is proportional to the renewals in flight once nodes are busy.
        let delay = self.latency - self.min_latency;
        let factor = target.div_duration_f64(delay).min(MAX_GROWTH);
        let estimate = (started.in_flight as f64 * factor) as usize;
        let min = if factor < 1.0 {
            MIN_WINDOW
        } else {
            self.window
        };
        self.window = estimate.clamp(min, MAX_WINDOW);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    /// Returns how many of `leases` survive ten TTLs on a node that renews 10,000 per TTL.
    fn survivors(leases: usize) -> usize {
        let start = Instant::default();
        let spread = |lease| start + (TTL / 3).mul_f64(lease as f64 / leases as f64);
        let mut expiries: Vec<_> = (0..leases).map(|it| spread(it) + TTL * 2 / 3).collect();
        let mut timers: VecDeque<_> = (0..leases).map(|it| (spread(it), it)).collect();
        let (mut window, mut node) = (RenewalWindow::default(), VecDeque::new());
        for now in (0..100_000).map(|step| start + TTL / 10_000 * step) {
            while let Some(&(_, lease)) = timers.front().filter(|(due, _)| *due <= now) {
                timers.pop_front();
                window.push(expiries[lease], lease, lease);
            }
            node.extend(std::iter::from_fn(|| window.start_next(now)));
            if let Some((lease, started)) = node.pop_front() {
                window.finish(started, now, TTL / 20);
                if now < expiries[lease] {
                    expiries[lease] = started.at + TTL;
                    timers.push_back((now + TTL / 3, lease));
                }
            }
        }
        expiries.iter().filter(|&&it| it > start + 10 * TTL).count()
    }

    #[test]
    fn distance_does_not_keep_the_window_small() {
        let (mut window, mut now) = (RenewalWindow::default(), Instant::default());
        (0..4_000).for_each(|lease| window.push(now + TTL, lease, ()));
        for _ in 0..3 {
            let sent: Vec<_> = std::iter::from_fn(|| window.start_next(now)).collect();
            now = now + TTL / 20;
            for ((), started) in sent {
                window.finish(started, now, TTL / 20);
            }
        }
        assert!(window.is_idle());
    }

    #[test]
    fn no_lease_is_lost_within_the_capacity() {
        assert_eq!(survivors(9_000), 9_000);
    }

    #[test]
    fn only_the_excess_is_lost_beyond_the_capacity() {
        for leases in [11_000, 20_000, 50_000] {
            let left = survivors(leases);
            assert!((9_000..=10_000).contains(&left), "{left} of {leases}");
        }
    }
}
