//! Measures the heap of a process.

use std::alloc::System;
use std::time::{Duration, Instant};

use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// What a worker may keep after its first minute: the connections to servers that have joined, and the
/// spare capacity of its tables.
const MAX_GROWTH: usize = 512 * 1024;

/// Returns the bytes that this process has allocated and not freed.
pub(crate) fn heap_bytes() -> usize {
    let stats = ALLOCATOR.stats();
    stats
        .bytes_allocated
        .saturating_sub(stats.bytes_deallocated)
}

/// The smallest heap of each minute, which leaves out what faults and bursts need for a moment.
pub(crate) struct HeapFloors {
    started: Instant,
    by_minute: Vec<usize>,
}

impl HeapFloors {
    pub(crate) fn new() -> Self {
        Self {
            started: Instant::now(),
            by_minute: Vec::new(),
        }
    }

    pub(crate) fn sample(&mut self) {
        self.record(self.started.elapsed(), heap_bytes());
    }

    fn record(&mut self, elapsed: Duration, bytes: usize) {
        let minute = elapsed.as_secs() as usize / 60;
        self.by_minute.resize(minute + 1, bytes);
        self.by_minute[minute] = self.by_minute[minute].min(bytes);
    }

    /// Fails if the heap has grown from the second minute to the last whole one.
    pub(crate) fn check(&self) -> Result<(), String> {
        match self.by_minute[..] {
            [_, early, .., late, _] if late > early + MAX_GROWTH => {
                Err(format!("the heap grows, by minute: {:?}", self.by_minute))
            }
            _ => Ok(()),
        }
    }
}

#[test]
fn a_leak_fails_the_check_and_a_burst_does_not() {
    let check = |bytes_at: fn(usize) -> usize| {
        let mut floors = HeapFloors::new();
        (0..300).for_each(|it| floors.record(Duration::from_secs(it as u64), bytes_at(it)));
        floors.check()
    };
    assert!(check(|second| second * MAX_GROWTH / 100).is_err());
    assert_eq!(check(|second| second * (second % 30) * MAX_GROWTH), Ok(()));
}
