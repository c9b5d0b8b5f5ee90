//! A pass-through hasher for keys that are already hashed.

use std::hash::Hasher;

/// A hasher that returns the number written to it, which must be a precomputed hash or random bits.
/// It has no seed, so untrusted keys must be hashed with a seeded function first.
#[derive(Default)]
pub(crate) struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn write_u128(&mut self, random: u128) {
        self.0 = (random >> 64) as u64 ^ random as u64;
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes
            .iter()
            .for_each(|&byte| self.0 = self.0 << 8 ^ u64::from(byte));
    }
}
