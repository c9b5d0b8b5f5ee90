//! `prepare_restart` as the gate of a rolling restart, and the servers that it works with.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use ringlock::rebalancer::{RebalanceError, SealBlocker, Sealed};
use ringlock::{Cause, Error, Router};
use ringlock_test_support::{
    ARMS, Arm, Cluster, RedisServer, TEST_TIMEOUT, TestNode, eventually, ms, name,
};

use crate::rebalancing::{epoch, key_of};

/// So long that no test would pass which waits for it.
const LONG_TTL: Duration = Duration::from_secs(60);

const ALWAYS_SYNCED: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "always"];

async fn connect(cluster: &Cluster, replicas: usize, max_ttl: Duration) -> Router {
    let builder = cluster.builder().replicas(replicas).configure(|config| {
        (config.router.ttl, config.router.max_ttl) = (max_ttl, max_ttl);
        config.router.view_lease = max_ttl;
    });
    builder.connect().await.unwrap()
}

async fn seal(router: &Router, node: &str, timeout: Duration) -> Result<Sealed, RebalanceError> {
    let rebalancer = router.rebalancer();
    let sealed = rebalancer.prepare_restart([node.to_owned()], Some(timeout), |_| {});
    sealed.await
}

fn blockers(outcome: &Result<Sealed, RebalanceError>) -> &[(String, SealBlocker)] {
    match outcome {
        Err(RebalanceError::SealTimedOut { nodes }) => nodes,
        other => panic!("{other:?}"),
    }
}

fn server(cluster: &mut Cluster, index: usize) -> &mut RedisServer {
    match &mut cluster.nodes[index] {
        TestNode::Redis(server) => server,
        TestNode::Memory(_) => panic!("a real server"),
    }
}

fn info(server: &RedisServer, field: &str) -> String {
    let info: redis::InfoDict = redis::cmd("INFO").query(&mut server.client()).unwrap();
    info.get(field).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_concurrent_seals_succeeds_and_may_be_repeated() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let mut routers = Vec::new();
        for _ in 0..3 {
            routers.push(connect(&cluster, 1, LONG_TTL).await);
        }
        let names = [0, 1, 2].map(name);
        let seals = routers.iter().zip(&names);
        let outcomes = join_all(seals.map(|(router, node)| seal(router, node, ms(2_000)))).await;
        let winner = outcomes.iter().position(Result::is_ok).unwrap();
        for (_, loser) in outcomes.iter().enumerate().filter(|(at, _)| *at != winner) {
            let expected = [(name(winner), SealBlocker::Sealed)];
            assert_eq!(blockers(loser), expected, "{arm:?}");
        }
        let first = outcomes[winner].as_ref().unwrap();
        let again = seal(&routers[0], &names[winner], ms(0)).await.unwrap();
        assert!(first.budget < Some(LONG_TTL * 2 / 3), "{first:?}");
        assert!(again.budget.unwrap() + ms(500) < first.budget.unwrap());
        assert!(again.expires_in < first.expires_in, "{again:?}");
        let refused = routers[0].try_acquire(key_of(&routers[0], &names[winner]));
        let Err(Error::NoQuorum { causes, .. }) = refused.await else {
            panic!("a sealed node grants nothing");
        };
        assert_eq!(causes[0].cause, Cause::Sealed, "{arm:?}");
    }
}

