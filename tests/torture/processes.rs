//! The supervisor's handles for starting, pausing and killing the processes that take locks and
//! change the membership.

use std::time::Duration;

use parking_lot::Mutex;

use crate::history::Fault;
use crate::process::{Process, Reported, Role};
use crate::worker::EXIT_TIMEOUT;

/// A slot and the process that currently fills it.
#[derive(Debug)]
struct ProcessSlot {
    role: Role,
    process: Mutex<Process>,
}

/// All child processes.
pub(crate) struct Processes {
    places: Vec<ProcessSlot>,
    next: Mutex<u32>,
    /// The settings of the next process, except for its role and number.
    brief: Box<dyn Fn() -> Reported + Send + Sync>,
}

impl Processes {
    /// Starts one process for each role.
    pub(crate) fn start(
        roles: impl IntoIterator<Item = Role>,
        brief: impl Fn() -> Reported + Send + Sync + 'static,
    ) -> Self {
        let mut processes = Self {
            places: Vec::new(),
            next: Mutex::new(1),
            brief: Box::new(brief),
        };
        for role in roles {
            let process = Mutex::new(processes.spawn_worker(role));
            processes.places.push(ProcessSlot { role, process });
        }
        processes
    }

    fn spawn_worker(&self, role: Role) -> Process {
        let mut next = self.next.lock();
        let number = *next;
        *next += 1;
        let mut reported = (self.brief)();
        reported.role = role;
        reported.number = number;
        // Each task adds its own number to the seed.
        reported.seed = reported.seed.wrapping_add(u64::from(number) << 32);
        Process::start(&reported)
    }

    /// Returns the slot that a worker number in the plan refers to.
    fn place(&self, worker: u32) -> &ProcessSlot {
        &self.places[worker as usize % self.places.len()]
    }

    /// Passes the fault to `injected`, and then pauses the worker with SIGSTOP for `span`.
    pub(crate) fn pause(&self, worker: u32, span: Duration, injected: impl FnOnce(Fault)) {
        let process = self.place(worker).process.lock();
        injected(Fault::Paused {
            worker: process.number,
        });
        process.pause();
        std::thread::sleep(span);
        process.go_on();
    }

    /// Kills the worker with SIGKILL, and starts a replacement.
    pub(crate) fn kill_worker(&self, worker: u32, injected: impl FnOnce(Fault)) {
        let place = self.place(worker);
        let mut process = place.process.lock();
        injected(Fault::WorkerKilled {
            worker: process.number,
        });
        process.kill_worker();
        *process = self.spawn_worker(place.role);
    }

    /// Stops every process with SIGSTOP while `during` runs, then replaces them all. No router
    /// of theirs runs meanwhile, yet their leases stay valid and must be waited for. `record` is
    /// called before each process is killed.
    pub(crate) fn suspend_all<T>(&self, record: impl Fn(Fault), during: impl FnOnce() -> T) -> T {
        let mut processes: Vec<_> = self.places.iter().map(|it| it.process.lock()).collect();
        for process in &processes {
            process.pause();
        }
        let result = during();
        for (place, process) in self.places.iter().zip(&mut processes) {
            record(Fault::WorkerKilled {
                worker: process.number,
            });
            process.kill_worker();
            **process = self.spawn_worker(place.role);
        }
        result
    }

    /// Returns the numbers of the processes that exited on their own.
    pub(crate) fn dead(&self) -> Vec<u32> {
        // A paused process is not dead.
        let processes = self
            .places
            .iter()
            .filter_map(|place| place.process.try_lock());
        let dead = processes.filter_map(|mut process| {
            let is_dead = !process.is_alive();
            is_dead.then_some(process.number)
        });
        dead.collect()
    }

    /// Stops all processes of a role; returns the numbers of those that did not
    /// end properly.
    pub(crate) fn stop_workers(&self, role: Role) -> Vec<u32> {
        let those = || self.places.iter().filter(|place| place.role == role);
        those().for_each(|place| place.process.lock().ask_to_stop());
        let failed = those().filter_map(|place| {
            let mut process = place.process.lock();
            let is_available = process.wait(EXIT_TIMEOUT + EXIT_TIMEOUT);
            (!is_available).then_some(process.number)
        });
        failed.collect()
    }
}
