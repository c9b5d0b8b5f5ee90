//! `Display` helpers for error messages.

use std::fmt;
use std::time::Duration;

use crate::proto::lease::{Circumstances, Holder};

pub(super) struct HolderName<'a>(pub(super) Option<&'a Holder>);

impl fmt::Display for HolderName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            // A call that never left the wait queue knows its position, but no holder.
            Some(holder) if holder.circumstances().is_none() || *holder != Holder::default() => {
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
        let known = self.1.and_then(Holder::circumstances);
        let remaining = self.0.map(whole_millis);
        if known.is_some_and(|it| it.is_reader) {
            return f.write_str(", and a waiting writer keeps new readers out");
        }
        write!(f, "{}", Age(self.1))?;
        remaining.map_or(Ok(()), |span| {
            if self.1.is_some_and(Holder::is_shared) {
                write!(
                    f,
                    "; their leases expire within {span:?} unless they are renewed"
                )
            } else if known.is_some_and(|it| it.held_for.is_some()) {
                write!(f, "; it expires within {span:?} unless it is renewed")
            } else {
                write!(f, " for up to {span:?}")
            }
        })
    }
}

/// How long a holder had had its key when it refused a call.
pub(super) struct Age<'a>(pub(super) Option<&'a Holder>);

impl fmt::Display for Age<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let age = self.0.and_then(|it| it.circumstances()?.held_for);
        age.map_or(Ok(()), |age| {
            write!(f, " (taken {} ago)", humantime::format_duration(age))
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
pub(super) struct WaitersAhead<'a>(pub(super) &'a Circumstances);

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
