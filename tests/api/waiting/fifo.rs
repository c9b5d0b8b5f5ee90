//! Waiting processes are served first come, first served. Each router stands for a process.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use redis::Commands;
use ringlock::{Fence, Guard, Init, Router};
use ringlock_test_support::edition::Edition;
use ringlock_test_support::proxy::{Mode, Proxy, Target};
use ringlock_test_support::{
    ARMS, Arm, Cluster, KEY, RedisServer, TEST_TIMEOUT, TestNode, eventually, least_user, ms,
    queue_rights,
};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

const WAIT: Duration = Duration::from_secs(60);

/// Shorter than the time after which a waiter tries out of turn, which would hide a stuck queue.
const BEFORE_FALLBACK: Duration = Duration::from_secs(3);

fn queue_name() -> String {
    format!("ringlock!q:{KEY}")
}

fn queued_at(server: &RedisServer) -> usize {
    server.client().zcard(queue_name()).unwrap()
}

/// Queues a waiter that never reacts, like that of a paused process.
#[cfg(feature = "test-util")]
fn queue_paused_process(cluster: &Cluster) {
    use ringlock::unstable::node::{Node, wait_queue::Join};

    let queues = cluster.memory(0).wait_queues().unwrap();
    let (waiter, _) = queues.register(Default::default(), None).unwrap();
    queues.join(&ringlock::Key::new(KEY).unwrap(), waiter, Join::Always);
}

/// Waits until `count` waiters are queued, all on one of `nodes`.
async fn until_queued(nodes: &[&TestNode], count: usize) {
    let has_all = |node: &&TestNode| match node {
        TestNode::Redis(server) => queued_at(server) == count,
        // An in-memory node queues a waiter in the poll in which its attempt fails.
        TestNode::Memory(_) => true,
    };
    eventually(TEST_TIMEOUT, "queued", || nodes.iter().any(has_all)).await;
}

/// Starts a waiter that releases the key at once, and returns when its first attempt has failed.
async fn start_waiter(router: Router) -> JoinHandle<Fence> {
    let acquire = router.acquire(KEY).wait(WAIT);
    let own = router.clone();
    let waiter = tokio::spawn(async move {
        let guard = acquire.await.unwrap();
        let fence = guard.fence();
        guard.release().await.unwrap();
        own.shutdown().await;
        fence
    });
    eventually(TEST_TIMEOUT, "it waits", || router.stats().contended > 0).await;
    waiter
}

async fn assert_served_in_order(holder: Guard, waiters: Vec<JoinHandle<Fence>>) {
    drop(holder);
    let mut fences = Vec::new();
    for waiter in waiters {
        let served = timeout(BEFORE_FALLBACK, waiter).await;
        fences.push(served.expect("the queue moves").unwrap());
    }
    assert!(fences.is_sorted(), "{fences:?}");
}

async fn hold(router: &Router) -> Guard {
    router.acquire(KEY).ttl(30 * ms(1000)).await.unwrap()
}

#[tokio::test]
async fn waiters_are_served_in_their_order_of_arrival() {
    let editions = Edition::configured().into_iter().map(|edition| Cluster {
        nodes: vec![TestNode::Redis(RedisServer::start_edition(edition, &[]))],
    });
    let others = [(Arm::Memory, 1), (Arm::Memory, 3), (Arm::Redis, 3)];
    let others = others.map(|(arm, nodes)| Cluster::start(arm, nodes));
    for cluster in editions.chain(others) {
        let nodes: Vec<_> = cluster.nodes.iter().collect();
        let holder = hold(&cluster.router(nodes.len()).await).await;
        let mut waiters = Vec::new();
        for count in 1..=7 {
            waiters.push(start_waiter(cluster.router(nodes.len()).await).await);
            until_queued(&nodes, count).await;
        }
        // Canceled waiters leave, at the head and in the middle.
        waiters.remove(3).abort();
        waiters.remove(0).abort();
        until_queued(&nodes, 5).await;
        assert_served_in_order(holder, waiters).await;
        until_queued(&nodes, 0).await;
    }
}

