//! The requests that idle routers send.

use std::time::Duration;

use ringlock::Router;
use ringlock_proto::time::with_drift_margin;
use ringlock_test_support::{Arm, Cluster, RedisServer, TestNode, ms};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const ROUTERS: usize = 50;

/// The longest ttl, by default: for that long, a node that lost its data grants nothing.
const SPAN: Duration = Duration::from_secs(30);

/// How much more than usual the routers may ask in trouble.
const MAX_LOAD_FACTOR: u64 = 3;

/// How many requests have reached the nodes.
fn asked(cluster: &Cluster) -> u64 {
    let nodes = cluster.nodes.iter().map(|node| match node {
        TestNode::Memory(node) => node.requests(),
        TestNode::Redis(_) => unreachable!("the arm has no servers"),
    });
    nodes.sum()
}

/// The same in [`SPAN`].
async fn requests(cluster: &Cluster) -> u64 {
    let before = asked(cluster);
    sleep(SPAN).await;
    asked(cluster) - before
}

pub(crate) async fn routers(cluster: &Cluster) -> Vec<Router> {
    let mut routers = Vec::new();
    for _ in 0..ROUTERS {
        routers.push(cluster.router(1).await);
    }
    routers
}

/// Assumption D13 and the delay before a durable node is bootstrapped rely on this interval.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn an_idle_router_polls_every_half_view_lease() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = cluster.router(1).await;
    let half = router.view().view_lease() / 2;
    for _ in 0..10 {
        router.acquire("k").await.unwrap().release().await.unwrap();
        let start = asked(&cluster);
        for _ in 0..4 {
            let before = asked(&cluster);
            sleep(half + ms(5)).await;
            assert!(asked(&cluster) > before, "no poll in {half:?}");
        }
        assert!(asked(&cluster) - start <= 5);
    }
}

/// Nodes that are lost at once, of so many.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn idle_traffic_stays_low_when_nodes_are_lost() {
    for (nodes, lost) in [(1, 1), (2, 1), (3, 1), (3, 2), (3, 3), (5, 1)] {
        for is_back in [true, false] {
            let mut cluster = Cluster::start(Arm::Memory, nodes);
            let routers = routers(&cluster).await;
            let usual = requests(&cluster).await;
            for node in cluster.nodes.iter_mut().take(lost) {
                if is_back { node.wipe() } else { node.stop() }
            }
            let asked = requests(&cluster).await;
            let what = format!("{lost} of {nodes}, back without data: {is_back}");
            println!("{what}: {asked} requests, usually {usual}");
            assert!(
                asked <= MAX_LOAD_FACTOR * usual,
                "{what}: {asked}, usually {usual}"
            );
            drop(routers);
        }
    }
}

/// Little is asked, and yet callers need not wait for the next question of their router.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_waiter_is_served_once_earlier_locks_have_expired() {
    for (nodes, lost) in [(1, 1), (3, 1), (3, 3)] {
        let mut cluster = Cluster::start(Arm::Memory, nodes);
        let routers = routers(&cluster).await;
        let keys = (0..).map(|number| format!("key-{number}"));
        let keys = keys.filter(|key| *routers[0].route(key).unwrap().owner == *"a");
        let keys: Vec<String> = keys.take(10).collect();
        cluster.nodes.iter_mut().take(lost).for_each(TestNode::wipe);
        let (begun, before) = (Instant::now(), asked(&cluster));
        let mut callers = JoinSet::new();
        for (router, key) in routers.iter().cloned().zip(keys) {
            callers.spawn(async move {
                let guard = router.acquire(key).wait(2 * SPAN).await.unwrap();
                guard.release().await.unwrap();
                begun.elapsed()
            });
        }
        let took = callers.join_all().await.into_iter().max().unwrap();
        let each = (asked(&cluster) - before) / 10 / SPAN.as_secs() / nodes as u64;
        println!("{lost} of {nodes}: {took:?}, {each} requests a second of each caller to a node");
        assert!(each <= 8, "{lost} of {nodes}: {each} requests a second");
        // Only other nodes can confirm a view to the clients of a replaced server.
        let view_lease = routers[0].view().view_lease() * u32::from(nodes > 1);
        assert!(
            took <= with_drift_margin(SPAN + view_lease) + 3 * ms(1_000),
            "{lost} of {nodes}: {took:?}"
        );
    }
}

/// How many commands the server has carried out, and refused.
fn commands(server: &RedisServer) -> u64 {
    let info: redis::InfoDict = redis::cmd("INFO").query(&mut server.client()).unwrap();
    info.get("total_commands_processed").unwrap()
}

/// A server that came back empty and accepts no writes, as after a fail-over without further
/// replicas: nobody can start the cluster again.
#[tokio::test]
async fn idle_traffic_stays_low_when_a_server_refuses_writes() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let server = cluster.server(0);
    let mut routers = Vec::new();
    for _ in 0..ROUTERS {
        let builder = cluster.builder().configure(|config| {
            config.router.view_lease = ms(1_000);
        });
        routers.push(builder.connect().await.unwrap());
    }
    let asked = async || {
        let before = commands(server);
        sleep(ms(4_000)).await;
        commands(server) - before
    };
    let usual = asked().await;
    server.flush();
    let refuse = ["SET", "min-replicas-to-write", "1"];
    let mut config = redis::cmd("CONFIG");
    config.arg(&refuse).exec(&mut server.client()).unwrap();
    let asked = asked().await;
    println!("{asked} commands, usually {usual}");
    assert!(asked <= MAX_LOAD_FACTOR * usual, "{asked}, usually {usual}");
}
