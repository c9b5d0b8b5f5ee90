//! Every kind of fairness returns by itself after an outage. Each router stands for a process.

use std::time::Duration;

use futures_util::future::try_join_all;
use redis::Commands;
use ringlock::{Fence, Guard, OnDataLoss, Router, RouterBuilder};
use ringlock_test_support::{Arm, Cluster, KEY, TEST_TIMEOUT, TestNode, eventually, ms, until_ok};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outage {
    DroppedConnections,
    Freeze,
    Restart,
}

/// The routers' cluster, in which the owner of [`KEY`] has an outage.
struct Scene {
    cluster: Cluster,
    outage: Outage,
}

impl Scene {
    async fn connect(&self, change: impl FnOnce(RouterBuilder) -> RouterBuilder) -> Router {
        let builder = self.cluster.builder().replicas(self.cluster.nodes.len());
        // A restarted server grants again without a quarantine.
        let builder = builder.permits(KEY, 10).on_data_loss(OnDataLoss::Continue);
        change(builder).connect().await.unwrap()
    }

    async fn router(&self) -> Router {
        self.connect(|it| it).await
    }

    fn owner(&mut self, router: &Router) -> &mut ringlock_test_support::RedisServer {
        match self.cluster.owner(router, KEY) {
            TestNode::Redis(server) => server,
            TestNode::Memory(_) => panic!("no server"),
        }
    }

    async fn interrupt(&mut self, router: &Router) {
        let outage = self.outage;
        let server = self.owner(router);
        match outage {
            Outage::DroppedConnections => {
                for kind in ["normal", "pubsub"] {
                    let mut kill = redis::cmd("CLIENT");
                    kill.arg(("KILL", "TYPE", kind));
                    kill.exec(&mut server.client()).unwrap();
                }
            }
            Outage::Freeze => {
                server.freeze();
                // Longer than a router waits for a reply about queues.
                sleep(ms(2_000)).await;
                server.thaw();
            }
            Outage::Restart => server.restart(),
        }
    }

    /// Waits until `count` waiters are in the owner's queue of `key`.
    async fn until_queued(&mut self, router: &Router, key: &str, count: usize) {
        let mut client = self.owner(router).client();
        let mut queued = || client.zcard::<_, usize>(format!("ringlock!q:{key}"));
        eventually(3 * TEST_TIMEOUT, "they queue", || queued() == Ok(count)).await;
    }

    /// Returns the processes of the waiters for [`KEY`], in the order of the owner's queue.
    fn queued_processes(&mut self, router: &Router) -> Vec<String> {
        let mut client = self.owner(router).client();
        let waiters: Vec<String> = client.zrange(format!("ringlock!q:{KEY}"), 0, -1).unwrap();
        waiters.iter().map(|id| id[..16].to_owned()).collect()
    }
}

/// Runs `test` for each outage, in both modes and all at once.
async fn for_each_outage(test: impl AsyncFn(Scene)) {
    let outages = [Outage::DroppedConnections, Outage::Freeze, Outage::Restart];
    let scenes = outages.map(|outage| {
        [1, 3].map(|nodes| Scene {
            cluster: Cluster::start(Arm::Redis, nodes),
            outage,
        })
    });
    futures_util::future::join_all(scenes.into_iter().flatten().map(|it| test(it))).await;
}

/// Starts four workers whose holds overlap, and which always find room.
fn overlapping<F: Future + Send>(
    routers: &[Router; 2],
    job: impl Fn(Router, Duration) -> F + Copy + Send + 'static,
) -> JoinSet<()> {
    let worker = |(router, hold): (&Router, u64)| {
        let router = router.clone();
        async move {
            loop {
                job(router.clone(), ms(hold)).await;
            }
        }
    };
    let workers = routers.iter().cycle().zip([230, 290, 370, 410]);
    workers.map(worker).collect()
}

