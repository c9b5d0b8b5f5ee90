//! The queue of one key.

use std::any::Any;
use std::mem::replace;
use std::sync::{Arc, Weak};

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
    pub(super) phase: Phase<H>,
    /// Boxed: there may be very many held keys, and few have waiters.
    pub(super) successor: Option<Box<Arc<dyn Successor<H>>>>,
}

#[derive(Debug)]
pub(super) enum Phase<H> {
    /// The current turn has had no lease yet.
    Contending {
        /// Whether the turn is the successor's.
        is_successors: bool,
        /// Whether a recall has arrived in this turn.
        is_recalled: bool,
    },
    Held(Weak<H>),
    /// The lease keeps the key locked between two turns.
    Idle(Arc<H>),
}

impl<H> Phase<H> {
    fn contending(is_successors: bool) -> Self {
        Self::Contending {
            is_successors,
            is_recalled: false,
        }
    }

    pub(super) fn into_idle(self) -> Option<Arc<H>> {
        match self {
            Self::Idle(lease) => Some(lease),
            _ => None,
        }
    }
}

impl<H: Expires> Default for Queue<H> {
    fn default() -> Self {
        Self {
            ticket: 0,
            phase: Phase::contending(false),
            successor: None,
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
    /// Begins the turn with this `number`. Returns how the previous turn has ended.
    pub(super) fn begin(&mut self, number: u64) -> Phase<H> {
        self.ticket = number;
        replace(&mut self.phase, Phase::contending(self.successor.is_some()))
    }

    /// Returns true if the current turn has had a lease.
    pub(super) fn was_held(&self) -> bool {
        !matches!(self.phase, Phase::Contending { .. })
    }

    pub(super) fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle(_))
    }

    /// Returns the lease of the current turn, or `None` if the key is idle or not held yet.
    pub(super) fn present_holder(&self) -> Option<Arc<H>> {
        match &self.phase {
            Phase::Held(holder) => holder.upgrade(),
            _ => None,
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
        // The owner of the turn contends for the key until it holds it.
        let contends =
            matches!(self.phase, Phase::Contending { is_successors, .. } if !is_successors);
        Callers {
            waiting: self.waiting() + usize::from(contends),
            is_idle: self.is_idle(),
        }
    }
}
