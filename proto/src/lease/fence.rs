//! Fencing tokens, which order the successive holders of a key.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The number of low bits of a fence that hold the per-epoch counter.
pub const COUNTER_BITS: u32 = 44;

/// The exclusive upper bound of a counter. Lua numbers are doubles, which are exact up to 2^53.
pub const COUNTER_LIMIT: u64 = 1 << COUNTER_BITS;

/// The counter value at which the cluster should move to the next epoch, which resets the counters
/// (B16). The remaining range lasts for weeks, in case the cluster cannot vote right away.
pub const EPOCH_RENEWAL_THRESHOLD: u64 = COUNTER_LIMIT / 4;

/// The exclusive upper bound of an epoch, chosen so that a fence fits in a signed 64-bit database
/// column.
pub const EPOCH_LIMIT: u32 = 1 << (63 - COUNTER_BITS);

/// A fencing token: a number that grows with every grant of a key. The guarded resource keeps
/// the highest that it has seen and refuses any lower one.
///
/// `epoch << 44 | counter`; compare it as a number. See Martin Kleppmann, “How
/// to do distributed locking” (2016), for why a lock needs one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[doc(alias("fencing token", "FencingToken"))]
pub struct Fence(NonZeroU64);

impl Fence {
    /// Creates a fence. Returns `None` if either part is out of range, or if both are zero.
    #[inline]
    pub fn new(epoch: u32, counter: u64) -> Option<Self> {
        let is_in_bounds = epoch < EPOCH_LIMIT && counter < COUNTER_LIMIT;
        let number = NonZeroU64::new(u64::from(epoch) << COUNTER_BITS | counter);
        number.filter(|_| is_in_bounds).map(Self)
    }

    /// Returns the number to pass to the protected resource. It is below 2^63.
    pub const fn get(self) -> u64 {
        self.0.get()
    }

    /// Returns the epoch of the view under which the fence was granted.
    pub const fn epoch(self) -> u32 {
        (self.get() >> COUNTER_BITS) as u32
    }

    /// Returns the counter value within the epoch.
    pub const fn counter(self) -> u64 {
        self.get() & (COUNTER_LIMIT - 1)
    }
}

/// The maximum number of fences in a block.
pub const MAX_BLOCK: u16 = 4096;

/// The consecutive fences of one lease. Callers in one process that reuse the lease receive them in
/// ascending order (I1).
///
/// A lease has one fence unless its ACQUIRE reserved several.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FenceBlock {
    last: Fence,
    /// Fences above the current one.
    spare: u16,
}

impl FenceBlock {
    /// Creates the block of `count` fences that ends at `last`. Returns `None` if `count` is zero
    /// or exceeds the counter of `last`.
    #[inline]
    pub fn new(last: Fence, count: u16) -> Option<Self> {
        let spare = count.checked_sub(1)?;
        (last.counter() > spare.into()).then_some(Self { last, spare })
    }

    /// Returns the fence of the current holder.
    #[inline]
    pub fn current(self) -> Fence {
        // The counter is above `spare`, so that the number stays above zero and in
        // its epoch.
        let number = self.last.get() - u64::from(self.spare);
        NonZeroU64::new(number).map_or(self.last, Fence)
    }

    /// Returns the highest fence. Every later lease of the key has higher ones.
    pub fn last(self) -> Fence {
        self.last
    }

