//! Makes the server forget the keys that a tracked read has found absent (O10).
//!
//! A server tracks a key until it is next written, even after the reader has disconnected. A key
//! that exists will be deleted or expire, but an absent one may never be written again.

use std::collections::HashMap;
use std::sync::LazyLock;
use std::time::Duration;

use crate::node::redis::resp::encoder::command;
use crate::proto::time::Instant;
use crate::runtime::shrink::shrink_if_sparse;

const SCRIPT: &str = include_str!("untrack.lua");

static SCRIPT_HASH: LazyLock<String> =
    LazyLock::new(|| sha1_smol::Sha1::from(SCRIPT).digest().to_string());

/// An absent key stays tracked for one to two times this long after its last use. Most are written
/// by then, and need no request.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

/// The interval while more than [`MAX_UNHURRIED`] keys are tracked.
const HURRIED_SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// More than the caches of `hints` keep, so a hurried sweep causes few extra reads.
const MAX_UNHURRIED: usize = 1_024;

/// The most keys of one script call. After a process has exited, only its first call may still run.
const MAX_BATCH: usize = 4_096;

/// The absent keys that the server tracks for this process, by their full names.
#[derive(Debug, Default)]
pub(super) struct AbsentKeys {
    /// Whether each key has been used since the last sweep.
    names: HashMap<Vec<u8>, bool>,
    swept_at: Instant,
}

impl AbsentKeys {
    pub(super) fn insert(&mut self, name: Vec<u8>) {
        self.names.insert(name, true);
    }

    /// Keeps a key tracked, because this process still relies on its invalidation.
    pub(super) fn keep(&mut self, name: &[u8]) {
        if let Some(is_used) = self.names.get_mut(name) {
            *is_used = true;
        }
    }

    /// Records that a key has been written.
    pub(super) fn remove(&mut self, name: &[u8]) {
        self.names.remove(name);
        shrink_if_sparse(&mut self.names);
    }

    pub(super) fn next_sweep(&self) -> Option<Instant> {
        match self.names.len() {
            0 => None,
            1..=MAX_UNHURRIED => Some(self.swept_at + SWEEP_INTERVAL),
            _ => Some(self.swept_at + HURRIED_SWEEP_INTERVAL),
        }
    }

    /// Removes and returns the keys that have not been used for a whole interval.
    pub(super) fn take_unused(&mut self, now: Instant) -> Vec<Vec<u8>> {
        if self.next_sweep().is_none_or(|due| now < due) {
            return Vec::new();
        }
        self.swept_at = now;
        let unused = self.names.extract_if(|_, is_used| !std::mem::take(is_used));
        unused.map(|(name, _)| name).collect()
    }

    pub(super) fn all(&self) -> Vec<Vec<u8>> {
        self.names.keys().cloned().collect()
    }
}

/// Encodes the commands that untrack `names`, and returns their number.
pub(super) fn encode_untrack(names: &[Vec<u8>], out: &mut Vec<u8>) -> usize {
    if names.is_empty() {
        return 0;
    }
    // The least-privileged user may not send EVAL, and nothing here is retried after NOSCRIPT.
    command(out, &[b"SCRIPT", b"LOAD", SCRIPT.as_bytes()]);
    for batch in names.chunks(MAX_BATCH) {
        let count = batch.len().to_string();
        let mut words = vec![&b"EVALSHA"[..], SCRIPT_HASH.as_bytes(), count.as_bytes()];
        words.extend(batch.iter().map(Vec::as_slice));
        command(out, &words);
    }
    1 + names.len().div_ceil(MAX_BATCH)
}
