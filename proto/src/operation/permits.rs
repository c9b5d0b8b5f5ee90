//! One attempt to acquire semaphore permits. Each permit is an exclusive lock (O11), so this module
//! wraps a lock attempt and adds the choice of permit.
//!
//! A single replica chooses the permits itself and lists them in its reply (Q2). With several
//! replicas, all are asked for the same permit (Q3). Otherwise grants of different permits would be
//! counted as one quorum. A node that refuses reports its free permits, and the next attempt asks
//! for one that is free on enough nodes.

use std::sync::Arc;

use ringlock_ring::NodeIndex;

use crate::lease::Permit;
use crate::node::message::{AcquireAny, Answer, InUse, NodeError, NodeErrorKind, Reply, Request};
use crate::operation::acquire::{AcquireParams, Attempt, Denied, Grant};
use crate::operation::machine::{Effects, Event, Machine, Step};
use crate::quorum::{Placement, Voter, VoterSet};
use crate::time::Instant;

/// Which permits an attempt asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PermitChoice {
    /// How many permits the semaphore has under the view of the attempt.
    pub limit: u16,
    /// The first permit to try.
    pub first: u16,
    /// The number of permits to take, all or none. Must be 1 with several replicas.
    pub weight: u16,
}

/// Granted permits.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PermitGrant {
    /// The permit numbers, in ascending order.
    pub numbers: Arc<[u16]>,
    /// The grant, which applies to each permit.
    pub grant: Grant,
}

/// A failed attempt to acquire permits.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PermitsDenied {
    /// The permits that may be free on a quorum. Empty if no node reported its free permits.
    pub free: Vec<u16>,
    /// The failure of the underlying lock attempt.
    pub denied: Denied,
}

/// The state machine of one attempt to acquire permits.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PermitAttempt {
    attempt: Attempt,
    choice: PermitChoice,
    numbers: Arc<[u16]>,
    /// The voters that replied FULL, each with its free permits.
    refused: Vec<(Voter, Vec<u16>)>,
}

type PermitEffects = Effects<Result<PermitGrant, PermitsDenied>>;

impl PermitAttempt {
    /// Returns the permit to request: any permit with a single replica, otherwise `number`.
    pub fn permit(placement: &Placement, number: u16) -> Permit {
        match placement.nodes() {
            [_] => Permit::Any,
            _ => Permit::Number(number),
        }
    }

    /// Creates an attempt that has not started. The key in `params` must name the result of
    /// [`permit`](Self::permit).
    pub fn new(params: AcquireParams, choice: PermitChoice) -> Self {
        Self {
            attempt: Attempt::new(params),
            choice,
            numbers: Arc::default(),
            refused: Vec::new(),
        }
    }

    /// Returns true if the node chooses the permits. Each permit then becomes a separate lease.
    pub(crate) fn is_for_any(&self) -> bool {
        self.attempt.params().key.as_permit() == Some(Permit::Any)
    }

    /// See [`Attempt::reached`].
    pub(crate) fn reached(&self) -> VoterSet {
        self.attempt.reached()
    }

    /// Records the permit numbers in a reply, and converts it to the equivalent reply for a lock.
    fn handle_reply(&mut self, from: NodeIndex, answer: Answer) -> Answer {
        match answer {
            Ok(Reply::Permits { numbers, counter }) if self.matches_request(&numbers) => {
                self.numbers = numbers;
                Ok(Reply::Granted { counter })
            }
            Ok(Reply::Permits { .. }) => Err(NodeError::new(
                NodeErrorKind::Protocol,
                "the node granted different permits than were requested",
            )),
            Ok(Reply::Full(in_use)) => {
                let InUse {
                    free,
                    rival: holder,
                } = *in_use;
                let voter = self.placement().voter(from);
                self.refused.extend(voter.map(|voter| (voter, free)));
                Ok(Reply::Busy(holder))
            }
            other => other,
        }
    }

    fn matches_request(&self, numbers: &[u16]) -> bool {
        let PermitChoice { limit, weight, .. } = self.choice;
        let is_asked_for = match self.attempt.params().key.as_permit() {
            Some(Permit::Number(number)) => *numbers == [number],
            _ => numbers.len() == usize::from(weight),
        };
        let are_distinct = numbers.is_sorted_by(|a, b| a < b);
        is_asked_for && are_distinct && numbers.last().is_some_and(|&last| last < limit)
    }

    /// Returns the permits for which the replies do not rule out a quorum.
    fn free(&self) -> Vec<u16> {
        let is_free = |number: &u16| {
            let holds = |(_, free): &&(Voter, Vec<u16>)| free.binary_search(number).is_err();
            let held_at = self.refused.iter().filter(holds).map(|(voter, _)| *voter);
            !self.placement().is_blocked_by(held_at.collect())
        };
        if self.refused.is_empty() {
            Vec::new()
        } else {
            (0..self.choice.limit).filter(is_free).collect()
        }
    }
}

impl Machine for PermitAttempt {
    type Outcome = Result<PermitGrant, PermitsDenied>;

