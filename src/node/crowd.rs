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
    /// The process's label, if it has one.
    pub label: Option<String>,
    /// How long it has been waiting, in whole seconds. `None` if the process has probably died.
    pub waited: Option<Duration>,
    /// Whether it wants a shared lease.
    pub is_reader: bool,
    /// How many permits it wants, if it waits for a semaphore.
    pub permits: Option<u16>,
}

impl KeyWaiter {
    /// Describes a queue on a server. A process that has reconnected may have left a place behind, whose name
    /// soon expires. So each process is listed once for each thing that it wants.
    #[cfg(feature = "redis")]
    pub(crate) fn from_queue<'a>(
        places: impl Iterator<Item = (WaiterId, Option<&'a [u8]>)>,
    ) -> Vec<Self> {
        let (mut waiters, mut indexes) = (Vec::<Self>::new(), std::collections::HashMap::new());
        for (id, name) in places {
            let waiter = Self::new(id, name);
            let process = (id >> 64, waiter.is_reader, waiter.permits);
            let index = *indexes.entry(process).or_insert(waiters.len());
            match waiters.get_mut(index) {
                Some(known) if known.waited.is_none() => *known = waiter,
                Some(_) => {}
                None => waiters.push(waiter),
            }
        }
        waiters
    }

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

#[cfg(all(test, feature = "redis"))]
mod tests {
    use super::*;
    use crate::proto::lease::{Token, stamped};

    #[test]
    fn a_place_that_a_process_has_left_behind_is_not_counted() {
        let name = Token::new(stamped(0, 1), Some("web-1:7".into())).stored();
        let id = |process, number| WaiterProfile::default().id(process, number);
        let places = [(id(1, 1), None), (id(2, 1), None), (id(1, 2), Some(&*name))];
        let labels = KeyWaiter::from_queue(places.into_iter())
            .into_iter()
            .map(|it| it.label);
        assert_eq!(Vec::from_iter(labels), [Some("web-1:7".into()), None]);
    }
}
