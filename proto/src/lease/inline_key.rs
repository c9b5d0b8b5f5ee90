//! Keys that need no allocation.

/// The maximum length of an inline key. With the length byte, it fills four 64-bit words.
const MAX_LEN: usize = 31;

/// A short key, padded with zeros.
///
/// The length comes last, and its unused values provide the niche for the enclosing enum's
/// discriminant. The bytes are thus word-aligned, which speeds up the several copies and
/// comparisons in each acquire.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(C)]
pub(super) struct InlineKey {
    bytes: [u8; MAX_LEN],
    len: Len,
}

/// A length from 1 to [`MAX_LEN`].
#[rustfmt::skip]
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum Len {
    L1 = 1, L2, L3, L4, L5, L6, L7, L8, L9, L10, L11, L12, L13, L14, L15, L16,
    L17, L18, L19, L20, L21, L22, L23, L24, L25, L26, L27, L28, L29, L30, L31,
}

impl Len {
    #[rustfmt::skip]
    const ALL: [Self; MAX_LEN] = {
        use Len::*;
        [
            L1, L2, L3, L4, L5, L6, L7, L8, L9, L10, L11, L12, L13, L14, L15, L16,
            L17, L18, L19, L20, L21, L22, L23, L24, L25, L26, L27, L28, L29, L30, L31,
        ]
    };
}

impl InlineKey {
    /// Creates an inline key. Returns `None` if `key` is empty or too long.
    #[inline]
    pub(super) fn new(key: &[u8]) -> Option<Self> {
        let len = *Len::ALL.get(key.len().checked_sub(1)?)?;
        let mut bytes = [0; MAX_LEN];
        bytes[..key.len()].copy_from_slice(key);
        Some(Self { bytes, len })
    }

    #[inline]
    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::Key;

    #[test]
    fn a_short_key_fills_four_words() {
        assert_eq!(size_of::<Key>(), 32);
        assert_eq!(size_of::<Option<Key>>(), 32);
    }

    #[test]
    fn a_key_has_the_bytes_that_it_was_made_of() {
        let long = [7; MAX_LEN + 1];
        for len in 1..=MAX_LEN {
            let key = InlineKey::new(&long[..len]).unwrap();
            assert_eq!(key.as_bytes(), &long[..len]);
        }
        assert!(InlineKey::new(&long).is_none() && InlineKey::new(&[]).is_none());
        // Zeros at the end count.
        assert!(InlineKey::new(&[0]) != InlineKey::new(&[0, 0]));
    }
}
