//! Runs an all-or-nothing acquire of several keys.
//!
//! All callers take keys in one order, that of their bytes, and wait for a key only
//! while they hold none after it, so waiting callers cannot deadlock (G15). If no key is
//! busy, one round takes them all.

use std::time::Duration;

use crate::acquire::Acquire;
use crate::acquire::call::AcquireCall;
use crate::acquire::many::MAX_IN_FLIGHT;
use crate::acquire::many::guard_set::extend_each;
use crate::acquire::many::round::{Refused, Round, Turns};
use crate::acquire::retry::Limits;
use crate::acquire::waiting::Arrival;
use crate::clock;
use crate::error::Error;
use crate::lease::guard::Guard;
use crate::lease::set_warning::SetWarning;
use crate::proto::lease::Key;

/// The minimum number of concurrent attempts in a round that follows a busy key. The window shrinks
/// because every lease beyond the next busy key must be released again.
const MIN_WINDOW: usize = 64;

/// The shortest pause between two checks of the leases that are kept alive during
/// the wait.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_millis(1);

/// One acquire call for a set of keys.
pub(super) struct AcquireAllCall<'k> {
    each: Acquire,
    /// The settings for keys that are locked in shared mode, if there are any.
    reader: Option<Acquire>,
    /// Those keys, sorted.
    shared: &'k [Key],
    limits: Limits,
}

impl<'k> AcquireAllCall<'k> {
    pub(super) fn new(each: Acquire, shared: &'k [Key], limits: Limits) -> Self {
        Self {
            reader: (!shared.is_empty()).then(|| each.clone().shared()),
            each,
            shared,
            limits: Limits {
                is_of_set: true,
                is_of_group: true,
                ..limits
            },
        }
    }

    fn is_shared(&self, key: &Key) -> bool {
        !self.shared.is_empty() && self.shared.binary_search(key).is_ok()
    }

    /// Returns the single-key call for `key`.
    fn call_for<'a>(&'a self, key: &'a Key) -> AcquireCall<'a> {
        let reader = self.reader.as_ref().filter(|_| self.is_shared(key));
        let (call, limits) = (reader.unwrap_or(&self.each), self.limits);
        AcquireCall { call, key, limits }
    }

    /// Locks `keys`, which are sorted, and returns their leases.
    pub(super) async fn lock_all(&self, keys: &[Key]) -> Result<Vec<Guard>, Error> {
        debug_assert!(keys.is_sorted(), "one lock order prevents deadlocks");
        // Count the call again: waiting for a key suspends one count, but other keys stay locked.
        let _active = self.each.leases.active_calls.enter();
        if let Some(key) = self.shared.first() {
            self.each.check_shared(key, &self.limits).await?;
        }
        let mut guards = Vec::with_capacity(keys.len());
        // A round must not keep the other nodes' keys while one node hangs.
        let mut is_hasty = self.each.leases.nodes().view.len() > 1;
        // The wait bounds the loop.
        while !self.win(keys, &mut guards, &mut is_hasty).await? {
            guards.clear();
            // After a shutdown, the next round fails with `Closed`.
            let is_late = self.limits.deadline.is_some_and(|end| clock::now() >= end);
            if (is_late || self.each.retry.is_one_try()) && !self.each.leases.lifecycle().is_shut()
            {
                let (key, ttl) = (keys[0].clone(), self.limits.ttl.get());
                return Err(self.limits.give_up(1, Error::TooSlow { key, ttl }));
            }
        }
        Ok(guards)
    }

