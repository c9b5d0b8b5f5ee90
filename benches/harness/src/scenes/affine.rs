//! Keys that are mostly locked by the same router, with and without lease retention. All routers
//! run in one process but share only its CPUs, like processes on one machine.

use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::RngExt;
use tokio::task::JoinSet;

use super::throughput::{best_against_best, peer_entries};
use crate::Fault;
use crate::contenders::in_process::InProcess;
use crate::contenders::routed::Routed;
use crate::keys::KeySpace;
use crate::load::{Checked, Locker, ReleaseOutcome};
use crate::report::comparison::Comparison;
use crate::resources::cpu_time;
use crate::rounds::MeasurementId;
use crate::run::Run;
use crate::statistics::{median, ratios};

const AFFINE: &str = "affine";

/// How long released leases are retained.
const RETAIN: Duration = Duration::from_secs(2);

/// Keys of each router.
const OWN_KEYS: usize = 10_000;

/// Sequential pairs that one task runs per round.
const PAIRS: usize = 20_000;

/// The time limit for those pairs.
const PAIRS_TIMEOUT: Duration = Duration::from_millis(500);

/// The maximum number of warm-up passes until all leases are retained.
const MAX_PASSES: usize = 20;

/// Keys that are recalled per round.
const RECALLS: usize = 50;

/// An access pattern: which routers lock which keys.
#[derive(Clone, Copy)]
struct Pattern {
    what: &'static str,
    routers: usize,
    /// Keys of all routers together.
    keys: usize,
    /// The share of a key's acquires made by its home router. The rest use a random router.
    own: f64,
    replicas: usize,
    tasks: usize,
}

/// Several routers on the same nodes.
#[derive(Clone)]
struct Routers {
    all: Arc<[Routed]>,
    own: f64,
}

impl Locker for Routers {
    type Lease = <Routed as Locker>::Lease;

    async fn acquire(&self, task: usize, key: usize) -> Result<Self::Lease, Fault> {
        let count = self.all.len();
        let router = if rand::rng().random_bool(self.own) {
            key % count
        } else {
            rand::rng().random_range(0..count)
        };
        self.all[router].acquire(task, key).await
    }

    fn fence(lease: &Self::Lease) -> Option<u64> {
        Routed::fence(lease)
    }

    async fn release(&self, lease: Self::Lease) -> Result<ReleaseOutcome, Fault> {
        self.all[0].release(lease).await
    }
}

pub(crate) async fn affine(run: &mut Run<'_>) -> Result<(), Fault> {
    if run.stage.is_in_memory() {
        return Ok(());
    }
    let most = run.tasks.last().copied().unwrap_or(1);
    let affine = Pattern {
        what: "each router its own keys",
        routers: 2,
        keys: 2 * OWN_KEYS,
        own: 1.0,
        replicas: 1,
        tasks: most,
    };
    let hostile = Pattern {
        what: "100 keys, any router",
        keys: 100,
        own: 0.0,
        tasks: most.min(64),
        ..affine
    };
    let skewed = Pattern {
        what: "90 % by the key's own router",
        own: 0.9,
        ..affine
    };
    let quorum = Pattern {
        what: "each router its own keys, quorum of five",
        replicas: 5,
        ..affine
    };
    let of_four = Pattern {
        routers: 4,
        ..hostile
    };
    let patterns = [affine, skewed, quorum, hostile, of_four];
    // A quick run has no time for more.
    let count = if run.is_full { patterns.len() } else { 3 };
    for &pattern in &patterns[..count] {
        if run.stage.nodes.len() >= pattern.replicas {
            compare(run, pattern).await?;
        }
    }
    local(run).await?;
    recalled(run).await
}

async fn routers(
    run: &Run<'_>,
    pattern: Pattern,
    (name, retain): (&str, Duration),
) -> Result<(Arc<[Routed]>, Arc<KeySpace>), Fault> {
    let keys = Arc::new(KeySpace::new("lock:", pattern.keys, 0.0));
    let namespace = run.stage.own_namespace(name);
    let deployment = run.stage.deployment(pattern.replicas);
    let mut all = Vec::new();
    for _ in 0..pattern.routers {
        let router = Routed::configured(&deployment, &namespace, &keys, |config| {
            config.router.replicas = pattern.replicas;
            config.router.retain = retain;
        });
        all.push(router.await?);
    }
    Ok((all.into(), keys))
}

