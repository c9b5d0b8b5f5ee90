//! Light, continuous load that records when keys were unavailable and who held them.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ringlock::blocking::{Guard, Router};

use crate::support::renewed_leases::{RenewedLeases, key_on};

/// The pause between two attempts of a thread, and so the resolution of an outage.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// How long a probe keeps trying after the end, if its key is still unavailable.
const FINAL_GRANT_TIMEOUT: Duration = Duration::from_secs(60);

/// The time from a router's first attempt to lock an uncontended key until the grant.
pub(super) struct Wait {
    /// The index of the node that owns the key.
    pub(super) owner: usize,
    pub(super) time: Range<Instant>,
}

/// The time during which a router was entitled to a key.
struct Hold {
    key: String,
    time: Range<Instant>,
}

impl Hold {
    /// Creates a hold that ends now, or when the lease expired if that was earlier.
    fn new(guard: &Guard, seen: Validity) -> Self {
        let extended_by = guard.valid_until().saturating_since(seen.valid_until);
        let end = Instant::now().min(seen.deadline + extended_by);
        Self {
            key: guard.key().to_string(),
            time: seen.at..end,
        }
    }
}

/// The end of a valid lease on both ringlock's clock and the test's.
#[derive(Clone, Copy)]
struct Validity {
    at: Instant,
    valid_until: ringlock::Instant,
    deadline: Instant,
}

impl Validity {
    fn new(guard: &Guard) -> Self {
        // In this order, a renewal between the two reads can only shorten the hold.
        let deadline = guard.deadline();
        let valid_until = guard.valid_until();
        Self {
            at: Instant::now(),
            valid_until,
            deadline,
        }
    }
}

pub(super) struct Probes {
    renewed: Vec<Validity>,
    stop: Arc<AtomicBool>,
    waits: Vec<JoinHandle<Vec<Wait>>>,
    holds: Vec<JoinHandle<Vec<Hold>>>,
}

impl Probes {
    /// Starts threads for each router: one per node that locks a key of its own, and one that
    /// competes with the other router, both for shared keys and for its renewed leases.
    pub(super) fn start(leases: &RenewedLeases, nodes: &[String]) -> Self {
        let mut probes = Self {
            renewed: leases.all().map(Validity::new).collect(),
            stop: Arc::default(),
            waits: Vec::new(),
            holds: Vec::new(),
        };
        for (index, router) in leases.routers.iter().enumerate() {
            for (owner, node) in nodes.iter().enumerate() {
                let key = key_on(router, node, &format!("probe/{index}"));
                let (router, stop) = (router.clone(), Arc::clone(&probes.stop));
                let thread = move || measure_waits(&router, &key, owner, &stop);
                probes.waits.push(std::thread::spawn(thread));
            }
            let shared = nodes.iter().map(|node| key_on(router, node, "shared"));
            let renewed = leases.guards[1 - index].iter();
            let renewed = renewed.map(|guard| guard.key().to_string());
            let keys: Vec<String> = shared.chain(renewed).collect();
            let (router, stop) = (router.clone(), Arc::clone(&probes.stop));
            let thread = move || compete(&router, &keys, &stop);
            probes.holds.push(std::thread::spawn(thread));
        }
        probes
    }

    /// Stops the threads. Returns their waits, and the keys that had two holders at once.
    pub(super) fn finish(mut self, leases: &RenewedLeases) -> (Vec<Wait>, Vec<String>) {
        self.stop.store(true, Ordering::Relaxed);
        let waits = join(&mut self.waits);
        let mut holds = join(&mut self.holds);
        assert!(!holds.is_empty(), "no contended key was ever granted");
        let renewed = leases.all().zip(&self.renewed);
        holds.extend(renewed.map(|(guard, &seen)| Hold::new(guard, seen)));
        holds.retain(|hold| !hold.time.is_empty());
        holds.sort_by(|a, b| (&a.key, a.time.start).cmp(&(&b.key, b.time.start)));
        let overlaps = holds
            .windows(2)
            .filter(|pair| pair[0].key == pair[1].key && pair[1].time.start < pair[0].time.end)
            .map(|pair| pair[0].key.clone());
        (waits, overlaps.collect())
    }
}

impl Drop for Probes {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn join<T>(threads: &mut Vec<JoinHandle<Vec<T>>>) -> Vec<T> {
    let results = threads.drain(..).flat_map(|thread| thread.join().unwrap());
    results.collect()
}

fn measure_waits(router: &Router, key: &str, owner: usize, stop: &AtomicBool) -> Vec<Wait> {
    let mut waits = Vec::new();
    let mut first_attempt = None;
    let mut stopped_at = None;
    loop {
        let is_last = stop.load(Ordering::Relaxed);
        let start = *first_attempt.get_or_insert_with(Instant::now);
        match router.try_acquire(key).lock() {
            Ok(_guard) => {
                let time = start..Instant::now();
                waits.push(Wait { owner, time });
                first_attempt = None;
                if is_last {
                    break;
                }
            }
            Err(error) if is_last => {
                let overtime = stopped_at.get_or_insert_with(Instant::now).elapsed();
                assert!(overtime < FINAL_GRANT_TIMEOUT, "still unavailable: {error}");
            }
            Err(_) => {}
        }
        std::thread::sleep(PROBE_INTERVAL);
    }
    waits
}

fn compete(router: &Router, keys: &[String], stop: &AtomicBool) -> Vec<Hold> {
    let mut holds = Vec::new();
    for key in keys.iter().cycle() {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let granted = router.try_acquire(key).lock();
        let granted = granted.map(|guard| (Validity::new(&guard), guard));
        std::thread::sleep(PROBE_INTERVAL);
        holds.extend(granted.map(|(seen, guard)| Hold::new(&guard, seen)));
    }
    holds
}
