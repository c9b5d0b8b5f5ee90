//! Checks after each turn that holders did not overlap, fencing tokens increased, and releases were
//! on time.

use std::num::NonZeroU64;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Checks the tasks' records after a turn, so that tasks share no state while being measured.
#[derive(Debug)]
pub(crate) struct Checker {
    records: Mutex<Records>,
}

#[derive(Debug)]
struct Records {
    /// One entry per key.
    keys: Box<[KeyState]>,
    faults: Faults,
}

#[derive(Clone, Debug, Default)]
struct KeyState {
    /// The end of the latest hold, in nanoseconds.
    until: u64,
    /// The highest fence so far.
    fence: Option<NonZeroU64>,
    grants: u32,
}

impl KeyState {
    /// Checks the next lock of the key.
    fn take(&mut self, next: &Grant, faults: &mut Faults) {
        let Self { until, fence, .. } = *self;
        if next.from < until {
            faults.overlap(|| format!("{next:?} began while another held it until {until}"));
        }
        if fence.is_some() && next.fence <= fence {
            faults.reversal(|| format!("{next:?} follows the fence {fence:?}"));
        }
        if next.was_late {
            faults.late(|| format!("{next:?} was released too late"));
        }
        *self = Self {
            until: until.max(next.to),
            fence: fence.max(next.fence),
            grants: self.grants + 1,
        };
    }
}

/// One lock, as its holder saw it. Times are those of [`now`](crate::resources::now).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Grant {
    /// The index of the holding task.
    pub(crate) holder: u32,
    pub(crate) key: u32,
    /// The release was reported as too late.
    pub(crate) was_late: bool,
    pub(crate) fence: Option<NonZeroU64>,
    /// The (intended) start of the acquire.
    pub(crate) asked: u64,
    /// Read after the grant.
    pub(crate) from: u64,
    /// Read before the release.
    pub(crate) to: u64,
    /// When the release was answered.
    pub(crate) done: u64,
}

/// Counts of safety violations. Any violation fails the run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Faults {
    /// Two clients held one key at the same time.
    pub overlaps: u64,
    /// A fence that is not higher than an earlier one.
    pub reversals: u64,
    /// Releases that came too late or found another holder's lock.
    pub late_releases: u64,
    /// A description of the first violation.
    pub first: Option<String>,
}

impl Faults {
    /// Returns true if there are no violations.
    pub fn is_clean(&self) -> bool {
        self.overlaps + self.reversals + self.late_releases == 0
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.overlaps += other.overlaps;
        self.reversals += other.reversals;
        self.late_releases += other.late_releases;
        if self.first.is_none() {
            self.first.clone_from(&other.first);
        }
    }

    /// Returns the faults that were added after `earlier`, a copy of this count.
    pub(crate) fn since(&self, earlier: &Self) -> Self {
        Self {
            overlaps: self.overlaps - earlier.overlaps,
            reversals: self.reversals - earlier.reversals,
            late_releases: self.late_releases - earlier.late_releases,
            first: self.first.clone().filter(|_| earlier.first.is_none()),
        }
    }

    pub(crate) fn overlap(&mut self, what: impl FnOnce() -> String) {
        self.overlaps += 1;
        self.first.get_or_insert_with(what);
    }

    fn reversal(&mut self, what: impl FnOnce() -> String) {
        self.reversals += 1;
        self.first.get_or_insert_with(what);
    }

    pub(crate) fn late(&mut self, what: impl FnOnce() -> String) {
        self.late_releases += 1;
        self.first.get_or_insert_with(what);
    }
}

impl Checker {
    pub(crate) fn new(keys: usize) -> Self {
        let records = Records {
            keys: vec![KeyState::default(); keys].into(),
            faults: Faults::default(),
        };
        Self {
            records: Mutex::new(records),
        }
    }

    /// Sorts the locks of a turn by grant time and checks them.
    pub(crate) fn check(&self, history: &mut [Grant]) {
        history.sort_unstable_by_key(|grant| grant.from);
        let Records { keys, faults } = &mut *self.records.lock();
        for grant in history {
            keys[grant.key as usize].take(grant, faults);
        }
    }

    /// Returns the grants so far per node. `owners` maps each key to its node.
    pub(crate) fn grants(&self, owners: &[u8]) -> Vec<u64> {
        let nodes = owners
            .iter()
            .max()
            .map_or(0, |&owner| usize::from(owner) + 1);
        let mut grants = vec![0; nodes];
        for (state, &owner) in self.records.lock().keys.iter().zip(owners) {
            grants[usize::from(owner)] += u64::from(state.grants);
        }
        grants
    }

    pub(crate) fn faults(&self) -> Faults {
        self.records.lock().faults.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant((key, from, to, fence): (u32, u64, u64, u64)) -> Grant {
        Grant {
            holder: 0,
            key,
            was_late: false,
            fence: NonZeroU64::new(fence),
            asked: 0,
            from,
            to,
            done: to,
        }
    }

    /// Checks turns given as lists of (key, from, to, fence).
    fn faults(turns: &[&[(u32, u64, u64, u64)]]) -> Faults {
        let checker = Checker::new(2);
        for turn in turns {
            checker.check(&mut turn.iter().copied().map(grant).collect::<Vec<_>>());
        }
        checker.faults()
    }

    #[test]
    fn honest_holders_pass() {
        // In any order, of any key, with the shortest holds.
        let turn = [
            (0, 20, 30, 2),
            (0, 10, 20, 1),
            (1, 15, 25, 1),
            (0, 30, 30, 3),
        ];
        assert!(faults(&[&turn, &[(0, 31, 32, 4)]]).is_clean());
    }

    #[test]
    fn an_overlap_is_detected() {
        let within = [(0, 10, 90, 0), (0, 20, 30, 0), (0, 40, 50, 0)];
        assert_eq!(faults(&[&within]).overlaps, 2, "the first one stays");
        assert_eq!(faults(&[&within[..1], &within[1..2]]).overlaps, 1);
    }

    #[test]
    fn a_fence_that_does_not_increase_is_detected() {
        let turn = [(0, 1, 2, 5), (0, 3, 4, 5), (0, 5, 6, 4), (0, 7, 8, 6)];
        assert_eq!(faults(&[&turn]).reversals, 2);
        assert_eq!(faults(&[&turn[..1], &turn[1..]]).reversals, 2);
    }

    #[test]
    fn a_late_release_is_detected() {
        let checker = Checker::new(1);
        let late = Grant {
            was_late: true,
            ..grant((0, 0, 1, 1))
        };
        checker.check(&mut [late]);
        assert_eq!(checker.faults().late_releases, 1);
    }
}
