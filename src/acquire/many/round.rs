//! One attempt at each of several keys, with the results in the order of the keys.
//!
//! The requests go out together, and the caller waits only for the first result that it lacks. So a round needs no
//! task, allocation or wake-up for each key.

use std::collections::VecDeque;

use crate::acquire::call::{AcquireCall, StartedAttempt, Turn};
use crate::acquire::failure::FailedAttempt;
use crate::error::Error;
use crate::lease::guard::Guard;
use crate::runtime::cork::corked;

/// The call and the turn for each key of a round.
pub(super) type Turns<'a> = Vec<(AcquireCall<'a>, Turn)>;

/// The keys of a round that have no result yet. Dropping it releases them, and passes their turns on.
pub(super) struct Round<'a> {
    entries: VecDeque<Entry<'a>>,
    /// How many of the first entries have been started.
    started: usize,
}

struct Entry<'a> {
    progress: Progress,
    call: AcquireCall<'a>,
    /// Dropped last, so that the next caller's request follows the release.
    turn: Turn,
}

enum Progress {
    Open,
    /// The previous turn has left an idle lease.
    Reused(Guard),
    Started(StartedAttempt),
}

/// A failed attempt, and what its caller needs to retry.
pub(super) struct Refused<'a> {
    pub(super) call: AcquireCall<'a>,
    pub(super) turn: Turn,
    pub(super) failed: Box<FailedAttempt>,
}

impl<'a> Round<'a> {
    /// Takes over idle leases, and lets other processes go first where that is due (U3).
    pub(super) async fn new(turns: Turns<'a>) -> Result<Self, Error> {
        let mut pause = None;
        let entry = |(call, mut turn): (AcquireCall<'a>, Turn)| {
            let progress = match call.take_over(&mut turn) {
                Some(guard) => {
                    call.call.leases.counters().reused.increment();
                    guard.keep_turn(turn.take());
                    Progress::Reused(guard)
                }
                None => {
                    pause = pause.max(call.pause(&mut turn));
                    Progress::Open
                }
            };
            Entry {
                progress,
                call,
                turn,
            }
        };
        let round = Self {
            entries: turns.into_iter().map(entry).collect(),
            started: 0,
        };
        if let Some((pause, first)) = pause.zip(round.entries.front()) {
            Box::pin(first.call.leave_to_others(pause)).await?;
        }
        Ok(round)
    }

    /// Returns the result for the next key, with up to `width` attempts in flight.
    pub(super) async fn next(&mut self, width: usize) -> Option<Result<Guard, Refused<'a>>> {
        let end = width.min(self.entries.len());
        if self.started < end && self.started <= width / 2 {
            corked(|| {
                self.entries
                    .range_mut(self.started..end)
                    .for_each(Entry::start)
            });
            self.started = end;
        }
        let Entry {
            progress,
            call,
            turn,
        } = self.entries.pop_front()?;
        self.started -= 1;
        let started = match progress {
            Progress::Open => call.start_attempt(false),
            Progress::Reused(guard) => return Some(Ok(guard)),
            Progress::Started(started) => started,
        };
        Some(match call.await_attempt(started).await {
            Ok(won) => {
                call.call.leases.counters().granted.increment();
                let guard = call.call.guard(won);
                guard.keep_turn(turn);
                Ok(guard)
            }
            Err(failed) => Err(Refused { call, turn, failed }),
        })
    }
}

impl Entry<'_> {
    fn start(&mut self) {
        if matches!(self.progress, Progress::Open) {
            self.progress = Progress::Started(self.call.start_attempt(false));
        }
    }
}

impl Drop for Round<'_> {
    fn drop(&mut self) {
        corked(|| self.entries.clear());
    }
}
