//! The fast path for acquiring a key that has a single replica: one request and one reply (G11).
//!
//! The outcome is the same as that of [`Attempt`](crate::operation::acquire::Attempt), without the
//! state machine. A test compares the two for every kind of reply.

use std::time::Duration;

use ringlock_ring::NodeIndex;

use crate::lease::{Counting, FenceBlock, Ttl};
use crate::node::message::{Answer, Reply};
use crate::operation::acquire::{Denied, DenyReason, Grant};
use crate::operation::known::Known;
use crate::operation::machine::Refusal;
use crate::quorum::VoterSet;
use crate::time::{Instant, valid_until};

/// The parameters of a single-replica attempt, a subset of
/// [`AcquireParams`](crate::operation::acquire::AcquireParams).
#[derive(Clone, Copy, Debug)]
pub struct OwnerAttempt {
    /// How the values of the owner's fence counter map to fences.
    pub counting: Counting,
    /// How long a confirmation of the view is valid.
    pub view_lease: Duration,
    /// The TTL of the entry.
    pub ttl: Ttl,
    /// The number of fences requested.
    pub fences: u16,
    /// The start time, read once before the request is sent.
    pub t0: Instant,
}

impl OwnerAttempt {
    /// Returns the outcome for the owner's reply. After a failure, the caller must send the owner a
    /// RELEASE, unless the request was never sent or the key was busy (G9).
    #[inline]
    pub fn decide(
        &self,
        owner: NodeIndex,
        answer: Answer,
        now: Instant,
        confirmed_at: Instant,
    ) -> Result<Grant, Denied> {
        let fences = match answer {
            Ok(Reply::Granted { counter }) => self.counting.block(counter, self.fences),
            _ => None,
        };
        let Some(fences) = fences else {
            return Err(Denied {
                reason: DenyReason::Votes,
                granted: 0,
                refusals: vec![(owner, Refusal::from_answer(answer))],
            });
        };
        self.grant(fences, now, confirmed_at)
            .map_err(|reason| Denied {
                reason,
                granted: 1,
                refusals: Vec::new(),
            })
    }

    #[inline]
    fn grant(
        &self,
        fences: FenceBlock,
        now: Instant,
        confirmed_at: Instant,
    ) -> Result<Grant, DenyReason> {
        let valid_until = valid_until(self.t0, self.ttl.get());
        // G7: the entry may have expired while the reply was in transit.
        if now >= valid_until {
            return Err(DenyReason::Expired);
        }
        // G6: a partitioned owner may not know that the cluster has moved the key.
        if self.t0 >= confirmed_at + self.view_lease {
            return Err(DenyReason::Unconfirmed);
        }
        Ok(Grant {
            fences,
            valid_until,
            known: Known {
                seen: VoterSet::OWNER,
                vouching: VoterSet::OWNER,
            },
            wrote_back: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::{Key, Token};
    use crate::node::message::{
        CurrentHolder, FenceCounterId, NodeError, NodeErrorKind, NodeStatus, ViewId,
    };
    use crate::operation::acquire::{AcquireParams, Attempt, created_no_entry};
    use crate::operation::machine::{Event, Machine, Step};
    use crate::quorum::Placement;

    const TTL: Duration = Duration::from_secs(10);
    const T0: Instant = Instant::from_nanos(100_000_000_000);

    /// Every kind of answer that a node can give to any request.
    fn answers() -> Vec<Answer> {
        let holder = CurrentHolder::UNKNOWN;
        let status = Box::new(NodeStatus {
            serving: None,
            nonce: None,
            stamped: None,
            incarnation: "run".into(),
        });
        let silence = NodeError::new(NodeErrorKind::Timeout, "no answer");
        let size = Counting::SAMPLE.range.size;
        let counts = [0, 1, 2, 3, size - 1, size, u64::MAX];
        let mut answers: Vec<_> = counts.map(|counter| Ok(Reply::Granted { counter })).into();
        answers.extend([
            Ok(Reply::Busy(holder.clone())),
            Ok(Reply::Lost(Some(holder))),
            Ok(Reply::Lost(None)),
            Ok(Reply::Kept { counter: 9 }),
            Ok(Reply::Made { counter: 9 }),
            Ok(Reply::Stale(None)),
            Ok(Reply::Released),
            Ok(Reply::Missing),
            Ok(Reply::Foreign),
            Ok(Reply::Done),
            Ok(Reply::Status(status)),
            Err(silence.clone()),
            Err(silence.unsent()),
        ]);
        answers
    }

    #[test]
    fn it_decides_like_the_machine() {
        let placement = Placement::stable(FenceCounterId::SINGLE, &[NodeIndex::new(3)]);
        let (owner, view_lease) = (NodeIndex::new(3), Duration::from_secs(5));
        let ttl = Ttl::new(TTL, TTL).unwrap();
        let end = valid_until(T0, TTL);
        let tick = Duration::from_nanos(1);
        let mut decided = 0;
        for (epoch, fences) in [(1, 1), (1, 3), (u32::MAX, 1)] {
            let view = ViewId { epoch, digest: 7 };
            for answer in answers() {
                for now in [T0, end - tick, end, end + tick] {
                    for confirmed_at in [T0, T0 - view_lease + tick, T0 - view_lease] {
                        let mut machine = Attempt::new(AcquireParams {
                            counting: Counting::SAMPLE,
                            view,
                            view_lease,
                            key: Key::new("k").unwrap(),
                            token: Token::new(7, None),
                            previous_token: None,
                            ttl,
                            fences,
                            placement,
                            t0: T0,
                        });
                        let probes = Vec::new();
                        let started = machine.on(T0, confirmed_at, Event::Start { probes });
                        assert_eq!(started.send, Some((Step::Main, VoterSet::OWNER)));
                        let event = Event::Answered {
                            from: owner,
                            step: Step::Main,
                            answer: answer.clone(),
                        };
                        let effects = machine.on(now, confirmed_at, event);
                        let attempt = OwnerAttempt {
                            counting: Counting::SAMPLE,
                            view_lease,
                            ttl,
                            fences,
                            t0: T0,
                        };
                        let outcome = attempt.decide(owner, answer.clone(), now, confirmed_at);
                        let is_owed = outcome.is_err() && !created_no_entry(&answer);
                        assert_eq!(!effects.release.is_empty(), is_owed, "{answer:?}");
                        assert_eq!(effects.outcome, Some(outcome), "{answer:?}");
                        assert!(effects.send.is_none() && effects.probe.is_empty());
                        decided += 1;
                    }
                }
            }
        }
        assert_eq!(decided, 3 * 20 * 12);
    }
}
