//! How a server's wall clock runs relative to this process's own clock.
//!
//! A server expires entries by its wall clock. When that clock is stepped
//! forward, locks end before their time, and nothing on the server shows it. So
//! the server is asked for its time from time to time, always before it is
//! asked for a lock. When the server's clock has gained more on this process's own than it
//! may, the server is put on hold: it grants nothing for as long as a lock that it
//! forgot may be relied upon.
//!
//! What counts is the gain since any moment at which a lock may have been granted that is
//! still relied upon: not that between two readings, but that over the life of a lock. The
//! entries of a lease outlast it by what a service that corrects the time may gain in it,
//! so only steps put a server on hold.
//!
//! Two readings cannot tell a step from a correction that gained as much between them. So a
//! step goes undetected if it is at most 11 % of the time since the last reading (or of the
//! longest ttl, if that is less) plus 2 ms; the round trips of both readings add to that. The
//! entries of a lease outlast it by 11 % of its ttl plus 2 ms, which covers such a step if the
//! ttl is at least the time between the readings. The periodic STATUS of an idle router is
//! preceded by a reading like any other request, so that time is at most `view_lease`.

use std::time::Duration;

use crate::clock;
use crate::node::redis::resp::error_reply::required;
use crate::node::redis::resp::parser::{Replies, read_text};
use crate::proto::node::message::{NodeError, NodeErrorKind};
use crate::proto::time::{Instant, server_drift, with_drift_margin};

/// How old the last reading may be when a lock is requested: the resolution at
/// which entries expire. Under load, one reading serves dozens of locks.
pub(crate) const READ_INTERVAL: Duration = Duration::from_millis(1);

/// Tracks one server's wall clock, across connections.
#[derive(Debug, Default)]
pub(crate) struct ClockMonitor {
    /// The incarnation whose clock is tracked.
    incarnation: Vec<u8>,
    bounds: Option<OffsetBounds>,
    /// The highest offset at the last reading that drift alone can explain.
    expected: Option<i128>,
    hold: Option<ClockHold>,
    /// The previous incarnation's `expected`, and the time of its last reading.
    before: Option<(i128, Instant)>,
    /// Whether the incarnation may have taken over the entries of the one before.
    keeps_entries: bool,
    /// Since when no step was seen, over all incarnations.
    watched_since: Option<Instant>,
}

/// Bounds of how far the server's clock is ahead of this process's own, in
/// nanoseconds. The two have different origins: only changes are meaningful.
#[derive(Clone, Copy, Debug)]
struct OffsetBounds {
    least: i128,
    most: i128,
    at: Instant,
}

/// Why and until when a server grants nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClockHold {
    /// A lower bound of the step.
    pub(crate) step: Duration,
    pub(crate) until: Instant,
}

/// The result of a reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClockCheck {
    /// The clocks agree, or are compared for the first time.
    Steady,
    /// The server's clock was stepped forward by at least this much.
    Ahead(Duration),
    /// The server's clock was stepped back by at least this much: locks last
    /// longer there, with no other effect.
    Back(Duration),
}

impl ClockMonitor {
    /// Continues with a connection to `incarnation`. Another incarnation's clock is compared from
    /// the start, and with its predecessor's if it `keeps_entries` of that one without a wait.
    pub(crate) fn belongs_to(&mut self, incarnation: &[u8], keeps_entries: bool) {
        self.keeps_entries = keeps_entries;
        if self.incarnation != incarnation {
            incarnation.clone_into(&mut self.incarnation);
            let last = self.bounds.take().map(|bounds| bounds.at);
            self.before = self.expected.take().zip(last).or(self.before);
        }
    }

