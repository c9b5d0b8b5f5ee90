//! Injects faults, and removes them again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use redis::Cmd;

use crate::fault_schedule::Planned;
use crate::history::{Action, Fault, RestoredData};
use crate::log::Log;
use crate::processes::Processes;
use crate::server::Server;
use crate::testbed::{ServerSite, Testbed};
use ringlock_test_support::proxy::Mode;
use ringlock_test_support::wait_until;

/// How long a fault may wait for enough nodes to be healthy before it is skipped.
const MAX_FAULT_DELAY: Duration = Duration::from_secs(3);

/// Longer than any planned fault lasts, including the restart of its server.
const MAX_FAULT_DURATION: Duration = Duration::from_secs(60);

/// The longest lag of a replica.
const MAX_LAG: Duration = Duration::from_secs(1);

/// The maximum number of bytes truncated from an append-only file.
const MAX_CUT: u64 = 4_000;

/// Injects faults into the testbed and the processes.
pub(crate) struct FaultInjector {
    pub(crate) testbed: Arc<Testbed>,
    pub(crate) processes: Arc<Processes>,
    pub(crate) log: Arc<Log>,
    /// Nodes with an active fault.
    active: Mutex<BTreeSet<String>>,
    /// The node of the deployment event in progress; it is also in `active`.
    reserved: Mutex<Option<String>>,
    /// Each planned fault holds a read lock while it lasts.
    planned: RwLock<()>,
    /// Whether network faults are injected although the others are suspended.
    is_network_exempt: AtomicBool,
    next: Mutex<u64>,
    /// The number of injected faults of each kind, and of skipped faults.
    counts: Mutex<BTreeMap<String, u32>>,
}

impl FaultInjector {
    pub(crate) fn new(
        testbed: Arc<Testbed>,
        processes: Arc<Processes>,
        log: Arc<Log>,
    ) -> Arc<Self> {
        Arc::new(Self {
            testbed,
            processes,
            log,
            active: Mutex::default(),
            reserved: Mutex::default(),
            planned: RwLock::default(),
            is_network_exempt: AtomicBool::new(false),
            next: Mutex::new(1),
            counts: Mutex::default(),
        })
    }

    /// Returns the number of faults of each kind.
    pub(crate) fn counts(&self) -> BTreeMap<String, u32> {
        self.counts.lock().clone()
    }

    /// Executes the plan, which began at `began`, and returns once every fault is removed; returns
    /// the failures.
    pub(crate) fn carry_out(self: &Arc<Self>, plan: Vec<Planned>, began: Instant) -> Vec<String> {
        let (mut under_way, mut problems) = (Vec::new(), Vec::new());
        for planned in plan {
            let due = began + planned.at;
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            let dead = self.processes.dead();
            if !dead.is_empty() {
                problems.push(format!("processes ended by themselves: {dead:?}"));
                break;
            }
            let injector = Arc::clone(self);
            under_way.push((
                planned.to_string(),
                std::thread::spawn(move || injector.one(&planned)),
            ));
        }
        // Join every thread even after a failure, because the threads own servers and processes.
        for (what, thread) in under_way {
            if thread.join().is_err() {
                problems.push(format!("a fault could not be put in or taken out: {what}"));
            }
        }
        problems
    }

