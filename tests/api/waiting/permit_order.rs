//! Processes that wait for permits are served in order. Each router stands for a process.

use std::time::Duration;

use redis::Commands;
use ringlock::{Permits, Router};
use ringlock_test_support::{Arm, Cluster, KEY, TEST_TIMEOUT, TestNode, eventually, ms};
use tokio::task::JoinSet;
use tokio::time::sleep;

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
    let TestNode::Redis(server) = &cluster.nodes[0] else {
        panic!("no server");
    };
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
        "00000000000000012000002003000001",
    );
    let queued = || server.client().zcard::<_, usize>(&queue).unwrap();
    let mut process = server.client();
    redis::cmd("SUBSCRIBE")
        .arg("ringlock!r:q0000000000000001")
        .exec(&mut process)
        .unwrap();
    let () = server.client().zadd(&queue, head, 1).unwrap();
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
async fn a_short_wait_does_not_overtake_a_call_for_all_permits() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let permits = connect(&cluster).await.permits(KEY);
    let held = permits.acquire().await.unwrap();
    let all = tokio::spawn(
        connect(&cluster)
            .await
            .permits(KEY)
            .acquire()
            .weight(3)
            .into_future(),
    );
    sleep(HOLD).await;
    let error = permits.acquire().wait(ms(500)).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "gave up after 500ms, in the wait queue behind 1 other process"
    );
    drop(held);
    drop(all.await.unwrap().unwrap());
}
