//! Notices that the user must see even if the program has no `tracing` subscriber.

use std::fmt;
use std::io::{self, Write as _};
use std::time::Duration;

use crate::runtime::{helper, log_queue};
use crate::telemetry::emit::has_no_subscriber;

/// The shortest wait that gets a notice.
pub(crate) const MIN_WAIT: Duration = Duration::from_secs(1);

/// Prints a notice, with control characters escaped. One about a `wait` is left out if that is short.
macro_rules! notice {
    (wait: $wait:expr, $($text:tt)+) => {
        if $wait >= $crate::telemetry::notice::MIN_WAIT {
            notice!($($text)+)
        }
    };
    ($($text:tt)+) => {
        $crate::telemetry::notice::print_without_subscriber(&Plain(format_args!($($text)+)))
    };
}

pub(super) use notice;

/// Writes `notice` to standard error if there is no `tracing` subscriber. A subscriber receives the
/// corresponding event instead, and may deliberately filter it out.
pub(crate) fn print_without_subscriber(notice: &impl fmt::Display) {
    if has_no_subscriber() {
        // A single write keeps the line whole in a log that other processes share.
        let line = format!("ringlock: {notice}\n");
        let bytes = line.len();
        // There is nowhere left to report this failure.
        #[expect(clippy::disallowed_methods, reason = "on a caller or a helper")]
        let write = move || drop(io::stderr().write_all(line.as_bytes()));
        if helper::must_not_block() {
            helper::post_event(log_queue::WARN_LIMIT, bytes, write);
        } else {
            write();
        }
    }
}