    /// Records that the server's clock showed `server` between `sent_at` and `read_at`. No lock
    /// lasts longer than `longest_ttl`.
    pub(crate) fn read(
        &mut self,
        sent_at: Instant,
        read_at: Instant,
        server: Duration,
        longest_ttl: Duration,
    ) -> ClockCheck {
        let ahead_of = |own: Instant| nanos(server) - i128::from(own.as_nanos());
        let new = OffsetBounds {
            least: ahead_of(read_at),
            most: ahead_of(sent_at),
            at: read_at,
        };
        let step_in_restart = self.before.take().and_then(|(expected, at)| {
            let expected = expected + gain_over(read_at.saturating_since(at).min(longest_ttl));
            (new.least > expected + nanos(server_drift(Duration::ZERO))).then_some(expected)
        });
        if self.watched_since.is_none() || step_in_restart.is_some() {
            self.watched_since = Some(read_at);
        }
        let known = self.bounds.replace(new);
        // The whole gain may have happened within one lock's life, so a longer gap allows no more.
        let silence = known.map_or(Duration::ZERO, |known| read_at.saturating_since(known.at));
        let gained = gain_over(silence.min(longest_ttl));
        let max = new.most + gain_over(read_at.saturating_since(sent_at));
        let expected = self.expected.replace(max).map_or(max, |last| last + gained);
        // M9: a younger process may have missed the step, and readmit the node at once.
        let expected = (step_in_restart.filter(|_| self.keeps_entries)).unwrap_or(expected);
        if new.least > expected + nanos(server_drift(Duration::ZERO)) {
            // The stepped clock is the new reference.
            let step = span(new.least - expected);
            let until = read_at + with_drift_margin(longest_ttl);
            self.hold = Some(ClockHold { step, until });
            self.watched_since = Some(read_at);
            return ClockCheck::Ahead(step);
        }
        self.expected = Some(expected.min(max));
        let Some(known) = known.map(|known| known.widened(read_at)) else {
            return ClockCheck::Steady;
        };
        if new.most < known.least {
            return ClockCheck::Back(span(known.least - new.most));
        }
        // A slow reading adds little, and does not loosen the known bounds.
        self.bounds = Some(OffsetBounds {
            least: new.least.max(known.least),
            most: new.most.min(known.most),
            at: read_at,
        });
        ClockCheck::Steady
    }

    pub(crate) fn hold(&self) -> Option<ClockHold> {
        self.hold
    }

    /// Returns since when no forward step was seen, across incarnations. `None` before the first
    /// reading.
    pub(crate) fn watched_since(&self) -> Option<Instant> {
        self.watched_since
    }

    /// Returns an error if the server's grants do not count at the moment.
    pub(crate) fn refusal(&self) -> Option<NodeError> {
        self.hold.and_then(|hold| hold.refusal(clock::now()))
    }
}

impl OffsetBounds {
    /// The bounds at a later time: clocks may drift apart.
    fn widened(self, now: Instant) -> Self {
        let apart = nanos(server_drift(now.saturating_since(self.at)));
        Self {
            least: self.least - apart,
            most: self.most + apart,
            at: now,
        }
    }
}

/// Returns how far a server's clock may drift ahead in `time`, without the constant margin, which
/// applies once per lease.
fn gain_over(time: Duration) -> i128 {
    nanos(server_drift(time) - server_drift(Duration::ZERO))
}

impl ClockHold {
    /// The error for a lock requested at `now`; `None`: the hold is over.
    pub(crate) fn refusal(&self, now: Instant) -> Option<NodeError> {
        let left = self.until.saturating_since(now);
        (!left.is_zero()).then(|| {
            NodeError::new(
                NodeErrorKind::ClockStepped,
                format!(
                    "its wall clock was stepped forward by {:?}, which may have expired locks too early: it grants nothing for another {:?}",
                    whole_millis(self.step),
                    whole_millis(left),
                ),
            )
        })
    }
}

fn whole_millis(span: Duration) -> Duration {
    Duration::from_millis(u64::try_from(span.as_millis()).unwrap_or(u64::MAX))
}

fn nanos(span: Duration) -> i128 {
    i128::try_from(span.as_nanos()).unwrap_or(i128::MAX)
}

fn span(nanos: i128) -> Duration {
    Duration::from_nanos(u64::try_from(nanos).unwrap_or_default())
}

