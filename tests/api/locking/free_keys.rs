//! A free key is granted, whatever has just happened around it.

use futures_util::{StreamExt, stream};
use redis::{Commands, cmd};
use ringlock::{Change, Key, Router};
use ringlock_proto::lease::{Mode, RecallId, Token};
use ringlock_proto::node::message::Request;
use ringlock_test_support::{Arm, Cluster, KEY, TEST_TIMEOUT, eventually, ms, node};

/// Writes the entry of an unfinished attempt. All such attempts have the same label.
fn plant(cluster: &Cluster, index: usize, name: &str) {
    let token = format!("{index:032x} rival");
    let () = cluster
        .server(index)
        .client()
        .set_ex(name, token, 60)
        .unwrap();
}

/// Writes an entry of `rival` to a node in memory, unless the key is taken there.
async fn plant_in_memory(
    cluster: &Cluster,
    index: usize,
    router: &Router,
    key: &str,
    rival: Token,
) {
    let mut request = node::acquire(key, 0);
    if let Request::Acquire { view, token, .. } = &mut request {
        (*view, *token) = (router.view().id(), rival);
    }
    node::ask(cluster.memory(index), request, 1000 * TEST_TIMEOUT)
        .await
        .unwrap();
}

async fn patient_router(cluster: &Cluster) -> Router {
    let builder = cluster.builder().replicas(3).permits(KEY, 1);
    builder
        .ttl(ms(30_000))
        .node_timeout(3 * TEST_TIMEOUT)
        .connect()
        .await
        .unwrap()
}

#[tokio::test]
async fn a_try_lock_outlasts_a_split_vote() {
    let cluster = Cluster::start(Arm::Redis, 3);
    for (name, is_permit) in [
        (format!("ringlock:{KEY}"), false),
        (format!("ringlock!p:{KEY}#0"), true),
    ] {
        let router = patient_router(&cluster).await;
        (0..2).for_each(|index| plant(&cluster, index, &name));
        let call = async {
            if is_permit {
                router.permits(KEY).try_acquire().await.map(drop)
            } else {
                router.try_acquire(KEY).await.map(drop)
            }
        };
        let rival_gives_up = async {
            eventually(TEST_TIMEOUT, "refused", || router.stats().contended > 0).await;
            let () = cluster.server(0).client().del(&name).unwrap();
        };
        tokio::join!(call, rival_gives_up).0.unwrap();
    }
}

/// The delay before the repetition is random, and some leave no time for it.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_split_vote_stays_contention_if_the_deadline_cuts_its_repetition_short() {
    let mut repetitions = 0;
    for _ in 0..30 {
        let cluster = Cluster::start(Arm::Memory, 3);
        let router = patient_router(&cluster).await;
        for index in 0..2 {
            plant_in_memory(
                &cluster,
                index,
                &router,
                KEY,
                Token::new(index as u128 + 1, None),
            )
            .await;
        }
        (0..3).for_each(|index| cluster.memory(index).set_delay(ms(10)));
        let began = tokio::time::Instant::now();
        let slow_down = async {
            tokio::time::sleep(ms(5)).await;
            (0..3).for_each(|index| cluster.memory(index).set_delay(ms(100)));
        };
        let error = tokio::join!(router.acquire(KEY).wait(ms(5)), slow_down)
            .0
            .unwrap_err();
        assert!(
            error.is_contention() && began.elapsed() < ms(55),
            "{error:#}"
        );
        repetitions += router.stats().attempts - 1;
    }
    assert!(repetitions > 0);
}

