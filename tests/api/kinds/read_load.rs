//! Many readers and few writers on a paused clock: writer wait time and requests per call.

use std::time::Duration;

use ringlock::{MemoryNode, Router};
use ringlock_test_support::{KEY, ms, name, random_fraction};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// Time from a request to its answer.
const ROUND_TRIP: Duration = Duration::from_millis(2);

/// The longest time for which a reader holds the key.
const MAX_READ: Duration = Duration::from_millis(40);

/// Nodes with a delay, and routers that stand for processes.
async fn processes(
    nodes: usize,
    routers: usize,
    retain: Duration,
) -> (Vec<MemoryNode>, Vec<Router>) {
    let nodes: Vec<_> = (0..nodes)
        .map(|index| MemoryNode::new(name(index)))
        .collect();
    let mut connected = Vec::new();
    for _ in 0..routers {
        let builder = Router::builder().shared_leases().replicas(nodes.len());
        let builder = builder.retain(retain);
        let builder = nodes
            .iter()
            .cloned()
            .fold(builder, |builder, node| builder.memory_node(node));
        connected.push(builder.connect().await.unwrap());
    }
    for node in &nodes {
        node.set_delay(ROUND_TRIP);
    }
    (nodes, connected)
}

/// Up to `longest`, evenly spread.
async fn pause(longest: Duration) {
    sleep(longest.mul_f64(random_fraction())).await;
}

async fn read_for_ever(router: Router) {
    loop {
        let guard = router.acquire(KEY).shared().await.unwrap();
        pause(MAX_READ).await;
        guard.release().await.unwrap();
        pause(ms(5)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_writer_waits_for_one_read_and_four_round_trips() {
    for nodes in [1, 3] {
        let (_nodes, routers) = processes(nodes, 4, Duration::ZERO).await;
        let mut readers = JoinSet::new();
        for index in 0..64 {
            readers.spawn(read_for_ever(routers[index % 4].clone()));
        }
        let mut waits = Vec::new();
        for round in 0..200 {
            pause(ms(100)).await;
            let begun = Instant::now();
            let guard = routers[round % 4].acquire(KEY).await.unwrap();
            waits.push(begun.elapsed());
            guard.release().await.unwrap();
        }
        waits.sort_unstable();
        let (median, late) = (waits[100], waits[198]);
        println!("n={nodes}: {median:?}, p99 {late:?}, most {:?}", waits[199]);
        assert!(late <= MAX_READ + 4 * ROUND_TRIP, "n={nodes}: {late:?}");
    }
}

/// Requests a call, of 16 tasks in each of so many processes, by the share of writes.
async fn requests_a_call(routers: usize, writes: f64, retain: Duration) -> f64 {
    const CALLS: u32 = 200;
    let (nodes, routers) = processes(1, routers, retain).await;
    let before = nodes[0].requests();
    let mut callers = JoinSet::new();
    for router in &routers {
        for _ in 0..16 {
            let router = router.clone();
            callers.spawn(async move {
                for _ in 0..CALLS {
                    let acquire = router.acquire(KEY);
                    let guard = if random_fraction() < writes {
                        acquire.await
                    } else {
                        acquire.shared().await
                    };
                    pause(MAX_READ).await;
                    drop(guard.unwrap());
                }
            });
        }
    }
    let calls = 16 * CALLS * u32::try_from(routers.len()).unwrap();
    while let Some(caller) = callers.join_next().await {
        caller.unwrap();
    }
    (nodes[0].requests() - before) as f64 / f64::from(calls)
}

/// An exclusive lock takes two requests a call, and more where others want the key.
#[tokio::test(start_paused = true)]
async fn most_reads_need_no_request() {
    for (routers, writes, retain, most) in [
        (1, 0.0, 0, 0.02),
        (1, 0.01, 0, 0.1),
        (1, 0.05, 0, 0.4),
        // Its writers need none either.
        (1, 0.05, 2, 0.1),
        (4, 0.0, 0, 0.02),
        (4, 0.01, 0, 0.4),
        (4, 0.05, 0, 1.0),
        (4, 0.05, 2, 1.0),
    ] {
        let asked = requests_a_call(routers, writes, Duration::from_secs(retain)).await;
        let what = format!("{routers} processes, {writes} writes, retained for {retain} s");
        println!("{what}: {asked:.3} requests a call");
        assert!(asked <= most, "{what}: {asked}");
    }
}
