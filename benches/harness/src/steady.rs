//! How long a turn must be to show a steady state, and the most that such a turn can show.

use std::time::Duration;

use crate::load::{Load, Pace};

/// The shortest turn, in holds.
const MIN_HOLDS: u32 = 5;

/// The shortest turn in which the hottest key is busy, in holds. The number of other keys drawn between
/// two draws of that key is random, and this many make its error 5%.
const MIN_CONTENDED_HOLDS: u32 = 400;

/// The shortest turn of an open loop, in arrivals.
const MIN_ARRIVALS: f64 = 5.0;

/// The share of an open loop's rate below which a contender has not kept up.
pub(crate) const MIN_RATE_SHARE: f64 = 0.95;

/// From this share of a bound on, a rate is mostly the workload's.
const NEAR_BOUND: f64 = 0.6;

/// Contention lengthens neither the warm-up nor the measured time beyond this.
const MAX_CONTENDED_TIME: Duration = Duration::from_secs(10);

/// Lengthens the turns of `load` as its hold requires. `hottest_share` is the share of the draws that
/// go to the most contended key.
pub(crate) fn lengthen(mut load: Load, hottest_share: f64) -> Load {
    load.warm_up = load.warm_up.max(load.hold);
    load.span = load.span.max(MIN_HOLDS * load.hold);
    if let Pace::Open(rate) = load.pace {
        load.span = load.span.max(Duration::from_secs_f64(MIN_ARRIVALS / rate));
    } else if hottest_share * load.tasks as f64 > 0.5 {
        // Tasks pile up behind the hottest key. After this time, 99% of them have drawn it.
        let pile_up = load.hold.mul_f64(5.0 / hottest_share);
        load.warm_up = load.warm_up.max(pile_up.min(MAX_CONTENDED_TIME));
        load.span = load
            .span
            .max((MIN_CONTENDED_HOLDS * load.hold).min(MAX_CONTENDED_TIME));
    }
    load
}

/// Returns a note if `pairs_per_s` is so near a bound of the workload that locking hardly matters.
pub(crate) fn bottleneck(
    pairs_per_s: f64,
    load: &Load,
    hottest_share: f64,
) -> Option<&'static str> {
    let held_locks = pairs_per_s * load.hold.as_secs_f64();
    // A contended key is also busy while it passes to its next holder.
    if held_locks * hottest_share > NEAR_BOUND / 2.0 && hottest_share * load.tasks as f64 > 1.0 {
        Some(
            "The hottest key limits the throughput, so neither the mode nor more nodes change it much.",
        )
    } else if held_locks / load.tasks as f64 > NEAR_BOUND {
        Some(
            "The hold limits the throughput of these tasks. Raise --tasks to compare the modes' capacity.",
        )
    } else {
        None
    }
}

/// Returns why `pairs_per_s`, the median of `rounds` turns without failures, cannot be a steady rate
/// under `load`.
pub(crate) fn doubt(
    pairs_per_s: f64,
    rounds: usize,
    load: &Load,
    hottest_share: f64,
) -> Option<String> {
    let holds_per_s = load.hold.as_secs_f64().recip();
    let by_tasks = holds_per_s * load.tasks as f64;
    let by_hottest_key = holds_per_s / hottest_share;
    // Three standard deviations of the draws.
    let chance = 3.0 / (holds_per_s * load.span.as_secs_f64() * rounds as f64).sqrt();
    match load.pace {
        _ if pairs_per_s > by_tasks * 1.01 => Some(format!(
            "exceeds the {by_tasks:.0} per second that the tasks and the hold allow"
        )),
        _ if pairs_per_s > by_hottest_key * (1.0 + chance) => Some(format!(
            "exceeds the {by_hottest_key:.0} per second that the hottest key allows; use a longer --turn"
        )),
        Pace::Open(rate)
            if pairs_per_s + load.span.as_secs_f64().recip() < MIN_RATE_SHARE * rate =>
        {
            Some(format!(
                "reached only {pairs_per_s:.0} per second, so its latency grows with the length of the turn"
            ))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held_load() -> Load {
        Load {
            hold: Duration::from_millis(10),
            ..Load::closed(64, Duration::from_millis(500))
        }
    }

    #[test]
    fn turns_are_longer_for_long_holds_and_for_a_hot_key() {
        assert_eq!(lengthen(held_load(), 0.0).span, held_load().span);
        let skewed = lengthen(held_load(), 0.078);
        assert_eq!(
            (skewed.warm_up.as_millis(), skewed.span.as_millis()),
            (641, 4000)
        );
        let hold = Duration::from_secs(3);
        let long = lengthen(
            Load {
                hold,
                ..held_load()
            },
            0.0,
        );
        assert_eq!((long.warm_up, long.span), (hold, 5 * hold));
    }

    #[test]
    fn a_rate_beyond_its_bound_is_doubted() {
        let load = lengthen(held_load(), 0.078);
        assert_eq!(doubt(1250.0, 5, &load, 0.078), None);
        assert!(doubt(1400.0, 5, &load, 0.078).unwrap().contains("1282"));
        assert_eq!(doubt(6400.0, 5, &load, 0.0), None);
        assert!(doubt(6600.0, 5, &load, 0.0).unwrap().contains("6400"));
        assert_eq!(doubt(1e7, 5, &Load::closed(1, load.span), 1.0), None);
    }

    #[test]
    fn a_rate_near_its_bound_names_the_bottleneck() {
        assert!(
            bottleneck(1100.0, &held_load(), 0.078)
                .unwrap()
                .contains("hottest key")
        );
        assert!(
            bottleneck(5500.0, &held_load(), 0.0)
                .unwrap()
                .contains("--tasks")
        );
        assert_eq!(bottleneck(1100.0, &held_load(), 0.0), None);
    }

    #[test]
    fn an_open_loop_that_falls_behind_is_doubted() {
        let load = Load {
            pace: Pace::Open(1000.0),
            ..held_load()
        };
        assert_eq!(doubt(990.0, 1, &load, 0.0), None);
        assert!(doubt(900.0, 1, &load, 0.0).is_some());
    }
}
