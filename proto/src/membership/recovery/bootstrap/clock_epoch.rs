//! Choosing the clock that sets the first epoch (PROTOCOL T4).

use std::time::Duration;

use crate::membership::recovery::epoch_from_time;

/// Clocks that differ by more than this disagree. The time-derived epoch advances once per hour.
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_secs(3600);

/// Returns the epoch derived from this process's clock, if a majority of the clocks agree with it.
///
/// Otherwise returns the epoch of the slowest clock, and the indexes of the servers that disagree.
/// A clock that is far ahead would permanently use up epochs.
pub(super) fn agreed_epoch(own: Duration, servers: &[Option<Duration>]) -> (u32, Vec<usize>) {
    let disagrees = |&server: &usize| {
        servers[server].is_some_and(|clock| clock.abs_diff(own) > MAX_CLOCK_DIFFERENCE)
    };
    let disagreeing: Vec<usize> = (0..servers.len()).filter(disagrees).collect();
    let clocks = servers.iter().flatten().copied();
    if 2 * disagreeing.len() < clocks.clone().count() + 1 {
        return (epoch_from_time(own), Vec::new());
    }
    (
        epoch_from_time(clocks.fold(own, Duration::min)),
        disagreeing,
    )
}
