//! Leases on in-memory nodes follow tokio's clock where a test pauses it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ringlock::unstable::node::{Node, ReplyTo};
use ringlock::{
    Change, Config, Error, Init, Key, Loss, MemoryNode, NodeConfig, Released, Router,
    RouterBuilder, WithError,
};
use ringlock_proto::node::message::Request;
use ringlock_test_support::{Arm, Cluster, KEY, ms, name};
use tokio::time::{Instant, advance, pause, resume, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// How late a timer may be by its own clock.
const TIMER_MARGIN: Duration = Duration::from_millis(2);

/// Two routers of one cluster.
async fn routers(replicas: usize) -> (Router, Router) {
    let cluster = Cluster::start(Arm::Memory, 3);
    (
        cluster.router(replicas).await,
        cluster.router(replicas).await,
    )
}

#[tokio::test(start_paused = true)]
async fn a_lease_lasts_as_long_as_the_clock_says() {
    for replicas in [1, 3] {
        let (router, other) = routers(replicas).await;
        let guard = router.acquire(KEY).ttl(5 * SECOND).await.unwrap();
        let (whole, deadline) = (guard.remaining(), guard.deadline());
        assert_eq!(deadline, Instant::now().into_std() + whole);
        advance(4 * SECOND).await;
        assert_eq!(guard.remaining(), whole - 4 * SECOND);
        assert_eq!(guard.deadline(), deadline);
        let refused = other.try_acquire(KEY).await.unwrap_err();
        assert!(refused.is_contention(), "{refused}");
        advance(2 * SECOND).await;
        assert_eq!(guard.loss(), Some(Loss::Expired));
        let next = other.try_acquire(KEY).await.unwrap();
        assert!(next.fence() > guard.fence());
    }
}

#[tokio::test]
async fn the_clock_may_be_paused_at_any_time() {
    let (router, _) = routers(3).await;
    let guard = router.acquire(KEY).ttl(10 * SECOND).await.unwrap();
    pause();
    let before = guard.remaining();
    assert!(before > Duration::ZERO && before < 10 * SECOND);
    advance(SECOND).await;
    assert_eq!(guard.remaining(), before - SECOND);
    // The hour that a test has skipped stays skipped.
    advance(60 * MINUTE).await;
    resume();
    assert_eq!(guard.loss(), Some(Loss::Expired));
    let next = router.acquire(KEY).await.unwrap();
    assert!(next.remaining() > Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_kept_alive_up_to_max_hold() {
    let (router, other) = routers(3).await;
    let acquire = router.acquire(KEY).ttl(5 * SECOND).max_hold(10 * MINUTE);
    let guard = acquire.keep_alive().await.unwrap();
    let (begun, mut renewals) = (Instant::now(), guard.renewals());
    let first = renewals.next().await.unwrap();
    assert_eq!(first, guard.deadline());
    assert!(first > begun.into_std() + 5 * SECOND);
    sleep(9 * MINUTE).await;
    assert_eq!(guard.loss(), None);
    assert!(other.try_acquire(KEY).await.unwrap_err().is_contention());
    assert_eq!(guard.lost().await, Loss::MaxHold);
    let held = begun.elapsed();
    assert!(
        held >= 10 * MINUTE && held <= 10 * MINUTE + TIMER_MARGIN,
        "{held:?}"
    );
    // Several extends between two polls are one.
    assert_eq!(renewals.next().await, None);
    assert_eq!(renewals.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn a_wait_ends_in_time() {
    let (router, other) = routers(3).await;
    let guard = router.acquire(KEY).ttl(30 * SECOND).await.unwrap();
    let begun = Instant::now();
    let error = other.acquire(KEY).wait(2 * SECOND).await.unwrap_err();
    let took = begun.elapsed();
    assert!(
        took >= 2 * SECOND && took <= 2 * SECOND + TIMER_MARGIN,
        "{took:?}"
    );
    let Error::TimedOut { waited, last, .. } = error else {
        panic!("{error:?}");
    };
    assert_eq!(waited, took);
    assert!(last.is_contention(), "{last:?}");
    // The next waiter gets the key when its entry expires, a tenth after the TTL.
    let next = other.acquire(KEY).wait(MINUTE).await.unwrap();
    assert_eq!(guard.loss(), Some(Loss::Expired));
    let took = begun.elapsed();
    assert!(
        took >= 33 * SECOND && took <= 33 * SECOND + TIMER_MARGIN,
        "{took:?}"
    );
    assert_eq!(next.release().await.unwrap(), Released::InTime);
}

/// What a fence is for.
#[tokio::test(start_paused = true)]
async fn a_holder_that_sleeps_past_its_lease_learns_of_it() {
    let (router, other) = routers(1).await;
    let work = router.acquire(KEY).ttl(5 * SECOND).max_hold(10 * SECOND);
    let late = work.with(async |lease| {
        sleep(MINUTE).await;
        let newer = other.acquire(KEY).await.unwrap();
        assert!(newer.fence() > lease.fence());
        "late"
    });
    match late.await {
        Err(WithError::Lost { output, reason, .. }) => {
            assert_eq!((output, reason), ("late", Loss::MaxHold));
        }
        other => panic!("{other:?}"),
    }
}

/// What waits for `max_ttl` takes no longer than the rest.
#[tokio::test(start_paused = true)]
async fn membership_changes_in_no_time() {
    let router = Router::in_memory(2).await.unwrap();
    let guard = router.acquire(KEY).keep_alive().await.unwrap();
    let granted = guard.view();
    assert_eq!(granted, router.view().id());
    let joins = [Change::Add(NodeConfig::new("c", "memory://c"))];
    let plan = router.rebalancer().plan(joins).await.unwrap();
    let report = router.rebalancer().apply(&plan, |_| {}).await.unwrap();
    assert!(report.elapsed >= MINUTE / 2, "{report:?}");
    // The extends that followed are under the new view.
    sleep(MINUTE).await;
    assert_eq!(guard.loss(), None);
    assert!(guard.view() != granted && guard.view() == router.view().id());
}

/// A new cluster needs all of its nodes, a router of a running one only most of them.
#[tokio::test(start_paused = true)]
async fn a_node_that_hangs_delays_a_start_by_a_moment() {
    let nodes = ["a", "b", "c"].map(MemoryNode::new);
    let connect = |init| {
        let nodes = nodes.iter().cloned();
        let builder = nodes.fold(Router::builder(), RouterBuilder::memory_node);
        builder.init(init).connect()
    };
    let begun = Instant::now();
    nodes[1].hang();
    let first = tokio::spawn(connect(Init::Now));
    sleep(SECOND).await;
    nodes[1].start();
    let router = first.await.unwrap().unwrap();
    assert!(begun.elapsed() >= SECOND);
    drop(router);
    nodes[1].hang();
    for init in [Init::Never, Init::Wait] {
        let begun = Instant::now();
        connect(init).await.unwrap();
        let took = begun.elapsed();
        assert!(took <= ms(300), "{init:?}: {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_lost_its_data_is_readmitted() {
    let node = MemoryNode::new("a");
    let builder = Router::builder().memory_node(node.clone());
    let router = builder.connect().await.unwrap();
    drop(router.acquire(KEY).await.unwrap());
    node.wipe();
    let begun = Instant::now();
    let again = router.acquire(KEY).wait(5 * MINUTE).await.unwrap();
    let took = begun.elapsed();
    assert!(took >= 30 * SECOND, "{took:?} is less than max_ttl");
    drop(again);
}

/// A server's clock goes on, whatever a test does with tokio's.
#[tokio::test]
async fn leases_on_servers_keep_real_time() {
    // In one process with in-memory nodes.
    let _ = MemoryNode::new("a");
    let cluster = Cluster::start(Arm::Redis, 1);
    let router = cluster.router(1).await;
    let guard = router.acquire(KEY).ttl(30 * SECOND).await.unwrap();
    pause();
    advance(60 * MINUTE).await;
    assert_eq!(guard.loss(), None);
    assert!(guard.remaining() > Duration::ZERO);
}

/// Its process would have kept it, without extending it yet.
#[tokio::test(start_paused = true)]
async fn a_lease_that_becomes_shared_is_kept_alive() {
    for replicas in [1, 3] {
        let (router, other) = routers(replicas).await;
        let take = || router.acquire(KEY).ttl(5 * SECOND).retain(5 * SECOND);
        // The second one is retained.
        drop(take().await.unwrap());
        for is_writer in [true, false] {
            drop(take().await.unwrap());
            let reused = router.stats().reused;
            let guard = if is_writer {
                take().keep_alive().await.unwrap()
            } else {
                take().shared().keep_alive().await.unwrap()
            };
            assert!(router.stats().reused > reused, "n={replicas} {is_writer}");
            guard.downgrade().await.unwrap();
            sleep(MINUTE).await;
            assert_eq!(guard.loss(), None, "n={replicas} {is_writer}");
            assert!(other.try_acquire(KEY).await.is_err());
            assert_eq!(guard.release().await.unwrap(), Released::InTime);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_have_a_twentieth_of_the_ttl_to_answer() {
    let node = MemoryNode::new("a");
    let builder = Router::builder().memory_node(node.clone());
    let router = builder.connect().await.unwrap();
    node.hang();
    // At least 50 ms, and at most a second.
    for (ttl, limit) in [(400, 50), (8_000, 400), (30_000, 1_000)] {
        let (limit, begun) = (ms(limit), Instant::now());
        let silent = router.try_acquire(KEY).ttl(ms(ttl)).await.unwrap_err();
        let took = begun.elapsed();
        assert!(!silent.is_contention(), "{silent}");
        assert!(
            took >= limit && took <= limit + TIMER_MARGIN,
            "{ttl}: {took:?}"
        );
    }
}

/// A node that notes when it gets extends, and lets them wait for longer than their deadline,
/// as a server does that answers others meanwhile.
#[derive(Debug)]
struct Busy {
    node: MemoryNode,
    patience: Duration,
    extends: Mutex<Vec<Instant>>,
}

impl Node for Busy {
    fn submit(&self, request: Request, deadline: ringlock::Instant, reply: ReplyTo) {
        if matches!(request, Request::Extend { .. }) {
            self.extends.lock().push(Instant::now());
        }
        self.node.submit(request, deadline + self.patience, reply);
    }

    fn address(&self) -> String {
        self.node.address()
    }

    fn is_embedded(&self) -> bool {
        true
    }

    fn close(&self) {}
}

#[tokio::test(start_paused = true)]
async fn a_renewal_is_repeated_when_it_has_failed_and_not_before() {
    // The node timeout is one second, and a renewal is due every ten.
    let ttl = 30 * SECOND;
    for (patience, pauses) in [
        (Duration::ZERO, SECOND..SECOND * 5 / 4),
        (4 * SECOND, 5 * SECOND..6 * SECOND),
    ] {
        let busy = Arc::new(Busy {
            node: MemoryNode::new("a"),
            patience,
            extends: Mutex::default(),
        });
        let builder = Router::builder().custom_node("a", Arc::clone(&busy) as Arc<dyn Node>);
        let router = builder.connect().await.unwrap();
        let guard = router.acquire(KEY).ttl(ttl).keep_alive().await.unwrap();
        busy.node.hang();
        sleep(ttl * 3 / 4).await;
        let extends = busy.extends.lock().clone();
        assert!(extends.len() > 2, "{extends:?}");
        for pair in extends.windows(2) {
            let pause = pair[1] - pair[0];
            assert!(pauses.contains(&pause), "{patience:?}: {pause:?}");
        }
        busy.node.start();
        sleep(ttl).await;
        assert_eq!(guard.loss(), None, "{patience:?}");
    }
}

/// People raise it for a busy machine, where they need every try.
#[tokio::test(start_paused = true)]
async fn a_long_node_timeout_costs_no_renewal() {
    let ttl = 30 * SECOND;
    for node_timeout in [SECOND, ttl / 3, ttl / 2] {
        let node = MemoryNode::new("a");
        let builder = Router::builder()
            .memory_node(node.clone())
            .configure(|config| config.router.node_timeout = Some(node_timeout));
        let router = builder.ttl(ttl).connect().await.unwrap();
        let guard = router.acquire(KEY).keep_alive().await.unwrap();
        let mut renewals = guard.renewals();
        renewals.next().await.unwrap();
        node.stop();
        sleep(ttl * 3 / 4).await;
        node.start();
        let renewed = timeout(ttl / 10 + TIMER_MARGIN, renewals.next()).await;
        assert!(matches!(renewed, Ok(Some(_))), "{node_timeout:?}");
    }
}

/// The router hears of the view from the first answer to an extend, before the extend fails.
#[tokio::test(start_paused = true)]
async fn a_renewal_that_a_view_overtakes_is_repeated_at_once() {
    let ttl = 30 * SECOND;
    let cluster = Cluster::start(Arm::Memory, 3);
    let connect = || {
        let builder = cluster.builder().replicas(3).configure(|config| {
            config.router.node_timeout = Some(ttl / 2);
            // It does not look for a newer view by itself.
            config.router.view_lease = 5 * MINUTE;
        });
        builder.ttl(ttl).connect()
    };
    let (router, coordinator) = (connect().await.unwrap(), connect().await.unwrap());
    let guard = router.acquire(KEY).keep_alive().await.unwrap();
    let mut renewals = guard.renewals();
    renewals.next().await.unwrap();
    let silent = cluster.memory(2);
    let (before, renewed_at) = (router.route(KEY).unwrap().view, Instant::now());
    let rebalancer = coordinator.rebalancer();
    let (node, weight) = (name(0), 3);
    let plan = rebalancer.plan([Change::Reweight { node, weight }]).await;
    let plan = plan.unwrap();
    let next_renewal = async {
        sleep(SECOND).await;
        silent.hang();
        assert_eq!(router.route(KEY).unwrap().view, before);
        renewals.next().await
    };
    tokio::select! {
        _ = rebalancer.apply(&plan, |_| {}) => unreachable!("it waits for the lease"),
        renewed = next_renewal => assert!(renewed.is_some(), "{:?}", guard.loss()),
    }
    assert!(router.route(KEY).unwrap().view > before);
    let took = renewed_at.elapsed();
    assert!(took < ttl / 3 + SECOND, "{took:?}");
}

/// The others need not answer first.
#[tokio::test(start_paused = true)]
async fn an_acquire_is_as_slow_as_the_last_node_of_its_majority() {
    for (replicas, slowest) in [(1, 10), (3, 20), (5, 30)] {
        let nodes: Vec<_> = (0..replicas)
            .map(|index| MemoryNode::new(name(index)))
            .collect();
        let builder = Router::builder().replicas(replicas);
        let all = nodes.iter().cloned();
        let router = all.fold(builder, |builder, node| builder.memory_node(node));
        let router = router.connect().await.unwrap();
        for (node, place) in nodes.iter().zip(1..) {
            node.set_delay(ms(10 * place));
        }
        let (slowest, begun) = (ms(slowest), Instant::now());
        let guard = router.acquire(KEY).await.unwrap();
        let took = begun.elapsed();
        assert!(
            took >= slowest && took <= slowest + TIMER_MARGIN,
            "n={replicas}: {took:?}"
        );
        drop(guard);
    }
}

#[tokio::test(start_paused = true)]
async fn idle_leases_end_in_the_second_half_of_their_time() {
    const KEYS: usize = 100;
    let node = MemoryNode::new("a");
    let builder = Router::builder().memory_node(node.clone()).ttl(5 * SECOND);
    let router = builder.retain(10 * SECOND).connect().await.unwrap();
    let begun = Instant::now();
    for key in 0..KEYS {
        drop(router.acquire(key).await.unwrap());
    }
    assert!(begun.elapsed() <= TIMER_MARGIN);
    // The nodes would keep it for as long if the process died.
    let kept = router.inspect(0).await.unwrap().unwrap().remaining;
    assert!(kept > Some(14 * SECOND), "{kept:?}");
    // Less what is reserved for clocks.
    sleep(ms(4_900)).await;
    assert_eq!(node.locked().len(), KEYS);
    sleep(ms(2_600)).await;
    let left = node.locked().len();
    assert!(left > 0 && left < KEYS, "all at once: {left}");
    sleep(ms(2_500)).await;
    assert_eq!(node.locked(), []);
}

/// Further ones are released by their callers.
#[tokio::test(start_paused = true)]
#[ignore = "long: scripts/nightly.sh"]
async fn idle_leases_are_limited() {
    const MAX_IDLE: usize = 65_536;
    const AT_ONCE: usize = 16_384;
    let node = MemoryNode::new("a");
    let builder = Router::builder().memory_node(node.clone());
    let router = builder.retain(10 * SECOND).connect().await.unwrap();
    for first in (0..=MAX_IDLE).step_by(AT_ONCE) {
        let taken = router.acquire_many(first..first + AT_ONCE).await;
        assert!(taken.iter().all(|(_, result)| result.is_ok()));
    }
    assert!(router.drained().await);
    assert_eq!(node.locked().len(), MAX_IDLE);
}

/// In memory. On a server the request to the owner takes one more.
#[tokio::test(start_paused = true)]
async fn a_key_that_another_process_keeps_takes_two_round_trips_more() {
    const ROUND_TRIP: Duration = Duration::from_millis(20);
    let node = MemoryNode::new("a");
    let connect = || Router::builder().memory_node(node.clone()).connect();
    let builder = Router::builder().memory_node(node.clone());
    let router = builder.retain(10 * SECOND).connect().await.unwrap();
    let other = connect().await.unwrap();
    drop(router.acquire(KEY).await.unwrap());
    assert_eq!(node.locked().len(), 1);
    node.set_delay(ROUND_TRIP);
    let mut took = Vec::new();
    for key in ["free", KEY] {
        let begun = Instant::now();
        drop(other.acquire(key).await.unwrap());
        took.push(begun.elapsed());
    }
    assert!(
        took[1] <= took[0] + 2 * ROUND_TRIP + TIMER_MARGIN,
        "{took:?}"
    );
}

/// Nobody takes back what it left with the readers.
#[tokio::test(start_paused = true)]
async fn a_writer_that_is_gone_keeps_readers_out_for_a_second_at_most() {
    for replicas in [1, 3] {
        let (router, other) = routers(replicas).await;
        let read = router.acquire(KEY).shared().ttl(8 * SECOND).await.unwrap();
        // It lasts longer than was asked for, so that others can join.
        let remaining = read.remaining();
        assert!(
            remaining > ms(9_800) && remaining <= 10 * SECOND,
            "{remaining:?}"
        );
        let writer = timeout(ms(100), other.acquire(KEY).into_future()).await;
        writer.expect_err("it is read");
        let begun = Instant::now();
        let late = loop {
            match other.try_acquire(KEY).shared().await {
                Ok(late) => break late,
                Err(refused) => assert!(refused.is_contention(), "{refused}"),
            }
            sleep(ms(1)).await;
        };
        let took = begun.elapsed();
        assert!(
            took > ms(500) && took <= SECOND + TIMER_MARGIN,
            "n={replicas}: {took:?}"
        );
        assert_eq!((read.loss(), late.loss()), (None, None));
    }
}

/// One who waits may not know whom to recall it from: it has seen a lease that was not kept.
#[tokio::test(start_paused = true)]
async fn a_key_that_is_kept_repeatedly_is_left_to_a_waiter() {
    /// More than a lease has fences.
    const CALLERS: u64 = 300;
    for is_wanted in [false, true] {
        let node = MemoryNode::new("a");
        let builder = Router::builder().memory_node(node.clone());
        let router = builder.retain(10 * SECOND).connect().await.unwrap();
        if is_wanted {
            node.want(&Key::new(KEY).unwrap());
        }
        // Without a pause, each of the two leases takes one round trip.
        node.set_delay(ms(1));
        let begun = Instant::now();
        for _ in 0..CALLERS {
            drop(router.acquire(KEY).await.unwrap());
        }
        let (took, leases) = (begun.elapsed(), router.stats().granted);
        assert_eq!((leases, router.stats().reused), (2, CALLERS - 2));
        assert_eq!(took > 2 * TIMER_MARGIN, is_wanted, "{took:?}");
    }
}

/// The last extends of the leases that were granted early count towards the wait.
#[tokio::test(start_paused = true)]
async fn a_set_is_given_up_in_time_while_a_node_hangs() {
    const TTL: Duration = Duration::from_secs(4);
    const WAIT: Duration = Duration::from_millis(1_700);
    let cluster = Cluster::start(Arm::Memory, 3);
    let slow = |config: &mut Config| config.router.node_timeout = Some(TTL / 2);
    let router = cluster.builder().replicas(1).configure(slow);
    let router = router.connect().await.unwrap();
    let owner = |key: &str| router.route(key).unwrap().owner;
    let keys: Vec<String> = (100..200).map(|index| format!("key/{index}")).collect();
    let early = keys.iter().find(|key| *owner(key) == *"a").unwrap();
    let mut behind = keys.iter().filter(|key| *key > early);
    let late = behind.find(|key| *owner(key) != *"a").unwrap();

    let other = cluster.router(1).await;
    let theirs = other.acquire(late).await.unwrap();
    let acquire = router.acquire_all([early, late]).ttl(TTL).wait(WAIT);
    let began = Instant::now();
    let acquiring = tokio::spawn(acquire.into_future());
    sleep(TIMER_MARGIN).await;
    assert!(cluster.locked().contains(early));
    cluster.memory(0).hang();
    // By then a third of the ttl has passed.
    sleep(WAIT - ms(200)).await;
    theirs.release().await.unwrap();
    let error = acquiring.await.unwrap().unwrap_err();
    let took = began.elapsed();
    assert!(took <= WAIT + TIMER_MARGIN, "{took:?}");
    assert!(matches!(error, Error::TimedOut { .. }), "{error}");
    assert!(!error.is_contention(), "{error}");
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn max_hold_ends_a_reader_whatever_other_readers_have_set() {
    let router = Router::in_memory(1).await.unwrap();
    let read = || router.acquire("document").shared().keep_alive();
    let (patient, brief) = (
        read().await.unwrap(),
        read().max_hold(ms(500)).await.unwrap(),
    );
    tokio::time::sleep(ms(500)).await;
    assert_eq!((patient.loss(), brief.loss()), (None, Some(Loss::MaxHold)));
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn readers_let_a_writer_in_after_their_key_has_moved() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let (readers, writer) = (cluster.router(1).await, cluster.router(1).await);
    let read = readers
        .acquire("document")
        .shared()
        .keep_alive()
        .max_hold(Duration::MAX);
    tokio::spawn(async move {
        let mut _reader;
        loop {
            _reader = tokio::time::timeout(ms(100), read.clone()).await;
            tokio::time::sleep(ms(100)).await;
        }
    });
    let node = writer.route("document").unwrap().owner.to_string();
    let rebalancer = writer.rebalancer();
    let plan = rebalancer
        .plan([ringlock::Change::Remove { node }])
        .await
        .unwrap();
    tokio::time::sleep(ms(1)).await;
    rebalancer.apply(&plan, |_| {}).await.unwrap();
    drop(writer.acquire("document").await.unwrap());
}
