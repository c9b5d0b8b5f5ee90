//! Renewals and view probes under more load than the nodes can answer at once.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::try_join_all;
use ringlock::unstable::node::{Node, ReplyTo, Request};
use ringlock::{Init, MemoryNode, Router};
use ringlock_test_support::{Arm, Cluster, ms, name};
use tokio::time::{Instant, sleep, sleep_until};

const TTL: Duration = Duration::from_secs(30);

/// The extends, releases or probes that a node answers per TTL.
const CAPACITY: u32 = 1_500;

#[derive(Debug)]
struct SlowNode {
    node: MemoryNode,
    busy_until: Mutex<Instant>,
}

impl Node for SlowNode {
    fn submit(&self, request: Request, deadline: ringlock::Instant, reply: ReplyTo) {
        if !matches!(
            request,
            Request::Extend { .. } | Request::Release { .. } | Request::Status
        ) {
            return self.node.submit(request, deadline, reply);
        }
        let mut busy_until = self.busy_until.lock().unwrap();
        *busy_until = Instant::now().max(*busy_until) + TTL / CAPACITY;
        let (node, served) = (self.node.clone(), sleep_until(*busy_until));
        tokio::spawn(async move {
            served.await;
            node.submit(request, deadline, reply);
        });
    }

    fn address(&self) -> String {
        self.node.address()
    }

    fn close(&self) {}
}

/// Returns how many of `leases` on the first of three slow nodes survive four TTLs.
async fn survivors(leases: u32) -> u32 {
    let mut builder = Router::builder().init(Init::Now).ttl(TTL);
    for index in 0..3 {
        let (node, busy_until) = (MemoryNode::new(name(index)), Mutex::new(Instant::now()));
        builder = builder.custom_node(name(index), Arc::new(SlowNode { node, busy_until }));
    }
    let router = builder.connect().await.unwrap();
    let keys = (0_u64..).filter(|&key| &*router.route(key).unwrap().owner == "a");
    let mut guards = Vec::new();
    for key in keys.take(leases as usize) {
        guards.push(router.acquire(key).keep_alive().await.unwrap());
        sleep(TTL / 3 / leases).await;
    }
    sleep(4 * TTL).await;
    guards.iter().filter(|guard| guard.loss().is_none()).count() as u32
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn slow_nodes_lose_only_the_leases_beyond_their_capacity() {
    let usable = CAPACITY * 85 / 100;
    assert_eq!(survivors(usable).await, usable);
    let left = survivors(2 * CAPACITY).await;
    assert!((usable..=CAPACITY).contains(&left), "{left}");
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn concurrent_operations_share_one_probe() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let router = cluster.router(1).await;
    let others = [cluster.memory(1), cluster.memory(2)];
    others.iter().for_each(|node| node.stop());
    sleep(2 * router.view().view_lease()).await;
    for node in others {
        node.set_delay(ms(5));
        node.start();
    }
    let before = others[0].requests();
    let keys = (0_u64..).filter(|&key| &*router.route(key).unwrap().owner == "a");
    let calls = keys
        .take(100)
        .map(|key| router.try_acquire(key).into_future());
    let _guards = try_join_all(calls).await.unwrap();
    // The router's periodic check may add one.
    assert!((1..=2).contains(&(others[0].requests() - before)));
}
