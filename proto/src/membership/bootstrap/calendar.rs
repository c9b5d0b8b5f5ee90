//! Choosing the clock that sets the first epoch (PROTOCOL T4).

use std::time::Duration;

use crate::membership::new_start::calendar_epoch;

/// Clocks that differ by more than this disagree. The calendar advances once per hour.
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_secs(3600);

/// Returns the calendar's epoch by this process's clock, if most clocks agree with that clock.
///
/// Otherwise also returns the indexes of the servers that disagree, and the epoch is that of
/// the slowest clock: a clock that is far ahead would use up epochs for good.
pub(super) fn agreed_epoch(own: Duration, servers: &[Option<Duration>]) -> (u32, Vec<usize>) {
    let disagrees = |&server: &usize| {
        servers[server].is_some_and(|clock| clock.abs_diff(own) > MAX_CLOCK_DIFFERENCE)
    };
    let disagreeing: Vec<usize> = (0..servers.len()).filter(disagrees).collect();
    let clocks = servers.iter().flatten().copied();
    if 2 * disagreeing.len() < clocks.clone().count() + 1 {
        return (calendar_epoch(own), Vec::new());
    }
    (calendar_epoch(clocks.fold(own, Duration::min)), disagreeing)
}