    /// Waits until no planned fault is active, and skips new ones while the guard lives.
    pub(crate) fn suspend(&self) -> RwLockWriteGuard<'_, ()> {
        self.planned.write()
    }

    /// Lets the planned network faults through a suspension while `during` runs, one at a time.
    pub(crate) fn with_network_faults(&self, during: impl FnOnce()) {
        self.is_network_exempt.store(true, Ordering::SeqCst);
        during();
        self.is_network_exempt.store(false, Ordering::SeqCst);
        wait_until(MAX_FAULT_DURATION, "the network has no fault", || {
            self.active.lock().is_empty()
        });
    }

    /// Runs a deployment event at `node`, once no planned fault is active there. Planned faults
    /// continue at the other nodes and at the workers.
    pub(crate) fn with_node<T>(&self, node: &str, event: impl FnOnce(&ServerSite) -> T) -> T {
        wait_until(MAX_FAULT_DURATION, "the node has no fault", || {
            self.active.lock().insert(node.into())
        });
        *self.reserved.lock() = Some(node.into());
        let place = &self.testbed.places[node];
        let result = event(place);
        place.observation.forget();
        *self.reserved.lock() = None;
        self.active.lock().remove(node);
        result
    }

    /// Kills a worker, and starts another, which opens new connections.
    pub(crate) fn replace_worker(&self, worker: u32) {
        let mut id = 0;
        self.processes
            .kill_worker(worker, |fault| id = self.injected(fault));
        self.log.write(Action::FaultEnded { id });
    }

    fn skip(&self) {
        *self.counts.lock().entry("left out".into()).or_default() += 1;
    }

    /// Handles a fault that is due during a suspension.
    fn while_suspended(&self, planned: &Planned) {
        let (Fault::Stalled { node }
        | Fault::Cut { node }
        | Fault::Deaf { node }
        | Fault::Slow { node, .. }) = &planned.fault
        else {
            return self.skip();
        };
        let mut active = self.active.lock();
        if !self.is_network_exempt.load(Ordering::SeqCst) || !active.is_empty() {
            return self.skip();
        }
        active.insert(node.clone());
        drop(active);
        self.strike(&self.testbed.places[node], planned);
        self.active.lock().remove(node);
    }

    /// Injects a fault now, and returns once it is removed.
    pub(crate) fn one(&self, planned: &Planned) {
        let Some(_active) = self.planned.try_read() else {
            return self.while_suspended(planned);
        };
        match &planned.fault {
            Fault::Paused { worker } => {
                let mut id = 0;
                let injected = |fault| id = self.injected(fault);
                self.processes.pause(*worker, planned.span, injected);
                self.log.write(Action::FaultEnded { id });
            }
            Fault::WorkerKilled { worker } => self.replace_worker(*worker),
            fault => {
                let node = fault.node().expect("a node");
                if self.admit(node, planned) {
                    let _withdrawn = fault.erases().then(|| self.testbed.anchors.withdraw(node));
                    let place = &self.testbed.places[node];
                    self.strike(place, planned);
                    place.observation.forget();
                    self.active.lock().remove(node);
                } else {
                    self.skip();
                }
            }
        }
    }

    /// Records the start of a fault, and returns its id.
    pub(crate) fn injected(&self, fault: Fault) -> u64 {
        let id = {
            let mut next = self.next.lock();
            *next += 1;
            *next - 1
        };
        let name = format!("{fault:?}");
        let name = name.split(' ').next().unwrap_or_default().to_owned();
        *self.counts.lock().entry(name).or_default() += 1;
        self.log.write(Action::FaultStarted { id, fault });
        id
    }

    /// Waits until a fault at `node` would leave a healthy majority.
    fn admit(&self, node: &str, planned: &Planned) -> bool {
        let deadline = Instant::now() + MAX_FAULT_DELAY;
        loop {
            {
                let mut active = self.active.lock();
                let mut impaired = self.testbed.at_risk();
                impaired.extend(active.iter().cloned());
                impaired.insert(node.into());
                if !active.contains(node)
                    && (planned.is_majority_fault || self.is_tolerable(&impaired, planned))
                {
                    active.insert(node.into());
                    return true;
                }
            }
            if Instant::now() > deadline {
                return false;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Whether `planned` may start, given the nodes that would then be unhealthy.
    fn is_tolerable(&self, impaired: &BTreeSet<String>, planned: &Planned) -> bool {
        let voters = self.testbed.fewest_voters();
        if !self.testbed.layout.is_deployment {
            return 2 * impaired.len() < voters;
        }
        // Safety does not depend on a majority, so a fault may overlap a deployment event, and
        // may hit a cluster of one or two nodes. Only an outage erases the last healthy server,
        // because the promises after a total data loss depend on which process acts first.
        let reserved = self.reserved.lock();
        let others = impaired.iter().filter(|&it| Some(it) != reserved.as_ref());
        let others = others.count();
        (others == 1 || 2 * others < voters) && (!planned.fault.erases() || impaired.len() < voters)
    }

    fn strike(&self, place: &ServerSite, planned: &Planned) {
        let (fault, span) = (planned.fault.clone(), planned.span);
        let is_odd = planned.chance.is_multiple_of(2);
        let either = |one, other| if is_odd { one } else { other };
        let network = |mode| self.network(place, planned, mode);
        let config = |bytes: u32| words(&["CONFIG", "SET", "maxmemory"]).arg(bytes).take();
        let limit = |server: &Server, bytes| server.order(&config(bytes)).expect("its limit");
        let disk = |server: &Server, is_full| {
            server.shim.as_ref().expect("a shim").fill_disk(is_full);
        };
        match &planned.fault {
            Fault::Killed { node, back } => self.kill(place, node, *back, planned),
            Fault::Frozen { .. } => {
                self.during(place, fault, span, |it| it.freeze(), |it| it.thaw());
            }
            Fault::Stalled { .. } => network(either(Mode::Stall, Mode::HalfOpen)),
            Fault::Cut { .. } => network(either(Mode::Cut, Mode::Torn)),
            Fault::Deaf { .. } => network(either(Mode::Deaf, Mode::Late)),
            Fault::Slow { millis, .. } => network(Mode::Slow(Duration::from_millis(*millis))),
            Fault::Flushed { .. } => self.order(place, fault, &[words(&["FLUSHALL"])]),
            Fault::ScriptsFlushed { .. } => {
                self.order(place, fault, &[words(&["SCRIPT", "FLUSH"])]);
            }
            Fault::Disconnected { .. } => {
                let kill = |kind| words(&["CLIENT", "KILL", "TYPE", kind]);
                self.order(place, fault, &[kill("normal"), kill("pubsub")]);
            }
            Fault::Promoted { .. } => {
                let mut id = 0;
                let lag = span.min(MAX_LAG);
                let promoted = place
                    .server
                    .lock()
                    .promote(lag, || id = self.injected(fault));
                if let Err(error) = promoted {
                    println!("no replica to promote: {error}");
                    self.skip();
                    return;
                }
                place.proxy.hang_up();
                self.log.write(Action::FaultEnded { id });
            }
            Fault::Stepped { millis, .. } => {
                let id = self.injected(fault);
                let step = |it: &mut Server| {
                    let millis = i64::try_from(*millis).expect("a short step");
                    it.shim.as_mut().expect("a shim").step(millis);
                };
                step(&mut place.server.lock());
                // During this time, existing entries may expire early.
                std::thread::sleep(span);
                self.log.write(Action::FaultEnded { id });
            }
            Fault::Full { .. } => {
                self.during(place, fault, span, |it| limit(it, 1), |it| limit(it, 0));
            }
            Fault::DiskFull { .. } => {
                let empty = |it: &mut Server| {
                    disk(it, false);
                    // A server that syncs every write exits when a write fails.
                    it.spawn();
                    it.repair();
                };
                self.during(place, fault, span, |it| disk(it, true), empty);
            }
            other => unreachable!("{other:?} is not a planned fault of a node"),
        }
    }

    /// Changes a server, and undoes it `span` later.
    fn during(
        &self,
        place: &ServerSite,
        fault: Fault,
        span: Duration,
        begin: impl FnOnce(&mut Server),
        end: impl FnOnce(&mut Server),
    ) {
        let mut server = place.server.lock();
        let id = self.injected(fault);
        begin(&mut server);
        std::thread::sleep(span);
        end(&mut server);
        self.log.write(Action::FaultEnded { id });
    }

    fn kill(&self, place: &ServerSite, node: &str, back: RestoredData, planned: &Planned) {
        // A durable node must not lose data, or it would violate its configuration.
        let back = match back {
            RestoredData::Truncated if self.testbed.layout.is_durable(node) => RestoredData::Whole,
            back => back,
        };
        let node = node.into();
        let strike = |server: &mut Server| {
            server.kill();
            match back {
                RestoredData::Whole => {}
                RestoredData::Truncated => server.truncate(1 + planned.chance % MAX_CUT),
                RestoredData::Empty => server.wipe(),
            }
        };
        let fault = Fault::Killed { node, back };
        self.during(place, fault, planned.span, strike, Server::spawn);
    }

    fn network(&self, place: &ServerSite, planned: &Planned, mode: Mode) {
        let id = self.injected(planned.fault.clone());
        place.proxy.set(mode);
        std::thread::sleep(planned.span);
        place.proxy.set(Mode::Pass);
        self.log.write(Action::FaultEnded { id });
    }

    fn order(&self, place: &ServerSite, fault: Fault, orders: &[Cmd]) {
        let server = place.server.lock();
        let id = self.injected(fault);
        for order in orders {
            server.order(order).expect("an order");
        }
        self.log.write(Action::FaultEnded { id });
    }
}

/// Builds a command from its words.
fn words(words: &[&str]) -> Cmd {
    let mut command = Cmd::new();
    command.arg(words);
    command
}
