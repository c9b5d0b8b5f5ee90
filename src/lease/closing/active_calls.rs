//! Counts the acquire calls that may have locked a key without having returned a guard yet. A
//! shutdown waits for these calls.
//!
//! A call counts itself and then reads the router's state. A shutdown writes that state and then
//! reads the count. All four operations are sequentially consistent, so either the call sees that
//! the router is closed, or the shutdown sees the call.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use crate::runtime::stripes::Striped;

/// Two monotonic counters, because a call may start and end on different threads.
#[derive(Debug, Default)]
pub(crate) struct ActiveCalls {
    entered: Striped<AtomicU64>,
    left: Striped<AtomicU64>,
}

impl ActiveCalls {
    /// Counts a call until the result is dropped. The call must check the lifecycle next.
    #[inline]
    pub(crate) fn enter(&self) -> ActiveCall<'_> {
        self.entered.local().fetch_add(1, SeqCst);
        ActiveCall(self)
    }

    /// Stops counting a counted call until the result is dropped.
    pub(crate) fn suspend(&self) -> Suspended<'_> {
        self.left.local().fetch_add(1, SeqCst);
        Suspended(self)
    }

    pub(crate) fn is_empty(&self) -> bool {
        let sum = |stripes: &Striped<AtomicU64>| stripes.iter().map(|it| it.load(SeqCst)).sum();
        // Read `left` first, so that every call seen leaving is also seen entering.
        let left: u64 = sum(&self.left);
        sum(&self.entered) == left
    }
}

/// A call that is counted.
pub(crate) struct ActiveCall<'a>(&'a ActiveCalls);

impl Drop for ActiveCall<'_> {
    #[inline]
    fn drop(&mut self) {
        self.0.left.local().fetch_add(1, SeqCst);
    }
}

/// A counted call that is asleep.
pub(crate) struct Suspended<'a>(&'a ActiveCalls);

impl Drop for Suspended<'_> {
    fn drop(&mut self) {
        self.0.entered.local().fetch_add(1, SeqCst);
    }
}
