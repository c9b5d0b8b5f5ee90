//! Permit limits, and the search for a semaphore's limit among thousands.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

/// How many permits each semaphore with a certain prefix has.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PermitLimit {
    /// The prefix of the semaphores' keys. The longest matching prefix applies.
    pub prefix: String,
    /// The number of permits per semaphore, from 1 to [`MAX_PERMITS`](crate::lease::MAX_PERMITS).
    pub permits: u16,
}

/// Permit limits in the order of their prefixes.
pub(crate) struct SortedLimits<'l>(Cow<'l, [PermitLimit]>);

impl<'l> SortedLimits<'l> {
    /// Sorts a copy of `limits`, unless they are in order.
    pub(crate) fn new(limits: &'l [PermitLimit]) -> Self {
        let mut limits = Cow::Borrowed(limits);
        if !limits.is_sorted_by_key(|it| &it.prefix) {
            limits.to_mut().sort_by(|a, b| a.prefix.cmp(&b.prefix));
        }
        Self(limits)
    }

    /// Takes limits that are known to be in order, as those of a view are.
    pub(crate) fn presorted(limits: &'l [PermitLimit]) -> Self {
        Self(Cow::Borrowed(limits))
    }

    /// Returns the limit that has the longest prefix of the semaphore `name`.
    pub(crate) fn longest_match(&self, mut name: &[u8]) -> Option<&PermitLimit> {
        loop {
            let before = self.0.partition_point(|it| it.prefix.as_bytes() <= name);
            let nearest = self.0[..before].last()?;
            if name.starts_with(nearest.prefix.as_bytes()) {
                return Some(nearest);
            }
            // A prefix of `name` sorts before `nearest`, so it is a prefix of that too.
            let pairs = name.iter().zip(nearest.prefix.as_bytes());
            name = &name[..pairs.take_while(|(a, b)| a == b).count()];
        }
    }

    /// Returns the number of permits of the semaphore `name`.
    pub(crate) fn permits_of(&self, name: impl AsRef<[u8]>) -> Option<u16> {
        self.longest_match(name.as_ref()).map(|it| it.permits)
    }

    /// Returns the number of permits that is listed for exactly this `prefix`.
    pub(crate) fn entry(&self, prefix: &str) -> Option<u16> {
        let found = self.longest_match(prefix.as_bytes())?;
        (found.prefix == prefix).then_some(found.permits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every set of prefixes of up to three letters from two, and every name of up to four.
    #[test]
    fn the_search_finds_what_a_scan_finds() {
        let word = |number: u16| format!("{number:b}")[1..].to_owned();
        let names: Vec<_> = (1..32).map(word).collect();
        for set in 0..1_u16 << 14 {
            let numbers = (2..16).filter(|number| set >> (number - 2) & 1 == 1);
            let limit = |permits| PermitLimit {
                prefix: word(permits),
                permits,
            };
            let limits: Vec<_> = numbers.map(limit).collect();
            let sorted = SortedLimits::new(&limits);
            for name in &names {
                let matching = limits.iter().filter(|it| name.starts_with(&it.prefix));
                let longest = matching.max_by_key(|it| it.prefix.len());
                assert_eq!(sorted.longest_match(name.as_bytes()), longest, "{name}");
                let exact = longest.filter(|it| it.prefix == *name);
                assert_eq!(sorted.entry(name), exact.map(|it| it.permits), "{name}");
            }
        }
    }
}
