//! Collects a result for each key of an awaited `acquire_many`.
//!
//! The call waits for all keys at once, and its caller gets no lease before the last result. So it could deadlock with
//! another call for several keys, but with no other holder. A token shows which kind of call its holder is. While such
//! a call has the first open key, this one waits for that key alone, and holds no later one (G15).

use std::future::poll_fn;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use crate::acquire::Acquire;
use crate::acquire::inspect::Replies;
use crate::acquire::many::arrivals::{Arrivals, check};
use crate::clock;
use crate::error::Error;
use crate::lease::guard::Guard;
use crate::proto::lease::Key;
use crate::proto::time::Instant;
use crate::telemetry::handles;

/// The wait divided by this is reserved for the keys that follow one that a set keeps. With only a single attempt, a
/// key whose holders keep changing would fail too.
const RESERVE_DIVISOR: u32 = 10;

/// The first and the longest pause between two inspections of the first open key. A short wait has shorter pauses.
const INSPECTION_PAUSES: [Duration; 2] = [Duration::from_millis(1), Duration::from_secs(1)];

type Results = [Option<Result<Guard, Error>>];

struct Gathering {
    each: Acquire,
    started: Instant,
    /// In byte order.
    keys: Vec<Key>,
    /// The place of the first key that has no result.
    first_open: AtomicUsize,
}

/// Returns the results of `keys`, in their order.
pub(super) async fn gather(
    each: Acquire,
    keys: Vec<Result<Key, Error>>,
) -> Vec<Result<Guard, Error>> {
    let (mut valid, mut results) = (Vec::with_capacity(keys.len()), Vec::new());
    for (index, key) in keys.into_iter().enumerate() {
        match key {
            Ok(key) => valid.push((key, index)),
            Err(error) => results.push((index, Err(error))),
        }
    }
    valid.sort_unstable();
    let (keys, indices): (Vec<_>, Vec<_>) = valid.into_iter().unzip();
    let mut taken = Vec::from_iter(keys.iter().map(|_| None));
    let call = Gathering {
        each,
        started: clock::now(),
        keys,
        first_open: AtomicUsize::new(0),
    };
    call.take_all(&mut taken).await;
    results.extend(indices.into_iter().zip(taken.into_iter().flatten()));
    results.sort_unstable_by_key(|(index, _)| *index);
    handles::report_after_call();
    let results = results
        .into_iter()
        .map(|(_, result)| check(&call.each.leases, result?));
    results.collect()
}

impl Gathering {
    async fn take_all(&self, results: &mut Results) {
        let retry = self.each.retry;
        let ordered_time = retry.wait.map(|it| it - it / RESERVE_DIVISOR);
        let yields_until = ordered_time.map_or(Instant::MAX, |it| self.started + it);
        let all = 0..self.keys.len();
        loop {
            // Counted attempts end by themselves, and would begin anew after each yield.
            let may_yield = retry.max_attempts().is_none() && clock::now() < yields_until;
            let first = tokio::select! {
                biased;
                () = self.take(all.clone(), results) => return,
                Some(first) = clock::within(Some(yields_until), self.key_of_a_set()), if may_yield => first,
            };
            for result in &mut results[first..] {
                result.take_if(|it| it.is_ok());
            }
            clock::within(Some(yields_until), self.take(first..first + 1, results)).await;
        }
    }

    /// Waits for the open keys at these `places`, all at once.
    async fn take(&self, places: Range<usize>, results: &mut Results) {
        let open = places.filter(|&place| results[place].is_none());
        let open = open.map(|place| (place, Ok(self.keys[place].clone())));
        let mut arrivals = Arrivals::new(self.each.clone(), self.started, open);
        while let Some((place, result)) = poll_fn(|context| arrivals.poll_next(context)).await {
            results[place] = Some(result);
            let done = results[self.first_open.load(Relaxed)..].iter();
            (self.first_open).fetch_add(done.take_while(|it| it.is_some()).count(), Relaxed);
        }
    }

    /// Waits until the first open key has a holder that may be waiting for a later key, and returns its place.
    async fn key_of_a_set(&self) -> usize {
        let [mut pause, longest] = INSPECTION_PAUSES;
        let wait = self.each.retry.wait.unwrap_or(Duration::MAX);
        let longest = (wait / (2 * RESERVE_DIVISOR)).clamp(pause, longest);
        loop {
            clock::sleep_until(clock::now() + pause).await;
            let first = self.first_open.load(Relaxed);
            // The first inspection may see this call's own grant, which arrives before the second.
            if self.is_held_by_a_set(first).await && self.is_held_by_a_set(first).await {
                return first;
            }
            pause = longest.min(2 * pause);
        }
    }

    async fn is_held_by_a_set(&self, place: usize) -> bool {
        // Nothing follows the last key.
        let Some([key, _, ..]) = self.keys.get(place..) else {
            return false;
        };
        let found = self.each.leases.find_holder(key, Replies::Decisive).await;
        found.is_ok_and(|it| it.is_some_and(|it| it.holder.may_be_a_set()))
            && self.first_open.load(Relaxed) == place
    }
}