#[tokio::test]
async fn the_next_node_keeps_the_queue_while_the_owner_is_down() {
    for arm in ARMS {
        let mut cluster = Cluster::start(arm, 3);
        let mut routers = Vec::new();
        for _ in 0..6 {
            routers.push(cluster.router(3).await);
        }
        let holder = hold(&routers.remove(0)).await;
        let owner = cluster.owner(&routers[0], KEY);
        match owner {
            TestNode::Memory(node) => node.stop(),
            TestNode::Redis(server) => server.kill(),
        }
        let owner: *const TestNode = owner;
        let others = cluster.nodes.iter();
        let others: Vec<_> = others.filter(|&node| !std::ptr::eq(node, owner)).collect();
        let mut waiters = Vec::new();
        for router in &routers {
            let acquire = router.acquire(KEY).wait(WAIT);
            waiters.push(tokio::spawn(async { acquire.await.unwrap().fence() }));
            eventually(TEST_TIMEOUT, "it waits", || router.stats().contended > 0).await;
            until_queued(&others, waiters.len()).await;
        }
        assert_served_in_order(holder, waiters).await;
    }
}

#[tokio::test]
async fn a_process_that_releases_rejoins_at_the_tail() {
    const PROCESSES: usize = 4;
    const ROUNDS: usize = 20;
    for (arm, as_set) in ARMS.into_iter().flat_map(|arm| [(arm, false), (arm, true)]) {
        let cluster = Cluster::start(arm, 1);
        let holder = hold(&cluster.router(1).await).await;
        let order = Arc::new(Mutex::new(Vec::new()));
        let mut tasks = JoinSet::new();
        for process in 0..PROCESSES {
            let router = cluster.router(1).await;
            // With two callers, a process always has one that could follow its release.
            for _ in 0..2 {
                let (router, order) = (router.clone(), Arc::clone(&order));
                tasks.spawn(async move {
                    for _ in 0..ROUNDS / 2 {
                        let _held: Box<dyn Send> = if as_set {
                            Box::new(router.acquire_all([KEY]).wait(WAIT).await.unwrap())
                        } else {
                            Box::new(router.acquire(KEY).wait(WAIT).await.unwrap())
                        };
                        order.lock().unwrap().push(process);
                        tokio::time::sleep(ms(2)).await;
                    }
                });
            }
            eventually(TEST_TIMEOUT, "it waits", || router.stats().contended > 0).await;
            until_queued(&[&cluster.nodes[0]], process + 1).await;
        }
        drop(holder);
        tasks.join_all().await;
        let order = order.lock().unwrap();
        // Without the queue, 15 of 16 grants repeat. A stall of the machine may cause a few.
        let repeats = order.windows(2).filter(|pair| pair[0] == pair[1]).count();
        assert!(repeats <= PROCESSES, "{arm:?}: {order:?}");
    }
}

#[tokio::test]
async fn a_holder_that_never_waited_learns_of_the_queue() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let router = cluster.router(1).await;
    let mut guard = hold(&router).await;
    let waiter = start_waiter(cluster.router(1).await).await;
    let mut fences = Vec::new();
    while !waiter.is_finished() {
        tokio::time::sleep(ms(110)).await;
        fences.push(guard.fence());
        drop(guard);
        guard = hold(&router).await;
    }
    let served = waiter.await.unwrap();
    // Half of `max_local_handoffs`; two on an idle machine.
    assert!(fences.partition_point(|&fence| fence < served) < 8);
}

