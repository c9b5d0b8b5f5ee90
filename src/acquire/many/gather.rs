//! Collects a result for each key of an awaited `acquire_many`.
//!
//! The caller gets no lease before the last result, so a call that waited for all keys at once could deadlock with
//! another one. It therefore takes them in order, as `acquire_all` does (G15). If it gives up on one key, the following
//! keys still need their results, and are acquired independently.

use std::future::poll_fn;

use crate::acquire::Acquire;
use crate::acquire::many::arrivals::{Arrival, Arrivals, check};
use crate::acquire::many::call::{AcquireAllCall, Failure};
use crate::clock;
use crate::error::Error;
use crate::lease::guard::Guard;
use crate::proto::lease::Key;
use crate::proto::time::Instant;
use crate::telemetry::handles;

/// The wait divided by this is reserved for the keys that follow one that stays busy. With only a single attempt, a
/// key whose holders keep changing would fail too.
const RESERVE_DIVISOR: u32 = 10;

/// Returns the results of `keys`, in their order.
pub(super) async fn gather(
    mut each: Acquire,
    keys: Vec<Result<Key, Error>>,
) -> Vec<Result<Guard, Error>> {
    let (started, leases) = (clock::now(), each.leases.clone());
    let mut results = Vec::with_capacity(keys.len());
    let mut keys: Vec<_> = keys.into_iter().enumerate().collect();
    if !each.retry.is_one_try() {
        let valid = keys
            .iter()
            .filter_map(|(index, key)| Some((key.clone().ok()?, *index)));
        results = take_in_order(&mut each, valid.collect()).await;
        results.sort_unstable_by_key(|(index, _)| *index);
        keys.retain(|(index, _)| results.binary_search_by_key(index, |it| it.0).is_err());
    }
    let mut rest = Arrivals::new(each, started, keys.into_iter());
    while let Some(arrival) = poll_fn(|context| rest.poll_next(context)).await {
        results.push(arrival);
    }
    results.sort_by_key(|(index, _)| *index);
    handles::report_after_call();
    let results = results
        .into_iter()
        .map(|(_, result)| check(&leases, result?));
    results.collect()
}

/// Locks `keys` in byte order until one fails, and returns the results that are final. Any other failure repeats
/// itself when the remaining keys are acquired.
async fn take_in_order(each: &mut Acquire, mut keys: Vec<(Key, usize)>) -> Vec<Arrival> {
    keys.sort_unstable();
    let (keys, indices): (Vec<_>, Vec<_>) = keys.into_iter().unzip();
    let leases = each.leases.clone();
    leases.flush_at_exit();
    if keys.is_empty()
        || !leases.readiness.is_connected() && each.await_connect(None).await.is_err()
    {
        return Vec::new();
    }
    let Ok(mut limits) = each.limits() else {
        return Vec::new();
    };
    let reserve = |end: Instant| end.saturating_since(limits.started) / RESERVE_DIVISOR;
    limits.deadline = limits.deadline.map(|end| end - reserve(end));
    let shared = if each.is_shared() { &keys[..] } else { &[] };
    let mut metrics = Vec::from_iter(keys.iter().map(|_| each.begin_metrics(each.kind())));

    let _active = leases.active_calls.enter();
    let mut guards = Vec::new();
    let call = AcquireAllCall::new(each.clone(), shared, limits);
    let locked = call.lock_all(&keys, &mut guards).await;
    for guard in &guards {
        guard.lease().share_warning(None);
        guard.begin(None);
    }
    let waited = clock::now().saturating_since(limits.started);
    let granted = metrics.drain(..guards.len());
    granted.for_each(|mut it| it.granted(|| waited));
    guards.iter().for_each(Guard::announce);

    let taken = guards.len();
    let mut results = Vec::from_iter(indices.iter().copied().zip(guards.into_iter().map(Ok)));
    // Unlike the wait, a key's attempts have no reserve.
    if let Err(Failure {
        at: Some(at),
        error,
    }) = locked
        && each.retry.attempts.is_some()
    {
        let error = metrics.swap_remove(at - taken).failed(*error, false);
        results.push((indices[at], Err(error)));
    }
    metrics.into_iter().for_each(|it| it.discard());
    results
}
