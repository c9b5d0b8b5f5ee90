//! Servers that restart as planned, under load: each is sealed first.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ringlock::rebalancer::RebalanceError;
use ringlock::{Guard, Router};
use ringlock_test_support::node::{direct, quarantine_as};
use ringlock_test_support::{
    ARMS, Arm, Cluster, RedisServer, TestNode, amount, eventually, ms, name, seed,
};
use tokio::task::JoinHandle;

use crate::rebalancing::workload::RunningWorkload;
use crate::rebalancing::{epoch, key_of};

const SERVERS: usize = 5;

/// It outlasts a restart, also on a busy machine.
const MAX_TTL: Duration = Duration::from_secs(5);

/// How much longer than its server's restart a key may be out, on a busy machine. It takes a
/// tenth of that.
const OUTAGE_MARGIN: Duration = Duration::from_secs(2);

const WITH_SNAPSHOTS: &[&str] = &["--save", "900 1"];
const WITH_A_LOG: &[&str] = &["--save", "", "--appendonly", "yes"];

fn cluster(arguments: &[&str]) -> Cluster {
    let server = |_| TestNode::Redis(RedisServer::start_with(arguments));
    Cluster {
        nodes: (0..SERVERS).map(server).collect(),
    }
}

async fn connect(cluster: &Cluster, replicas: usize) -> Router {
    let builder = cluster.builder().configure(|config| {
        config.router.ttl = MAX_TTL;
        config.router.max_ttl = MAX_TTL;
        config.router.view_lease = Duration::from_secs(1);
    });
    builder.replicas(replicas).connect().await.unwrap()
}

/// Stops the server of node `index` as an operator does, and starts it again. Returns how
/// long that took.
async fn restart(cluster: &mut Cluster, index: usize) -> Duration {
    let TestNode::Redis(mut server) = cluster.nodes.remove(index) else {
        panic!("a real server");
    };
    let begun = Instant::now();
    let restarted = tokio::task::spawn_blocking(move || {
        server.shut_down();
        server.spawn();
        server
    });
    let server = restarted.await.unwrap();
    cluster.nodes.insert(index, TestNode::Redis(server));
    begun.elapsed()
}

/// Keys that no other caller uses.
fn keys_of(router: &Router, node: &str) -> impl Iterator<Item = String> {
    let keys = (0..).map(|number| format!("own-{number}"));
    keys.filter(move |key| *router.route(key).unwrap().owner == *node)
}

/// The longest time between two grants of a node's keys to a caller without rivals.
struct Probe {
    is_over: Arc<AtomicBool>,
    task: JoinHandle<Duration>,
}

impl Probe {
    fn start(router: &Router, node: &str) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let (router, until) = (router.clone(), Arc::clone(&is_over));
        let keys: Vec<String> = keys_of(&router, node).take(8).collect();
        let task = tokio::spawn(async move {
            let (mut longest, mut last) = (Duration::ZERO, Instant::now());
            for key in keys.iter().cycle() {
                drop(router.acquire(key).wait(4 * MAX_TTL).await.unwrap());
                longest = longest.max(last.elapsed());
                last = Instant::now();
                if until.load(Ordering::Relaxed) {
                    break;
                }
                tokio::time::sleep(ms(20)).await;
            }
            longest
        });
        Self { is_over, task }
    }

    async fn end(self) -> Duration {
        self.is_over.store(true, Ordering::Relaxed);
        self.task.await.unwrap()
    }
}

/// Restarts servers one after the other, with or without a seal, and returns for each how
/// long its keys could not be locked beside the restart's own time, and the leases of `held`
/// that were lost.
async fn restarts(
    arguments: &[&str],
    (replicas, restarted): (usize, usize),
    is_sealed: bool,
) -> (Vec<Duration>, usize) {
    let seed = seed();
    let mut cluster = cluster(arguments);
    let routers = [
        connect(&cluster, replicas).await,
        connect(&cluster, replicas).await,
    ];
    let mut held: Vec<Guard> = Vec::new();
    for key in 0..20 {
        let guard = routers[key % 2].acquire(format!("held-{key}"));
        held.push(guard.keep_alive().await.unwrap());
    }
    let workload = RunningWorkload::start(&routers, amount(6, 16), MAX_TTL, seed);
    // The leases are renewed, and the workload runs, before the first restart.
    tokio::time::sleep(MAX_TTL + ms(200)).await;
    let mut out = Vec::new();
    for index in 0..restarted {
        let (node, before) = (name(index), epoch(&routers[0]));
        let probe = Probe::start(&routers[1], &node);
        tokio::time::sleep(ms(50)).await;
        if is_sealed {
            let rebalancer = routers[0].rebalancer();
            rebalancer.seal([node.clone()], |_| {}).await.unwrap();
        }
        let away = restart(&mut cluster, index).await;
        let what = format!("{node} serves");
        eventually(4 * MAX_TTL, &what, || epoch(&routers[0]) > before).await;
        tokio::time::sleep(ms(200)).await;
        let gap = probe.end().await;
        println!("{node}: restarted in {away:.0?}, its keys were out for {gap:.0?}");
        out.push(gap.saturating_sub(away));
    }
    workload.stop().await.check(300);
    let lost = held.iter().filter(|guard| guard.loss().is_some());
    (out, lost.count())
}