#[tokio::test]
async fn paused_waiters_are_overtaken_and_served_later() {
    for (arm, replicas) in ARMS.into_iter().flat_map(|arm| [(arm, 1), (arm, 3)]) {
        let cluster = Cluster::start(arm, replicas);
        let nodes: Vec<_> = cluster.nodes.iter().collect();
        let holder = hold(&cluster.router(replicas).await).await;
        let mut paused = Vec::new();
        for count in 1..=2 {
            let router = cluster.router(replicas).await;
            let mut call = router.acquire(KEY).wait(WAIT).into_future();
            tokio::select! {
                biased;
                _ = &mut call => panic!("the key is held"),
                () = until_queued(&nodes, count) => paused.push(call),
            }
        }
        let waiter = start_waiter(cluster.router(replicas).await).await;
        until_queued(&nodes, 3).await;
        assert_served_in_order(holder, vec![waiter]).await;
        for call in paused {
            drop(timeout(BEFORE_FALLBACK, call).await.unwrap().unwrap());
        }
    }
}

#[tokio::test]
async fn waiters_of_dead_processes_are_skipped_together() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let holder = hold(&cluster.router(1).await).await;
    let dead: Vec<_> = (1..=500).map(|id| (id, format!("{id:032x}"))).collect();
    let mut client = cluster.server(0).client();
    let () = client.zadd_multiple(queue_name(), &dead).unwrap();
    let waiter = start_waiter(cluster.router(1).await).await;
    until_queued(&[&cluster.nodes[0]], 501).await;
    assert_served_in_order(holder, vec![waiter]).await;
}

#[tokio::test]
async fn a_damaged_queue_keeps_nobody_from_the_key() {
    let name = queue_name();
    let damages: [&[&str]; 4] = [
        &["DEL", &name],
        &["SET", &name, "text"],
        &["ZADD", &name, "-inf", "no waiter"],
        &["SCRIPT", "FLUSH"],
    ];
    for damage in damages {
        let cluster = Cluster::start(Arm::Redis, 1);
        let holder = hold(&cluster.router(1).await).await;
        let mut waiters = Vec::new();
        for _ in 0..3 {
            waiters.push(start_waiter(cluster.router(1).await).await);
        }
        until_queued(&[&cluster.nodes[0]], 3).await;
        let mut client = cluster.server(0).client();
        redis::Cmd::new().arg(damage).exec(&mut client).unwrap();
        drop(holder);
        for waiter in waiters {
            let served = timeout(BEFORE_FALLBACK, waiter).await;
            served.unwrap_or_else(|_| panic!("{damage:?}")).unwrap();
        }
    }
}

/// Such a user writes the same waiter hints as a router of an earlier release.
#[tokio::test]
async fn the_queue_is_suspended_for_a_user_who_may_not_join_it() {
    let (server, port) = RedisServer::start_on_tcp(&[]);
    let connect = async |user: &str, more_rights: Vec<String>| {
        let rules = [least_user("pw").split_off(2), more_rights].concat();
        server.set_user(user, &rules.iter().map(String::as_str).collect::<Vec<_>>());
        let url = format!("redis://{user}:pw@127.0.0.1:{port}");
        let builder = Router::builder().node("a", url).init(Init::Now);
        builder.connect().await.unwrap()
    };
    let mut busy = JoinSet::new();
    for _ in 0..3 {
        let router = connect("queued", queue_rights()).await;
        busy.spawn(async move {
            while let Ok(_guard) = router.acquire(KEY).wait(WAIT).await {
                tokio::time::sleep(ms(2)).await;
            }
        });
    }
    eventually(TEST_TIMEOUT, "they queue", || queued_at(&server) >= 2).await;
    assert_eq!(server.denied(), [""; 0], "the guide's rights suffice");
    let outsider = connect("outsider", Vec::new()).await;
    let mut client = server.client();
    let mut is_suspended = || {
        let hint: Option<String> = client.get(format!("ringlock!w:{KEY}")).unwrap();
        hint.as_deref() == Some("1") && queued_at(&server) == 0
    };
    let served = async {
        while !is_suspended() {
            drop(outsider.acquire(KEY).wait(WAIT).await.unwrap());
            tokio::time::sleep(ms(20)).await;
        }
    };
    timeout(WAIT, served).await.expect("the queue is suspended");
    eventually(TEST_TIMEOUT, "they queue again", || queued_at(&server) >= 2).await;
}

