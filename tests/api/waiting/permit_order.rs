//! Processes that wait for permits are served in order. Each router stands for a process.

use std::time::Duration;

use redis::Commands;
use ringlock::{Permits, Router};
use ringlock_test_support::{Arm, Cluster, KEY, TEST_TIMEOUT, eventually, ms};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const HOLD: Duration = Duration::from_millis(100);

async fn connect(cluster: &Cluster) -> Router {
    let builder = cluster.builder().replicas(cluster.nodes.len());
    builder.permits(KEY, 3).connect().await.unwrap()
}

async fn take_turns(permits: Permits, weight: u16, wait: Duration) {
    for _ in 0..30 {
        let _permit = permits.acquire().weight(weight).wait(wait).await.unwrap();
        sleep(HOLD).await;
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn no_process_waits_for_more_than_one_turn_of_the_others() {
    for nodes in [1, 3] {
        let (cluster, mut processes) = (Cluster::start(Arm::Memory, nodes), JoinSet::new());
        for weight in [1, 1, 1, 1, 3, 1] {
            let permits = connect(&cluster).await.permits(KEY);
            processes.spawn(take_turns(permits, weight, 10 * HOLD));
            sleep(HOLD / 3).await;
        }
        processes.join_all().await;
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_call_that_times_out_in_the_queue_says_so() {
    let (cluster, mut waiters) = (Cluster::start(Arm::Memory, 1), JoinSet::new());
    let holder = connect(&cluster).await;
    let _permits = holder.permits(KEY).acquire().weight(3).await.unwrap();
    let _lock = holder.acquire(KEY).await.unwrap();
    for _ in 0..2 {
        let router = connect(&cluster).await;
        waiters
            .spawn(async move { tokio::join!(router.acquire(KEY), router.permits(KEY).acquire()) });
    }
    sleep(HOLD).await;
    let router = connect(&cluster).await;
    let permit = router.permits(KEY).acquire().wait(ms(500)).await;
    for error in [
        permit.unwrap_err(),
        router.acquire(KEY).wait(ms(500)).await.unwrap_err(),
    ] {
        assert!(error.is_contention());
        assert!(
            error
                .to_string()
                .ends_with("in the wait queue behind 2 other processes"),
            "{error}"
        );
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn long_jobs_do_not_overtake_a_call_for_all_permits() {
    let (cluster, mut jobs) = (Cluster::start(Arm::Memory, 1), JoinSet::new());
    for _ in 0..3 {
        let permits = connect(&cluster).await.permits(KEY);
        jobs.spawn(async move {
            while permits
                .with(async |_| sleep(ms(12_000)).await)
                .await
                .is_ok()
            {}
        });
        sleep(ms(3_500)).await;
    }
    drop(
        connect(&cluster)
            .await
            .permits(KEY)
            .acquire()
            .weight(3)
            .await
            .unwrap(),
    );
}

/// The head is a process that never takes its two permits.
#[tokio::test]
async fn a_newcomer_takes_only_the_permits_that_no_waiter_needs() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let server = cluster.server(0);
    let connect = async || {
        cluster
            .builder()
            .permits(KEY, 3)
            .ttl(6 * TEST_TIMEOUT)
            .node_timeout(3 * TEST_TIMEOUT)
            .connect()
            .await
            .unwrap()
            .permits(KEY)
    };
    let (first, second) = (connect().await, connect().await);
    let (queue, head) = (
        format!("ringlock!q:{KEY}#*"),
        "00000000000000012800002003000001",
    );
    let queued = || server.client().zcard::<_, usize>(&queue).unwrap();
    let mut process = server.client();
    redis::cmd("SUBSCRIBE")
        .arg("ringlock!r:q0000000000000001")
        .exec(&mut process)
        .unwrap();
    let () = server.client().zadd(&queue, head, 1).unwrap();
    // A router that does not know of the queue takes a permit and gives it back. It may see that
    // permit as held, queue up, and evict this head. So it learns of the queue first.
    let all = first.try_acquire().weight(3).await.unwrap();
    let blocked = tokio::spawn(first.acquire().into_future());
    eventually(TEST_TIMEOUT, "a call queues", || queued() == 2).await;
    blocked.abort();
    eventually(TEST_TIMEOUT, "it leaves", || queued() == 1).await;
    all.release().await.unwrap();

    let _spare = first.acquire().await.unwrap();
    assert_eq!(queued(), 1, "the head keeps its place");
    let _out_of_turn = first.try_acquire().await.unwrap();
    let waiter = tokio::spawn(second.acquire().into_future());
    eventually(TEST_TIMEOUT, "the newcomer queues", || queued() == 2).await;
    assert!(!waiter.is_finished());
    // Once the head has died, the next refresh removes it.
    drop(process);
    drop(
        tokio::time::timeout(2 * TEST_TIMEOUT, waiter)
            .await
            .unwrap()
            .unwrap()
            .unwrap(),
    );
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn small_calls_pass_a_large_one_that_waits_for_a_long_holder() {
    for (nodes, is_same_router, wait) in [
        (1, false, 20),
        (1, true, 15_000),
        (3, false, 15_000),
        (3, true, 20),
    ] {
        let cluster = Cluster::start(Arm::Memory, nodes);
        let permits = connect(&cluster).await.permits(KEY);
        let large = if is_same_router {
            permits.clone()
        } else {
            connect(&cluster).await.permits(KEY)
        };
        let outer = permits.acquire().keep_alive().await.unwrap();
        let all = tokio::spawn(large.acquire().weight(3).wait(ms(60_000)).into_future());
        sleep(HOLD).await;
        let started = Instant::now();
        for _ in 0..300 {
            let _nested = permits.acquire().wait(ms(wait)).await.unwrap();
            sleep(HOLD).await;
        }
        assert!(started.elapsed() < 305 * HOLD, "{:?}", started.elapsed());
        drop(outer);
        drop(timeout(HOLD, all).await.unwrap().unwrap().unwrap());
    }
}

/// The quick stream passes the large call until the slow ones have finished.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn streams_of_small_calls_do_not_starve_a_large_one() {
    for nodes in [1, 3] {
        let (cluster, mut streams) = (Cluster::start(Arm::Memory, nodes), JoinSet::new());
        for hold in [2_000, 2_000, 10] {
            let permits = connect(&cluster).await.permits(KEY);
            streams.spawn(async move {
                while permits.with(async |_| sleep(ms(hold)).await).await.is_ok() {}
            });
            sleep(ms(700)).await;
        }
        let call = connect(&cluster).await.permits(KEY).acquire().weight(3);
        drop(call.wait(ms(2_500)).await.unwrap());
        assert!(streams.try_join_next().is_none(), "a small call failed");
    }
}

#[tokio::test]
async fn renewals_of_a_long_holder_do_not_cause_a_claim() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let server = cluster.server(0);
    let queue = || {
        server
            .client()
            .zrange::<_, Vec<String>>(format!("ringlock!q:{KEY}#*"), 0, -1)
            .unwrap()
    };
    let permits = connect(&cluster).await.permits(KEY);
    let held = permits.acquire().await.unwrap();
    let all = tokio::spawn(permits.acquire().weight(3).into_future());
    eventually(TEST_TIMEOUT, "it watches the permits", || {
        server.tracked_keys() >= 3
    })
    .await;
    let (before, reads) = (queue(), server.call_count("get"));
    held.extend().await.unwrap();
    eventually(TEST_TIMEOUT, "it reads the permit again", || {
        server.call_count("get") > reads && server.tracked_keys() >= 3
    })
    .await;
    assert_eq!(queue(), before);
    drop((permits.acquire().await.unwrap(), held));
    drop(all.await.unwrap().unwrap());
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn waiters_far_from_the_server_are_served_in_batches() {
    for nodes in [1, 3] {
        let cluster = Cluster::start(Arm::Memory, nodes);
        let router = cluster
            .builder()
            .replicas(nodes)
            .permits(KEY, 60)
            .connect()
            .await
            .unwrap();
        let (permits, rtt) = (router.permits(KEY), ms(10));
        let all = permits.acquire().weight(60).await.unwrap();
        (0..nodes).for_each(|node| cluster.memory(node).set_delay(rtt));
        let mut unpolled = permits.acquire().into_future();
        assert!(timeout(HOLD, &mut unpolled).await.is_err());
        let calls: JoinSet<_> = (1..60).map(|_| permits.acquire().into_future()).collect();
        sleep(HOLD).await;
        drop(all);
        let granted = timeout(6 * rtt, calls.join_all()).await.unwrap();
        assert!(granted.iter().all(Result::is_ok) && unpolled.await.is_ok());
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn callers_of_one_router_are_served_in_order_whatever_their_weights() {
    for nodes in [1, 3] {
        let cluster = Cluster::start(Arm::Memory, nodes);
        let (permits, mut callers) = (connect(&cluster).await.permits(KEY), JoinSet::new());
        for weight in [1; 12].into_iter().chain([2, 3, 3]) {
            callers.spawn(take_turns(permits.clone(), weight, 12 * HOLD));
        }
        callers.join_all().await;
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_caller_that_is_not_polled_keeps_no_permit() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let (slow, other) = (
        connect(&cluster).await.permits(KEY),
        connect(&cluster).await.permits(KEY),
    );
    let (held, mut unpolled) = (
        other.acquire().await.unwrap(),
        slow.acquire().weight(3).into_future(),
    );
    assert!(timeout(HOLD, &mut unpolled).await.is_err());
    drop(held);
    sleep(2 * HOLD).await;
    drop(other.try_acquire().weight(3).await.unwrap());
    sleep(ms(20_000)).await;
    assert_eq!(unpolled.await.unwrap().loss(), None);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn streams_of_nested_calls_do_not_starve_a_large_one() {
    for (nodes, routers) in [(1, 1), (1, 4), (3, 4)] {
        let (cluster, mut streams) = (Cluster::start(Arm::Memory, nodes), JoinSet::new());
        let connect = async || {
            let builder = cluster.builder().replicas(nodes).permits(KEY, 10);
            builder.connect().await.unwrap().permits(KEY)
        };
        for _ in 0..routers {
            let permits = connect().await;
            streams.spawn(async move {
                loop {
                    let _outer = permits.acquire().await.unwrap();
                    sleep(HOLD).await;
                    let _nested = permits.acquire().await.unwrap();
                    sleep(HOLD).await;
                }
            });
            sleep(HOLD / 2).await;
        }
        let all = connect().await.acquire().weight(10).wait(50 * HOLD).await;
        assert!(all.is_ok(), "{nodes} nodes, {routers} routers");
        assert!(streams.try_join_next().is_none(), "a small call failed");
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_long_job_does_not_hold_up_the_short_ones_of_its_router() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let permits = connect(&cluster).await.permits(KEY);
    let call = || permits.acquire().wait(ms(301_000));
    let long_job = || tokio::spawn(call().with(async |_| sleep(ms(100_000)).await));
    let short_jobs = async |count| {
        for _ in 0..count {
            let _permit = timeout(5 * HOLD, call()).await.unwrap().unwrap();
            sleep(HOLD).await;
        }
    };
    let first = long_job();
    short_jobs(500).await;
    first.await.unwrap().unwrap();
    let _second = long_job();
    sleep(HOLD).await;
    let all = tokio::spawn(call().weight(3).into_future());
    short_jobs(900).await;
    drop(all.await.unwrap().unwrap());
}
