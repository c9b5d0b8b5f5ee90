//! Finds and locks the first free keys of a list (G14).
//!
//! A search attempts only as many keys as it still needs. If it locked more and gave the rest back, another caller
//! could find every key busy although most are free. So after its first attempts it *inspects* the following keys,
//! which locks nothing, and then attempts the first free ones.

use std::collections::VecDeque;

use crate::acquire::Acquire;
use crate::acquire::call::AcquireCall;
use crate::acquire::failure::with_age;
use crate::acquire::inspect::Replies;
use crate::acquire::many::round::{Refused, Round, Turns};
use crate::acquire::many::{MAX_IN_FLIGHT, complete};
use crate::acquire::waiting::Arrival;
use crate::clock;
use crate::error::{Cause, Error};
use crate::lease::guard::Guard;
use crate::lease::local_queue::queue::Blocker;
use crate::proto::lease::Key;
use crate::proto::node::message::NodeErrorKind;

/// How many keys the first inspection covers, beyond those that the search needs.
const MIN_LOOKAHEAD: usize = 16;

/// The growth of that number after an inspection that has found too few free keys.
const LOOKAHEAD_FACTOR: usize = 8;

/// One search.
pub(super) struct Search<'a> {
    each: &'a Acquire,
    limit: usize,
    /// The keys that may be free, in the caller's order.
    open: VecDeque<&'a Key>,
    /// Keys that are probably busy. Only an attempt can tell, so they come last.
    doubtful: Vec<&'a Key>,
    guards: Vec<Guard>,
    skipped: Vec<(Key, Error)>,
    /// The indices in `skipped` of keys whose nodes have timed out, one for each set of nodes.
    silent: Vec<usize>,
}

/// The leases that a search has got, and the keys that it has skipped. Both are sorted by key.
type Found = (Vec<Guard>, Vec<(Key, Error)>);

impl<'a> Search<'a> {
    pub(super) fn new(each: &'a Acquire, keys: &'a [Key], limit: usize) -> Self {
        Self {
            each,
            limit,
            open: keys.iter().collect(),
            doubtful: Vec::new(),
            guards: Vec::with_capacity(limit.min(keys.len())),
            skipped: Vec::new(),
            silent: Vec::new(),
        }
    }

    pub(super) async fn run(mut self) -> Result<Found, Error> {
        let (mut candidates, mut lookahead) = (self.open.len(), MIN_LOOKAHEAD);
        loop {
            let turns = self.take_turns(candidates)?;
            self.attempt(turns).await?;
            let needed = self.needed();
            if needed == 0 || self.open.is_empty() {
                break;
            }
            candidates = self.open.len();
            if candidates > needed {
                candidates = self.inspect(needed + lookahead).await;
                let factor = if candidates < needed {
                    LOOKAHEAD_FACTOR
                } else {
                    1
                };
                lookahead = (factor * lookahead).min(MAX_IN_FLIGHT);
            }
        }
        if self.needed() > 0 {
            self.attempt_doubtful().await?;
        }
        Ok(self.finish())
    }

    fn needed(&self) -> usize {
        self.limit.saturating_sub(self.guards.len())
    }