#[tokio::test]
async fn uncontended_keys_send_no_queue_command() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let router = cluster.router(1).await;
    for _ in 0..100 {
        hold(&router).await.release().await.unwrap();
    }
    let mut client = cluster.server(0).client();
    let stats: String = redis::cmd("INFO")
        .arg("commandstats")
        .query(&mut client)
        .unwrap();
    assert!(stats.contains("cmdstat_set"), "{stats}");
    assert!(
        !stats.contains("cmdstat_z") && !stats.contains("subscribe"),
        "{stats}"
    );
}

#[tokio::test]
async fn an_idle_lease_behind_a_dead_head_is_recalled() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let _holder = hold(&cluster.router(1).await).await;
    let (mut client, mut owner) = (cluster.server(0).client(), cluster.server(0).client());
    let () = client.zadd(queue_name(), format!("{:032x}", 1), 1).unwrap();
    let waiter = start_waiter(cluster.router(1).await).await;
    until_queued(&[&cluster.nodes[0]], 2).await;
    let recall = tokio::task::spawn_blocking(move || {
        let mut recalls = owner.as_pubsub();
        recalls.subscribe("ringlock!r:000000ab").unwrap();
        recalls.set_read_timeout(Some(BEFORE_FALLBACK)).unwrap();
        // The key passes to a router that retains it, which the waiter has never met.
        let token = format!("{:032x} other\t000000ab", 7);
        let () = client.set_ex(format!("ringlock:{KEY}"), token, 30).unwrap();
        recalls.get_message()?.get_payload::<String>()
    });
    assert_eq!(recall.await.unwrap().unwrap(), KEY);
    waiter.abort();
}

#[tokio::test]
async fn a_distant_head_gets_time_for_its_round_trips() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let holder = hold(&cluster.router(1).await).await;
    let distant = format!("{:016x}0{:03x}{:012x}", 1, 150, 1);
    let () = cluster
        .server(0)
        .client()
        .zadd(queue_name(), distant, 1)
        .unwrap();
    let waiter = start_waiter(cluster.router(1).await).await;
    until_queued(&[&cluster.nodes[0]], 2).await;
    let released = std::time::Instant::now();
    assert_served_in_order(holder, vec![waiter]).await;
    assert!(released.elapsed() >= 4 * ms(150));
}

#[tokio::test]
async fn consecutive_readers_are_woken_together() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let connect = async || cluster.builder().shared_leases().connect().await.unwrap();
    let holder = hold(&connect().await).await;
    let nodes = [&cluster.nodes[0]];
    let mut calls = Vec::new();
    for count in 1..=4 {
        let mut call = connect()
            .await
            .acquire(KEY)
            .shared()
            .wait(WAIT)
            .into_future();
        tokio::select! {
            _ = &mut call => panic!("the key is held"),
            () = until_queued(&nodes, count) => calls.push(call),
        }
    }
    drop(holder);
    let _first = calls.remove(0).await.unwrap();
    // The others are not polled, so none of them can have woken the next.
    until_queued(&nodes, 0).await;
    for call in calls {
        assert!(call.await.unwrap().is_shared());
    }
}

#[tokio::test]
async fn a_queue_leaves_no_tracked_key_on_the_server() {
    for edition in Edition::configured() {
        let nodes = vec![TestNode::Redis(RedisServer::start_edition(edition, &[]))];
        let cluster = Cluster { nodes };
        let holder = hold(&cluster.router(1).await).await;
        let router = cluster.router(1).await;
        let waiter = tokio::spawn(router.acquire(KEY).wait(WAIT).into_future());
        until_queued(&[&cluster.nodes[0]], 1).await;
        drop(holder);
        let mut guard = waiter.await.unwrap().unwrap();
        // The router first finds the queue empty, and then probes for it.
        for _ in 0..3 {
            tokio::time::sleep(ms(110)).await;
            drop(guard);
            guard = hold(&router).await;
        }
        let mut client = cluster.server(0).client();
        eventually(TEST_TIMEOUT, "nothing is tracked", || {
            let stats: String = redis::cmd("INFO").arg("stats").query(&mut client).unwrap();
            stats.contains("tracking_total_keys:0")
        })
        .await;
    }
}

