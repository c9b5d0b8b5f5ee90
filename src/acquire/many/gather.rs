//! Collects a result for each key of an awaited `acquire_many`.
//!
//! The caller gets no lease before the last result, so a call that waited for all keys at once could deadlock with
//! another one. It therefore takes them in order, as `acquire_all` does (G15). Where that would add up many waits, it
//! waits for the remaining keys at once, but only for as long as they keep arriving.

use std::future::poll_fn;
use std::time::Duration;

use crate::acquire::Acquire;
use crate::acquire::many::arrivals::{Arrivals, check};
use crate::acquire::many::call::{AcquireAllCall, Failure};
use crate::acquire::retry::Limits;
use crate::clock;
use crate::error::Error;
use crate::lease::guard::Guard;
use crate::proto::lease::Key;
use crate::proto::time::Instant;
use crate::telemetry::handles;

/// The wait divided by this is reserved for the keys that follow one that stays busy.
const RESERVE_DIVISOR: u32 = 3;

/// For how many keys in a row a call waits in order. Behind another batch it waits only once.
const WAITS_IN_ORDER: usize = 3;

/// The shortest pause between two grants that counts as a stall.
const MIN_STALL: Duration = Duration::from_millis(10);

/// The stall of readers, who begin with all keys at once: only in that way do they join their router's leases.
const READERS_STALL: Duration = Duration::from_millis(100);

/// A valid key of the call.
struct Entry {
    key: Key,
    /// Its place in the caller's list.
    index: usize,
    result: Option<Result<Guard, Error>>,
}

/// Returns the results of `keys`, in their order.
pub(super) async fn gather(
    mut each: Acquire,
    keys: Vec<Result<Key, Error>>,
) -> Vec<Result<Guard, Error>> {
    let (started, leases) = (clock::now(), each.leases.clone());
    let (mut entries, mut results) = (Vec::with_capacity(keys.len()), Vec::new());
    for (index, key) in keys.into_iter().enumerate() {
        let result = None;
        match key {
            Ok(key) => entries.push(Entry { key, index, result }),
            Err(error) => results.push((index, Err(error))),
        }
    }
    entries.sort_unstable_by(|a, b| a.key.cmp(&b.key));
    let limits = if entries.is_empty() || each.retry.is_one_try() {
        None
    } else {
        limits_of_order(&mut each).await
    };
    for round in 0.. {
        let stall = match limits {
            Some(_) if round == 0 && each.is_shared() => Some(READERS_STALL),
            Some(limits) => take_in_order(&each, limits, &mut entries).await,
            None => None,
        };
        let yields_until = limits.and_then(|it| it.deadline).unwrap_or(Instant::MAX);
        let yield_at = |now: Instant| stall.map(|it| now + it).filter(|&it| it < yields_until);
        if take_at_once(&each, started, yield_at, &mut entries).await {
            break;
        }
    }
    results.extend((entries.into_iter()).filter_map(|it| Some((it.index, it.result?))));
    results.sort_unstable_by_key(|(index, _)| *index);
    handles::report_after_call();
    let results = results
        .into_iter()
        .map(|(_, result)| check(&leases, result?));
    results.collect()
}

/// Returns the call's limits without the reserve. A failure repeats itself for each key in [`take_at_once`].
async fn limits_of_order(each: &mut Acquire) -> Option<Limits> {
    each.leases.flush_at_exit();
    if !each.leases.readiness.is_connected() {
        each.await_connect(None).await.ok()?;
    }
    let mut limits = each.limits().ok()?;
    let reserve = |end: Instant| end.saturating_since(limits.started) / RESERVE_DIVISOR;
    limits.deadline = limits.deadline.map(|end| end - reserve(end));
    Some(limits)
}

/// Locks the open keys in byte order, until one fails or it has waited for [`WAITS_IN_ORDER`] of them. In that case,
/// returns the median wait. Any other failure than that of a key's attempts repeats itself in [`take_at_once`].
async fn take_in_order(each: &Acquire, limits: Limits, entries: &mut [Entry]) -> Option<Duration> {
    let mut open = Vec::from_iter(entries.iter_mut().filter(|it| it.result.is_none()));
    let keys = Vec::from_iter(open.iter().map(|it| it.key.clone()));
    let shared = if each.is_shared() { &keys[..] } else { &[] };
    let mut metrics = Vec::from_iter(keys.iter().map(|_| each.begin_metrics(each.kind())));

    let _active = each.leases.active_calls.enter();
    let (mut guards, mut waits) = (Vec::new(), Vec::new());
    let goes_on = |wait| {
        waits.push(wait);
        waits.len() < WAITS_IN_ORDER
    };
    let call = AcquireAllCall::new(each.clone(), shared, limits);
    let locked = call.lock_all(&keys, &mut guards, goes_on).await;
    for guard in &guards {
        guard.lease().share_warning(None);
        guard.begin(None);
    }
    let waited = clock::now().saturating_since(limits.started);
    let granted = metrics.drain(..guards.len());
    granted.for_each(|mut it| it.granted(|| waited));
    guards.iter().for_each(Guard::announce);

    let taken = guards.len();
    for (entry, guard) in open.iter_mut().zip(guards) {
        entry.result = Some(Ok(guard));
    }
    // Unlike the wait, a key's attempts have no reserve.
    if let Err(Failure {
        at: Some(at),
        error,
    }) = locked
        && each.retry.attempts.is_some()
    {
        open[at].result = Some(Err(metrics.swap_remove(at - taken).failed(*error, false)));
    }
    metrics.into_iter().for_each(|it| it.discard());
    waits.sort_unstable();
    (waits.len() == WAITS_IN_ORDER).then(|| waits[WAITS_IN_ORDER / 2].max(MIN_STALL))
}

/// Waits for all open keys at once, and returns true when each has its result.
///
/// While it holds a key after an open one, it may be part of a deadlock. If no result arrives until `yield_at` then, it
/// releases those keys, and returns false.
async fn take_at_once(
    each: &Acquire,
    started: Instant,
    yield_at: impl Fn(Instant) -> Option<Instant>,
    entries: &mut [Entry],
) -> bool {
    let open = (entries.iter().enumerate()).filter(|(_, it)| it.result.is_none());
    let open = open.map(|(place, it)| (place, Ok(it.key.clone())));
    let mut arrivals = Arrivals::new(each.clone(), started, open);
    let (mut first_open, mut last_held) = (0, 0);
    loop {
        first_open += (entries[first_open..].iter())
            .take_while(|it| it.result.is_some())
            .count();
        let limit = yield_at(clock::now()).filter(|_| first_open < last_held);
        match clock::within(limit, poll_fn(|context| arrivals.poll_next(context))).await {
            Some(Some((place, result))) => {
                last_held = last_held.max(if result.is_ok() { place } else { 0 });
                entries[place].result = Some(result);
            }
            Some(None) => return true,
            None => break,
        }
    }
    drop(arrivals);
    for entry in &mut entries[first_open..] {
        entry.result.take_if(|it| it.is_ok());
    }
    false
}
