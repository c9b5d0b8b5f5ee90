//! Semaphores and read-write locks while servers restart without their data, as in
//! `restarts`: which libraries then give out more permits than there are, or let a writer
//! in while others hold the lock.

use std::sync::Arc;

use ringlock::{Guard, PermitGuard, PermitLimit};

use super::restarts::{TASKS, Trial, configure, play, start};
use crate::Fault;
use crate::contenders::fleet::{Fleet, ROUTERS};
use crate::contenders::foreign::{Foreign, SEMAPHORE};
use crate::contenders::retrying::Retrying;
use crate::contenders::routed::{Routed, outcome};
use crate::contenders::scripted::Scripted;
use crate::keys::KeySpace;
use crate::load::{Checked, Locker, ReleaseOutcome};
use crate::occupancy::{Counted, Occupancy};
use crate::run::{Run, mode_name};

/// Eight tasks per lock, so that some are always waiting.
const LOCKS: usize = 2;

/// A kind of lock, with its capacity and each task's weight.
#[derive(Clone, Copy)]
struct Kind {
    name: &'static str,
    capacity: u32,
    weigh: fn(usize) -> u32,
}

const PERMITS: u16 = 3;

const SEMAPHORES: Kind = Kind {
    name: "3 permits",
    capacity: PERMITS as u32,
    weigh: |_| 1,
};

/// Writers per lock. The other tasks read.
const WRITERS: usize = 2;

const READ_WRITE: Kind = Kind {
    name: "read-write",
    capacity: TASKS as u32,
    weigh: |task| if writes(task) { TASKS as u32 } else { 1 },
};

/// (nodes, replicas, restarted nodes): the only node, one of several, or a majority restarts.
const CLUSTERS: [(usize, usize, usize); 4] = [(1, 1, 1), (5, 1, 1), (5, 3, 1), (5, 5, 3)];

/// (nodes, restarted nodes) for other libraries, which lock every key on all nodes.
const QUORUMS: [(usize, usize); 3] = [(1, 1), (5, 1), (5, 3)];

pub(crate) async fn limits(run: &mut Run<'_>) -> Result<(), Fault> {
    if run.stage.is_in_memory() {
        return Ok(());
    }
    let mut trials = Vec::new();
    for cluster in CLUSTERS {
        trials.push(own(run, SEMAPHORES, cluster, Permitted).await?);
        trials.push(own(run, READ_WRITE, cluster, ReadWrite).await?);
    }
    if !SEMAPHORE.is_installed() {
        let name = SEMAPHORE.name;
        run.note(format!(
            "{name} is not installed: scripts/peers.sh installs it"
        ));
    }
    for (nodes, restarted) in QUORUMS {
        let keys = || Arc::new(KeySpace::new("lock:", LOCKS, 0.0));
        if SEMAPHORE.is_installed() {
            let (servers, deployment) = start(nodes)?;
            let semaphore = Foreign::new(SEMAPHORE, &deployment, keys());
            let semaphore = Arc::new(semaphore.with_limit(SEMAPHORES.capacity));
            let name = SEMAPHORE.name.into();
            trials.push(
                Trial::new(SEMAPHORES.name, name, semaphore, servers).restarting(0, restarted),
            );
        }
        let (servers, deployment) = start(nodes)?;
        let scripted = Retrying(Scripted::new(&deployment, keys(), writes)?);
        let scripted = Arc::new(several(scripted, READ_WRITE));
        let name = "scripts like Redisson's".into();
        trials.push(Trial::new(READ_WRITE.name, name, scripted, servers).restarting(0, restarted));
    }
    // Group by kind of lock. The stable sort keeps ringlock first.
    trials.sort_by_key(|trial| trial.lock);
    play(run, "limits", trials).await
}

