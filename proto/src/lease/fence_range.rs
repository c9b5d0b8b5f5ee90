//! The fences that one view may grant, and how a node's counters map to them (O5).

use serde::{Deserialize, Serialize};

use super::fence::{Fence, FenceBlock};

/// The size of the largest range. Lua numbers are doubles, which are exact up to 2^53.
pub const MAX_RANGE_SIZE: u64 = 1 << 44;

/// The fences above `floor` and below `floor + size`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FenceRange {
    /// Above every fence of an earlier view.
    pub floor: u64,
    /// The exclusive upper bound of the counts.
    pub size: u64,
}

impl FenceRange {
    /// Returns the lowest floor that the next range may have.
    pub fn end(self) -> u64 {
        self.floor.saturating_add(self.size)
    }

    /// Returns true if the range is not empty, and holds only valid fences.
    pub(crate) fn is_valid(self) -> bool {
        (1..=MAX_RANGE_SIZE).contains(&self.size) && self.end() <= 1 << 63
    }

    /// Returns how far `fence` is into the range, or `None` if it belongs to another one.
    #[inline]
    pub fn count_of(self, fence: Fence) -> Option<u64> {
        let count = fence.get().wrapping_sub(self.floor);
        (count < self.size).then_some(count)
    }

    /// Returns true if leases may still reserve blocks after `fence` was granted. Blocks leave the second
    /// half of the range to single fences, in case the cluster cannot renew it at once (B16).
    #[inline]
    pub fn has_room_for_blocks(self, fence: Fence) -> bool {
        self.count_of(fence) <= Some(self.size / 2)
    }
}

/// How the values of one fence counter map to fences.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Counting {
    /// The view's range.
    pub range: FenceRange,
    /// The value at which the counter starts (A6).
    pub base: u64,
}

impl Counting {
    /// Returns the `count` fences that end at the value `counter`, or `None` unless all are in the range.
    #[inline]
    pub fn block(self, counter: u64, count: u16) -> Option<FenceBlock> {
        let last = counter.wrapping_sub(self.base);
        if !(count.into()..self.range.size).contains(&last) {
            return None;
        }
        FenceBlock::new(Fence::try_from(self.range.floor + last).ok()?, count)
    }

    /// Returns the counter's value for `fence`, or 0 if that belongs to another view.
    #[inline]
    pub fn counter(self, fence: Fence) -> u64 {
        self.range.count_of(fence).map_or(0, |it| it + self.base)
    }

    /// Returns true if the value `counter` calls for a new range (B16): it has used a quarter of this
    /// one, or is below its base because someone has deleted it.
    #[inline]
    pub fn needs_renewal(self, counter: u64) -> bool {
        counter.wrapping_sub(self.base) > self.range.size / 4
    }
}

#[cfg(test)]
impl Counting {
    /// A range of 1,000 fences above 5,000, whose counter starts at zero.
    pub(crate) const SAMPLE: Self = Self {
        range: FenceRange {
            floor: 5_000,
            size: 1_000,
        },
        base: 0,
    };

    /// Returns the fence of the value `counter`.
    pub(crate) fn fence(self, counter: u64) -> Fence {
        self.block(counter, 1).unwrap().last()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COUNTING: Counting = Counting {
        base: 70,
        ..Counting::SAMPLE
    };

    #[test]
    fn a_block_lies_within_the_range() {
        let bounds = |counter, count| {
            let block = COUNTING.block(counter, count)?;
            Some((block.current().get(), block.last().get()))
        };
        assert_eq!(bounds(71, 1), Some((5_001, 5_001)));
        assert_eq!(bounds(77, 7), Some((5_001, 5_007)));
        assert_eq!(bounds(1_069, 2), Some((5_998, 5_999)));
        for (counter, count) in [(1, 1), (70, 1), (77, 8), (77, 0), (1_070, 1), (u64::MAX, 1)] {
            assert_eq!(bounds(counter, count), None, "{counter} {count}");
        }
    }

    #[test]
    fn a_fence_of_another_range_has_no_counter() {
        let counter = |fence: u64| COUNTING.counter(fence.try_into().unwrap());
        assert_eq!([4_999, 5_001, 5_999, 6_000].map(counter), [0, 71, 1_069, 0]);
    }

    #[test]
    fn renewal_begins_at_a_quarter_and_blocks_end_at_half() {
        let needs_renewal = [69, 70, 320, 321].map(|it| COUNTING.needs_renewal(it));
        assert_eq!(needs_renewal, [true, false, false, true]);
        let has_room = |counter| COUNTING.range.has_room_for_blocks(COUNTING.fence(counter));
        assert_eq!([570, 571].map(has_room), [true, false]);
    }
}