fn small_calls(routers: &[Router; 2]) -> JoinSet<()> {
    overlapping(routers, async |router, hold| {
        let _ = router.permits(KEY).with(async |_| sleep(hold).await).await;
    })
}

const LONG_WAIT: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread")]
async fn routers_that_never_wait_see_a_large_call_again() {
    for_each_outage(async |mut scene| {
        let _workers = small_calls(&[scene.router().await, scene.router().await]);
        let large = scene.router().await;
        let call = || large.permits(KEY).acquire().weight(10).wait(LONG_WAIT);
        drop(call().await.unwrap());
        scene.interrupt(&large).await;
        for _ in 0..3 {
            sleep(ms(500)).await;
            drop(call().await.unwrap());
        }
    })
    .await;
}

/// Waits until `router`, which waits for [`KEY`], has learned that one process is ahead of it. Until then it
/// competes (U1), and the other nodes of a quorum may report a release before the owner's answer arrives.
async fn until_known_as_second(router: &Router) {
    until_ok(TEST_TIMEOUT, async || {
        // This call shares the waiter's place, and its error names the position.
        let error = router.acquire(KEY).wait(ms(10)).await.unwrap_err();
        let is_second = error.to_string().contains("behind 1 other process");
        is_second.then_some(()).ok_or(error)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_return_to_the_queue_that_newcomers_see() {
    for_each_outage(async |mut scene| {
        if scene.outage == Outage::Restart && scene.cluster.nodes.len() == 1 {
            // Nothing is left to wait for.
            return;
        }
        let holder = scene.connect(|it| it.ttl(ms(20_000))).await;
        let lock = holder.acquire(KEY).keep_alive().await.unwrap();
        let permit = holder.permits(KEY).acquire().keep_alive().await.unwrap();
        let mut waiters = JoinSet::new();
        let mut wait = |router: Router| {
            let call = router.acquire(KEY).wait(2 * LONG_WAIT);
            waiters.spawn(async move { call.await.unwrap().fence() })
        };
        wait(scene.router().await);
        let large = scene.router().await.permits(KEY).acquire().weight(10);
        let large = tokio::spawn(large.wait(2 * LONG_WAIT).into_future());
        let queues = [KEY.to_owned(), format!("{KEY}#*")];
        for queue in &queues {
            scene.until_queued(&holder, queue, 1).await;
        }
        scene.interrupt(&holder).await;
        let mut client = scene.owner(&holder).client();
        for queue in &queues {
            // The places of the old connections would look like new ones.
            let () = client.del(format!("ringlock!q:{queue}")).unwrap();
        }
        for queue in &queues {
            scene.until_queued(&holder, queue, 1).await;
        }
        let router = scene.router().await;
        let newcomer = wait(router.clone()).id();
        scene.until_queued(&holder, KEY, 2).await;
        until_known_as_second(&router).await;
        drop((lock, permit));
        drop(large.await.unwrap().unwrap());
        let mut grants = Vec::new();
        while let Some(grant) = waiters.join_next_with_id().await {
            grants.push(grant.unwrap());
        }
        let last = grants.into_iter().max_by_key(|(_, fence)| *fence);
        assert_eq!(last.unwrap().0, newcomer, "{:?}", scene.outage);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_let_a_writer_in_again() {
    for_each_outage(async |mut scene| {
        let routers = [scene.router().await, scene.router().await];
        let _readers = overlapping(&routers, async |router, hold| {
            let _lease = router.acquire(KEY).shared().await;
            sleep(hold).await;
        });
        let writer = scene.router().await;
        for _ in 0..2 {
            sleep(ms(500)).await;
            drop(writer.acquire(KEY).wait(LONG_WAIT).await.unwrap());
            scene.interrupt(&writer).await;
        }
        drop(writer.acquire(KEY).wait(LONG_WAIT).await.unwrap());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_lease_is_recalled_again() {
    for_each_outage(async |mut scene| {
        let keeper = scene
            .connect(|it| it.ttl(ms(2_000)).retain(ms(25_000)))
            .await;
        until_ok(TEST_TIMEOUT, async || {
            drop(keeper.acquire(KEY).await.unwrap());
            (keeper.stats().reused > 0)
                .then_some(())
                .ok_or("not retained")
        })
        .await;
        scene.interrupt(&keeper).await;
        let waiter = scene.router().await;
        drop(waiter.acquire(KEY).wait(2 * TEST_TIMEOUT).await.unwrap());
    })
    .await;
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_large_call_is_seen_while_its_node_is_out_and_after_its_return() {
    let mut cluster = Cluster::start(Arm::Memory, 3);
    let builder = || cluster.builder().failover().permits(KEY, 10).connect();
    let routers = [builder().await.unwrap(), builder().await.unwrap()];
    let large = builder().await.unwrap();
    let _workers = small_calls(&routers);
    let call = large.permits(KEY).acquire().weight(10).wait(ms(600_000));
    let home = large.route(KEY).unwrap().owner;
    let owner = cluster.owner(&large, KEY);
    owner.stop();
    drop(call.clone().await.unwrap());
    assert_ne!(large.route(KEY).unwrap().owner, home);
    // The next call waits for this holder throughout the return.
    let held = large.permits(KEY).acquire().keep_alive().await.unwrap();
    let waiter = tokio::spawn(call.into_future());
    owner.start();
    sleep(ms(300_000)).await;
    assert_eq!(large.route(KEY).unwrap().owner, home);
    drop(held);
    drop(timeout(ms(2_230), waiter).await.unwrap().unwrap().unwrap());
}

/// Five processes that wait for a held key, and then lose their connections.
struct DisconnectedWaiters {
    scene: Scene,
    holder: Router,
    lock: Guard,
    fences: Vec<JoinHandle<Fence>>,
    /// The order of the processes before the outage.
    order: Vec<String>,
}

impl DisconnectedWaiters {
    const COUNT: usize = 5;

    async fn new() -> Self {
        let mut scene = Scene {
            cluster: Cluster::start(Arm::Redis, 1),
            outage: Outage::DroppedConnections,
        };
        let holder = scene.router().await;
        let lock = holder.acquire(KEY).keep_alive().await.unwrap();
        let mut fences = Vec::new();
        for count in 1..=Self::COUNT {
            let call = scene.router().await.acquire(KEY).wait(LONG_WAIT);
            fences.push(tokio::spawn(async move { call.await.unwrap().fence() }));
            scene.until_queued(&holder, KEY, count).await;
        }
        let order = scene.queued_processes(&holder);
        // The only thread reads the last waiter's ticket during these round trips.
        drop(scene.router().await);
        scene.interrupt(&holder).await;
        Self {
            scene,
            holder,
            lock,
            fences,
            order,
        }
    }
}

#[tokio::test]
async fn waiters_are_served_in_order_after_their_connections_drop() {
    let mut waiters = DisconnectedWaiters::new().await;
    // Each has its old place and a new one.
    let places = 2 * DisconnectedWaiters::COUNT;
    let holder = &waiters.holder;
    waiters.scene.until_queued(holder, KEY, places).await;
    drop(waiters.lock);
    let fences = try_join_all(waiters.fences).await.unwrap();
    assert!(fences.is_sorted(), "{fences:?}");
}

#[tokio::test]
async fn waiters_rebuild_a_lost_queue_in_its_order() {
    let mut waiters = DisconnectedWaiters::new().await;
    let (scene, holder) = (&mut waiters.scene, &waiters.holder);
    let forget = redis::Cmd::del(format!("ringlock!q:{KEY}"));
    forget.exec(&mut scene.owner(holder).client()).unwrap();
    scene.until_queued(holder, KEY, waiters.order.len()).await;
    assert_eq!(scene.queued_processes(holder), waiters.order);
}
