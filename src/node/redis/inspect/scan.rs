//! Lists the locked keys on a server with SCAN.

use std::collections::BTreeSet;

use crate::node::redis::inspect::{Found, Inspector, Server, unexpected_reply};
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::error_reply::ErrorReply;
use crate::node::redis::resp::parser::{Replies, Value};
use crate::proto::lease::Key;
use crate::proto::node::message::NodeError;

/// The COUNT of each SCAN call. One call blocks the server for a few hundred microseconds.
const SCAN_COUNT: &[u8] = b"1000";

/// The maximum number of SCAN commands per call, which covers about a million keys.
pub const MAX_SCAN_ROUNDS: usize = 1000;

/// The Redis types of exclusive and shared locks.
const LOCKS: &[u8] = b"string";
const READERS: &[u8] = b"zset";

/// No type filter.
pub(super) const ANY: &[u8] = b"";

/// What a scan or a sample looks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyKind {
    /// Exclusive and shared locks.
    Locks,
    /// Permits that are in use.
    Permits,
    /// Keys that have a wait queue.
    Queues,
}

impl KeyKind {
    /// Returns the SCAN pattern for the keys of this kind that start with `prefix`.
    pub(super) fn pattern(self, server: &Server, prefix: &[u8]) -> Vec<u8> {
        match self {
            Self::Locks => pattern(server.key_prefix(), prefix),
            Self::Permits => pattern(&server.permit_prefix(), prefix),
            Self::Queues => pattern(&server.queue_prefix(), prefix),
        }
    }

    /// Converts a `name` that matches the pattern to its key.
    pub(super) fn key(self, server: &Server, name: &[u8]) -> Option<Key> {
        match self {
            Self::Locks | Self::Permits => server.key(name),
            Self::Queues => server.queued_key(name),
        }
    }
}

/// The result of a scan of a server.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Scan {
    /// The keys, sorted.
    pub keys: Vec<Key>,
    /// Whether the list may be incomplete.
    pub is_cut: bool,
    /// Whether keys were left out because the ACL denies them.
    pub has_denied_keys: bool,
    /// How many keys were left out because they hold data or another client's lock.
    pub skipped_entries: usize,
    search: Search,
}

impl Scan {
    /// Returns true if the scan stopped at its round limit, and [`Inspector::continue_scan`] can
    /// resume it.
    pub fn is_unfinished(&self) -> bool {
        !self.search.types.is_empty()
    }
}

/// The filter and position of a scan.
#[derive(Clone, Debug)]
struct Search {
    kind: KeyKind,
    pattern: Vec<u8>,
    /// The Redis types that remain to be scanned, starting with the current one.
    types: &'static [&'static [u8]],
    cursor: Vec<u8>,
    most: usize,
}

