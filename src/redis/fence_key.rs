//! The names of the keys that store the highest fence of a resource.
//!
//! Redis Cluster runs a script only on keys of one hash slot, so every name here is in the slot
//! of the resource.

use std::sync::LazyLock;

use crc16::{State, XMODEM};

/// The number of hash slots in a Redis Cluster.
const SLOTS: u16 = 16_384;

/// The keys that a fenced write uses besides those of its commands.
#[derive(Debug)]
pub(super) struct FenceKeys<'a> {
    resource: &'a [u8],
    /// Stores the highest fence. The script reads the resource's name from it.
    pub(super) primary: Vec<u8>,
    /// The usual name of the fence key, if that is in another hash slot. Outside a cluster it is
    /// checked and written too, because earlier versions know no other.
    pub(super) secondary: Option<Vec<u8>>,
}

impl<'a> FenceKeys<'a> {
    pub(super) fn new(resource: &'a [u8]) -> Self {
        let tag = hash_tag(resource);
        let usual = match tag {
            // Without the colon, `{a}` and `a` would share a fence key.
            Some(_) => [resource, b":!f"].concat(),
            None => [b"{", resource, b"}!f"].concat(),
        };
        let (primary, secondary) = if hash_tag(&usual) == tag.or(Some(resource)) {
            (usual, None)
        } else {
            // An empty name, or one with a `}`, cannot be a hash tag.
            let slot = hash_slot(resource);
            (in_slot([resource, b":!f:"].concat(), slot), Some(usual))
        };
        Self {
            resource,
            primary,
            secondary,
        }
    }

    /// Returns a key that never exists between scripts.
    pub(super) fn scratch(&self) -> Vec<u8> {
        if self.secondary.is_some() {
            return in_slot([self.resource, b":!f?"].concat(), hash_slot(self.resource));
        }
        // Same prefix and suffix as the fence key, so the same ACL patterns match.
        let ending = &self.primary[self.primary.len() - b"}!f".len()..];
        [&self.primary, &b"?"[..], ending].concat()
    }
}

/// Returns the hash slot of a key in a Redis Cluster.
pub(super) fn hash_slot(key: &[u8]) -> u16 {
    State::<XMODEM>::calculate(hash_tag(key).unwrap_or(key)) % SLOTS
}

/// Returns the part of a key that decides its hash slot, if it has one.
fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let open = key.iter().position(|&byte| byte == b'{')?;
    let rest = &key[open + 1..];
    let tag = &rest[..rest.iter().position(|&byte| byte == b'}')?];
    (!tag.is_empty()).then_some(tag)
}

/// Appends to `key`, which has no hash tag, the first suffix that moves it into `slot`. The result
/// is stored data and must never change.
fn in_slot(mut key: Vec<u8>, slot: u16) -> Vec<u8> {
    /// For each slot, the first four characters from `@` to `O` that hash to it.
    static SUFFIXES: LazyLock<Vec<[u8; 4]>> = LazyLock::new(|| {
        let mut suffixes = vec![[0; 4]; SLOTS.into()];
        for number in (0..=u16::MAX).rev() {
            let suffix = [12, 8, 4, 0].map(|shift| b'@' + (number >> shift & 15) as u8);
            suffixes[usize::from(hash_slot(&suffix))] = suffix;
        }
        suffixes
    });
    // CRCs are linear: crc(key + suffix) = crc(zero-padded key) XOR crc(suffix).
    let difference = hash_slot(&[&key[..], &[0; 4]].concat()) ^ slot;
    key.extend(SUFFIXES[usize::from(difference)]);
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_fence_keys_never_change() {
        let text = |key: Vec<u8>| String::from_utf8(key).unwrap();
        for (resource, primary, secondary) in [
            ("order:42", "{order:42}!f", None),
            ("{order:42}", "{order:42}:!f", None),
            ("cart:{42}:lines", "cart:{42}:lines:!f", None),
            ("a{b", "{a{b}!f", None),
            (
                "cart:{}:{42}",
                "cart:{}:{42}:!f:@JDH",
                Some("{cart:{}:{42}}!f"),
            ),
            ("a}b", "a}b:!f:ABBE", Some("{a}b}!f")),
            ("", ":!f:CJNE", Some("{}!f")),
        ] {
            let keys = FenceKeys::new(resource.as_bytes());
            assert_eq!(text(keys.primary), primary);
            assert_eq!(keys.secondary.map(text).as_deref(), secondary);
        }
    }

    #[test]
    fn a_key_can_be_moved_into_every_slot() {
        assert_eq!(hash_slot(b"123456789"), 0x31c3);
        for slot in 0..SLOTS {
            assert_eq!(hash_slot(&in_slot(b"a}b{c".into(), slot)), slot);
        }
    }

    #[test]
    fn all_keys_are_in_the_slot_of_the_resource() {
        // Every name of up to six characters from these three.
        let mut names = vec![Vec::new()];
        while let Some(name) = names.pop() {
            let keys = FenceKeys::new(&name);
            let slots = [&keys.primary, &keys.scratch()].map(|key| hash_slot(key));
            assert_eq!(slots, [hash_slot(&name); 2], "{}", name.escape_ascii());
            if name.len() < 6 {
                names.extend(b"{}a".map(|next| [&name[..], &[next]].concat()));
            }
        }
    }
}
