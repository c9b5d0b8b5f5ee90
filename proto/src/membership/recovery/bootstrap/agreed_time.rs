//! Choosing the clock that sets a bootstrap's epoch and fences (PROTOCOL T4).

use std::time::Duration;

/// Clocks that differ by more than this disagree.
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_hours(1);

/// The time that a bootstrap uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct AgreedTime {
    /// A Unix time.
    pub(super) time: Duration,
    /// The indexes of the servers whose clocks keep this process from trusting its own.
    pub(super) disagreeing: Vec<usize>,
}

impl AgreedTime {
    /// Takes the median of the servers' clocks, if a majority of all clocks agree with this process's
    /// `own`. The last bootstrap has used those servers' clocks too, and probably another process's.
    ///
    /// Otherwise takes the slowest clock, because fences cannot be lowered again.
    pub(super) fn new(own: Duration, servers: &[Option<Duration>]) -> Self {
        let agrees = |clock: &Duration| clock.abs_diff(own) <= MAX_CLOCK_DIFFERENCE;
        let clocks = servers.iter().flatten().copied();
        let mut agreeing: Vec<_> = clocks.clone().filter(agrees).collect();
        if 2 * agreeing.len() >= clocks.clone().count() {
            agreeing.sort_unstable();
            return Self {
                time: agreeing.get(agreeing.len() / 2).copied().unwrap_or(own),
                disagreeing: Vec::new(),
            };
        }
        let disagrees = |&server: &usize| servers[server].is_some_and(|it| !agrees(&it));
        Self {
            time: clocks.fold(own, Duration::min),
            disagreeing: (0..servers.len()).filter(disagrees).collect(),
        }
    }
}
