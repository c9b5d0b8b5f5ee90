//! The readable log of one seed.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

/// Clones write to the same log.
#[derive(Clone)]
pub(super) struct Journal {
    began: Instant,
    entries: Arc<Mutex<Vec<String>>>,
}

impl Journal {
    pub(super) fn new() -> Self {
        Self {
            began: Instant::now(),
            entries: Arc::default(),
        }
    }

    /// Appends an entry with the current time. Its further lines are indented.
    pub(super) fn record(&self, entry: impl Display) {
        let entry = entry.to_string();
        let entry = entry.trim_end().replace('\n', "\n           | ");
        let millis = self.began.elapsed().as_millis();
        self.entries.lock().push(format!("{millis:>7} ms {entry}"));
    }

    pub(super) fn text(&self) -> String {
        self.entries.lock().join("\n")
    }
}