#[tokio::test]
async fn a_seal_waits_for_a_node_that_settles_or_does_not_answer() {
    for arm in ARMS {
        let mut cluster = Cluster::start(arm, 3);
        let builder = cluster.builder().replicas(3).ttl(ms(1_000));
        let max_ttl = ms(6_000);
        let builder = builder.configure(|config| config.router.max_ttl = max_ttl);
        let router = builder.connect().await.unwrap();
        let unwatched = seal(&router, "a", ms(0)).await;
        assert!(matches!(blockers(&unwatched)[0].1, SealBlocker::Watched(_)));
        assert_eq!(seal(&router, "a", LONG_TTL).await.unwrap().budget, None);
        let rebalancer = router.rebalancer();
        rebalancer.unseal([name(0)], |_| {}).await.unwrap();
        let early = seal(&router, "b", ms(300)).await;
        let [(node, SealBlocker::Settling(left))] = blockers(&early) else {
            panic!("{early:?}");
        };
        assert!(node == "a" && *left > max_ttl / 2, "{early:?}");
        match arm {
            Arm::Memory => cluster.memory(2).stop(),
            Arm::Redis => server(&mut cluster, 2).kill(),
        }
        let beside_dead = seal(&router, "a", ms(300)).await;
        assert_eq!(blockers(&beside_dead), [(name(2), SealBlocker::Silent)]);
        let impatient = rebalancer.patience(ms(300));
        let blocked = tokio::time::timeout(TEST_TIMEOUT, impatient.seal([name(0)], |_| {})).await;
        let Ok(Err(RebalanceError::Blocked { nodes })) = blocked else {
            panic!("{blocked:?}");
        };
        assert_eq!(nodes[0].0, name(2));
        let unnamed = impatient.prepare_restart([], None, |_| {}).await;
        assert!(
            matches!(unnamed, Err(RebalanceError::NoNodes)),
            "{unnamed:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seal_watches_a_node_again_that_has_refused_writes() {
    let mut cluster = Cluster::start(Arm::Redis, 3);
    let max_ttl = ms(2_000);
    let rebalancer = connect(&cluster, 3, max_ttl).await.rebalancer();
    let mut admin = server(&mut cluster, 1).client();
    let mut require_replicas = |count| {
        let mut set = redis::cmd("CONFIG");
        set.arg(&["SET", "min-replicas-to-write", count])
            .exec(&mut admin)
            .unwrap();
    };
    require_replicas("1");
    let mut repaired_at = None;
    let repair = |progress: &ringlock::rebalancer::Progress| {
        if repaired_at.is_none() {
            assert!(
                progress
                    .phase
                    .to_string()
                    .contains("does not accept writes"),
                "{progress:?}"
            );
            require_replicas("0");
            repaired_at = Some(Instant::now());
        }
    };
    rebalancer.seal([name(0)], repair).await.unwrap();
    assert!(repaired_at.unwrap().elapsed() >= max_ttl);
}

/// Routers would cancel that seal before its server has stopped.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_seal_that_is_about_to_expire_is_renewed() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let router = connect(&cluster, 1, LONG_TTL).await;
    seal(&router, "a", TEST_TIMEOUT).await.unwrap();
    tokio::time::sleep(LONG_TTL - ms(1_000)).await;
    // The node first serves for a while, as between any two seals.
    let (began, serves_for) = (tokio::time::Instant::now(), LONG_TTL / 2);
    let again = seal(&router, "a", serves_for + TEST_TIMEOUT).await.unwrap();
    assert!(began.elapsed() >= serves_for);
    assert!(again.expires_in > LONG_TTL * 9 / 10, "{again:?}");
}

#[tokio::test]
async fn a_router_that_waits_for_a_sealed_node_does_not_poll() {
    let mut cluster = Cluster::start(Arm::Redis, 3);
    let router = connect(&cluster, 1, LONG_TTL).await;
    seal(&router, "a", TEST_TIMEOUT).await.unwrap();
    router.try_acquire(key_of(&router, "a")).await.unwrap_err();
    let other = &*server(&mut cluster, 1);
    let commands = || info(other, "total_commands_processed").parse::<u64>();
    let before = commands().unwrap();
    tokio::time::sleep(ms(1_000)).await;
    // One check is about ten commands.
    let sent = commands().unwrap() - before;
    assert!(sent < 40, "{sent} commands");
}

/// No router runs during the restart, which a durable server does not need.
#[tokio::test]
async fn a_durable_server_that_was_sealed_serves_at_once() {
    let start = |_| TestNode::Redis(RedisServer::start_with(&ALWAYS_SYNCED));
    let mut cluster = Cluster {
        nodes: (0..3).map(start).collect(),
    };
    let connect = async |cluster: &Cluster| {
        let builder = cluster.builder().configure(|config| {
            config.router.max_ttl = LONG_TTL;
            config.nodes.iter_mut().for_each(|node| node.durable = true);
        });
        builder.connect().await.unwrap()
    };
    let router = connect(&cluster).await;
    seal(&router, "a", TEST_TIMEOUT).await.unwrap();
    router.shutdown().await;
    server(&mut cluster, 0).restart();
    let router = connect(&cluster).await;
    let key = key_of(&router, "a");
    drop(router.acquire(key).wait(TEST_TIMEOUT).await.unwrap());
}

/// After a restart from its append-only file, a server draws a new replication id when its
/// replica connects.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_returns_after_the_restart_costs_no_lease() {
    let arguments = ["--appendonly", "yes", "--repl-diskless-sync-delay", "0"];
    let (primary, port) = RedisServer::start_on_tcp(&arguments);
    let mut cluster = Cluster::start(Arm::Redis, 3);
    cluster.nodes[0] = TestNode::Redis(primary);
    let router = connect(&cluster, 1, LONG_TTL).await;
    let held = router.acquire(key_of(&router, "a")).await.unwrap();
    let before = epoch(&router);
    seal(&router, "a", TEST_TIMEOUT).await.unwrap();
    let primary = server(&mut cluster, 0);
    primary.shut_down();
    primary.spawn();
    eventually(TEST_TIMEOUT, "a is readmitted", || epoch(&router) > before).await;
    let id = info(primary, "master_replid");
    let _replica = RedisServer::start_with(&["--replicaof", "127.0.0.1", &port.to_string()]);
    eventually(TEST_TIMEOUT, "a new id", || {
        info(primary, "master_replid") != id
    })
    .await;
    // A new router starts on the new id, and the first one notices it at its next check.
    let joining_node = connect(&cluster, 1, LONG_TTL).await;
    let busy = joining_node
        .try_acquire(held.key().as_bytes())
        .await
        .unwrap_err();
    assert!(busy.is_contention(), "{busy}");
    let began = Instant::now();
    while let Err(error) = held.extend().await {
        assert!(
            error.is_transient() && began.elapsed() < TEST_TIMEOUT,
            "{error}"
        );
        tokio::time::sleep(ms(10)).await;
    }
    assert_eq!(epoch(&router), before + 1);
}