    /// Returns false if a lease was lost or given up, so that the call must start over.
    async fn win(
        &self,
        keys: &[Key],
        guards: &mut Vec<Guard>,
        is_hasty: &mut bool,
    ) -> Result<bool, Error> {
        let mut width = MAX_IN_FLIGHT;
        loop {
            self.each.leases.lifecycle().check()?;
            let round = self.round(&keys[guards.len()..], width, *is_hasty);
            let Some(round) = self.keeping(guards, round).await else {
                return Ok(false);
            };
            let (more, obstacle) = round?;
            width = (2 * more.len()).clamp(MIN_WINDOW, MAX_IN_FLIGHT);
            guards.extend(more);
            let (Some(missing), Some(obstacle)) = (keys.get(guards.len()), obstacle) else {
                break;
            };
            // The next round follows this key's grant, which shows that its node was only slow.
            *is_hasty &= obstacle.refusal.iter().all(|it| it.error.is_contention());
            // Boxed, so that waiting does not enlarge the future of a call whose keys are free.
            let call = self.call_for(missing);
            let mut locking = Box::pin(call.wait(obstacle));
            let holds_others = !guards.is_empty() && !self.each.retry.is_one_try();
            let locked = tokio::select! {
                biased;
                locked = self.keeping(guards, locking.as_mut()) => locked,
                () = self.outage(missing), if holds_others => {
                    // Release the other keys, so that the outage does not block their callers too.
                    guards.clear();
                    locking.await.err().map(Err)
                }
            };
            match locked {
                Some(guard) => guards.push(guard?),
                None => return Ok(false),
            }
        }
        match self.freshen_all(guards).await {
            Ok(()) => {
                let now = clock::now();
                Ok(guards.iter().all(|guard| guard.lease().loss(now).is_none()))
            }
            Err(Error::Lost { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Waits until this process's latest failure at `key` is an outage rather than contention.
    async fn outage(&self, key: &Key) {
        while !self.call_for(key).is_in_outage() {
            clock::sleep_until(clock::now() + self.node_timeout()).await;
        }
    }

    /// Takes the keys' turns in order, up to the first key that has a local caller ahead or may
    /// have a FIFO queue of other processes.
    fn turns<'a>(&'a self, keys: &'a [Key]) -> Result<(Turns<'a>, Option<Arrival>), Error> {
        let mut turns = Vec::with_capacity(keys.len());
        for key in keys {
            let acquire_call = self.call_for(key);
            // Readers of this process need no turn.
            if self.is_shared(key) {
                turns.push((acquire_call, None));
                continue;
            }
            let turn = match acquire_call.enter()? {
                Ok(turn) => turn,
                Err(arrival) => return Ok((turns, Some(arrival))),
            };
            if acquire_call.must_queue(&turn) {
                return Ok((turns, Some(Arrival::with_turn(turn, None))));
            }
            turns.push((acquire_call, turn));
        }
        Ok((turns, None))
    }

    /// Retries until all of `guards` have enough time left, or the limits are
    /// reached.
    async fn freshen_all(&self, guards: &[Guard]) -> Result<(), Error> {
        let give_up = |error| self.limits.give_up(1, error);
        let mut last = None;
        loop {
            // A call that is polled only after its deadline still gets time for the replies.
            let now = clock::now();
            let limit = (self.limits.answer_by())
                .map(|limit| limit.max(now + now.saturating_since(limit).min(self.node_timeout())));
            let freshened = clock::within(limit, self.extend_expiring(guards));
            let error = match freshened.await {
                Some(Ok(())) => return Ok(()),
                Some(Err(error)) => error,
                None => {
                    let first = self.call_for(guards[0].key());
                    let silence = || first.unanswered();
                    return Err(give_up(last.unwrap_or_else(silence)));
                }
            };
            if matches!(error, Error::Lost { .. }) || !error.is_transient() {
                return Err(error);
            }
            let resume = clock::now() + self.node_timeout();
            let deadline = self.limits.deadline;
            if deadline.is_some_and(|deadline| resume >= deadline) {
                return Err(give_up(error));
            }
            last = Some(error);
            clock::sleep_until(resume).await;
        }
    }

    /// Makes one attempt at each of `keys`, at most `width` at once. Returns the
    /// leases before the first key that it did not lock, and the reason. Leases after
    /// that key are released, and turns passed on.
    async fn round(
        &self,
        keys: &[Key],
        width: usize,
        is_hasty: bool,
    ) -> Result<(Vec<Guard>, Option<Arrival>), Error> {
        let (mut turns, queue) = self.turns(keys)?;
        for (call, _) in &mut turns {
            call.limits.is_hasty = is_hasty;
        }
        let mut won = Vec::with_capacity(turns.len());
        let mut round = Round::new(turns).await?;
        // G12: simultaneous single attempts would each get some keys, and all fail. So the first
        // key decides which of them goes on.
        let first_width = if self.each.retry.skips() { 1 } else { width };
        while let Some(result) = round
            .next(if won.is_empty() { first_width } else { width })
            .await
        {
            match result {
                Ok(guard) => won.push(guard),
                Err(Refused { turn, failed, .. }) => {
                    return Ok((won, Some(Arrival::with_turn(turn, Some(failed)))));
                }
            }
        }
        Ok((won, queue))
    }

    /// Runs `work` while keeping `guards` alive. Returns `None` if a lease is lost.
    async fn keeping<T>(&self, guards: &[Guard], work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.keep(guards) => None,
            output = work => Some(output),
        }
    }

    /// Keeps extending `guards` before they expire. Returns when a lease is lost.
    async fn keep(&self, guards: &[Guard]) {
        let Some(mut end) = guards.iter().map(Guard::extended_until).min() else {
            return std::future::pending().await;
        };
        loop {
            let soon = clock::now() + MIN_RENEWAL_INTERVAL;
            clock::sleep_until(soon.max(end - self.min_remaining())).await;
            match self.extend_expiring(guards).await {
                Ok(()) => {}
                Err(Error::Lost { .. }) => return,
                Err(_) => clock::sleep_until(clock::now() + self.node_timeout()).await,
            }
            end = guards
                .iter()
                .map(Guard::extended_until)
                .min()
                .unwrap_or(end);
        }
    }

    /// Extends those of `guards` that have too little time left.
    async fn extend_expiring(&self, guards: &[Guard]) -> Result<(), Error> {
        let now = clock::now();
        for guard in guards {
            guard.lease().check_unused(now);
        }
        let fresh_until = now + self.min_remaining();
        let is_stale = |guard: &&Guard| guard.extended_until() < fresh_until;
        let stale: Vec<&Guard> = guards.iter().filter(is_stale).collect();
        if stale.is_empty() {
            return Ok(());
        }
        let warning = SetWarning::default();
        for guard in &stale {
            guard.lease().share_warning(Some(&warning));
        }
        extend_each(stale).await
    }

    /// Returns the node timeout for the call's TTL.
    fn node_timeout(&self) -> Duration {
        self.each.leases.nodes().node_timeout(self.limits.ttl)
    }

    /// Returns the minimum time that a lease must have left when the call returns it.
    fn min_remaining(&self) -> Duration {
        self.limits.ttl.get() * 2 / 3
    }
}
