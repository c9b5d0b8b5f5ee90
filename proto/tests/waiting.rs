//! Seeded runs of several waiters against the specification of the queue.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ringlock_proto::node::wait_queue::{
    Join, QueueStatus, WaitQueue, WaiterId, WaiterProfile, WatchEvent,
};
use ringlock_proto::operation::passing::Drain;
use ringlock_proto::operation::waiting::behind::CallTimes;
use ringlock_proto::operation::waiting::{Action, Obstacle, Pace, Waiter, Watch};
use ringlock_proto::time::Instant;

const SEEDS: u64 = 200;

/// The time of one round trip, and the step of the simulation.
const RTT: Duration = Duration::from_millis(1);

const WAITERS: u64 = 6;

#[derive(Clone, Copy, Default)]
struct Faults {
    /// The chance in each step that a waiter is canceled, and that its next caller takes over.
    cancels: f64,
    /// The chance in each step that a waiter sees a newer view.
    views: f64,
    /// The chance that a promotion or the end of a watch is not reported.
    losses: f64,
}

struct Process {
    id: WaiterId,
    waiter: Waiter,
    ticket: Option<u64>,
    /// The answer or promotion that arrives in the next step.
    status: Option<QueueStatus>,
    /// Each watch, with whether it has found the key held.
    watches: [Option<bool>; Watch::ALL.len()],
}

#[derive(Default)]
struct Report {
    attempts: u32,
    grants: u32,
    /// Grants to a waiter that had a place, but not the first one.
    overtakes: u32,
    /// The longest time for which the key was free although somebody waited.
    longest_gap: Duration,
}

struct World {
    random: StdRng,
    faults: Faults,
    now: Instant,
    queue: WaitQueue,
    processes: Vec<Process>,
    held_until: Instant,
    report: Report,
}

impl World {
    /// Runs until the waiters, which all find the key held, have been granted it or are canceled.
    fn run(seed: u64, hold: Duration, faults: Faults) -> Report {
        let now = Instant::from_nanos(1_000_000_000_000);
        let mut world = Self {
            random: StdRng::seed_from_u64(seed),
            faults,
            now,
            queue: WaitQueue::default(),
            processes: Vec::new(),
            held_until: now + 20 * RTT,
            report: Report::default(),
        };
        for number in 0..WAITERS {
            let (profile, call) = (WaiterProfile::default(), CallTimes::default());
            world.processes.push(Process {
                id: profile.id(number, 1),
                waiter: Waiter::new(Pace::Queued, profile, call, world.random.random()),
                ticket: None,
                status: None,
                watches: Default::default(),
            });
        }
        while !world.processes.is_empty() {
            world.now = world.now + RTT;
            let gap = world.now.saturating_since(world.held_until);
            world.report.longest_gap = world.report.longest_gap.max(gap);
            assert!(gap < Duration::from_secs(10), "seed {seed} is stuck");
            let index = world.random.random_range(0..world.processes.len());
            world.processes.rotate_left(index);
            for _ in 0..world.processes.len() {
                let process = world.processes.remove(0);
                let process = world.step(process, hold);
                world.processes.extend(process);
            }
        }
        assert!(world.queue.is_empty(), "seed {seed} has leaked a place");
        world.report
    }

    /// Reports the events of one round trip, and carries out the actions. Returns a process that still waits.
    fn step(&mut self, mut process: Process, hold: Duration) -> Option<Process> {
        let (now, is_held) = (self.now, self.now < self.held_until);
        if self.random.random_bool(self.faults.cancels) {
            if self.random.random() {
                self.remove(process.id);
                return None;
            }
            process.waiter.on_next_caller(Pace::Queued, false);
        }
        if self.random.random_bool(self.faults.views) {
            process.waiter.on_view(false);
        }
        if let Some(status) = process.status.take() {
            process.waiter.on_status(status, |_| Drain::default(), now);
        }
        self.report_watches(&mut process);
        let mut is_granted = false;
        loop {
            match process.waiter.step(now) {
                Action::Attempt if is_granted => {
                    assert_eq!(process.watches, [None; 4]);
                    return None;
                }
                Action::Attempt if is_held => {
                    self.report.attempts += 1;
                    let obstacle = Obstacle {
                        is_contention: true,
                        ..Obstacle::default()
                    };
                    process.waiter.on_refused(obstacle, RTT, now);
                }
                Action::Attempt => {
                    let is_first = self.queue.waiters().next() == Some(process.id);
                    self.report.overtakes += u32::from(!is_first);
                    self.report.attempts += 1;
                    self.report.grants += 1;
                    (self.held_until, is_granted) = (now + hold, true);
                    process.waiter.on_granted(RTT);
                }
                Action::Join(_) | Action::Replace(_) => {
                    let position = self.queue.join(process.id, process.ticket);
                    process.ticket = Some(position.ticket);
                    process.status = Some(match position.ahead {
                        0 => QueueStatus::Head,
                        _ => QueueStatus::Behind(position),
                    });
                }
                Action::Leave => self.remove(process.id),
                Action::Evict(head) => {
                    self.remove(head);
                    if self.queue.waiters().next() == Some(process.id) {
                        process.status = Some(QueueStatus::Head);
                    }
                }
                Action::Watch(watch, _) => process.watches[watch as usize] = Some(false),
                Action::Unwatch(watch) => process.watches[watch as usize] = None,
                Action::Announce => {}
                Action::WakeAt(time) => {
                    assert!(now < time && time <= now + Duration::from_secs(5));
                    return Some(process);
                }
            }
        }
    }

