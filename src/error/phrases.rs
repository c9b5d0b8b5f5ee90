//! `Display` helpers for error messages.

use std::fmt;
use std::time::Duration;

use crate::clock;
use crate::proto::lease::{Holder, QueuePlace};

/// A token has whole seconds, so a shorter age says nothing.
const MIN_SHOWN_AGE: Duration = Duration::from_secs(2);

pub(super) struct HolderName<'a>(pub(super) Option<&'a Holder>);

impl fmt::Display for HolderName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            // A call that never left the wait queue knows its position, but no holder.
            Some(holder) if holder.queue_place().is_none() || *holder != Holder::default() => {
                holder.fmt(f)
            }
            _ => f.write_str("another holder"),
        }
    }
}

pub(super) struct RemainingTime<'a>(pub(super) Option<Duration>, pub(super) Option<&'a Holder>);

impl fmt::Display for RemainingTime<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self
            .1
            .is_some_and(|it| it.never_expires() && it.is_foreign())
        {
            return f.write_str(
                " forever: the value has no expiry; if it is application data, lock another key, and if it is an abandoned lock, delete it on the server",
            );
        }
        if self.1.is_some_and(Holder::never_expires) {
            return f.write_str(
                " forever: the entry has no expiry; delete it manually with `ringlock release KEY --force`",
            );
        }
        let age = self.1.and_then(Holder::since).map(clock::age);
        let remaining = self.0.map(whole_millis);
        let Some(age) = age.filter(|age| *age >= MIN_SHOWN_AGE) else {
            return remaining.map_or(Ok(()), |span| write!(f, " for up to {span:?}"));
        };
        write!(f, ", which took it {} ago", humantime::format_duration(age))?;
        remaining.map_or(Ok(()), |span| {
            write!(f, "; it expires within {span:?} unless it is renewed")
        })
    }
}

pub(super) struct FirstExpiry(pub(super) Option<Duration>);

impl fmt::Display for FirstExpiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.map_or(Ok(()), |span| {
            write!(f, ", and the first expires within {:?}", whole_millis(span))
        })
    }
}

/// The number of nodes that must grant a lock. A sharded key has one node, and no quorum.
pub(super) struct Needed(pub(super) usize);

impl fmt::Display for Needed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            1 => f.write_str("failed on its node"),
            needed => write!(f, "no quorum of {needed}"),
        }
    }
}

/// The number of nodes that responded during cluster discovery.
pub(super) struct Reached(pub(super) usize);

impl fmt::Display for Reached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            0 => "no node of the cluster can be reached",
            _ => {
                "too few nodes serve a view, and a bootstrap needs all of them: `ringlock status` shows how to bring them back"
            }
        })
    }
}

/// The number of attempts and the time that a call spent before it gave up.
pub(super) struct AttemptSummary(pub(super) u32, pub(super) Duration);

impl fmt::Display for AttemptSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let waited = whole_millis(self.1);
        match self.0 {
            0 => write!(
                f,
                "{waited:?} in the queue behind other callers of this process"
            ),
            1 => write!(f, "1 attempt in {waited:?}"),
            attempts => write!(f, "{attempts} attempts in {waited:?}"),
        }
    }
}

/// Who was ahead of a call in the wait queue when it gave up.
pub(super) struct WaitersAhead<'a>(pub(super) &'a QueuePlace);

impl fmt::Display for WaitersAhead<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(", in the wait queue behind ")?;
        match (self.0.ahead, &self.0.writer) {
            (1, None) => f.write_str("1 other process"),
            (1, Some(writer)) => write!(f, "the writer {writer}"),
            (ahead, None) => write!(f, "{ahead} other processes"),
            (ahead, Some(writer)) => write!(f, "the writer {writer} and {} more", ahead - 1),
        }
    }
}

/// Truncates a duration to whole milliseconds, for display.
pub(crate) fn whole_millis(span: Duration) -> Duration {
    Duration::from_millis(u64::try_from(span.as_millis()).unwrap_or(u64::MAX))
}
