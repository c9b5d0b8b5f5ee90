//! Deprecated aliases for the methods and constants of version 0.1.
//!
//! Deprecated types, fields and trait methods cannot be defined here, and are next to their
//! replacements. The next major version removes this file and everything that
//! `grep -rn 'since = "0.2.0"'` lists.

use std::task::{Context, Poll};

use futures_core::Stream;

use crate::acquire::many::Outcomes;
use crate::error::Error;
use crate::lease::Guard;
use crate::node::{WatchEvent, Watchers};
use crate::proto::lease::Key;

impl Watchers {
    /// The former name of [`notify`](Self::notify).
    #[deprecated(since = "0.2.0", note = "use `notify`")]
    pub fn tell(&self, key: &Key, event: WatchEvent) {
        self.notify(key, event);
    }

    /// The former name of [`notify_all`](Self::notify_all).
    #[deprecated(since = "0.2.0", note = "use `notify_all`")]
    pub fn tell_all(&self, event: WatchEvent) {
        self.notify_all(event);
    }
}

impl<K> Outcomes<K> {
    /// Polls for the next result.
    #[deprecated(
        since = "0.2.0",
        note = "it is a `futures_core::Stream`: `Pin::new(&mut outcomes).poll_next(context)`"
    )]
    pub fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<(K, Result<Guard, Error>)>> {
        Stream::poll_next(std::pin::Pin::new(self), context)
    }
}

#[cfg(feature = "redis")]
impl crate::node::redis::Encoding {
    /// The former name of [`Pipeline`](Self::Pipeline).
    #[deprecated(since = "0.2.0", note = "use `Encoding::Pipeline`")]
    #[expect(non_upper_case_globals, reason = "it was a variant")]
    pub const Transaction: Self = Self::Pipeline;
}