/// The reply of TIME, as the time since the Unix epoch.
pub(crate) fn time(reply: &[u8]) -> Result<Duration, NodeError> {
    let read = || {
        let mut values = Replies::new(reply);
        values.list(2)?;
        let seconds = Duration::from_secs(read_text(values.bulk()?)?);
        seconds.checked_add(Duration::from_micros(read_text(values.bulk()?)?))
    };
    read().ok_or_else(|| required(Replies::new(reply).next(), "TIME"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::time::{valid_until, with_slew_margin};

    const TTL: Duration = Duration::from_secs(3);

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn at(millis: u64) -> Instant {
        Instant::default() + ms(millis)
    }

    /// A day in 2026 on which this process's own clock is at zero.
    fn wall(millis: u64) -> Duration {
        Duration::from_secs(1_790_000_000) + ms(millis)
    }

    #[test]
    fn a_time_is_two_numbers() {
        let read = super::time(b"*2\r\n$1\r\n5\r\n$1\r\n7\r\n");
        assert_eq!(read, Ok(Duration::from_micros(5_000_007)));
        for reply in [
            "*2\r\n$1\r\n5\r\n:7\r\n",
            "*2\r\n$2\r\n-5\r\n$1\r\n7\r\n",
            "*2\r\n$20\r\n18446744073709551615\r\n$7\r\n1000000\r\n",
            "-ERR no\r\n",
        ] {
            assert!(super::time(reply.as_bytes()).is_err(), "{reply:?}");
        }
    }

    fn steady() -> ClockMonitor {
        let mut monitor = ClockMonitor::default();
        monitor.belongs_to(b"run", false);
        let first = monitor.read(at(0), at(1), wall(0), TTL);
        assert_eq!(first, ClockCheck::Steady);
        monitor
    }

    #[test]
    fn a_step_forward_holds_for_the_max_ttl() {
        let mut clock = steady();
        let verdict = clock.read(at(1_000), at(1_001), wall(3_000), TTL);
        let ClockCheck::Ahead(step) = verdict else {
            panic!("{verdict:?}");
        };
        assert!(ms(1_880) < step && step < ms(2_000), "{step:?}");
        let hold = clock.hold().unwrap();
        assert_eq!(hold.until, at(1_001) + with_drift_margin(TTL));
        let refusal = hold.refusal(at(2_001)).unwrap();
        assert_eq!(refusal.kind(), NodeErrorKind::ClockStepped);
        assert!(refusal.to_string().contains("another 2.064s"), "{refusal}");
        assert_eq!(hold.refusal(hold.until), None);
        // The stepped clock is the new reference.
        let next = clock.read(at(2_000), at(2_001), wall(4_000), TTL);
        assert_eq!(next, ClockCheck::Steady);
    }

    #[test]
    fn a_reading_that_took_long_is_no_step() {
        let mut clock = steady();
        for (sent, read) in [(1_000, 6_000), (6_000, 6_001), (7_000, 9_000)] {
            for server in [sent, read] {
                let verdict = clock.read(at(sent), at(read), wall(server), TTL);
                assert_eq!(verdict, ClockCheck::Steady, "{sent} to {read}: {server}");
            }
        }
        assert_eq!(clock.hold(), None);
    }

    #[test]
    fn a_precise_reading_is_kept() {
        let mut clock = steady();
        // Within these bounds no step can be detected.
        let vague = clock.read(at(1_000), at(6_000), wall(5_900), TTL);
        assert_eq!(vague, ClockCheck::Steady);
        let verdict = clock.read(at(6_100), at(6_101), wall(7_000), TTL);
        assert!(matches!(verdict, ClockCheck::Ahead(_)), "{verdict:?}");
    }

    #[test]
    fn clocks_may_drift_while_they_are_corrected() {
        let mut clock = steady();
        for second in 1..100 {
            let server = wall(second * 1_109);
            let verdict = clock.read(at(second * 1_000), at(second * 1_000 + 1), server, TTL);
            assert_eq!(verdict, ClockCheck::Steady, "{second}");
        }
    }

    /// What time services do: 500 ppm by the kernel, 83,333 ppm by chrony's default, and
    /// 100,000 ppm at most. Nothing corrects a clock by 120,000 ppm.
    #[test]
    fn a_gain_counts_over_the_life_of_a_lock() {
        let gain_of = |ppm: u64, pause: u64| {
            let mut clock = steady();
            let gained = |own: u64| wall(own) + Duration::from_micros(own * ppm / 1_000);
            let readings = (1..5 * 3_000 / pause).map(|reading| reading * pause);
            readings
                .map(|own| (own, clock.read(at(own), at(own), gained(own), TTL)))
                .find(|(_, verdict)| *verdict != ClockCheck::Steady)
        };
        for pause in [1, 40, 900] {
            for ppm in [500, 9_000, 83_333, 100_000] {
                assert_eq!(gain_of(ppm, pause), None);
            }
            let (noticed, verdict) = gain_of(120_000, pause).unwrap();
            assert!(matches!(verdict, ClockCheck::Ahead(_)), "{verdict:?}");
            // Those two milliseconds that a lease of any length allows for.
            assert!(noticed <= pause.max(300), "{noticed} ms");
        }
    }

    #[test]
    fn a_step_during_a_long_silence_counts() {
        for (step, is_noticed) in [(300, false), (400, true)] {
            let mut clock = steady();
            let hour = 3_600_000;
            let verdict = clock.read(at(hour), at(hour), wall(hour + step), TTL);
            let is_ahead = matches!(verdict, ClockCheck::Ahead(_));
            assert_eq!(is_ahead, is_noticed, "{step}: {verdict:?}");
        }
    }

    /// Whether `step` is detected after `silence`, where round trips take no time.
    fn is_detected(step: Duration, silence: u64) -> bool {
        let mut clock = ClockMonitor::default();
        clock.read(at(0), at(0), wall(0), TTL);
        let verdict = clock.read(at(silence), at(silence), wall(silence) + step, TTL);
        matches!(verdict, ClockCheck::Ahead(_))
    }

    #[test]
    fn the_largest_undetected_step_is_11_percent_of_the_silence_plus_2_ms() {
        // The last silence counts as the longest ttl.
        for (silence, bound) in [(0, 2), (100, 13), (1_000, 112), (3_000, 332), (9_000, 332)] {
            let above = ms(bound) + Duration::from_micros(1);
            assert!(!is_detected(ms(bound), silence), "{silence}");
            assert!(is_detected(above, silence), "{silence}");
        }
    }

    #[test]
    fn a_step_that_cuts_a_lease_short_is_detected_unless_the_silence_exceeds_its_ttl() {
        for ttl in [100, 1_000, 2_500] {
            let relied_on = valid_until(at(0), ms(ttl)).saturating_since(at(0));
            let harmful = with_slew_margin(ms(ttl)) - relied_on + Duration::from_micros(1);
            assert!(is_detected(harmful, ttl), "{ttl}");
            assert!(!is_detected(harmful, ttl + 1), "{ttl}");
        }
    }

    #[test]
    fn a_step_back_is_reported_and_forgiven() {
        let mut clock = steady();
        let back = clock.read(at(5_000), at(5_001), wall(2_000), TTL);
        assert!(matches!(back, ClockCheck::Back(_)), "{back:?}");
        assert_eq!(clock.hold(), None);
        // Setting it right again is a step forward.
        let ahead = clock.read(at(6_000), at(6_001), wall(6_000), TTL);
        assert!(matches!(ahead, ClockCheck::Ahead(_)), "{ahead:?}");
    }

    #[test]
    fn a_restart_is_watched_over() {
        for (step, is_watched) in [(0, true), (90, true), (3_000, false)] {
            let mut clock = steady();
            assert_eq!(clock.watched_since(), Some(at(1)));
            clock.read(at(10_000), at(10_000), wall(10_000), TTL);
            clock.belongs_to(b"the next run", false);
            // It is gone before its clock is read.
            clock.belongs_to(b"one more run", false);
            let verdict = clock.read(at(11_000), at(11_001), wall(11_000 + step), TTL);
            assert_eq!(verdict, ClockCheck::Steady);
            let since = if is_watched { at(1) } else { at(11_001) };
            assert_eq!(clock.watched_since(), Some(since), "{step}");
        }
        let mut clock = steady();
        clock.read(at(1_000), at(1_000), wall(3_000), TTL);
        assert_eq!(clock.watched_since(), Some(at(1_000)));
    }

    #[test]
    fn a_step_during_a_sealed_restart_is_a_step() {
        for (step, is_held) in [(0, false), (90, false), (3_000, true)] {
            let mut clock = steady();
            clock.read(at(10_000), at(10_000), wall(10_000), TTL);
            clock.belongs_to(b"the next run", true);
            clock.read(at(11_000), at(11_001), wall(11_000 + step), TTL);
            assert_eq!(clock.hold().is_some(), is_held, "{step}");
        }
    }

    #[test]
    fn another_server_is_compared_again() {
        let mut clock = steady();
        clock.belongs_to(b"another", false);
        let verdict = clock.read(at(1_000), at(1_001), wall(90_000), TTL);
        assert_eq!(verdict, ClockCheck::Steady);
        clock.belongs_to(b"another", false);
        let verdict = clock.read(at(2_000), at(2_001), wall(99_000), TTL);
        assert!(matches!(verdict, ClockCheck::Ahead(_)), "{verdict:?}");
    }
}
