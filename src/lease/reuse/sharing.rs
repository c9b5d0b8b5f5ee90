//! Whether a lease is shared, with whom, and how many guards of this process hold it.

use std::sync::atomic::{AtomicU32, Ordering};

use crate::proto::lease::Mode;

/// Whether a lease is shared, and how many guards of this process hold it.
///
/// An exclusive lease has one guard, which is not counted.
#[derive(Debug)]
pub(crate) struct Sharing(AtomicU32);

/// Set once other processes may hold shared leases of the key.
const SHARED: u32 = 1 << 31;

/// Set while local readers hold a lease that is stored as exclusive on the nodes (W8).
const LOCAL_READERS: u32 = 1 << 30;

/// The other bits count the guards of readers.
const GUARDS: u32 = LOCAL_READERS - 1;

impl Sharing {
    /// Creates the state of a lease that is requested in `mode`.
    pub(crate) fn from_mode(mode: Mode) -> Self {
        Self(AtomicU32::new(if mode.is_shared() {
            SHARED | 1
        } else {
            0
        }))
    }

    /// Creates the state of an idle lease that a local reader or writer takes over.
    pub(crate) fn taken_over(is_reader: bool) -> Self {
        Self(AtomicU32::new(if is_reader {
            LOCAL_READERS | 1
        } else {
            0
        }))
    }

    /// Downgrades an exclusive lease to a shared one (W5).
    pub(crate) fn downgrade(&self) {
        let first = SHARED | 1;
        let begun = self
            .0
            .compare_exchange(0, first, Ordering::AcqRel, Ordering::Acquire);
        if begun.is_err() {
            self.open();
        }
    }

    /// Marks an exclusive lease that local readers hold as shared. Returns false if the lease is
    /// already shared or has no readers.
    pub(crate) fn open(&self) -> bool {
        let opened = |now: u32| {
            let is_lent = now & LOCAL_READERS != 0 && now & GUARDS > 0;
            is_lent.then_some(now ^ (LOCAL_READERS | SHARED))
        };
        let opened = self
            .0
            .try_update(Ordering::AcqRel, Ordering::Acquire, opened);
        opened.is_ok()
    }

    /// Returns true if other processes may hold shared leases of the key.
    #[inline]
    pub(crate) fn is_shared(&self) -> bool {
        self.0.load(Ordering::Acquire) & SHARED != 0
    }

    /// Returns true if local readers hold a lease that is exclusive on the nodes.
    pub(crate) fn is_locally_shared(&self) -> bool {
        let now = self.0.load(Ordering::Acquire);
        now & LOCAL_READERS != 0 && now & GUARDS > 0
    }

    /// Returns true if the holders are readers.
    pub(crate) fn has_readers(&self) -> bool {
        self.0.load(Ordering::Acquire) & GUARDS > 0
    }

    /// Adds a reader's guard. Returns false if the lease has no readers left.
    pub(crate) fn join(&self) -> bool {
        let more = |now: u32| (1..GUARDS).contains(&(now & GUARDS)).then(|| now + 1);
        let joined = self.0.try_update(Ordering::AcqRel, Ordering::Acquire, more);
        joined.is_ok()
    }

    /// Removes a guard. Returns true if it was the last one.
    #[inline]
    pub(crate) fn leave(&self) -> bool {
        self.0.load(Ordering::Acquire) == 0 || self.0.fetch_sub(1, Ordering::AcqRel) & GUARDS == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_reader_ends_the_lease() {
        for readers in [Sharing::from_mode(Mode::Shared), Sharing::taken_over(true)] {
            assert!(readers.join() && readers.has_readers());
            assert!(!readers.leave());
            assert!(readers.leave() && !readers.has_readers());
            assert!(!readers.join() && !readers.open());
        }
        let writer = Sharing::from_mode(Mode::Exclusive);
        assert!(!writer.join() && !writer.open() && !writer.has_readers());
        assert!(writer.leave());
    }

    #[test]
    fn readers_have_the_key_for_themselves_until_it_is_opened() {
        let readers = Sharing::taken_over(true);
        assert!(readers.join() && readers.is_locally_shared() && !readers.is_shared());
        assert!(readers.open() && !readers.open());
        assert!(readers.is_shared() && !readers.is_locally_shared() && readers.has_readers());
        assert!(!readers.leave() && readers.leave());
        let writer = Sharing::taken_over(false);
        writer.downgrade();
        assert!(writer.is_shared() && writer.join());
    }
}
