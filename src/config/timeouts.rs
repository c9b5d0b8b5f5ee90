//! The time limits of membership requests, which follow from `connect_timeout`.

use std::time::Duration;

/// The limit at the default settings.
pub(crate) const MIN_STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection that is silent for this long is closed anyway.
pub(crate) const MAX_STEP_TIMEOUT: Duration = Duration::from_secs(3);

/// How long to wait for a new connection, in step timeouts.
pub(crate) const HANDSHAKE_STEPS: u32 = 3;

/// The round trips of a handshake with a Sentinel lookup, TLS and a login.
pub(crate) const HANDSHAKE_ROUND_TRIPS: u32 = 10;

/// Returns how long a node may take to answer a membership request. That needs up to two round trips,
/// and a connect about ten.
#[cfg(feature = "redis")]
pub(crate) fn step_timeout(connect_timeout: Duration) -> Duration {
    (connect_timeout / 5).clamp(MIN_STEP_TIMEOUT, MAX_STEP_TIMEOUT)
}
