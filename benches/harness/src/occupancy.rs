//! Checks locks that allow several holders: read-write locks and semaphores.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use parking_lot::Mutex;

use crate::Fault;
use crate::checker::Faults;
use crate::load::{Boxed, Contender, Load, Turn};

/// The total weight of each lock's holders. A reader or a permit weighs 1, and a writer weighs the
/// lock's full capacity.
#[derive(Debug)]
pub(crate) struct Occupancy {
    capacity: u32,
    inside: Box<[AtomicU32]>,
    faults: Mutex<Faults>,
}

impl Occupancy {
    /// Creates counters for `locks` locks with the given capacity.
    pub(crate) fn new(locks: usize, capacity: u32) -> Self {
        Self {
            capacity,
            inside: (0..locks).map(|_| AtomicU32::new(0)).collect(),
            faults: Mutex::default(),
        }
    }

    /// Records a grant. Call this after the acquire returns.
    pub(crate) fn enter(&self, lock: usize, weight: u32) {
        let before = self.inside[lock].fetch_add(weight, SeqCst);
        if before + weight > self.capacity {
            let capacity = self.capacity;
            let what = || format!("lock {lock}: {weight} more beside {before} of {capacity}");
            self.faults.lock().overlap(what);
        }
    }

    /// Records a release. Call this before releasing.
    pub(crate) fn leave(&self, lock: usize, weight: u32) {
        self.inside[lock].fetch_sub(weight, SeqCst);
    }
}

/// A contender whose locks are counted in an [`Occupancy`] as well.
pub(crate) struct Counted<C> {
    pub(crate) contender: C,
    pub(crate) occupancy: Arc<Occupancy>,
}

impl<C: Contender> Contender for Counted<C> {
    fn turn<'a>(&'a self, load: &'a Load) -> Boxed<'a, Result<Turn, Fault>> {
        self.contender.turn(load)
    }

    fn faults(&self) -> Faults {
        let mut faults = self.contender.faults();
        faults.add(&self.occupancy.faults.lock());
        faults
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overlaps(occupancy: &Occupancy) -> u64 {
        occupancy.faults.lock().overlaps
    }

    #[test]
    fn a_permit_beyond_the_limit_is_detected() {
        let occupancy = Occupancy::new(2, 3);
        for _ in 0..3 {
            occupancy.enter(1, 1);
        }
        occupancy.enter(0, 1);
        assert_eq!(overlaps(&occupancy), 0);
        occupancy.enter(1, 1);
        assert_eq!(overlaps(&occupancy), 1);
        occupancy.leave(1, 1);
        occupancy.leave(1, 1);
        occupancy.enter(1, 1);
        assert_eq!(overlaps(&occupancy), 1, "there was room again");
    }

    #[test]
    fn a_writer_is_alone() {
        let occupancy = Occupancy::new(1, 8);
        let writer = 8;
        occupancy.enter(0, 1);
        occupancy.enter(0, 1);
        assert_eq!(overlaps(&occupancy), 0, "readers share");
        occupancy.enter(0, writer);
        assert_eq!(overlaps(&occupancy), 1);
        occupancy.leave(0, 1);
        occupancy.leave(0, 1);
        occupancy.enter(0, 1);
        assert_eq!(overlaps(&occupancy), 2, "the writer is still there");
    }
}
