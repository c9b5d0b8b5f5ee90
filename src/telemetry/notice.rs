//! Notices that the user must see even if the program has no `tracing` subscriber.

use std::fmt;
use std::io::{self, Write as _};
use std::time::Duration;

use crate::runtime::{helper, log};
use crate::telemetry::emit::has_no_subscriber;

/// Writes `notice` to standard error if there is no `tracing` subscriber. A subscriber receives the
/// corresponding event instead, and may deliberately filter it out.
pub(crate) fn print_without_subscriber(notice: &impl fmt::Display) {
    if has_no_subscriber() {
        // A single write keeps the line whole in a log that other processes share.
        let line = format!("ringlock: {notice}\n");
        // There is nowhere left to report this failure.
        let bytes = line.len();
        #[expect(clippy::disallowed_methods, reason = "on a caller or a helper")]
        let write = move || drop(io::stderr().write_all(line.as_bytes()));
        if helper::must_not_block() {
            log::post(Some(tracing::Level::WARN), bytes, write);
        } else {
            write();
        }
    }
}

/// The shortest wait that gets a notice.
const MIN_NOTICE_DELAY: Duration = Duration::from_secs(1);

/// Prints the notice for a wait of at least a second, if there is no `tracing` subscriber.
pub(crate) fn print_wait(wait: Duration, notice: &impl fmt::Display) {
    if wait >= MIN_NOTICE_DELAY {
        print_without_subscriber(notice);
    }
}
