//! Raising a cluster above a fence that a resource has stored (P6).
//!
//! The fence may come from another lock system, or from a cluster whose clocks were ahead. Fences never
//! go down and their range is finite, so a mistyped one does permanent damage. The guards here refuse
//! fences that are unlikely to be real.

use std::time::Duration;

use crate::lease::{Fence, FenceRange, MAX_RANGE_SIZE};
use crate::membership::configuration::token_clock;

/// The highest fence that a raise may pass. The top eighth of all fences is left for the cluster to use.
pub const MAX_RAISED_FENCE: u64 = 7 << 60;

const DAY: Duration = Duration::from_hours(24);

/// How far a raise may move the fences beyond those of a cluster that is created now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RaiseLimit {
    /// Up to those of a cluster that is created in a year.
    #[default]
    OneYear,
    /// Any distance, up to the top eighth of all fences: the operator has verified the fence.
    Overridden,
}

/// Why a cluster is not raised above a fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RaiseRefusal {
    /// The fence exceeds [`RaiseLimit::OneYear`].
    #[error("fence {fence} is more than one year ahead of the clock ({days} days)")]
    FarAhead {
        /// The fence.
        fence: Fence,
        /// The number of whole days until a new cluster would start above it.
        days: u32,
    },
    /// The fence is in the top eighth of all fences.
    #[error("fence {fence} is too high: the top eighth of the range is reserved for new tokens")]
    Reserved {
        /// The fence.
        fence: Fence,
    },
}

/// Returns the lowest floor at which all fences are above `fence`.
///
/// Formats 1 to 4 start each range at a round number, and use at most its first half. A fence that a
/// floating-point number has rounded into the previous range therefore counts toward its own.
fn floor_above(fence: Fence) -> u64 {
    match fence.get() {
        old @ ..token_clock::ORIGIN => old + MAX_RANGE_SIZE / 2,
        fence => fence,
    }
}

/// Returns true if all fences of `range` are above `fence`.
pub fn is_raised_above(range: FenceRange, fence: Fence) -> bool {
    range.floor >= floor_above(fence)
}

/// Returns the floor that a cluster with the range `current` must move to, so that all new fences are
/// above `fence`, or `None` if they are already. `now` is the Unix time.
///
/// # Errors
/// [`RaiseRefusal`]: a guard refuses the fence.
pub fn target_floor(
    current: FenceRange,
    fence: Fence,
    limit: RaiseLimit,
    now: Duration,
) -> Result<Option<u64>, RaiseRefusal> {
    if is_raised_above(current, fence) {
        return Ok(None);
    }
    if fence.get() > MAX_RAISED_FENCE.max(current.end()) {
        return Err(RaiseRefusal::Reserved { fence });
    }
    let lead = token_clock::time_of(fence.get()).saturating_sub(now);
    if lead > 365 * DAY && fence.get() > current.end() && limit == RaiseLimit::OneYear {
        let days = (lead.as_secs() / DAY.as_secs()) as u32;
        return Err(RaiseRefusal::FarAhead { fence, days });
    }
    Ok(Some(match floor_above(fence) {
        old @ ..token_clock::ORIGIN => old,
        // The clock is above the real fence even if this one was rounded.
        floor => floor.max(token_clock::reading(now)),
    }))
}

/// Returns the second from which a new cluster starts above `range`, or `None` if it does within a
/// second of `now`. Both are Unix times.
pub fn ahead_of_clock_until(range: FenceRange, now: Duration) -> Option<Duration> {
    let until = token_clock::time_of(range.end());
    (until > now + Duration::from_secs(1)).then(|| Duration::from_secs(until.as_secs() + 1))
}

#[cfg(test)]
mod tests {
    use super::RaiseLimit::{OneYear, Overridden};
    use super::*;
    use crate::membership::configuration::numbering::{Numbering, epoch_from_time};

    /// 2026-09-21T14:13:20Z.
    const NOW: Duration = Duration::from_secs(1_790_000_000);

    /// Returns the range of a cluster that was created at `time`.
    fn range(time: Duration) -> FenceRange {
        Numbering::of_epoch(epoch_from_time(time)).fences
    }

    fn fence(time: Duration) -> Fence {
        (token_clock::reading(time) + 7).try_into().unwrap()
    }

    #[test]
    fn the_target_is_the_fence_or_the_clock() {
        let target = |time| target_floor(range(NOW - 2 * DAY), fence(time), OneYear, NOW);
        assert_eq!(target(NOW + DAY), Ok(Some(fence(NOW + DAY).get())));
        assert_eq!(target(NOW - DAY), Ok(Some(token_clock::reading(NOW))));
        assert_eq!(target(NOW - 3 * DAY), Ok(None));
    }

    #[test]
    fn more_than_a_year_ahead_needs_the_override_once() {
        let (near, far) = (fence(NOW + 364 * DAY), fence(NOW + 400 * DAY));
        let target = |current, fence, limit| target_floor(range(current), fence, limit, NOW);
        assert_eq!(target(NOW, near, OneYear), Ok(Some(near.get())));
        let (fence, days) = (far, 400);
        let refusal = RaiseRefusal::FarAhead { fence, days };
        assert_eq!(target(NOW, far, OneYear), Err(refusal));
        assert_eq!(target(NOW, far, Overridden), Ok(Some(far.get())));
        assert_eq!(target(NOW + 401 * DAY, far, OneYear), Ok(None));
        assert!(target(NOW + 400 * DAY, far, OneYear).is_ok(), "its own");
    }

    #[test]
    fn the_top_eighth_is_refused_despite_the_override() {
        let target = |fence| target_floor(range(NOW), fence, Overridden, NOW);
        let highest = Fence::try_from(MAX_RAISED_FENCE).unwrap();
        assert_eq!(target(highest), Ok(Some(MAX_RAISED_FENCE)));
        for number in [MAX_RAISED_FENCE + 1, (1 << 63) - 1] {
            let fence = Fence::try_from(number).unwrap();
            assert_eq!(target(fence), Err(RaiseRefusal::Reserved { fence }));
        }
    }

    /// Doubles are printed with 17 significant digits or fewer; spreadsheets keep 15.
    #[test]
    fn a_raise_above_a_rounded_fence_passes_the_real_one() {
        let old = (61_000..62_000).map(|it| (Numbering::of_epoch(60_000), it << 44 | 7));
        let first = Numbering::of_epoch(epoch_from_time(NOW - 2 * DAY));
        let new = (1..1_000).map(|it| (first, fence(NOW - DAY / it).get()));
        for (current, real) in old.chain(new) {
            for precision in 8..=16 {
                let text = format!("{:.precision$e}", real as f64);
                let (digits, _) = text.split_once('e').unwrap();
                let digits = format!("{:0<19}", digits.replace('.', ""));
                let floor = target_floor(current.fences, digits.parse().unwrap(), OneYear, NOW);
                let raised = current.raised(0, floor.unwrap().unwrap());
                assert!(raised.fences.floor > real, "{digits}");
            }
        }
    }

    #[test]
    fn only_a_raised_range_is_ahead_of_the_clock() {
        assert_eq!(ahead_of_clock_until(range(NOW), NOW), None);
        let until = ahead_of_clock_until(range(NOW + DAY), NOW).unwrap();
        assert_eq!(until, NOW + DAY + Duration::from_secs(1));
        assert_eq!(ahead_of_clock_until(range(NOW + DAY), until), None);
    }
}