/// Creates ringlock's trial for this kind of lock.
async fn own<L: Locker>(
    run: &Run<'_>,
    kind: Kind,
    (nodes, replicas, restarted): (usize, usize, usize),
    locker: impl FnMut(Routed) -> L,
) -> Result<Trial, Fault> {
    let (servers, deployment) = start(nodes)?;
    let keys = Arc::new(KeySpace::new("lock:", LOCKS, 0.0));
    let fleet = Fleet::connect(&deployment, &["limits"; ROUTERS], &keys, |config| {
        configure(run, replicas, config);
        config.router.shared_leases = true;
        config.permits.push(PermitLimit {
            prefix: keys.prefix().to_owned(),
            permits: PERMITS,
        });
    });
    let fleet = fleet.await?.with_assignment(router_for);
    // Restart a node that owns one of the keys.
    let first = fleet.owner(0)?;
    let contender = Arc::new(several(fleet.map(locker), kind));
    let trial = Trial::new(kind.name, mode_name(replicas), contender, servers);
    Ok(trial.restarting(first, restarted).own(replicas))
}

/// Gives each writer of a lock its own router, and spreads the readers over the other routers.
/// A writer would wait for the readers of its own router without asking any server.
fn router_for(task: usize) -> usize {
    let seat = task / LOCKS;
    if writes(task) {
        seat
    } else {
        WRITERS + seat % (ROUTERS - WRITERS)
    }
}

/// Returns true if the task at this index is a writer.
fn writes(task: usize) -> bool {
    task / LOCKS < WRITERS
}

/// Lets several tasks share each lock. The checker of exclusive locks sees a key of its own
/// for each task.
fn several<L: Locker>(locker: L, kind: Kind) -> Counted<Checked<Sharing<L>>> {
    let occupancy = Arc::new(Occupancy::new(LOCKS, kind.capacity));
    let sharing = Sharing {
        locker,
        weigh: kind.weigh,
        occupancy: Arc::clone(&occupancy),
    };
    let tasks = Arc::new(KeySpace::new("task:", TASKS, 0.0));
    Counted {
        contender: Checked::new(sharing, tasks),
        occupancy,
    }
}

#[derive(Clone)]
struct Sharing<L> {
    locker: L,
    weigh: fn(usize) -> u32,
    occupancy: Arc<Occupancy>,
}

struct HeldLease<L> {
    lock: usize,
    weight: u32,
    lease: L,
}

impl<L: Locker> Locker for Sharing<L> {
    type Lease = HeldLease<L::Lease>;

    async fn acquire(&self, task: usize, key: usize) -> Result<Self::Lease, Fault> {
        let lock = key % LOCKS;
        let lease = self.locker.acquire(task, lock).await?;
        let weight = (self.weigh)(task);
        self.occupancy.enter(lock, weight);
        Ok(HeldLease {
            lock,
            weight,
            lease,
        })
    }

    async fn release(&self, stay: Self::Lease) -> Result<ReleaseOutcome, Fault> {
        self.occupancy.leave(stay.lock, stay.weight);
        self.locker.release(stay.lease).await
    }
}

/// ringlock's semaphores.
#[derive(Clone)]
struct Permitted(Routed);

impl Locker for Permitted {
    type Lease = PermitGuard;

    async fn acquire(&self, _: usize, key: usize) -> Result<PermitGuard, Fault> {
        Ok(self.0.router.permits(self.0.key(key)).acquire().await?)
    }

    async fn release(&self, lease: PermitGuard) -> Result<ReleaseOutcome, Fault> {
        outcome(lease.release().await?)
    }
}

/// ringlock's shared and exclusive leases.
#[derive(Clone)]
struct ReadWrite(Routed);

impl Locker for ReadWrite {
    type Lease = Guard;

    async fn acquire(&self, task: usize, key: usize) -> Result<Guard, Fault> {
        let acquire = self.0.router.acquire(self.0.key(key));
        Ok(if writes(task) {
            acquire.await?
        } else {
            acquire.shared().await?
        })
    }

    async fn release(&self, lease: Guard) -> Result<ReleaseOutcome, Fault> {
        outcome(lease.release().await?)
    }
}