/// Each rival has one replica, and keeps it until the silent one times out. The delays are random, so a
/// few contests stay undecided. With delays that are shorter than a vote, half of them do.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn two_try_locks_beside_a_silent_replica_find_a_winner_in_time() {
    let (cluster, node_timeout) = (Cluster::start(Arm::Memory, 3), ms(150));
    let connect = async || {
        let builder = cluster.builder().replicas(3).ttl(ms(3_000));
        builder.node_timeout(node_timeout).connect().await.unwrap()
    };
    let (first, second) = (connect().await, connect().await);
    cluster.memory(2).hang();
    let mut undecided = 0;
    for head_start in 20..120 {
        let key = format!("job/{head_start}");
        plant_in_memory(&cluster, 1, &first, &key, Token::new(1, None)).await;
        let late_call = async {
            tokio::time::sleep(ms(head_start)).await;
            cluster.memory(1).delete(&Key::new(&key).unwrap());
            second.try_acquire(&key).await
        };
        let contest = async { tokio::join!(first.try_acquire(&key), late_call) };
        let results = tokio::time::timeout(8 * node_timeout, contest)
            .await
            .unwrap();
        undecided += usize::from(results.0.is_err() && results.1.is_err());
    }
    assert!(undecided <= 10, "{undecided} of 100 had no winner");
}

/// The rivals' leases may be idle, which usually earns a try-lock one more attempt (I4).
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_lasting_split_ends_a_try_lock_within_seven_node_timeouts() {
    let (cluster, node_timeout) = (Cluster::start(Arm::Memory, 3), ms(150));
    let builder = cluster.builder().replicas(3).ttl(ms(3_000));
    let router = builder.node_timeout(node_timeout).connect().await.unwrap();
    cluster.memory(2).hang();
    let rivals = async {
        for random in 1..=u128::MAX {
            cluster.memory(0).delete(&Key::new(KEY).unwrap());
            let rival = Token::recallable(random, None, Some(RecallId::from_random(1)));
            plant_in_memory(&cluster, 0, &router, KEY, rival).await;
            tokio::time::sleep(ms(20)).await;
        }
    };
    let calls = async {
        for _ in 0..30 {
            let began = tokio::time::Instant::now();
            router.try_acquire(KEY).await.unwrap_err();
            let rounds = began.elapsed().div_duration_f64(node_timeout);
            assert!((5.0..=7.0).contains(&rounds), "{rounds} node timeouts");
        }
    };
    tokio::select! {
        biased;
        () = rivals => unreachable!("the rivals never stop"),
        () = calls => {}
    }
}

/// A reader's failed attempt has left an entry on one replica.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_try_lock_recalls_an_idle_lease_beside_the_entry_of_a_reader() {
    for index in 0..3 {
        let cluster = Cluster::start(Arm::Memory, 3);
        let (owner, rival) = (cluster.router(3).await, cluster.router(3).await);
        let reader = Token::new(1, None).in_mode(Mode::Shared);
        plant_in_memory(&cluster, index, &owner, KEY, reader).await;
        drop(owner.acquire(KEY).retain(ms(3_000)).await.unwrap());
        drop(rival.try_acquire(KEY).await.unwrap());
    }
}

#[tokio::test]
async fn a_held_quorum_key_costs_one_attempt() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let _held = cluster.router(3).await.acquire(KEY).await.unwrap();
    let router = cluster.router(3).await;
    assert!(router.try_acquire(KEY).await.unwrap_err().is_contention());
    assert_eq!(router.stats().attempts, 1);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_holder_whose_majority_is_partly_down_still_counts() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let _held = cluster.router(3).await.acquire(KEY).await.unwrap();
    let router = cluster.router(3).await;
    cluster.memory(0).delete(&Key::new(KEY).unwrap());
    cluster.memory(1).stop();
    assert!(router.try_acquire(KEY).await.unwrap_err().is_contention());
}

#[tokio::test]
async fn a_lease_takes_a_replica_that_becomes_free_before_its_first_renewal() {
    let mut cluster = Cluster::start(Arm::Redis, 3);
    let router = patient_router(&cluster).await;
    plant(&cluster, 0, &format!("ringlock:{KEY}"));
    let guard = router
        .acquire(KEY)
        .keep_alive_every(ms(14_000))
        .await
        .unwrap();
    eventually(TEST_TIMEOUT, "it tries again", || {
        router.stats().extended >= 2
    })
    .await;
    cluster.nodes[0].delete(KEY);
    eventually(TEST_TIMEOUT, "it has all replicas", || {
        cluster.locked().len() == 3
    })
    .await;
    // One extend may still be creating the entry, and the next one proves it.
    for _ in 0..2 {
        guard.extend().await.unwrap();
        assert!(router.drained().await);
    }
    cluster.nodes.pop();
    guard.extend().await.unwrap();
}