async fn all_restart(arguments: &[&str], replicas: usize) {
    let (out, lost) = restarts(arguments, (replicas, SERVERS), true).await;
    assert_eq!(lost, 0, "leases are lost");
    assert!(out.iter().all(|out| *out < OUTAGE_MARGIN), "{out:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_with_snapshots_restart_under_load() {
    all_restart(WITH_SNAPSHOTS, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_with_an_append_only_file_restart_under_load() {
    all_restart(WITH_A_LOG, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_restart_under_load() {
    all_restart(WITH_SNAPSHOTS, 3).await;
}

/// The same data, and nobody knows that they are whole.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_is_not_sealed_waits() {
    let (out, lost) = restarts(WITH_SNAPSHOTS, (1, 1), false).await;
    println!("{lost} leases are lost");
    assert!(out[0] > MAX_TTL / 2, "{out:?}");
}

/// How a node comes back that was sealed, and is not whole.
enum Broken {
    /// Its server was killed before it saved its data.
    Killed,
    /// A router that knows no seals has seen it first.
    SeenByOther,
}

/// Then its keys wait as after any other restart.
async fn waits(broken: Broken) {
    let mut cluster = cluster(WITH_SNAPSHOTS);
    let [router, other] = [connect(&cluster, 1).await, connect(&cluster, 1).await];
    let key = key_of(&router, "b");
    let held = router.acquire(&key).keep_alive().await.unwrap();
    let rebalancer = router.rebalancer();
    rebalancer.seal(["b".to_owned()], |_| {}).await.unwrap();
    let sealed = Instant::now();
    match broken {
        Broken::Killed => cluster.nodes[1].wipe(),
        Broken::SeenByOther => {
            let node = direct(&cluster.nodes[1]);
            quarantine_as(&*node, "without a predecessor").await;
        }
    }
    let guard = other.acquire(&key).wait(4 * MAX_TTL).await.unwrap();
    println!("granted after {:?}", sealed.elapsed());
    assert!(sealed.elapsed() >= MAX_TTL, "{:?}", sealed.elapsed());
    assert!(held.loss().is_some() && guard.fence() > held.fence());
}

#[tokio::test]
async fn a_sealed_server_that_is_killed_waits() {
    waits(Broken::Killed).await;
}

#[tokio::test]
async fn a_sealed_node_that_is_quarantined_again_waits() {
    waits(Broken::SeenByOther).await;
}

/// Its server does not restart.
#[tokio::test]
async fn a_seal_is_canceled() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, SERVERS);
        let router = connect(&cluster, 1).await;
        let mut keys = keys_of(&router, "b");
        let [key, next] = [(); 2].map(|()| keys.next().unwrap());
        let free = key_of(&router, "a");
        let held = router.acquire(&key).keep_alive().await.unwrap();
        let rebalancer = router.rebalancer();
        let nodes = || ["b".to_owned()];
        rebalancer.seal(nodes(), |_| {}).await.unwrap();
        let refused = router.try_acquire(&next).await.unwrap_err();
        assert!(refused.is_transient(), "{refused}");
        drop(router.try_acquire(&free).await.unwrap());
        let sealed = Instant::now();
        rebalancer.unseal(nodes(), |_| {}).await.unwrap();
        assert!(sealed.elapsed() < MAX_TTL, "{:?}", sealed.elapsed());
        held.extend().await.unwrap();
        assert_eq!(held.loss(), None);
        // Nobody takes it back.
        rebalancer.seal(nodes(), |_| {}).await.unwrap();
        let sealed = Instant::now();
        drop(router.acquire(&next).wait(4 * MAX_TTL).await.unwrap());
        println!("{arm:?}: served after {:?}", sealed.elapsed());
        assert!(sealed.elapsed() >= MAX_TTL, "{:?}", sealed.elapsed());
    }
}

#[tokio::test]
async fn too_few_are_left_to_readmit_it() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let router = connect(&cluster, 1).await;
    let rebalancer = router.rebalancer();
    let refused = rebalancer.seal(["a", "b"].map(str::to_owned), |_| {}).await;
    assert!(
        matches!(refused, Err(RebalanceError::TooFewVotes { voted: 1, .. })),
        "{refused:?}"
    );
    let refused = rebalancer.seal(["x".to_owned()], |_| {}).await;
    assert!(
        matches!(refused, Err(RebalanceError::UnknownNode { .. })),
        "{refused:?}"
    );
}