#[tokio::test]
async fn many_short_calls_are_served_beside_a_slow_process() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let (slow, busy) = (cluster.router(1).await, cluster.router(1).await);
    let mut guard = hold(&slow).await;
    let calls = (0..60).map(|_| busy.acquire(KEY).wait(WAIT));
    let calls = calls.map(async |call| {
        let _guard = call.await.unwrap();
        tokio::time::sleep(ms(2)).await;
    });
    let _calls: JoinSet<_> = calls.collect();
    while busy.stats().granted < 60 {
        tokio::time::sleep(ms(300)).await;
        drop(guard);
        guard = hold(&slow).await;
    }
    // Strict alternation would take 60 turns, and a turn has at most 16 grants.
    let turns = slow.stats().granted;
    assert!((4..30).contains(&turns), "{turns}");
}

#[cfg(feature = "test-util")]
#[tokio::test(start_paused = true)]
async fn a_call_tries_once_more_before_its_deadline() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let holder = hold(&cluster.router(1).await).await;
    queue_paused_process(&cluster);
    // Too short to evict the paused head.
    let mut call = cluster
        .router(1)
        .await
        .acquire(KEY)
        .wait(ms(40))
        .into_future();
    timeout(ms(1), &mut call).await.unwrap_err();
    drop(holder);
    timeout(ms(20), &mut call).await.unwrap_err();
    drop(call.await.unwrap());
}

#[tokio::test]
async fn a_dead_head_is_evicted_while_another_client_keeps_taking_the_key() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let router = cluster.router(1).await;
    let (mut client, name) = (cluster.server(0).client(), format!("ringlock:{KEY}"));
    let dead = format!("{:032x}", 1);
    let () = client.set_ex(&name, "foreign", 30).unwrap();
    let () = client.zadd(queue_name(), &dead, 1).unwrap();
    let waiter = start_waiter(router).await;
    let evicted = async {
        while client.zrank(queue_name(), &dead) == Ok(Some(0)) {
            let () = client.del(&name).unwrap();
            tokio::time::sleep(ms(20)).await;
            let () = client.set_ex(&name, "foreign", 30).unwrap();
            tokio::time::sleep(ms(300)).await;
        }
    };
    timeout(TEST_TIMEOUT, evicted).await.expect("evicted");
    waiter.abort();
}

#[tokio::test]
async fn a_shutdown_leaves_no_waiter_behind() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let _holder = hold(&cluster.router(1).await).await;
    let router = cluster.router(1).await;
    let _waiter = tokio::spawn(router.acquire(KEY).wait(WAIT).into_future());
    until_queued(&[&cluster.nodes[0]], 1).await;
    assert!(router.shutdown().await);
    // From here on the router's tasks do not run, as after an exit.
    let started = std::time::Instant::now();
    while queued_at(cluster.server(0)) > 0 {
        assert!(
            started.elapsed() < BEFORE_FALLBACK,
            "the waiter is still queued"
        );
    }
}

#[cfg(feature = "test-util")]
#[tokio::test(start_paused = true)]
async fn a_caller_that_does_not_queue_yields_to_those_that_do() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = cluster.router(1).await;
    let guard = router.try_acquire(KEY).await.unwrap();
    let waiter = tokio::spawn(cluster.router(1).await.acquire(KEY).into_future());
    tokio::time::sleep(ms(200)).await;
    drop(guard);
    assert!(router.try_acquire(KEY).await.unwrap_err().is_contention());
    drop(waiter.await.unwrap().unwrap());
}

