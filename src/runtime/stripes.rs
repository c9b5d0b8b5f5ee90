//! Striped storage, which reduces contention by spreading threads over several copies of a value.

use std::sync::atomic::{AtomicUsize, Ordering};

/// The number of stripes.
const STRIPES: usize = 8;

/// A fixed set of values, of which each thread uses one.
#[derive(Debug, Default)]
pub(crate) struct Striped<T>([Stripe<T>; STRIPES]);

/// One stripe, aligned to a cache line to avoid false sharing.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Stripe<T>(T);

impl<T> Striped<T> {
    /// Creates each stripe by calling `part`.
    pub(crate) fn from_fn(mut part: impl FnMut() -> T) -> Self {
        Self(std::array::from_fn(|_| Stripe(part())))
    }

    /// Returns the current thread's stripe. Threads are assigned round-robin.
    pub(crate) fn local(&self) -> &T {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static STRIPE: usize = THREADS.fetch_add(1, Ordering::Relaxed) % STRIPES;
        }
        &self.0[STRIPE.with(|stripe| *stripe)].0
    }

    /// Returns the stripe for a value with this hash, whichever thread asks.
    pub(crate) fn by_hash(&self, hash: u64) -> &T {
        // A hash map within the stripe uses the lowest and the highest bits.
        &self.0[(hash >> 40) as usize % STRIPES].0
    }

    /// Returns an iterator over all stripes.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|stripe| &stripe.0)
    }
}
