//! Raising a cluster above a fence that a resource has stored.
//!
//! After a data loss that leaves no record in any server or process, the first epoch is [derived
//! from the current time](epoch_from_time). Fences decrease if the lost cluster had a higher epoch.
//! Only the protected resources still know the old fences, so an operator supplies the highest one,
//! and the cluster decides the same topology and nonces under a higher epoch (P6).
//!
//! Epochs never go down and their range is finite, so a mistyped fence does permanent damage.
//! The guards here refuse fences that are unlikely to be real.

use std::time::Duration;

use crate::lease::{COUNTER_LIMIT, EPOCH_LIMIT, Fence};
use crate::membership::recovery::epoch_from_time;

/// The highest epoch that a raise may reach. The top eighth of the range is reserved for
/// membership changes and readmissions.
pub const MAX_RAISED_EPOCH: u32 = EPOCH_LIMIT / 8 * 7 - 1;

/// The increase of the time-derived epoch over 365 days.
const EPOCHS_PER_YEAR: u32 = 365 * 24;

const SECONDS_PER_EPOCH: u64 = 3600;

/// How far a raise may move the epoch beyond the time-derived epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RaiseLimit {
    /// Up to one year.
    #[default]
    OneYear,
    /// Any distance, up to [`MAX_RAISED_EPOCH`]: the operator has verified the fence.
    Overridden,
}

/// Why a cluster is not raised above a fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RaiseRefusal {
    /// The counter of the fence is one that clusters do not grant.
    #[error(
        "{fence} is not a fencing token that ringlock grants: it was probably rounded to a floating-point number; for a safety margin, add a multiple of 2^44 to a real token"
    )]
    Rounded {
        /// The fence.
        fence: Fence,
    },
    /// The new epoch would exceed [`RaiseLimit::OneYear`].
    #[error("fence {fence} is more than one year ahead of the time-based epoch ({days} days)")]
    FarAhead {
        /// The fence.
        fence: Fence,
        /// The number of whole days until the time-derived epoch reaches the new epoch.
        days: u32,
    },
    /// The new epoch would exceed [`MAX_RAISED_EPOCH`].
    #[error(
        "fence {fence} is too high: the top eighth of the range is reserved for membership changes"
    )]
    Reserved {
        /// The fence.
        fence: Fence,
    },
}

/// Returns the epoch that a cluster at epoch `current` must move to, so that all new fences
/// are above `fence`, or `None` if they are already. `now` is the time since the Unix epoch.
///
/// # Errors
/// [`RaiseRefusal`]: a guard refuses the fence.
pub fn target_epoch(
    current: u32,
    fence: Fence,
    limit: RaiseLimit,
    now: Duration,
) -> Result<Option<u32>, RaiseRefusal> {
    if current > fence.epoch() + 1 {
        // The cluster is above the fence even if rounding has cost the fence one epoch.
        return Ok(None);
    }
    let target = fence.epoch() + 1;
    if target > MAX_RAISED_EPOCH && current < target {
        return Err(RaiseRefusal::Reserved { fence });
    }
    // Counters start at 1, and an epoch is renewed at a quarter of their range. Rounding a
    // fence with a small counter gives 0, or the end of the previous epoch: a raise above that
    // number would report success and stay below the real fence.
    if fence.counter() == 0 || fence.counter() >= COUNTER_LIMIT / 2 {
        return Err(RaiseRefusal::Rounded { fence });
    }
    if current >= target {
        return Ok(None);
    }
    let lead = target.saturating_sub(epoch_from_time(now));
    if lead > EPOCHS_PER_YEAR && limit == RaiseLimit::OneYear {
        let days = lead / 24;
        return Err(RaiseRefusal::FarAhead { fence, days });
    }
    Ok(Some(target))
}