    fn on(&mut self, now: Instant, confirmed_at: Instant, event: Event) -> PermitEffects {
        let event = match event {
            Event::Answered { from, step, answer } => Event::Answered {
                from,
                step,
                answer: self.handle_reply(from, answer),
            },
            other => other,
        };
        let effects = self.attempt.on(now, confirmed_at, event);
        let outcome = effects.outcome.map(|outcome| match outcome {
            Ok(grant) => Ok(PermitGrant {
                numbers: Arc::clone(&self.numbers),
                grant,
            }),
            Err(denied) => Err(PermitsDenied {
                free: self.free(),
                denied,
            }),
        });
        // Q4: a node that replied FULL has no entry. Waiters are refused often, so skip the
        // RELEASE.
        let refused: VoterSet = self.refused.iter().map(|(voter, _)| *voter).collect();
        Effects {
            send: effects.send,
            probe: effects.probe,
            release: effects.release.minus(refused),
            acknowledged: effects.acknowledged,
            vouching: effects.vouching,
            missing: effects.missing,
            outcome,
        }
    }

    fn request(&self, step: Step, to: Voter) -> Request {
        match self.attempt.request(step, to) {
            Request::Acquire {
                view,
                key,
                token,
                ttl,
                slot,
                floor,
                ..
            } => Request::AcquireAny(Box::new(AcquireAny {
                view,
                key,
                limit: self.choice.limit,
                first: self.choice.first,
                weight: self.choice.weight,
                token,
                ttl,
                slot,
                floor,
            })),
            write_back => write_back,
        }
    }

    fn placement(&self) -> &Placement {
        self.attempt.placement()
    }

    fn started_at(&self) -> Instant {
        self.attempt.started_at()
    }
}

#[cfg(test)]
mod tests {
    use crate::lease::Counting;
    use std::time::Duration;

    use super::*;
    use crate::lease::{Key, Token, Ttl};
    use crate::node::message::{CurrentHolder, FenceCounterId, ViewId};

    const T0: Instant = Instant::from_nanos(100_000_000_000);

    /// Starts an attempt for `weight` of four permits, beginning with the third.
    fn started(nodes: u16, weight: u16) -> PermitAttempt {
        let nodes: Vec<NodeIndex> = (0..nodes).map(NodeIndex::new).collect();
        let placement = Placement::stable(FenceCounterId::SINGLE, &nodes);
        let (limit, first) = (4, 2);
        let ttl = Duration::from_secs(10);
        let params = AcquireParams {
            counting: Counting::SAMPLE,
            view: ViewId {
                epoch: 3,
                digest: 33,
            },
            view_lease: Duration::from_secs(5),
            key: Key::new("k")
                .unwrap()
                .permit(PermitAttempt::permit(&placement, first)),
            token: Token::new(7, None),
            previous_token: None,
            ttl: Ttl::new(ttl, ttl).unwrap(),
            fences: 1,
            placement,
            t0: T0,
        };
        let choice = PermitChoice {
            limit,
            first,
            weight,
        };
        let mut attempt = PermitAttempt::new(params, choice);
        let effects = attempt.on(T0, T0, Event::Start { probes: Vec::new() });
        assert_eq!(effects.send, Some((Step::Main, placement.voters())));
        attempt
    }

    fn hears(attempt: &mut PermitAttempt, from: u16, reply: Reply) -> PermitEffects {
        let (from, step) = (NodeIndex::new(from), Step::Main);
        let answer = Ok(reply);
        attempt.on(T0, T0, Event::Answered { from, step, answer })
    }

    fn permits(numbers: &[u16]) -> Reply {
        Reply::Permits {
            numbers: numbers.into(),
            counter: 9,
        }
    }

    fn full(free: &[u16]) -> Reply {
        Reply::Full(Box::new(InUse {
            free: free.into(),
            rival: CurrentHolder::UNKNOWN,
        }))
    }

    #[test]
    fn a_single_node_chooses() {
        let outcome = hears(&mut started(1, 2), 0, permits(&[0, 3])).outcome;
        let granted = outcome.unwrap().unwrap();
        assert_eq!(*granted.numbers, [0, 3]);
        assert_eq!(granted.grant.fences.current(), Counting::SAMPLE.fence(9));
    }

    #[test]
    fn other_permits_than_were_asked_for_are_not_trusted() {
        for (nodes, weight, numbers) in [
            (1, 2, &[1][..]),
            (1, 2, &[3, 1]),
            (1, 2, &[1, 1]),
            (1, 2, &[1, 2, 3]),
            (1, 1, &[4]),
            (1, 1, &[]),
            (3, 1, &[1]),
        ] {
            let mut attempt = started(nodes, weight);
            let first = hears(&mut attempt, 0, permits(numbers)).outcome;
            let outcome = match nodes {
                1 => first,
                _ => hears(&mut attempt, 1, permits(numbers)).outcome,
            };
            assert!(matches!(outcome, Some(Err(_))), "{numbers:?}");
        }
    }

    #[test]
    fn refusals_say_what_is_free_at_a_quorum() {
        let mut attempt = started(3, 1);
        assert_eq!(hears(&mut attempt, 0, permits(&[2])).outcome, None);
        assert_eq!(hears(&mut attempt, 1, full(&[0, 1])).outcome, None);
        let effects = hears(&mut attempt, 2, full(&[1, 3]));
        let denied = effects.outcome.unwrap().unwrap_err();
        // Each is held at one node at most, except the third.
        assert_eq!(denied.free, [0, 1, 3]);
        assert_eq!(effects.release.len(), 1, "only where it was granted");

        let mut attempt = started(1, 1);
        let effects = hears(&mut attempt, 0, full(&[]));
        assert!(effects.release.is_empty() && effects.outcome.unwrap().is_err());
    }
}