impl Inspector<'_> {
    /// Returns up to `most` locked keys that start with `prefix`. With the default `key_prefix`,
    /// the result also includes keys under that prefix whose values are not locks.
    ///
    /// Sends at most [`MAX_SCAN_ROUNDS`] SCAN commands; use [`continue_scan`](Self::continue_scan)
    /// to resume. Keys that are created or deleted during the scan may or may not be returned.
    ///
    /// # Errors
    /// As [`facts`](Self::facts).
    ///
    /// # Cancel safety
    /// A dropped call changes nothing on the server.
    pub async fn scan(&mut self, prefix: &[u8], max: usize) -> Result<Scan, NodeError> {
        // Any key under the key prefix is a lock or blocks one, so skip the type filter. Each type
        // would need its own pass, at about a second per million keys.
        let types: &[&[u8]] = if self.server.key_prefix().is_empty() {
            &[LOCKS, READERS]
        } else {
            &[ANY]
        };
        self.scan_names(KeyKind::Locks, prefix, types, max).await
    }

    /// Returns up to `most` held permits of the semaphores whose keys start with `prefix`.
    ///
    /// # Errors
    /// As [`facts`](Self::facts).
    ///
    /// # Cancel safety
    /// A dropped call changes nothing on the server.
    pub async fn scan_permits(&mut self, prefix: &[u8], max: usize) -> Result<Scan, NodeError> {
        self.scan_names(KeyKind::Permits, prefix, &[LOCKS], max)
            .await
    }

    /// Returns up to `max` keys that start with `prefix` and have a wait queue.
    pub async fn scan_queues(&mut self, prefix: &[u8], max: usize) -> Result<Scan, NodeError> {
        self.scan_names(KeyKind::Queues, prefix, &[ANY], max).await
    }

    /// Resumes an unfinished scan, with the same limit on SCAN commands.
    ///
    /// # Errors
    /// As [`facts`](Self::facts).
    ///
    /// # Cancel safety
    /// A dropped call changes nothing on the server.
    pub async fn continue_scan(&mut self, scan: Scan) -> Result<Scan, NodeError> {
        let mut search = scan.search;
        let mut keys = BTreeSet::from_iter(scan.keys);
        let (mut rounds, mut has_denied_keys) = (0, scan.has_denied_keys);
        let mut skipped_entries = scan.skipped_entries;
        while rounds < MAX_SCAN_ROUNDS {
            let Some((wanted, others)) = search.types.split_first() else {
                break;
            };
            if keys.len() > search.most {
                break;
            }
            let answer = self.page(&search.cursor, &search.pattern, wanted).await?;
            let (next, names) = page(&answer).ok_or_else(|| unexpected_reply(&answer, "SCAN"))?;
            // Reading a hundred values takes about as long as a round.
            rounds += 1 + usize::from(self.server.may_have_data()) * names.len() / 100;
            let listed = names
                .into_iter()
                .filter_map(|name| search.kind.key(self.server, name));
            let listed = listed.collect();
            keys.extend(match search.kind {
                KeyKind::Queues => listed,
                KeyKind::Locks | KeyKind::Permits => {
                    self.without_data(listed, &mut has_denied_keys, &mut skipped_entries)
                        .await?
                }
            });
            if next == b"0" {
                search.types = others;
            }
            search.cursor = next.to_vec();
        }
        let is_cut = keys.len() > search.most || !search.types.is_empty();
        if keys.len() > search.most {
            // Enough keys were found, so mark the scan as finished.
            search.types = &[];
        }
        let keys = keys.into_iter().take(search.most).collect();
        Ok(Scan {
            keys,
            is_cut,
            has_denied_keys,
            skipped_entries,
            search,
        })
    }

    /// Removes the application's keys, so that they do not use up a scan's limit.
    async fn without_data(
        &mut self,
        mut keys: Vec<Key>,
        has_denied_keys: &mut bool,
        skipped_entries: &mut usize,
    ) -> Result<Vec<Key>, NodeError> {
        let server = self.server;
        if !server.may_have_data() || keys.is_empty() {
            return Ok(keys);
        }
        if server.key_prefix().is_empty() {
            // SCAN also lists keys that the user may not access.
            let write = |out: &mut Vec<u8>| {
                keys.iter()
                    .for_each(|key| command(out, &[b"PTTL", &server.name(key)]))
            };
            let answers = self.ask(write, keys.len()).await?;
            let mut values = Replies::new(&answers);
            let listed = keys.len();
            keys.retain(|_| !matches!(values.next(), Some(Value::Error(line)) if ErrorReply::parse(line).is_key_denial()));
            *has_denied_keys |= keys.len() < listed;
        }
        let found = self.find(&keys).await?;
        *skipped_entries += found
            .iter()
            .filter(|it| matches!(it, Found::NoLock))
            .count();
        let locks = keys
            .into_iter()
            .zip(found)
            .filter(|(_, found)| !found.entries().is_empty());
        Ok(locks.map(|(key, _)| key).collect())
    }

    /// Scans for keys of a `kind` that start with `prefix`, whose values have one of these types.
    async fn scan_names(
        &mut self,
        kind: KeyKind,
        prefix: &[u8],
        types: &'static [&'static [u8]],
        max: usize,
    ) -> Result<Scan, NodeError> {
        let search = Search {
            kind,
            pattern: kind.pattern(self.server, prefix),
            types,
            cursor: b"0".to_vec(),
            most: max,
        };
        let begun = Scan {
            keys: Vec::new(),
            is_cut: true,
            has_denied_keys: false,
            skipped_entries: 0,
            search,
        };
        self.continue_scan(begun).await
    }

    /// Sends one SCAN command for keys of type `kind`, and returns the raw reply.
    pub(super) async fn page(
        &mut self,
        cursor: &[u8],
        pattern: &[u8],
        kind: &[u8],
    ) -> Result<Vec<u8>, NodeError> {
        let mut write = vec![&b"SCAN"[..], cursor, b"MATCH", pattern];
        write.extend([&b"COUNT"[..], SCAN_COUNT]);
        if kind != ANY {
            write.extend([b"TYPE", kind]);
        }
        self.ask(|out| command(out, &write), 1).await
    }
}

/// Returns the MATCH pattern for Redis keys that start with `kind` followed by `prefix`.
fn pattern(kind: &[u8], prefix: &[u8]) -> Vec<u8> {
    [&escaped(kind), &*escaped(prefix), b"*"].concat()
}

/// Escapes `text` so that a pattern matches it literally.
fn escaped(text: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::new();
    for &byte in text {
        if matches!(byte, b'*' | b'?' | b'[' | b']' | b'\\') {
            pattern.push(b'\\');
        }
        pattern.push(byte);
    }
    pattern
}

/// Parses a SCAN reply into the next cursor and the key names.
pub(super) fn page(answer: &[u8]) -> Option<(&[u8], Vec<&[u8]>)> {
    let mut values = Replies::new(answer);
    values.list(2)?;
    let cursor = values.bulk()?;
    let Value::List(len) = values.next()? else {
        return None;
    };
    let names = (0..len).map(|_| values.bulk()).collect::<Option<_>>()?;
    Some((cursor, names))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_literal() {
        assert_eq!(escaped(b"a*b?[c]\\"), b"a\\*b\\?\\[c\\]\\\\");
    }

    #[test]
    fn malformed_replies_are_rejected() {
        assert!(page(b"*2\r\n$1\r\n0\r\n*1\r\n:1\r\n").is_none());
    }
}
