//! A cluster's name, and the key prefix that a topology records.

use xxhash_rust::xxh3::xxh3_64;

use crate::membership::configuration::topology::Topology;

/// The key prefix of a process that configures none.
pub const DEFAULT_KEY_PREFIX: &str = "ringlock:";

/// Separator between the [`origin`] of a cluster and the part of its name that a bootstrap renews.
const ORIGIN_SEPARATOR: char = '.';

/// Maximum recorded length of an escaped prefix; far below `MAX_TEXT`.
const MAX_PREFIX_LEN: usize = 256;

#[doc(hidden)]
impl Topology {
    /// Returns the [recorded key prefix](Self#structfield.key_prefix).
    pub fn key_prefix(&self) -> Option<&str> {
        self.key_prefix.as_deref()
    }

    /// Returns the recorded key prefix as it was configured. `None` if no prefix was recorded,
    /// or only the beginning of a long one.
    pub fn decoded_key_prefix(&self) -> Option<String> {
        let recorded = self.key_prefix()?;
        let prefix = unescape(recorded)?;
        // A truncated prefix ends in a digest, and does not survive the round trip.
        (encode_key_prefix(&prefix) == recorded).then_some(prefix)
    }

    /// Records the prefix of the cluster's keys.
    #[must_use]
    pub fn with_key_prefix(mut self, prefix: &str) -> Self {
        self.key_prefix = Some(encode_key_prefix(prefix));
        self
    }

    /// Sets the name of a cluster that has none.
    #[must_use]
    pub fn named(mut self, name: &str) -> Self {
        if self.cluster.is_empty() {
            self.cluster = name.into();
        }
        self
    }

    /// Removes the cluster's name.
    #[must_use]
    pub fn unnamed(mut self) -> Self {
        self.cluster.clear();
        self
    }

    /// Returns true unless both topologies record a key prefix and the prefixes differ.
    pub(crate) fn shares_key_prefix(&self, other: &Self) -> bool {
        match (self.key_prefix(), other.key_prefix()) {
            (Some(own), Some(others)) => own == others,
            _ => true,
        }
    }
}

/// Returns the name that the cluster called `cluster` got at its first start (B6).
pub fn origin(cluster: &str) -> &str {
    cluster.split(ORIGIN_SEPARATOR).next().unwrap_or_default()
}

/// Returns the name for a bootstrapped cluster, which keeps the origin of the `earlier` name.
pub(crate) fn renewed(earlier: Option<&str>, fresh: &str) -> String {
    match earlier {
        Some(earlier) => format!("{}{ORIGIN_SEPARATOR}{fresh}", origin(earlier)),
        None => fresh.into(),
    }
}

/// Returns `prefix` as a topology records it: see [`Topology::key_prefix`].
pub fn encode_key_prefix(prefix: &str) -> String {
    let mut text: String = prefix.escape_default().collect();
    if text.len() > MAX_PREFIX_LEN {
        // The escaped text is ASCII only.
        text.truncate(MAX_PREFIX_LEN);
        text += &format!("#{:016x}", xxh3_64(prefix.as_bytes()));
    }
    text
}

/// Reverses [`str::escape_default`].
fn unescape(text: &str) -> Option<String> {
    let mut plain = String::new();
    let mut rest = text;
    while let Some((before, escape)) = rest.split_once('\\') {
        plain += before;
        let (code, tail) = escape.split_at_checked(1)?;
        rest = tail;
        plain.push(match code {
            "t" => '\t',
            "r" => '\r',
            "n" => '\n',
            "u" => {
                let (digits, tail) = tail.strip_prefix('{')?.split_once('}')?;
                rest = tail;
                char::from_u32(u32::from_str_radix(digits, 16).ok()?)?
            }
            quoted => quoted.chars().next()?,
        });
    }
    Some(plain + rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recorded_key_prefix_is_decoded_unless_it_was_truncated() {
        let recorded = |prefix: &str| Topology::sample(&["a"], 1).with_key_prefix(prefix);
        for prefix in [
            "",
            "lock/",
            "a\\u{41}\\",
            "\t\r\n'\"\0 schl\u{fc}ssel \u{1f512}",
        ] {
            assert_eq!(recorded(prefix).decoded_key_prefix().unwrap(), prefix);
        }
        assert!(recorded(&"x".repeat(256)).decoded_key_prefix().is_some());
        assert_eq!(recorded(&"x".repeat(257)).decoded_key_prefix(), None);
        assert_eq!(Topology::sample(&["a"], 1).decoded_key_prefix(), None);
    }
}
