//! Lets one caller submit several requests before the first is sent, like `TCP_CORK`.
//!
//! An idle connection sends a request at once. Without a cork, a call for ten keys would send its first key alone,
//! and the other nine in several small writes.

use std::cell::{Cell, RefCell};
use std::mem::DropGuard;
use std::sync::Arc;

/// The sending end of a connection.
pub(crate) trait Corked: 'static {
    /// Sends the requests that a cork has kept back.
    fn uncork(&self);
}

thread_local! {
    static IS_CORKED: Cell<bool> = const { Cell::new(false) };

    /// The connections that keep requests back for this thread.
    static SENDERS: RefCell<Vec<Arc<dyn Corked>>> = const { RefCell::new(Vec::new()) };
}

/// Runs `submit`, which must not wait for a reply. Its requests are sent when it returns, or when they fill a batch.
pub(crate) fn corked<T>(submit: impl FnOnce() -> T) -> T {
    let _uncork = DropGuard::new(IS_CORKED.replace(true), |was_corked| {
        IS_CORKED.set(was_corked);
        let next = || SENDERS.try_with(|it| it.borrow_mut().pop()).ok().flatten();
        while !was_corked && let Some(sender) = next() {
            sender.uncork();
        }
    });
    submit()
}

/// Returns true if `sender` may keep its requests back, because this thread will uncork it.
#[inline]
#[cfg(feature = "redis")]
pub(crate) fn defers(sender: &Arc<impl Corked>) -> bool {
    let add = |senders: &RefCell<Vec<Arc<dyn Corked>>>| {
        let mut senders = senders.borrow_mut();
        let is_same = |it: &Arc<_>| std::ptr::addr_eq(Arc::as_ptr(it), Arc::as_ptr(sender));
        if !senders.iter().any(is_same) {
            senders.push(Arc::clone(sender) as _);
        }
    };
    IS_CORKED.get() && SENDERS.try_with(add).is_ok()
}
