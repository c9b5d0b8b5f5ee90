//! The queue of one key.

use std::any::Any;
use std::sync::{Arc, Weak};

use crate::lease::local_queue::ticket::Ticket;
use crate::lease::local_queue::{Expires, Successor};

/// A summary of this process's callers for one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Callers {
    /// The number of callers that wait for the key.
    pub(crate) waiting: usize,
    /// Whether the process has an idle lease on the key.
    pub(crate) is_idle: bool,
}

/// The queue of a key that is requested, held or idle.
#[derive(Debug)]
pub(super) struct Queue<H: Expires> {
    /// Number of the current turn.
    pub(super) ticket: u64,
    /// The holder of the current turn, once it holds the key.
    pub(super) holder: Weak<H>,
    /// The idle lease that keeps the key locked between two turns.
    pub(super) idle: Option<Arc<H>>,
    /// Boxed: there may be very many held keys, and few have waiters.
    pub(super) successor: Option<Box<Arc<dyn Successor<H>>>>,
    /// Whether the current turn is the successor's.
    pub(super) is_successors: bool,
    /// Whether a recall has arrived in the current turn, before the key was held.
    pub(super) is_recalled: bool,
}

impl<H: Expires> Default for Queue<H> {
    fn default() -> Self {
        Self {
            ticket: 0,
            holder: Weak::new(),
            idle: None,
            successor: None,
            is_successors: false,
            is_recalled: false,
        }
    }
}

/// The reason why a caller did not get the turn.
pub(crate) enum Blocker<H> {
    /// A lease of this process.
    Holder(Arc<H>),
    /// A caller of this process that is still trying.
    Contender,
}

impl<H: Expires> Queue<H> {
    /// Begins the turn of `ticket`. Returns true if the previous turn had a lease.
    pub(super) fn begin(&mut self, ticket: &Ticket<H>) -> bool {
        self.ticket = ticket.number;
        (self.is_successors, self.is_recalled) = (self.successor.is_some(), false);
        let was_held = self.was_held();
        self.holder = Weak::new();
        was_held
    }

    /// Returns true if the current turn has had a lease.
    pub(super) fn was_held(&self) -> bool {
        !self.holder.ptr_eq(&Weak::new())
    }

    /// Returns the lease of the current turn, or `None` if the key is idle or not held yet.
    pub(super) fn present_holder(&self) -> Option<Arc<H>> {
        match self.idle {
            Some(_) => None,
            None => self.holder.upgrade(),
        }
    }

    /// Returns the successor, if it has this type.
    pub(super) fn successor<S: Successor<H>>(&self) -> Option<Arc<S>> {
        let successor: Arc<dyn Any + Send + Sync> =
            Arc::<dyn Successor<H>>::clone(self.successor.as_ref()?);
        successor.downcast().ok()
    }

    /// Returns the number of the successor's callers.
    pub(super) fn waiting(&self) -> usize {
        self.successor.as_ref().map_or(0, |it| it.waiting())
    }

    /// Returns a summary of this process's callers for the key.
    pub(super) fn callers(&self) -> Callers {
        let is_idle = self.idle.is_some();
        // The owner of the turn contends for the key until it holds it.
        let contends = !is_idle && !self.is_successors && self.holder.strong_count() == 0;
        Callers {
            waiting: self.waiting() + usize::from(contends),
            is_idle,
        }
    }
}
