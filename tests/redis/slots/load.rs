//! Load in both modes at once, while slots move between cluster servers in every way.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ringlock::{Fence, Router};
use ringlock_test_support::edition::Edition;
use ringlock_test_support::{RedisCluster, amount, ms, seed};
use tokio::task::JoinSet;

use super::{builder, granted, keys_of, tags};

/// A key of the load: until when its last holder relied on its lease, and its fence.
#[derive(Clone, Copy)]
struct Last {
    holds_until: Instant,
    fence: Option<Fence>,
}

/// Grants so far, and what was last granted of every key.
struct Ledger {
    keys: Vec<(String, Mutex<Last>)>,
    grants: AtomicUsize,
}

impl Ledger {
    fn new(keys: impl Iterator<Item = String>) -> Arc<Self> {
        let last = Last {
            holds_until: Instant::now(),
            fence: None,
        };
        Arc::new(Self {
            keys: keys.map(|key| (key, Mutex::new(last))).collect(),
            grants: AtomicUsize::new(0),
        })
    }

    /// Takes one key after the other for ever. It panics where a lease begins before the
    /// last one of its key is over, or has no higher fence.
    async fn work(self: Arc<Self>, router: Router, first: usize) {
        for index in first.. {
            let (key, last) = &self.keys[index % self.keys.len()];
            let Ok(guard) = router.acquire(key).wait(ms(200)).await else {
                continue;
            };
            let begun = Instant::now();
            let before = std::mem::replace(
                &mut *last.lock().unwrap(),
                Last {
                    holds_until: guard.deadline(),
                    fence: Some(guard.fence()),
                },
            );
            assert!(begun >= before.holds_until, "{key}: two hold it");
            assert!(Some(guard.fence()) > before.fence, "{key}: {guard:?}");
            self.grants.fetch_add(1, Ordering::Relaxed);
            // Some are held while a server is lost.
            let is_long = index.is_multiple_of(16);
            tokio::time::sleep(ms(if is_long { 500 } else { amount(20, 1) as u64 })).await;
            if guard.loss().is_none() {
                last.lock().unwrap().holds_until = Instant::now();
            }
        }
    }
}

/// What happens to the server that has a node's slot.
#[derive(Clone, Copy, Debug)]
enum Event {
    /// Its replica takes over, in agreement with it.
    FailsOver,
    /// It stands still until its replica has taken over, and comes back.
    IsCutOff,
    IsKilled,
    /// The slot migrates to the server of another node.
    LosesSlot,
}

const EVENTS: [Event; 4] = [
    Event::FailsOver,
    Event::IsCutOff,
    Event::IsKilled,
    Event::LosesSlot,
];

/// A cluster with a node on each primary, and the load on it.
struct Load {
    cluster: RedisCluster,
    tags: [String; 3],
    routers: [Router; 2],
    ledgers: [Arc<Ledger>; 2],
    works: JoinSet<()>,
}

impl Load {
    async fn start(edition: Edition) -> Self {
        let cluster = RedisCluster::start(edition);
        let tags = tags(&cluster);
        let connect = || {
            let builder = builder(&cluster, &tags).replicas(3);
            builder.override_replicas("one/", 1).connect()
        };
        let routers = [connect().await.unwrap(), connect().await.unwrap()];
        let ledgers = ["three/", "one/"].map(|prefix| {
            let router = &routers[0];
            let of_each = tags
                .iter()
                .flat_map(|tag| keys_of(router, prefix, tag).take(4));
            Ledger::new(of_each)
        });
        let mut works = JoinSet::new();
        for ledger in &ledgers {
            for task in 0..8 {
                works.spawn(Arc::clone(ledger).work(routers[task % 2].clone(), task));
            }
        }
        Self {
            cluster,
            tags,
            routers,
            ledgers,
            works,
        }
    }

    /// Has it happen to this node, and waits until the node grants again. Quorums of three
    /// nodes on three primaries go on, and so do the other nodes.
    async fn meets(&mut self, event: Event, node: usize) {
        let (before, begun) = (self.grants(), Instant::now());
        tokio::task::block_in_place(|| self.strike(event, node));
        let own = keys_of(&self.routers[0], "one/", &self.tags[node]).nth(4);
        drop(granted(&self.routers[0], &own.unwrap()).await);
        let after = self.grants();
        let [in_quorum, in_shards] = [0, 1].map(|mode| after[mode] - before[mode]);
        println!(
            "{event:?} at node {node}: back after {:.1?}; {in_quorum} grants by quorums, {in_shards} by single nodes",
            begun.elapsed()
        );
        assert!(in_quorum > 100 && in_shards > 100, "{event:?}");
        if let Some(stopped) = self.works.try_join_next() {
            stopped.unwrap();
        }
    }

    fn strike(&mut self, event: Event, node: usize) {
        let tag = &self.tags[node];
        let server = self.cluster.owner(tag).expect("a server has the slot");
        match event {
            Event::FailsOver => self.cluster.fail_over(server),
            Event::IsCutOff => self.cluster.cut_off(server),
            Event::IsKilled => {
                self.cluster.kill(server);
                self.cluster.revive(server);
            }
            Event::LosesSlot => {
                let other = &self.tags[(node + 1) % self.tags.len()];
                let other = self.cluster.owner(other).expect("a server has the slot");
                self.cluster.migrate(tag, other, || {});
            }
        }
    }

    fn grants(&self) -> [usize; 2] {
        let count = |ledger: &Arc<Ledger>| ledger.grants.load(Ordering::Relaxed);
        [&self.ledgers[0], &self.ledgers[1]].map(count)
    }
}

/// No key has two holders, and no fence decreases.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_under_load() {
    let mut load = Load::start(Edition::System).await;
    for (event, node) in EVENTS.into_iter().zip([0, 2, 0, 1]) {
        load.meets(event, node).await;
    }
}

/// The same for `TORTURE_MINUTES`, in random order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "minutes: scripts/torture.sh --preset cluster"]
async fn locks_under_load_for_minutes() {
    let minutes: f64 = std::env::var("TORTURE_MINUTES").map_or(1.0, |text| text.parse().unwrap());
    let end = Instant::now() + Duration::from_secs_f64(60.0 * minutes);
    let mut generator = StdRng::seed_from_u64(seed());
    let edition = [Edition::System, Edition::Valkey][generator.random_range(0..2)];
    println!("{edition:?}");
    let mut load = Load::start(edition).await;
    while Instant::now() < end {
        let (event, node) = (
            EVENTS[generator.random_range(0..4)],
            generator.random_range(0..3),
        );
        let home = load.cluster.owner(&load.tags[node]);
        load.meets(event, node).await;
        if let (Event::LosesSlot, Some(home)) = (event, home) {
            // Two nodes on one server would be lost together.
            let tag = load.tags[node].clone();
            tokio::task::block_in_place(|| load.cluster.migrate(&tag, home, || {}));
            let own = keys_of(&load.routers[0], "one/", &tag).next().unwrap();
            drop(granted(&load.routers[0], &own).await);
        }
    }
    println!("granted: {:?}, no key to two at once", load.grants());
}
