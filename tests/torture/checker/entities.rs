//! The entities in a history: calls, workers and faults.

use std::collections::HashMap;

use crate::checker::spans::Spans;
use crate::history::{CallId, Fault, Refusal, Time};

/// Interns names as numbers.
#[derive(Default)]
pub(super) struct Names<'a> {
    ids: HashMap<&'a str, u32>,
    names: Vec<&'a str>,
}

impl<'a> Names<'a> {
    pub(super) fn id(&mut self, name: &'a str) -> u32 {
        *self.ids.entry(name).or_insert_with(|| {
            self.names.push(name);
            (self.names.len() - 1) as u32
        })
    }

    pub(super) fn find(&self, name: &str) -> Option<u32> {
        self.ids.get(name).copied()
    }

    pub(super) fn name(&self, id: u32) -> &'a str {
        self.names[id as usize]
    }

    pub(super) fn len(&self) -> usize {
        self.names.len()
    }
}

/// The outcome of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    None,
    Granted,
    Refused(Refusal),
    Abandoned,
}

/// An extension that the library decided between `after` and `at`, when it was recorded.
#[derive(Clone, Copy)]
pub(super) struct Extension {
    pub(super) after: Time,
    pub(super) at: Time,
    /// The new expiry.
    pub(super) until: Time,
}

/// One call that requests a lease, and the lease.
pub(super) struct Call {
    pub(super) call_id: CallId,
    pub(super) by: u32,
    pub(super) key: u32,
    pub(super) asked: Time,
    pub(super) ttl: Time,
    pub(super) wait: Time,
    /// How many attempts may follow the wait, if it is a key of `acquire_many` or `try_acquire_some`.
    pub(super) full_attempts: u64,
    pub(super) answer: Answer,
    /// Whether the error names a node that grants nothing because its clock was stepped.
    pub(super) met_a_hold: bool,
    /// When the answer came.
    pub(super) done: Time,
    /// The earliest time at which the library can have decided the grant.
    pub(super) granted_after: Time,
    pub(super) fence: u64,
    /// The expiry time at the grant.
    pub(super) until: Time,
    pub(super) view: u32,
    /// An index into [`Timeline::sets`].
    pub(super) set: u32,
    /// The expiry time after the last extend.
    pub(super) last_until: Time,
    pub(super) moves: Vec<Extension>,
    pub(super) ended: Option<Time>,
    pub(super) lost: Option<Time>,
    /// The earliest time at which the library can have given up the lease before its expiry.
    pub(super) lost_after: Option<Time>,
    /// When the call's worker was killed.
    pub(super) killed_at: Option<Time>,
}

impl Call {
    /// Returns the lease's expiry time, as known to its holder at `at`.
    pub(super) fn until_at(&self, at: Time) -> Time {
        let known = self.moves.partition_point(|it| it.at <= at);
        let last = self.moves[..known].last();
        last.map_or(self.until, |it| it.until.max(self.until))
    }

    /// Returns when the holder stopped relying on the lease. Being killed counts, because the
    /// holder can no longer do the protected work.
    pub(super) fn end(&self) -> Time {
        let ends = [self.ended, self.lost, self.killed_at]
            .into_iter()
            .flatten();
        ends.fold(self.last_until, Time::min)
    }

    pub(super) fn is_granted(&self) -> bool {
        self.answer == Answer::Granted
    }
}

/// A worker process.
#[derive(Default)]
pub(super) struct Worker {
    /// The periods in which the worker did not run.
    pub(super) away: Spans,
    /// Those periods, and the ones in which one of its threads waited for a CPU.
    pub(super) without_cpu: Spans,
    /// All of those, and the periods in which the machine stalled another process.
    pub(super) delayed: Spans,
    pub(super) killed_at: Option<Time>,
    /// The time of the worker's last record.
    pub(super) last: Time,
}

/// A fault of a node or a worker.
pub(super) struct InjectedFault<'a> {
    pub(super) fault: &'a Fault,
    pub(super) injected: Time,
    pub(super) repaired: Time,
}