    /// Returns the block with the next holder's fence as the current one; `None` after the
    /// last.
    #[must_use]
    pub fn next(self) -> Option<Self> {
        let spare = self.spare.checked_sub(1)?;
        Some(Self { spare, ..self })
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl From<Fence> for u64 {
    fn from(fence: Fence) -> Self {
        fence.get()
    }
}

impl From<Fence> for i64 {
    fn from(fence: Fence) -> Self {
        fence.get().cast_signed()
    }
}

/// The number is not a fence: 1 to 2^63 - 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid fencing token: expected a number from 1 to 9223372036854775807")]
pub struct FenceError;

impl TryFrom<u64> for Fence {
    type Error = FenceError;

    fn try_from(number: u64) -> Result<Self, FenceError> {
        let is_in_bounds = i64::try_from(number).is_ok();
        let number = NonZeroU64::new(number).filter(|_| is_in_bounds);
        number.map(Self).ok_or(FenceError)
    }
}

impl TryFrom<i64> for Fence {
    type Error = FenceError;

    fn try_from(number: i64) -> Result<Self, FenceError> {
        u64::try_from(number).map_err(|_| FenceError)?.try_into()
    }
}

impl FromStr for Fence {
    type Err = FenceError;

    /// Reads the decimal digits that [`Display`](fmt::Display) writes.
    fn from_str(text: &str) -> Result<Self, FenceError> {
        let number: u64 = text.parse().map_err(|_| FenceError)?;
        let fence = Self::try_from(number)?;
        // Accept only the canonical spelling, because a store may compare fences as strings.
        (fence.to_string() == text)
            .then_some(fence)
            .ok_or(FenceError)
    }
}

/// Serializes the fence as a number.
impl Serialize for Fence {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.get().serialize(serializer)
    }
}

/// Deserializes a fence from a number.
impl<'de> Deserialize<'de> for Fence {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let number = u64::deserialize(deserializer)?;
        number.try_into().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fences_order_by_epoch_and_then_counter() {
        let late = Fence::new(1, COUNTER_LIMIT - 1).unwrap();
        let next = Fence::new(2, 0).unwrap();
        assert!(late < next);
        assert_eq!((next.epoch(), next.counter()), (2, 0));
        assert_eq!((late.epoch(), late.counter()), (1, COUNTER_LIMIT - 1));
        assert!(
            Fence::new(EPOCH_LIMIT - 1, COUNTER_LIMIT - 1)
                .unwrap()
                .get()
                < 1 << 63
        );
        assert_eq!(Fence::new(0, 0), None);
        assert_eq!(Fence::new(EPOCH_LIMIT, 0), None);
        assert_eq!(Fence::new(0, COUNTER_LIMIT), None);
    }

    #[test]
    fn a_block_is_handed_out_in_ascending_order() {
        let fence = |counter| Fence::new(3, counter).unwrap();
        let mut block = FenceBlock::new(fence(7), 3).unwrap();
        for counter in [5, 6, 7] {
            assert_eq!((block.current(), block.last()), (fence(counter), fence(7)));
            block = block.next().unwrap_or(block);
        }
        assert_eq!(block.next(), None);
        assert_eq!(FenceBlock::new(fence(7), 0), None);
        // Counts begin at 1.
        assert!(FenceBlock::new(fence(7), 7).is_some());
        assert_eq!(FenceBlock::new(fence(7), 8), None);
    }

    #[test]
    fn a_fence_survives_every_form_that_it_takes() {
        for number in [1, 1 << COUNTER_BITS, (1 << 63) - 1] {
            let fence = Fence::try_from(number).unwrap();
            assert_eq!(u64::from(fence), number);
            assert_eq!(Fence::try_from(i64::from(fence)), Ok(fence));
            assert_eq!(fence.to_string().parse(), Ok(fence));
            let json = serde_json::to_string(&fence).unwrap();
            assert_eq!(json, number.to_string());
            assert_eq!(serde_json::from_str::<Fence>(&json).unwrap(), fence);
        }
    }

    #[test]
    fn an_invalid_fence_is_refused_in_every_form() {
        for number in [0, 1 << 63, u64::MAX] {
            assert_eq!(Fence::try_from(number), Err(FenceError), "{number}");
            assert_eq!(number.to_string().parse::<Fence>(), Err(FenceError));
            assert!(serde_json::from_str::<Fence>(&number.to_string()).is_err());
        }
        for number in [0, -1, i64::MIN] {
            assert_eq!(Fence::try_from(number), Err(FenceError), "{number}");
        }
        for text in ["", "+1", "01", " 1", "1 ", "0x1", "1.0", "-1"] {
            assert_eq!(text.parse::<Fence>(), Err(FenceError), "{text:?}");
        }
    }
}