/// Returns when the time-derived epoch will exceed `epoch`, or `None` if it already does at `now`.
/// From then on, a recreated cluster starts above every fence of `epoch`. Both times are Unix
/// times.
pub fn ahead_of_clock_until(epoch: u32, now: Duration) -> Option<Duration> {
    let lead = epoch.checked_sub(epoch_from_time(now))?;
    let hour = now.as_secs() / SECONDS_PER_EPOCH + u64::from(lead) + 1;
    Some(Duration::from_secs(hour.saturating_mul(SECONDS_PER_EPOCH)))
}

#[cfg(test)]
mod tests {
    use super::RaiseLimit::{OneYear, Overridden};
    use super::*;

    /// 2026-09-21T14:13:20Z.
    const NOW: Duration = Duration::from_secs(1_790_000_000);

    fn fence(epoch: u32) -> Fence {
        Fence::new(epoch, 7).unwrap()
    }

    #[test]
    fn the_target_is_the_epoch_after_the_fence() {
        let today = epoch_from_time(NOW);
        let target = |epoch| target_epoch(today, fence(epoch), OneYear, NOW);
        assert_eq!(target(today + 1_024), Ok(Some(today + 1_025)));
        // The counters of a cluster that was created again in the same hour start over.
        assert_eq!(target(today), Ok(Some(today + 1)));
        assert_eq!(target(today - 1), Ok(None));
    }

    #[test]
    fn more_than_a_year_ahead_needs_the_override_once() {
        let today = epoch_from_time(NOW);
        let last = today + EPOCHS_PER_YEAR;
        let raised = target_epoch(today, fence(last - 1), OneYear, NOW);
        assert_eq!(raised, Ok(Some(last)));
        let (fence, days) = (fence(last), 365);
        let refused = target_epoch(today, fence, OneYear, NOW);
        assert_eq!(refused, Err(RaiseRefusal::FarAhead { fence, days }));
        let raised = target_epoch(today, fence, Overridden, NOW);
        assert_eq!(raised, Ok(Some(last + 1)));
        assert_eq!(target_epoch(last + 1, fence, OneYear, NOW), Ok(None));
    }

    #[test]
    fn the_top_eighth_is_refused_despite_the_override() {
        let target = |fence| target_epoch(1, fence, Overridden, NOW);
        let highest = fence(MAX_RAISED_EPOCH - 1);
        assert_eq!(target(highest), Ok(Some(MAX_RAISED_EPOCH)));
        for fence in [fence(MAX_RAISED_EPOCH), Fence::try_from(i64::MAX).unwrap()] {
            assert_eq!(target(fence), Err(RaiseRefusal::Reserved { fence }));
        }
    }

    /// Doubles are printed with 17 significant digits or fewer; spreadsheets keep 15.
    #[test]
    fn a_rounded_fence_is_refused_or_gives_a_sufficient_epoch() {
        let today = epoch_from_time(NOW);
        let mut refused = 0;
        for epoch in today..today + 1_000 {
            for precision in 6..=16 {
                let text = format!("{:.precision$e}", fence(epoch).get() as f64);
                let (digits, _) = text.split_once('e').unwrap();
                let digits = format!("{:0<19}", digits.replace('.', ""));
                match target_epoch(today, digits.parse().unwrap(), OneYear, NOW) {
                    Ok(target) => assert_eq!(target, Some(epoch + 1), "{digits}"),
                    Err(RaiseRefusal::Rounded { .. }) => refused += 1,
                    Err(other) => panic!("{other}"),
                }
            }
        }
        assert!(refused > 1_000, "{refused}");
    }

    #[test]
    fn the_epoch_is_ahead_until_a_new_cluster_would_start_above_it() {
        let today = epoch_from_time(NOW);
        assert_eq!(ahead_of_clock_until(today - 1, NOW), None);
        for epoch in [today, today + 2, today + 1_024] {
            let until = ahead_of_clock_until(epoch, NOW).unwrap();
            assert_eq!(epoch_from_time(until), epoch + 1);
            assert_eq!(epoch_from_time(until - Duration::from_secs(1)), epoch);
            assert_eq!(ahead_of_clock_until(epoch, until), None);
        }
    }
}
