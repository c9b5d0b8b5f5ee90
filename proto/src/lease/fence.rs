//! Fencing tokens, which order the successive holders of a key.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A fencing token: a number that grows with every grant of a key. The guarded resource keeps
/// the highest that it has seen and refuses any lower one.
///
/// Only its order has a meaning. See Martin Kleppmann, “How to do distributed locking” (2016), for why a
/// lock needs one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[doc(alias("fencing token", "FencingToken"))]
pub struct Fence(NonZeroU64);

impl Fence {
    /// Returns the number to pass to the protected resource. It is below 2^63.
    pub const fn get(self) -> u64 {
        self.0.get()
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
    /// or exceeds `last`.
    #[inline]
    pub fn new(last: Fence, count: u16) -> Option<Self> {
        let spare = count.checked_sub(1)?;
        (last.get() > spare.into()).then_some(Self { last, spare })
    }

    /// Returns the fence of the current holder.
    #[inline]
    pub fn current(self) -> Fence {
        // `last` is above `spare`, so the number stays above zero.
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

/// Serializes the fence as a string in human-readable formats, because many JSON readers round numbers
/// of this size. Other formats get a `u64`.
impl Serialize for Fence {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            serializer.serialize_u64(self.get())
        }
    }
}

/// Deserializes a fence from a string or an integer.
impl<'de> Deserialize<'de> for Fence {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            deserializer.deserialize_any(FenceVisitor)
        } else {
            deserializer.deserialize_u64(FenceVisitor)
        }
    }
}

struct FenceVisitor;

impl Visitor<'_> for FenceVisitor {
    type Value = Fence;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a fencing token, as a string or an integer")
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Fence, E> {
        number.try_into().map_err(E::custom)
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Fence, E> {
        number.try_into().map_err(E::custom)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Fence, E> {
        text.parse().map_err(E::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_handed_out_in_ascending_order() {
        let fence = |number: u64| Fence::try_from(number).unwrap();
        let mut block = FenceBlock::new(fence(7), 3).unwrap();
        for counter in [5, 6, 7] {
            assert_eq!((block.current(), block.last()), (fence(counter), fence(7)));
            block = block.next().unwrap_or(block);
        }
        assert_eq!(block.next(), None);
        assert_eq!(FenceBlock::new(fence(7), 0), None);
        // Fences begin at 1.
        assert!(FenceBlock::new(fence(7), 7).is_some());
        assert_eq!(FenceBlock::new(fence(7), 8), None);
    }

    #[test]
    fn a_fence_survives_every_form_that_it_takes() {
        for number in [1, (1 << 62) + 1, (1 << 63) - 1] {
            let fence = Fence::try_from(number).unwrap();
            assert_eq!(u64::from(fence), number);
            assert_eq!(Fence::try_from(i64::from(fence)), Ok(fence));
            assert_eq!(fence.to_string().parse(), Ok(fence));
            let json = serde_json::to_string(&fence).unwrap();
            assert_eq!(json, format!("\"{number}\""));
            for json in [json, number.to_string()] {
                assert_eq!(serde_json::from_str::<Fence>(&json).unwrap(), fence);
            }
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
        for json in ["\"0\"", "-1", "4.7e18"] {
            assert!(serde_json::from_str::<Fence>(json).is_err(), "{json}");
        }
    }
}
