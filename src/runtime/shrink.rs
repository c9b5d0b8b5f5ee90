//! Returns the memory of hash maps after a burst.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};

/// A map may always keep this capacity, so that an ordinary load causes no reallocation.
const MAX_IDLE_CAPACITY: usize = 256;

/// Shrinks `map` if it is less than an eighth full. Calling this after every removal takes
/// amortized constant time.
#[inline]
pub(crate) fn shrink_if_sparse<K: Eq + Hash, V, S: BuildHasher>(map: &mut HashMap<K, V, S>) {
    if map.capacity() > MAX_IDLE_CAPACITY && map.len() < map.capacity() / 8 {
        map.shrink_to(2 * map.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drained_map_returns_its_memory() {
        let mut map: HashMap<_, _> = (0..20_000).map(|key| (key, ())).collect();
        for key in 0..20_000 {
            assert!(map.remove(&key).is_some());
            shrink_if_sparse(&mut map);
        }
        assert!(map.capacity() <= MAX_IDLE_CAPACITY, "{}", map.capacity());
    }
}
