//! How a lease shares its key with others.

use crate::lease::Ttl;

/// The lock mode of a lease. It is part of the token, so every request carries it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// No other lease of the key is valid at the same time.
    #[default]
    Exclusive,
    /// Exclusive, requested by a writer that is waiting for readers. If readers still hold the key,
    /// the node admits no new reader for this long. Later attempts renew the intent (W2).
    Intent(Ttl),
    /// Other shared leases of the key may be valid at the same time.
    Shared,
}

impl Mode {
    /// Returns true for a shared (read) lease.
    #[inline]
    pub fn is_shared(self) -> bool {
        self == Self::Shared
    }

    /// Returns the bits that distinguish the modes in a token's hash.
    #[inline]
    pub(super) fn hash_bits(self) -> u128 {
        match self {
            Self::Exclusive => 0,
            Self::Intent(_) => 1 << 126,
            Self::Shared => 1 << 127,
        }
    }
}