#[cfg(feature = "test-util")]
#[tokio::test(start_paused = true)]
async fn a_seal_that_was_paused_monitors_the_nodes_again() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let router = connect(&cluster, 3, LONG_TTL).await;
    let mut call = std::pin::pin!(seal(&router, "a", 2 * LONG_TTL));
    let nearly_all = LONG_TTL / 2 - ms(1_000);
    assert!(tokio::time::timeout(nearly_all, &mut call).await.is_err());
    tokio::time::sleep(ms(800)).await;
    assert!(tokio::time::timeout(nearly_all, &mut call).await.is_err());
    let sealed = tokio::time::timeout(ms(2_000), call).await;
    sealed.unwrap().unwrap();
}

#[cfg(feature = "test-util")]
#[tokio::test(start_paused = true)]
async fn a_paused_call_cancels_only_the_seal_that_it_saw_expire() {
    let cluster = Cluster::start(Arm::Memory, 3);
    seal(&connect(&cluster, 1, LONG_TTL).await, "a", ms(0))
        .await
        .unwrap();
    tokio::time::sleep(LONG_TTL).await;
    // The delay lets the test stop polling the call in the middle of its cancellation.
    cluster.memory(0).set_delay(ms(5));
    let router = connect(&cluster, 1, LONG_TTL).await;
    let (rebalancer, is_canceling) = (router.rebalancer(), tokio::sync::Notify::new());
    let call = rebalancer.prepare_restart(["a".into()], None, |_| is_canceling.notify_one());
    let mut paused = std::pin::pin!(call);
    tokio::select! {
        () = is_canceling.notified() => {}
        outcome = &mut paused => panic!("{outcome:?}"),
    }
    seal(&router, "a", 3 * LONG_TTL).await.unwrap();
    assert!(tokio::time::timeout(ms(5_000), paused).await.is_err());
    let other = seal(&router, "b", ms(0)).await;
    assert_eq!(blockers(&other), [("a".into(), SealBlocker::Sealed)]);
}
