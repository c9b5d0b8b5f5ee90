//! Tracks held leases that are in no local queue, such as permits and shared leases, so that a
//! shutdown can find them.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// Entries that are kept before those of dropped leases are purged.
const MIN_PURGE_SIZE: usize = 64;

/// A list of this size is also purged periodically. A stale entry keeps its lease's allocation,
/// and after a burst no further lease may come to purge it.
const MIN_SWEEP_SIZE: usize = 2 * MIN_PURGE_SIZE;

/// A list of at most twice as many entries as there were leases at the last purge, plus
/// [`MIN_PURGE_SIZE`].
#[derive(Debug)]
pub(crate) struct Unqueued<L>(Mutex<Entries<L>>);

#[derive(Debug)]
struct Entries<L> {
    leases: Vec<Weak<L>>,
    purge_at: usize,
    is_sweep_scheduled: bool,
}

impl<L> Entries<L> {
    fn purge(&mut self) {
        self.leases.retain(|lease| lease.strong_count() > 0);
        self.purge_at = 2 * self.leases.len() + MIN_PURGE_SIZE;
    }
}

impl<L> Default for Unqueued<L> {
    fn default() -> Self {
        Self(Mutex::new(Entries {
            leases: Vec::new(),
            purge_at: MIN_PURGE_SIZE,
            is_sweep_scheduled: false,
        }))
    }
}

impl<L> Unqueued<L> {
    /// Adds a lease. Returns true if the caller must schedule a [`Self::sweep`].
    pub(crate) fn add(&self, lease: &Arc<L>) -> bool {
        let mut entries = self.0.lock();
        if entries.leases.len() >= entries.purge_at {
            entries.purge();
        }
        entries.leases.push(Arc::downgrade(lease));
        entries.leases.len() >= MIN_SWEEP_SIZE
            && !std::mem::replace(&mut entries.is_sweep_scheduled, true)
    }

    /// Frees the entries of dropped leases. Returns true if another sweep must follow.
    pub(crate) fn sweep(&self) -> bool {
        let entries = &mut *self.0.lock();
        entries.purge();
        entries.leases.shrink_to(entries.purge_at);
        entries.is_sweep_scheduled = entries.leases.len() >= MIN_SWEEP_SIZE;
        entries.is_sweep_scheduled
    }

    /// Returns the leases that still exist. Some may have ended.
    pub(crate) fn all(&self) -> Vec<Arc<L>> {
        let entries = self.0.lock();
        entries.leases.iter().filter_map(Weak::upgrade).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_swept_until_its_leases_are_gone() {
        let list = Unqueued::default();
        let leases: Vec<_> = (0..3 * MIN_SWEEP_SIZE).map(Arc::new).collect();
        assert_eq!(leases.iter().filter(|lease| list.add(lease)).count(), 1);
        assert!(list.sweep());
        drop(leases);
        assert!(!list.sweep());
        assert!(list.0.lock().leases.capacity() < MIN_SWEEP_SIZE);
    }

    #[test]
    fn dropped_leases_are_purged_and_live_ones_stay() {
        let (list, live) = (Unqueued::default(), Arc::new(0));
        list.add(&live);
        (1..10_000).for_each(|number| _ = list.add(&Arc::new(number)));
        assert_eq!(list.all(), [live]);
        assert!(list.0.lock().leases.len() <= 2 + MIN_PURGE_SIZE);
    }
}