    fn report_watches(&mut self, process: &mut Process) {
        let (now, is_held) = (self.now, self.now < self.held_until);
        for (watch, slot) in Watch::ALL.into_iter().zip(&mut process.watches) {
            let event = match slot.take() {
                Some(_) if is_held => {
                    *slot = Some(true);
                    continue;
                }
                Some(true) => WatchEvent::Changed,
                Some(false) => WatchEvent::Free,
                None => continue,
            };
            if !self.random.random_bool(self.faults.losses) {
                process.waiter.on_watch(watch, event, now);
            }
        }
    }

    fn remove(&mut self, id: WaiterId) {
        self.queue.remove(id, |head| {
            let head = self.processes.iter_mut().find(|it| it.id == head);
            if let Some(head) = head.filter(|_| !self.random.random_bool(self.faults.losses)) {
                head.status = Some(QueueStatus::Head);
            }
            true
        });
    }
}

fn runs(faults: Faults) -> impl Iterator<Item = (u64, Report)> {
    let holds = [1, 2, 10, 70].map(|it| it * RTT);
    (0..SEEDS).map(move |seed| (seed, World::run(seed, holds[seed as usize % 4], faults)))
}

#[test]
fn waiters_are_granted_in_their_order_of_arrival() {
    for (seed, report) in runs(Faults::default()) {
        assert_eq!((report.grants, report.overtakes), (6, 0), "seed {seed}");
    }
}

/// The shortest timer of a waiter is ten times as long as this gap.
#[test]
fn no_wake_up_is_lost_and_no_place_leaked_whenever_callers_leave_or_views_change() {
    let faults = Faults {
        cancels: 0.01,
        views: 0.02,
        losses: 0.0,
    };
    for (seed, report) in runs(faults) {
        assert!(
            report.longest_gap <= 5 * RTT,
            "seed {seed}: {:?}",
            report.longest_gap
        );
    }
}

#[test]
fn a_lost_notification_only_costs_time() {
    let faults = Faults {
        losses: 0.3,
        ..Faults::default()
    };
    for (seed, report) in runs(faults) {
        assert_eq!(report.grants, 6, "seed {seed}");
    }
}

#[test]
fn a_new_head_does_not_attempt_a_key_that_has_just_been_granted() {
    for seed in 0..SEEDS {
        let report = World::run(seed, 20 * RTT, Faults::default());
        // Each waiter's first attempt is refused.
        assert_eq!(report.attempts, 2 * report.grants, "seed {seed}");
    }
}

#[test]
fn a_call_for_permits_keeps_its_place_and_its_turnover_in_a_view_that_does_not_move_it() {
    let now = Instant::from_nanos(1_000_000_000_000);
    let (profile, call) = (WaiterProfile::default(), CallTimes::default());
    let mut waiter = Waiter::new(Pace::Queued, profile, call, 0);
    waiter.on_demand(2, 3, now);
    let busy = Obstacle {
        is_contention: true,
        ..Obstacle::default()
    };
    let refuse = |waiter: &mut Waiter| {
        waiter.on_refused(busy, RTT, now);
        waiter.on_status(QueueStatus::Head, |_| Drain::default(), now);
        let is_action = |it: &Action| !matches!(it, Action::WakeAt(_));
        Vec::from_iter(std::iter::from_fn(|| {
            Some(waiter.step(now)).filter(is_action)
        }))
    };
    let (refresh, watch) = (
        Action::Join(Join::Always),
        Action::Watch(Watch::Turnover, 2),
    );
    assert_eq!(refuse(&mut waiter), [refresh, watch]);
    waiter.on_view(false);
    waiter.on_demand(2, 3, now);
    assert_eq!(refuse(&mut waiter), [refresh]);
    waiter.on_view(true);
    assert_eq!(
        refuse(&mut waiter),
        [Action::Unwatch(Watch::Turnover), refresh, watch]
    );
}
