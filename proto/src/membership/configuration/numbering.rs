//! The epoch of a view and its range of fences (O5, O14).
//!
//! Each range begins where the last one ends, so fences rise from view to view without any clock. After a
//! total data loss, a bootstrap has only the [token clock](super::token_clock), so no range may run ahead
//! of that. A range therefore takes only half of what the clock has added while its proposer knew the
//! previous view. Those periods never overlap.
//!
//! Formats 1 to 4 derive the range from the epoch. A cluster keeps such a format until its next bootstrap,
//! because format 5 begins at a much higher epoch. Routers expect an exclusion to have the next epoch: they
//! derive the previous one from its [placeholder](crate::membership::placeholder).

use std::time::Duration;

use super::token_clock;
use crate::lease::{Counting, FenceRange, MAX_RANGE_SIZE};
use crate::node::lossy::COUNTER_BASE;
use crate::node::message::FenceCounterId;

/// A proposer knows a view for at least this long before it replaces it. That pays for the smallest range.
pub const MIN_VIEW_AGE: Duration = Duration::from_millis(50);

/// The exclusive upper bound of an epoch. It leaves room to add the gap of a bootstrap.
pub const EPOCH_LIMIT: u32 = u32::MAX - (1 << 16);

/// The views from this epoch on have format 5, and store their range. Earlier versions accept only lower
/// epochs.
pub const FIRST_STORED_EPOCH: u32 = 1 << 19;

/// The start of 2020 as Unix time.
const EPOCH_ORIGIN: Duration = Duration::from_secs(1_577_836_800);

/// Returns the *time-based epoch* at the Unix time `time`: the seconds since 2020 (T4).
pub fn epoch_from_time(time: Duration) -> u32 {
    let seconds = time.saturating_sub(EPOCH_ORIGIN).as_secs();
    seconds.clamp(FIRST_STORED_EPOCH.into(), 1 << 31) as u32
}

/// Returns true if the views of `epoch` store their range.
#[inline]
pub fn stores_range(epoch: u32) -> bool {
    epoch >= FIRST_STORED_EPOCH
}

/// The place of a view in the order of views and of fences.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Numbering {
    /// The view's epoch.
    pub epoch: u32,
    /// The fences that it may grant.
    pub fences: FenceRange,
}

impl Numbering {
    /// Returns the numbering of a view that follows from its epoch alone: one of formats 1 to 4, or the
    /// first of a cluster that was bootstrapped in that second.
    pub fn of_epoch(epoch: u32) -> Self {
        if stores_range(epoch) {
            let time = EPOCH_ORIGIN + Duration::from_secs(epoch.into());
            return Self::smallest(epoch, token_clock::reading(time));
        }
        let fences = FenceRange {
            floor: u64::from(epoch) * MAX_RANGE_SIZE,
            size: MAX_RANGE_SIZE,
        };
        Self { epoch, fences }
    }

    fn smallest(epoch: u32, floor: u64) -> Self {
        let size = earned_in(MIN_VIEW_AGE);
        Self {
            epoch: epoch.max(FIRST_STORED_EPOCH),
            fences: FenceRange { floor, size },
        }
    }

    /// Returns the numbering of a bootstrap at the Unix time `time`, with at least `epoch`, and above the
    /// ranges that end at `known_end` (T4).
    ///
    /// Returns `None` if the bootstrap has `lasted` too briefly to pay for a range ahead of the clock.
    pub fn bootstrapped(
        epoch: u32,
        known_end: u64,
        time: Duration,
        lasted: Duration,
    ) -> Option<Self> {
        let clock = token_clock::reading(time);
        // An epoch of formats 1 to 4 shows its range even if the view's document is lost.
        let derived = (!stores_range(epoch)).then(|| Self::of_epoch(epoch).fences.floor);
        let floor = clock.max(known_end).max(derived.unwrap_or(0));
        let first = Self::smallest(epoch.max(epoch_from_time(time)), floor);
        (floor == clock || lasted >= MIN_VIEW_AGE).then_some(first)
    }

    /// Returns the numbering of the next view. Its range is the smallest, until it is [paid](Self::paid).
    #[must_use]
    pub fn next(self) -> Self {
        self.raised(0, 0)
    }