/// Compares retention with no retention and, for a quorum, with other libraries.
async fn compare(run: &mut Run<'_>, pattern: Pattern) -> Result<(), Fault> {
    let mut entries = Vec::new();
    for (name, retain) in [("ringlock, retained", RETAIN), ("ringlock", Duration::ZERO)] {
        let (all, keys) = routers(run, pattern, ("affine", retain)).await?;
        let own = pattern.own;
        let contender = Checked::new(Routers { all, own }, keys);
        let about = MeasurementId::new(
            AFFINE,
            format!(
                "{name}: {}, {} routers in one process",
                pattern.what, pattern.routers
            ),
            pattern.replicas,
            pattern.replicas,
        );
        let load = run.load(pattern.tasks);
        entries.push(run.entry(about, load, Arc::new(contender))?);
    }
    // A quick run has no time for more.
    if pattern.replicas > 1 && run.is_full {
        entries.extend(peer_entries(run, AFFINE, pattern.replicas).await?);
    }
    run.compete(run.plan, &mut entries).await?;
    let [kept, plain, peers @ ..] = &entries[..] else {
        return Ok(());
    };
    for peer in run.peers {
        let own = std::slice::from_ref(kept);
        best_against_best(run, pattern.what, own, peers, peer.name);
    }
    let Pattern {
        what,
        routers,
        tasks,
        ..
    } = pattern;
    run.compare(Comparison::higher_is_better(
        format!(
            "{what}; {routers} routers of one process, {tasks} tasks, retained leases against none"
        ),
        ratios(&kept.throughput(), &plain.throughput()),
        format!("{:.0} locks/s retained", median(&kept.throughput())),
    ).between("retention", "no retention"));
    Ok(())
}

/// Compares a pair on a retained lease with an in-process mutex.
async fn local(run: &mut Run<'_>) -> Result<(), Fault> {
    let pattern = Pattern {
        what: "",
        routers: 1,
        keys: 1000,
        own: 1.0,
        replicas: 1,
        tasks: 1,
    };
    let (all, keys) = routers(run, pattern, ("affine-local", RETAIN)).await?;
    // The first leases are not retained: the servers do not recall any yet.
    for _ in 0..MAX_PASSES {
        let before = all[0].router.stats().attempts;
        lock_each(&all[0], keys.len()).await?;
        if all[0].router.stats().attempts == before {
            break;
        }
    }
    let mutexes = InProcess::new(&keys);
    let (mut own, mut its) = (Vec::new(), Vec::new());
    for _ in 0..run.plan.rounds {
        own.push(pair_time(&all[0], keys.len()).await?);
        its.push(pair_time(&mutexes, keys.len()).await?);
    }
    run.compare(
        Comparison::lower_is_better(
            "a lock and release without a request, against a tokio Mutex from a sharded map",
            ratios(&own, &its),
            format!("{:.0} ns against {:.0} ns", median(&own), median(&its)),
        )
        .between("ringlock", "the Mutex"),
    );
    Ok(())
}

/// Returns the mean CPU time per pair in nanoseconds, after every key has been locked once.
async fn pair_time<L: Locker>(locker: &L, keys: usize) -> Result<f64, Fault> {
    lock_each(locker, keys).await?;
    let (used, begun) = (cpu_time(), Instant::now());
    let mut pairs = 0;
    // Leases whose fences are used up need requests, which take long on distant servers.
    while pairs < PAIRS && (pairs % 100 != 0 || begun.elapsed() < PAIRS_TIMEOUT) {
        let lease = locker.acquire(0, pairs % keys).await?;
        locker.release(black_box(lease)).await?;
        pairs += 1;
    }
    Ok((cpu_time() - used).as_nanos() as f64 / pairs.max(1) as f64)
}

/// Locks every key once, concurrently. With distant servers, a sequential pass would outlast the
/// first leases.
async fn lock_each<L: Locker>(locker: &L, keys: usize) -> Result<(), Fault> {
    let mut pairs = JoinSet::new();
    for key in 0..keys {
        let locker = locker.clone();
        pairs.spawn(async move {
            let lease = locker.acquire(0, key).await?;
            locker.release(lease).await
        });
    }
    while let Some(pair) = pairs.join_next().await {
        pair??;
    }
    Ok(())
}

/// Measures the wait for a key whose idle lease another router retains.
async fn recalled(run: &mut Run<'_>) -> Result<(), Fault> {
    let pattern = Pattern {
        what: "",
        routers: 2,
        keys: 2 * RECALLS,
        own: 1.0,
        replicas: 1,
        tasks: 1,
    };
    let (all, _) = routers(run, pattern, ("affine-recalled", RETAIN)).await?;
    let [owner, other] = &all[..] else {
        return Ok(());
    };
    let mut rounds = Vec::new();
    for _ in 0..run.plan.rounds {
        let (mut waits, mut trips) = (Vec::new(), Vec::new());
        for key in 0..RECALLS {
            // Twice, so that the recall is worth it: the next lease is retained too.
            for _ in 0..4 {
                let lease = owner.acquire(0, key).await?;
                owner.release(lease).await?;
            }
            for (key, times) in [(key, &mut waits), (RECALLS + key, &mut trips)] {
                let begun = Instant::now();
                let lease = other.router.acquire(other.key(key)).retain(Duration::ZERO);
                let lease = lease.await?;
                times.push(begun.elapsed().as_secs_f64());
                lease.release().await?;
            }
        }
        rounds.push(median(&waits) / median(&trips));
    }
    run.compare(Comparison::lower_is_better(
        "wait for a key that another router keeps, against an acquire of a free key",
        rounds,
        "an acquire of a free key is one round trip",
    ));
    Ok(())
}
