//! What the bits of a token say (O7): since when its holder has the key, and whether it locks several keys.
//!
//! The 128 bits are a mark of 24, the seconds since the Unix epoch in 32, and 72 random bits. The last 8 of those are
//! zero in a call for several keys. A token without the mark is all random.

const MARK: u128 = 0x72_6c_6b;
const RANDOM_BITS: u32 = 72;

/// Returns the bits of a token that is created at `unix_seconds`.
#[inline]
pub fn stamped(random: u128, unix_seconds: u32) -> u128 {
    (MARK << u32::BITS | u128::from(unix_seconds)) << RANDOM_BITS
        | random & ((1 << RANDOM_BITS) - 1)
}

/// Marks the `bits` of a token as those of a call for several keys, or of another call (G15).
#[inline]
pub fn with_kind_of_call(bits: u128, is_of_set: bool) -> u128 {
    if is_of_set { bits & !0xff } else { bits | 1 }
}

/// Returns true if the hex `digits` of a token are marked as those of a call for several keys.
pub(super) fn is_of_set(digits: &[u8]) -> bool {
    digits.ends_with(b"00")
}

/// Returns the time in the hex `digits` of a token.
pub(super) fn unix_seconds(digits: &[u8]) -> Option<u32> {
    let stamp = u128::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()? >> RANDOM_BITS;
    (stamp >> u32::BITS == MARK).then_some(stamp as u32)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::lease::Token;

    #[test]
    fn only_a_stamped_token_has_a_time() {
        let since = |bits| Token::new(bits, Some("web-1:7".into())).holder().since();
        for random in [0, 1 << 71, u128::MAX] {
            let expected = Duration::from_secs(1_800_000_000);
            assert_eq!(since(stamped(random, 1_800_000_000)), Some(expected));
            assert_eq!(since(random), None);
        }
        assert_ne!(stamped(1 << 71, 7), stamped(0, 7));
    }
}