    /// Takes the turns of as many keys as are needed, among the first `candidates` open ones.
    fn take_turns(&mut self, candidates: usize) -> Result<Turns<'a>, Error> {
        let (limits, needed) = (self.each.limits()?, self.needed());
        let mut turns = Vec::with_capacity(candidates.min(needed));
        for _ in 0..candidates {
            let Some(key) = self.open.pop_front_if(|_| turns.len() < needed) else {
                break;
            };
            if self.skip_if_silent(key) {
                continue;
            }
            let call = self.each;
            let call = AcquireCall { call, key, limits };
            match self.each.leases.queues.try_enter(key, limits.started) {
                // That caller either gets the key or waits for it. So a router's callers divide a list among
                // them without a race.
                Err(Blocker::Contender) => self.doubtful.push(key),
                Ok(ticket) => turns.push((call, Some(ticket))),
                Err(holder) => match call.bypass(holder) {
                    Ok(()) => turns.push((call, None)),
                    Err(error) => self.skip(key, error),
                },
            }
        }
        Ok(turns)
    }

    /// Attempts all doubtful keys at once, because each attempt may wait for a recall (I4).
    async fn attempt_doubtful(&mut self) -> Result<(), Error> {
        let (call, limits) = (self.each, self.each.limits()?);
        let mut turns = Vec::new();
        for key in std::mem::take(&mut self.doubtful) {
            let call = AcquireCall { call, key, limits };
            match call.enter() {
                Ok(turn) => turns.push((call, turn.unwrap_or_default())),
                Err(error) => self.skip(key, error),
            }
        }
        self.attempt(turns).await?;
        self.guards.truncate(self.limit);
        Ok(())
    }

    /// Tries each key as `try_acquire` does.
    async fn attempt(&mut self, turns: Turns<'a>) -> Result<(), Error> {
        self.each.leases.lifecycle().check()?;
        let (mut round, mut refused) = (Round::new(turns).await?, Vec::new());
        while let Some(result) = round.next(MAX_IN_FLIGHT).await {
            result.map_or_else(|it| refused.push(it), |it| self.guards.push(it));
        }
        // Even a single attempt is repeated after a split vote, a recall or a change of the view.
        let retry = async |refused: Refused<'a>| {
            let (mut call, failed) = (refused.call, Some(refused.failed));
            call.limits.is_of_group = true;
            (
                call.key,
                call.wait(Arrival::with_turn(refused.turn, failed)).await,
            )
        };
        complete(
            refused.into_iter().map(retry),
            |(key, result)| match result {
                Ok(guard) => self.guards.push(guard),
                Err(error) => self.skip(key, error),
            },
        )
        .await;
        self.skip_ended();
        Ok(())
    }

    /// Skips the leases that have ended before their caller could get them, so that further keys take their places.
    fn skip_ended(&mut self) {
        let now = clock::now();
        let has_ended = |guard: &mut Guard| guard.lease().check_unused(now).is_some();
        for guard in self.guards.extract_if(.., has_ended) {
            let (key, ttl) = (guard.key().clone(), guard.lease().ttl.get());
            self.skipped
                .push((key.clone(), Error::TooSlow { key, ttl }));
        }
    }

    /// Inspects up to `count` open keys, and returns how many are free. Those stay at the front.
    async fn inspect(&mut self, count: usize) -> usize {
        let mut keys: Vec<_> = self.open.drain(..count.min(self.open.len())).collect();
        keys.retain(|key| !self.skip_if_silent(key));
        let (leases, mut free) = (&self.each.leases, Vec::new());
        let find = async |(index, key): (usize, &'a Key)| {
            (index, leases.find_holder(key, Replies::Decisive).await)
        };
        let finds = Vec::from_iter(keys.iter().copied().enumerate().map(find));
        complete(finds.into_iter(), |(index, found)| match found {
            Ok(Some(held)) if held.is_idle == Some(true) => free.push(index),
            // Without a quorum, the entries may be those of attempts that will all fail (G12).
            Ok(Some(held)) if held.is_idle.is_none() || !held.is_quorum => {
                self.doubtful.push(keys[index]);
            }
            Ok(Some(held)) => {
                let error = Error::Contended {
                    key: keys[index].clone(),
                    holder: Some(with_age(held.holder)),
                    remaining: held.remaining,
                };
                self.skip(keys[index], error);
            }
            Ok(None) => free.push(index),
            Err(error) => self.skip(keys[index], error),
        })
        .await;
        free.sort_unstable();
        (free.iter().rev()).for_each(|&index| self.open.push_front(keys[index]));
        free.len()
    }

    fn skip(&mut self, key: &Key, error: Error) {
        let is_timeout = |cause: &Cause| matches!(cause, Cause::Failed(error) if error.kind() == NodeErrorKind::Timeout);
        if let Error::NoQuorum { causes, .. } = &error
            && causes.iter().any(|it| is_timeout(&it.cause))
            && self.silence(key).is_none()
        {
            self.silent.push(self.skipped.len());
        }
        self.skipped.push((key.clone(), error));
    }

    /// Returns the error of a key on the same nodes as `key`, if those have timed out.
    fn silence(&self, key: &Key) -> Option<&Error> {
        let mut silent = self.silent.iter().map(|&index| &self.skipped[index]);
        let has_same_nodes = |(other, _): &&(Key, Error)| {
            let view = &self.each.leases.nodes().view;
            view.place(other).nodes() == view.place(key).nodes()
        };
        silent.find(has_same_nodes).map(|(_, error)| error)
    }

    /// Skips `key` if its nodes have timed out. Each further round would wait for them again.
    fn skip_if_silent(&mut self, key: &Key) -> bool {
        let Some(mut error) = self.silence(key).cloned() else {
            return false;
        };
        if let Error::NoQuorum { key: other, .. } = &mut error {
            other.clone_from(key);
        }
        self.skipped.push((key.clone(), error));
        true
    }

    fn finish(mut self) -> Found {
        self.guards.sort_unstable_by(|a, b| a.key().cmp(b.key()));
        self.skipped.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        (self.guards, self.skipped)
    }
}