/// This test's thread does not run the router between the disconnect and the call.
#[tokio::test]
async fn a_connection_that_the_server_has_closed_fails_no_call() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let builder = cluster.builder().permits(KEY, 1).node_timeout(TEST_TIMEOUT);
    let router = builder.connect().await.unwrap();
    let disconnect = || {
        cmd("CLIENT")
            .arg(&["KILL", "TYPE", "normal"])
            .exec(&mut cluster.server(0).client())
            .unwrap()
    };
    disconnect();
    let guard = router.try_acquire(KEY).await.unwrap();
    disconnect();
    guard.extend().await.unwrap();
    disconnect();
    assert!(router.inspect(KEY).await.unwrap().is_some());
    disconnect();
    drop(router.permits(KEY).try_acquire().await.unwrap());
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_removed_node_can_be_stopped_at_once() {
    let cluster = Cluster::start(Arm::Memory, 4);
    let rebalancer = cluster.router(1).await.rebalancer();
    let (caller, holder) = (cluster.router(1).await, cluster.router(1).await);
    let is_moving = |key: &u64| &*caller.route(*key).unwrap().owner == "d";
    let keys: Vec<_> = (0..).filter(is_moving).take(2).collect();
    let guard = holder
        .acquire(keys[0])
        .ttl(ms(600))
        .keep_alive()
        .await
        .unwrap();
    let plan = rebalancer.plan([Change::Remove { node: "d".into() }]).await;
    rebalancer.apply(&plan.unwrap(), |_| {}).await.unwrap();
    cluster.memory(3).stop();
    drop(caller.try_acquire(keys[1]).await.unwrap());
    tokio::time::sleep(ms(2_000)).await;
    assert_eq!(guard.loss(), None);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_slow_consumer_gets_every_free_key() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let held = cluster.router(1).await.acquire(0_u64).await.unwrap();
    let router = cluster.router(1).await;
    cluster.memory(0).set_delay(ms(1));
    let mut outcomes = router.acquire_many(0..2_000_u64).wait(ms(1_000)).outcomes();
    drop((outcomes.next().await.unwrap().1.unwrap(), held));
    tokio::time::sleep(ms(3_000)).await;
    for _ in 1..2_000 {
        drop(outcomes.next().await.unwrap().1.unwrap());
    }
}

#[tokio::test]
async fn the_default_wait_outlasts_a_crashed_holder() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let _reader = cluster.router(1).await.acquire(KEY).shared().await.unwrap();
    let left: u64 = cluster
        .server(0)
        .client()
        .pttl(format!("ringlock:{KEY}"))
        .unwrap();
    assert!(
        ms(left) < ringlock::Config::default().router.wait,
        "{left} ms"
    );
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_try_for_several_permits_outlasts_a_rival_that_got_some_of_them() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let router = cluster
        .builder()
        .replicas(3)
        .permits(KEY, 3)
        .connect()
        .await
        .unwrap();
    let rival = router.permits(KEY).try_acquire().await.unwrap();
    let mut call = router.permits(KEY).try_acquire().weight(3).into_future();
    assert!(ringlock_test_support::is_waiting(&mut call).await);
    drop(rival);
    drop(call.await.unwrap());
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn scopes_in_a_buffered_stream_outlast_a_slow_consumer() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let router = cluster.builder().permits("job", 1).connect().await.unwrap();
    cluster.memory(0).set_delay(ms(1));
    let job = async |number: u32| {
        let key = format!("job/{number}");
        match number % 4 {
            0 => router.with(key, async |_| ()).await,
            1 => router.acquire(key).shared().with(async |_| ()).await,
            2 => router.permits(key).with(async |_| ()).await,
            _ => {
                router
                    .acquire_all([format!("{key}/other"), key])
                    .with(async |_| ())
                    .await
            }
        }
    };
    let mut results = stream::iter(0..100).map(job).buffer_unordered(16);
    while let Some(result) = results.next().await {
        result.unwrap();
        tokio::time::sleep(ms(4_000)).await;
    }
}
