//! Who reads a key and who waits for it, for display.

use std::time::Duration;

use crate::clock;
use crate::proto::lease::Holder;
use crate::proto::node::wait_queue::{WaiterId, WaiterProfile};

/// The maximum number of readers, and of waiters, that are listed for a key.
pub const MAX_LISTED: usize = 1000;

/// The readers and the wait queue of a key on one node.
#[derive(Clone, Debug, Default)]
pub struct Crowd {
    /// Each reader, and the time that its lease has left.
    pub readers: Vec<(Holder, Duration)>,
    /// The head of the queue comes first.
    pub waiters: Vec<KeyWaiter>,
}

/// A process in the wait queue of a key; see [`HeldKey::queue`](crate::HeldKey::queue).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyWaiter {
    /// The process's label, if it has one. Processes of ringlock 0.2 store none.
    pub label: Option<String>,
    /// How long it has been waiting, in whole seconds. `None` for ringlock 0.2.
    pub waited: Option<Duration>,
    /// Whether it wants a shared lease.
    pub is_reader: bool,
    /// How many permits it wants, if it waits for a semaphore.
    pub permits: Option<u16>,
}

impl KeyWaiter {
    /// Describes the waiter `id`, which has stored `name` in the format of a token.
    pub(crate) fn new(id: WaiterId, name: Option<&[u8]>) -> Self {
        let (profile, name) = (WaiterProfile::from_id(id), name.map(Holder::from_stored));
        Self {
            label: name.as_ref().and_then(Holder::label).map(Into::into),
            waited: name.and_then(|it| it.since()).map(clock::age),
            is_reader: profile.is_reader,
            permits: profile.permits.map(|it| it.weight),
        }
    }
}
