//! Multi-key acquires: all or nothing, the free keys of a list, or each key independently.

use std::collections::HashSet;
use std::future::{Future, poll_fn};

use futures_util::stream::{FuturesUnordered, StreamExt};

use crate::error::Error;
use crate::lease::leases::Leases;
use crate::proto::lease::{IntoKey, Key};
use crate::runtime::cork::corked;

mod all;
mod arrivals;
mod call;
mod each;
mod gather;
mod guard_set;
mod round;
mod search;
mod some;

pub use all::AcquireAll;
pub use each::{AcquireMany, Gathering, Outcomes};
pub use guard_set::GuardSet;
pub use some::AcquireSome;

/// The maximum number of keys of one call. If all of them are released at once, a
/// node's queue (65,536 requests) still has room for other callers.
const MAX_KEYS: usize = 16_384;

/// The maximum length of a list with duplicates. It stops an endless iterator that repeats its keys.
const MAX_LISTED: usize = 1 << 20;

/// The maximum number of operations of one call in flight. It is enough to fill a
/// node's batches, and a node answers this many well within its timeout.
const MAX_IN_FLIGHT: usize = 1_024;

fn check_count(given: usize, most: usize) -> Result<(), Error> {
    if given > most {
        return Err(Error::TooManyKeys { given, most });
    }
    Ok(())
}

/// Validates `keys`, and drops each repetition. Reads the iterator no further than its first error.
fn distinct(
    leases: &Leases,
    keys: impl IntoIterator<Item = impl IntoKey>,
) -> Result<Vec<Key>, Error> {
    let keys = keys.into_iter();
    let expected = keys.size_hint().0.min(MAX_KEYS);
    let (mut seen, mut distinct) = (
        HashSet::with_capacity(expected),
        Vec::with_capacity(expected),
    );
    for (key, listed) in keys.zip(1..) {
        let key = leases.check_key(key)?;
        if seen.insert(key.clone()) {
            distinct.push(key);
        }
        check_count(distinct.len(), MAX_KEYS)?;
        check_count(listed, MAX_LISTED)?;
    }
    Ok(distinct)
}

/// Completes all of `operations`, [`MAX_IN_FLIGHT`] of them at a time.
async fn complete<F: Future>(
    mut operations: impl Iterator<Item = F>,
    mut each: impl FnMut(F::Output),
) {
    let mut under_way = FuturesUnordered::new();
    loop {
        let room = MAX_IN_FLIGHT - under_way.len();
        under_way.extend(operations.by_ref().take(room));
        match poll_fn(|context| corked(|| under_way.poll_next_unpin(context))).await {
            Some(output) => each(output),
            None => return,
        }
    }
}
