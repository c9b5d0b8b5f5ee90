//! An enum over the state machines of all lease operations.

use crate::lease::Loss;
use crate::node::message::{Answer, Reply, Request};
use crate::operation::acquire::{Attempt, Denied, Grant};
use crate::operation::extend::{Extend, ExtendOutcome};
use crate::operation::machine::{Effects, Event, Machine, Step};
use crate::operation::permits::{PermitAttempt, PermitGrant, PermitsDenied};
use crate::quorum::{Placement, Voter};
use crate::time::Instant;

/// An operation in progress.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Running {
    /// An attempt to acquire a lock.
    Attempt(Attempt),
    /// An attempt to acquire permits. Boxed because it is less common.
    Permits(Box<PermitAttempt>),
    /// An extend.
    Extend(Extend),
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The outcome of a lock attempt.
    Attempt(Result<Grant, Denied>),
    /// The outcome of a permit attempt.
    Permits(Result<PermitGrant, PermitsDenied>),
    /// The outcome of an extend.
    Extend(ExtendOutcome),
}

impl Outcome {
    /// Shortens a successful operation's lease so that it ends by `limit`.
    #[inline]
    pub(crate) fn end_by(&mut self, limit: Instant) {
        if let Self::Attempt(Ok(Grant { valid_until, .. }))
        | Self::Permits(Ok(PermitGrant {
            grant: Grant { valid_until, .. },
            ..
        }))
        | Self::Extend(ExtendOutcome::Extended(valid_until)) = self
        {
            *valid_until = limit.min(*valid_until);
        }
    }
}

/// Evaluates `$act` with `$machine` bound to the state machine inside `$running`.
macro_rules! machine {
    ($running:expr, $machine:ident => $act:expr) => {
        match $running {
            Running::Attempt($machine) => $act,
            Running::Permits($machine) => $act,
            Running::Extend($machine) => $act,
        }
    };
}

impl Running {
    /// Returns true if `answer`, received after the lease ended for the reason `end`, may leave an
    /// orphaned entry. The caller must then release that entry (B5, B12).
    ///
    /// A RELEASE follows its ACQUIRE on the same connection and cannot overtake it (C8). An extend
    /// can run on a different thread than the holder, so a RELEASE may overtake an EXTEND, which
    /// then recreates the entry. A request that can create an entry and gets no reply is assumed to
    /// have created one.
    pub(crate) fn leaves_entry(&self, step: Step, answer: &Answer, end: Loss) -> bool {
        let (is_made, making) = match self {
            Self::Attempt(_) | Self::Permits(_) => {
                let is_granted =
                    matches!(answer, Ok(Reply::Granted { .. } | Reply::Permits { .. }));
                (is_granted, Step::Main)
            }
            Self::Extend(_) => {
                let is_kept = matches!(answer, Ok(Reply::Kept { .. } | Reply::Made { .. }));
                (is_kept, Step::Heal)
            }
        };
        let may_be_made =
            is_made || step == making && answer.as_ref().is_err_and(|error| !error.is_unsent());
        may_be_made
            && match (self, end) {
                // KEPT has created nothing. A second RELEASE could overtake the holder's own, which
                // would then report a lost lease (R2), or take the entry from its adopter (H1).
                (Self::Extend(_), Loss::Released | Loss::HandedOver) => {
                    !matches!(answer, Ok(Reply::Kept { .. }))
                }
                (_, Loss::Released | Loss::HandedOver) => false,
                _ => true,
            }
    }
}

impl Machine for Running {
    type Outcome = Outcome;

    #[inline]
    fn on(&mut self, now: Instant, confirmed_at: Instant, event: Event) -> Effects<Outcome> {
        match self {
            Self::Attempt(machine) => machine.on(now, confirmed_at, event).map(Outcome::Attempt),
            Self::Permits(machine) => machine.on(now, confirmed_at, event).map(Outcome::Permits),
            Self::Extend(machine) => machine.on(now, confirmed_at, event).map(Outcome::Extend),
        }
    }

    fn request(&self, step: Step, to: Voter) -> Request {
        machine!(self, machine => machine.request(step, to))
    }

    fn undo(&self, to: Voter) -> Option<Request> {
        machine!(self, machine => machine.undo(to))
    }

    fn placement(&self) -> &Placement {
        machine!(self, machine => machine.placement())
    }

    fn started_at(&self) -> Instant {
        machine!(self, machine => machine.started_at())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ringlock_ring::NodeIndex;

    use super::*;
    use crate::lease::{Counting, Key, Token, Ttl};
    use crate::node::message::{FenceCounterId, NodeError, NodeErrorKind, ViewId};
    use crate::operation::acquire::AcquireParams;
    use crate::operation::extend::ExtendParams;
    use crate::operation::known::Known;

    const TTL: Duration = Duration::from_secs(10);
    const T0: Instant = Instant::from_nanos(100_000_000_000);

    fn running() -> [Running; 2] {
        let placement = Placement::stable(FenceCounterId::SINGLE, &[NodeIndex::new(0)]);
        let (view, view_lease) = (
            ViewId {
                epoch: 1,
                digest: 1,
            },
            TTL,
        );
        let (key, token) = (Key::new("k").unwrap(), Token::new(1, None));
        let ttl = Ttl::new(TTL, TTL).unwrap();
        let attempt = Attempt::new(AcquireParams {
            counting: Counting::SAMPLE,
            view,
            view_lease,
            key: key.clone(),
            token: token.clone(),
            previous_token: None,
            ttl,
            fences: 1,
            placement,
            t0: T0,
        });
        let extend = Extend::new(ExtendParams {
            view,
            view_lease,
            key,
            token,
            counting: Counting::SAMPLE,
            fence: Counting::SAMPLE.fence(1),
            ttl,
            placement,
            established: 1,
            known: Known::NONE,
            valid_until: T0 + TTL,
            t0: T0,
        });
        [Running::Attempt(attempt), Running::Extend(extend)]
    }

    #[test]
    fn an_entry_outlives_no_lease() {
        let silence = NodeError::new(NodeErrorKind::Timeout, "no answer");
        let unsent = Err(silence.clone().unsent());
        let [granted, kept, made, lost] = [
            Reply::Granted { counter: 1 },
            Reply::Kept { counter: 1 },
            Reply::Made { counter: 1 },
            Reply::Lost(None),
        ]
        .map(Ok);
        let silence = Err(silence);
        let [attempt, extend] = running();
        let ends = [Loss::Expired, Loss::Gone, Loss::Released, Loss::HandedOver];
        // For each reason for ending, whether an entry remains that must be released.
        for (running, step, answer, leaves) in [
            (&attempt, Step::Main, &granted, [true, true, false, false]),
            (&attempt, Step::Main, &silence, [true, true, false, false]),
            (&attempt, Step::Main, &unsent, [false; 4]),
            (&attempt, Step::WriteBack, &silence, [false; 4]),
            (&extend, Step::Main, &kept, [true, true, false, false]),
            (&extend, Step::Heal, &made, [true; 4]),
            (&extend, Step::Heal, &silence, [true; 4]),
            (&extend, Step::Heal, &unsent, [false; 4]),
            // An extend creates entries only when it heals.
            (&extend, Step::Main, &silence, [false; 4]),
            (&extend, Step::Main, &lost, [false; 4]),
        ] {
            let left = ends.map(|end| running.leaves_entry(step, answer, end));
            assert_eq!(left, leaves, "{step:?}: {answer:?}");
        }
    }
}