#[tokio::test]
async fn a_denial_inside_the_script_does_not_stall_the_waiters() {
    let cluster = Cluster::start(Arm::Redis, 1);
    cluster.server(0).set_user("default", &["-zrem"]);
    let holder = hold(&cluster.router(1).await).await;
    let mut waiters = Vec::new();
    for _ in 0..3 {
        waiters.push(start_waiter(cluster.router(1).await).await);
    }
    drop(holder);
    for waiter in waiters {
        timeout(BEFORE_FALLBACK, waiter).await.unwrap().unwrap();
    }
}

#[cfg(feature = "test-util")]
#[tokio::test(start_paused = true)]
async fn a_process_with_a_backlog_gets_its_share_of_the_turns() {
    for interval in [ms(7), ms(61)] {
        let cluster = Cluster::start(Arm::Memory, 1);
        let turns = Arc::new(Mutex::new([0_u32; 4]));
        let take_turn = |router: Router, turns: Arc<Mutex<[u32; 4]>>, process: usize| async move {
            if let Ok(_guard) = router.acquire(KEY).wait(ms(900)).await {
                turns.lock().unwrap()[process] += 1;
                tokio::time::sleep(ms(100)).await;
            }
        };
        let mut tasks = JoinSet::new();
        for process in 1..4 {
            let (router, turns) = (cluster.router(1).await, Arc::clone(&turns));
            tasks.spawn(async move {
                loop {
                    take_turn(router.clone(), Arc::clone(&turns), process).await;
                }
            });
        }
        let overloaded = cluster.router(1).await;
        while turns.lock().unwrap().iter().sum::<u32>() < 100 {
            tasks.spawn(take_turn(overloaded.clone(), Arc::clone(&turns), 0));
            tokio::time::sleep(interval).await;
        }
        let turns = *turns.lock().unwrap();
        assert!(
            turns.iter().all(|&count| count >= 18),
            "{interval:?}: {turns:?}"
        );
    }
}

#[cfg(feature = "test-util")]
#[tokio::test(start_paused = true)]
async fn short_calls_wait_for_a_paused_head_only_once() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = cluster.router(1).await;
    let mut guard = hold(&router).await;
    queue_paused_process(&cluster);
    tokio::time::sleep(ms(200)).await;
    let started = tokio::time::Instant::now();
    for _ in 0..10 {
        drop(guard);
        guard = router.acquire(KEY).wait(ms(40)).await.unwrap();
    }
    assert!(
        (ms(20)..ms(40)).contains(&started.elapsed()),
        "{:?}",
        started.elapsed()
    );
}

#[tokio::test]
async fn waiters_leave_a_replaced_server_that_keeps_their_connection_open() {
    let (old, new) = (RedisServer::start(), RedisServer::start());
    let (directory, target) = (tempfile::tempdir().unwrap(), Target::new(old.socket()));
    let proxy = Proxy::on(directory.path().join("proxy"), target.clone(), Mode::Pass);
    let builder = Router::builder().init(Init::Now).node("a", proxy.url());
    let router = builder.connect().await.unwrap();
    let () = old
        .client()
        .set_ex(format!("ringlock:{KEY}"), "foreign", 60)
        .unwrap();
    let waiter = start_waiter(router).await;
    eventually(TEST_TIMEOUT, "queued", || queued_at(&old) == 1).await;
    target.set(new.socket());
    // Ends the lock connection, but not the subscribed one.
    let mut client = old.client();
    redis::cmd("CLIENT")
        .arg(&["KILL", "TYPE", "normal"])
        .exec(&mut client)
        .unwrap();
    eventually(TEST_TIMEOUT, "it unsubscribes", || {
        redis::cmd("PUBSUB")
            .arg("CHANNELS")
            .query(&mut old.client())
            == Ok(Vec::<String>::new())
    })
    .await;
    waiter.abort();
}