    /// Like [`Self::next`], with at least this `epoch` and this `floor` (P6).
    #[must_use]
    pub fn raised(self, epoch: u32, floor: u64) -> Self {
        let (epoch, floor) = (epoch.max(self.epoch + 1), floor.max(self.fences.end()));
        let derived = epoch.max(floor.div_ceil(MAX_RANGE_SIZE) as u32);
        // A range that follows from its epoch is not paid for, so it must stay below the clock's origin.
        if u64::from(derived) < token_clock::ORIGIN / MAX_RANGE_SIZE {
            Self::of_epoch(derived)
        } else {
            Self::smallest(epoch, floor)
        }
    }

    /// Returns this numbering of a proposal with the range that it has earned, if the proposer has known
    /// the `previous` view for `age`. Returns `None` if that is too short.
    pub fn paid(mut self, previous: Self, age: Duration) -> Option<Self> {
        if !stores_range(self.epoch) {
            return Some(self);
        }
        // A raised floor may have used up the time that has passed.
        if self.fences.floor == previous.fences.end() {
            self.fences.size = earned_in(age);
        }
        (age >= MIN_VIEW_AGE).then_some(self)
    }

    /// Returns true if a router that knows the view `known` may move to this one (V5).
    pub fn is_above(self, known: Self) -> bool {
        self.epoch > known.epoch && self.fences.floor >= known.fences.end()
    }

    /// Returns how the values of the fence counter `slot` map to fences.
    #[inline]
    pub fn counting(self, slot: FenceCounterId) -> Counting {
        let has_base = stores_range(self.epoch) && slot == FenceCounterId::SINGLE;
        Counting {
            range: self.fences,
            base: if has_base { COUNTER_BASE } else { 0 },
        }
    }
}

/// Returns the size of the range that `age` pays for. The other half allows for a timer that runs fast.
fn earned_in(age: Duration) -> u64 {
    (token_clock::advance(age) / 2).min(MAX_RANGE_SIZE)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2027-01-15T08:00:00Z.
    const NOW: Duration = Duration::from_secs(1_800_000_000);

    #[test]
    fn an_old_format_lasts_until_its_fences_reach_the_clock() {
        let last = Numbering::of_epoch((1 << 18) - 2).next();
        assert_eq!(last, Numbering::of_epoch((1 << 18) - 1));
        assert_eq!(last.fences.end(), token_clock::ORIGIN);
        assert!(stores_range(last.next().epoch) && last.next().is_above(last));
        let raised = Numbering::of_epoch(7).raised(0, 9 << 44 | 1);
        assert_eq!(raised, Numbering::of_epoch(10));
    }

    #[test]
    fn a_bootstrap_starts_at_the_clock_or_above_what_it_knows() {
        let clock = token_clock::reading(NOW);
        let floor = |epoch, known_end, lasted| {
            Numbering::bootstrapped(epoch, known_end, NOW, lasted).map(|it| it.fences.floor)
        };
        assert_eq!(floor(1, clock - 1, Duration::ZERO), Some(clock));
        assert_eq!(floor(1, clock + 1, Duration::ZERO), None);
        assert_eq!(floor(1, clock + 1, MIN_VIEW_AGE), Some(clock + 1));
        assert_eq!(floor(400_000, 0, MIN_VIEW_AGE), Some(400_000 << 44));
        // A force leaves the epoch ahead of the time, and not the fences.
        let ahead = epoch_from_time(NOW) + 1_024;
        assert_eq!(floor(ahead, 0, Duration::ZERO), Some(clock));
    }

    #[test]
    fn a_range_grows_with_the_age_of_the_previous_view() {
        let first = Numbering::of_epoch(epoch_from_time(NOW));
        let size = |millis| {
            let paid = first.next().paid(first, Duration::from_millis(millis));
            paid.map(|it| it.fences.size)
        };
        assert_eq!(size(49), None);
        assert_eq!(size(50), Some(75_000_000));
        assert_eq!(size(2_000), Some(3_000_000_000));
        assert_eq!(size(u64::MAX), Some(MAX_RANGE_SIZE));
    }
}
