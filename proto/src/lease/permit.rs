//! Permits: the numbered locks of one semaphore.
//!
//! The permits of the semaphore K are K#0, K#1 and so on. Each is an ordinary exclusive lock, and
//! all are placed on the replicas of K (O11).

use std::sync::Arc;

use super::{Key, KeyBytes};

/// The maximum number of permits per semaphore. A node may scan all of them to grant one.
pub const MAX_PERMITS: u16 = 1024;

/// Separates the key of a semaphore from the number of a permit.
const PERMIT_SEPARATOR: u8 = b'#';

/// Which permit of a semaphore a key names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Permit {
    /// The permit with this zero-based number.
    Number(u16),
    /// Any permits, chosen by the node.
    Any,
}

/// The key of a permit.
///
/// This is a separate kind of key because a caller's key can be any bytes up to
/// [`MAX_KEY_BYTES`](super::MAX_KEY_BYTES), which leaves no names to reserve for permits. Nodes
/// store the two kinds under different prefixes.
pub(super) struct PermitKey {
    /// The semaphore's key, `#`, and the permit number.
    pub(super) name: Vec<u8>,
    /// The length of the semaphore's key.
    route: usize,
    permit: Permit,
    /// See [`Key::permit_limit`].
    limit: u16,
}

#[doc(hidden)]
impl Key {
    /// Returns the key of a permit of this semaphore. If `self` is a permit, its semaphore is used.
    #[must_use]
    pub fn permit(&self, permit: Permit) -> Self {
        self.permit_among(permit, MAX_PERMITS)
    }

    /// Like [`Self::permit`], for a request under a view in which the semaphore has `limit` permits.
    #[must_use]
    pub fn permit_among(&self, permit: Permit, limit: u16) -> Self {
        let mut name = Vec::with_capacity(self.route().len() + "#1023".len());
        name.extend_from_slice(self.route());
        name.push(PERMIT_SEPARATOR);
        match permit {
            Permit::Number(number) => name.extend_from_slice(number.to_string().as_bytes()),
            Permit::Any => name.push(b'*'),
        }
        Self(KeyBytes::Permit(Arc::new(PermitKey {
            name,
            route: self.route().len(),
            permit,
            limit,
        })))
    }

    /// Returns how many permits a release of [`Permit::Any`] looks at (Q4). Comparisons of keys ignore it.
    pub fn permit_limit(&self) -> u16 {
        match &self.0 {
            KeyBytes::Permit(permit) => permit.limit,
            _ => MAX_PERMITS,
        }
    }

    /// Returns the part of this semaphore's permit names that precedes the number.
    pub fn permit_prefix(&self) -> Vec<u8> {
        [self.route(), &[PERMIT_SEPARATOR]].concat()
    }

    /// Parses the name of a numbered permit. Returns `None` if `name` is not one.
    pub fn from_permit_name(name: &[u8]) -> Option<Self> {
        let mark = name.iter().rposition(|&byte| byte == PERMIT_SEPARATOR)?;
        let number: u16 = std::str::from_utf8(&name[mark + 1..]).ok()?.parse().ok()?;
        let key = Self::new(&name[..mark]).ok()?;
        let key = key.permit(Permit::Number(number));
        // Accept only the canonical spelling, without a sign or leading zeros.
        (number < MAX_PERMITS && key.as_bytes() == name).then_some(key)
    }

    /// Returns the bytes used for ring placement and prefix overrides. For a permit, these are the
    /// semaphore's key.
    #[inline]
    pub fn route(&self) -> &[u8] {
        match &self.0 {
            KeyBytes::Permit(permit) => &permit.name[..permit.route],
            _ => self.as_bytes(),
        }
    }

    /// Returns the permit that this key names, if any.
    #[inline]
    pub fn as_permit(&self) -> Option<Permit> {
        match &self.0 {
            KeyBytes::Permit(permit) => Some(permit.permit),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::{IntoKey, MAX_KEY_BYTES};

    #[test]
    fn a_permit_is_never_a_callers_key() {
        let semaphore = Key::new("api/stripe").unwrap();
        let permit = semaphore.permit(Permit::Number(3));
        let same_bytes = Key::new("api/stripe#3").unwrap();
        assert_eq!(permit.as_bytes(), same_bytes.as_bytes());
        assert_ne!(permit, same_bytes);
        assert_eq!(permit.clone().into_key().as_ref(), Ok(&same_bytes));
        assert_ne!(permit.cmp(&same_bytes), std::cmp::Ordering::Equal);
        assert_eq!(
            (permit.route(), same_bytes.as_permit()),
            (semaphore.as_bytes(), None)
        );
        assert_eq!(permit.permit(Permit::Number(3)), permit);
        let longest = Key::new([b'#'; MAX_KEY_BYTES]).unwrap();
        assert_eq!(longest.permit(Permit::Any).route(), longest.as_bytes());
    }

    #[test]
    fn the_name_of_a_permit_reads_back() {
        for key in [&b"k"[..], b"k#7", b"#", b"\x00\xff"] {
            let permit = Key::new(key).unwrap().permit(Permit::Number(1023));
            assert_eq!(Key::from_permit_name(permit.as_bytes()), Some(permit));
        }
        for name in [
            "", "k", "k#", "#1", "k#01", "k#+1", "k#*", "k#1024", "k#99999",
        ] {
            assert_eq!(Key::from_permit_name(name.as_bytes()), None, "{name}");
        }
    }
}
