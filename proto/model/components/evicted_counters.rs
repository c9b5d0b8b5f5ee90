//! A cache evicts the fence counter of its single-owner keys, and nothing else (A6). Every sequence of
//! a few grants, evictions and STATUS requests is checked.

use ringlock_proto::node::lossy::{COUNTER_BASE, has_lost_counter};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// Only STATUS looks at the counter.
    GrantUnchecked,
    /// A grant is compared only with the previous one on its connection (C6).
    OwnGrantsCompared,
}

/// The length of the sequences.
pub(crate) const EVICTED_COUNTER: u8 = 8;

#[derive(Clone, Copy)]
struct World {
    epoch: u32,
    counter: u64,
    /// The last count on the current connection.
    last_count: u64,
    /// The epoch and the count of the last fence.
    last_fence: Option<(u32, u64)>,
}

impl World {
    /// The node is Absent, and gets a view in a higher epoch.
    fn recovered(self) -> Self {
        Self {
            epoch: self.epoch + 1,
            counter: COUNTER_BASE,
            last_count: 0,
            ..self
        }
    }

    /// A new process connects, which sends STATUS.
    fn connected(mut self) -> Self {
        self.last_count = 0;
        if has_lost_counter(self.counter) {
            return self.recovered();
        }
        self
    }

    /// Returns `None` if the fence has not risen.
    fn acquired(mut self, mutant: Option<Mutant>) -> Option<Self> {
        self.counter += 1;
        let is_lost = match mutant {
            None => has_lost_counter(self.counter),
            Some(Mutant::GrantUnchecked) => false,
            Some(Mutant::OwnGrantsCompared) => self.counter <= self.last_count,
        };
        if is_lost {
            return Some(self.connected());
        }
        let fence = Some((self.epoch, self.counter));
        self.last_count = self.counter;
        (fence > std::mem::replace(&mut self.last_fence, fence)).then_some(self)
    }

    fn fences_rise(self, steps: u8, mutant: Option<Mutant>) -> bool {
        let evicted = Self { counter: 0, ..self };
        let next = [self.acquired(mutant), Some(evicted), Some(self.connected())];
        steps == 0 || (next.iter()).all(|it| it.is_some_and(|it| it.fences_rise(steps - 1, mutant)))
    }
}

const START: World = World {
    epoch: 1,
    counter: COUNTER_BASE,
    last_count: 0,
    last_fence: None,
};

pub(crate) fn is_caught(mutant: Mutant, steps: u8) {
    assert!(!START.fences_rise(steps, Some(mutant)));
}

#[test]
fn fences_rise_when_only_the_counter_is_evicted() {
    assert!(START.fences_rise(EVICTED_COUNTER, None));
}
