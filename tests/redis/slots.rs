//! Nodes that are hash tags of a Redis Cluster: the effect on locks when a slot moves to another
//! server.

mod load;

use std::time::{Duration, Instant};

use ringlock::{Guard, Init, Permits, Released, Router, RouterBuilder};
use ringlock_proto::membership::view::View;
use ringlock_test_support::edition::Edition;
use ringlock_test_support::proxy::{Mode, Proxy};
use ringlock_test_support::{RedisCluster, TEST_TIMEOUT, eventually, is_fence_of, ms, until_ok};
use tokio::runtime::Handle;

const MAX_TTL: Duration = Duration::from_secs(3);

/// Longer than a failover and a readmission take on a busy machine.
const READMISSION_TIMEOUT: Duration = Duration::from_secs(40);

/// One node at each primary, named by its tag.
fn tags(cluster: &RedisCluster) -> [String; 3] {
    [0, 1, 2].map(|primary| cluster.tags(primary).next().unwrap())
}

/// The nodes by way of one server, which may die: a router learns of the others.
fn builder(cluster: &RedisCluster, tags: &[String]) -> RouterBuilder {
    let url = |tag: &str| format!("redis+cluster://127.0.0.1:{}?tag={tag}", cluster.port(0));
    let settings = Router::builder()
        .init(Init::Now)
        .ttl(MAX_TTL)
        .configure(|config| {
            config.router.max_ttl = MAX_TTL;
            config.router.view_lease = ms(1_000);
        });
    let add = |builder: RouterBuilder, tag: &String| builder.node(tag, url(tag));
    tags.iter().fold(settings, add)
}

/// The keys with this prefix that the node of this tag owns.
fn keys_of(router: &Router, prefix: &str, tag: &str) -> impl Iterator<Item = String> {
    let keys = (0..).map(move |number| format!("{prefix}{number}"));
    keys.filter(move |key| *router.route(key).unwrap().owner == *tag)
}

/// Tries until it is granted.
async fn granted(router: &Router, key: &str) -> Guard {
    until_ok(READMISSION_TIMEOUT, || router.try_acquire(key)).await
}

/// Holds a key of node 0 while `happens`, which moves the node's slot to another server:
/// nobody else gets the key before the lease is over, and then with a higher fence.
async fn moves(edition: Edition, happens: impl FnOnce(&mut RedisCluster, &str)) {
    let mut cluster = RedisCluster::start(edition);
    let tags = tags(&cluster);
    let [router, other] = [(); 2].map(|()| builder(&cluster, &tags));
    let (router, other) = (
        router.connect().await.unwrap(),
        other.connect().await.unwrap(),
    );
    let key = keys_of(&router, "", &tags[0]).next().unwrap();
    let held = router.acquire(&key).await.unwrap();
    let names = cluster.names(&tags[0]);
    assert!(
        names.contains(&format!("{{{}}}ringlock:{key}", tags[0])),
        "{names:?}"
    );

    let before = cluster.owner(&tags[0]);
    happens(&mut cluster, &tags[0]);
    assert_ne!(cluster.owner(&tags[0]), before);
    let next = granted(&other, &key).await;
    assert!(held.loss().is_some(), "two hold it");
    assert!(next.fence() > held.fence());
    assert!(
        !is_fence_of(&other.view(), held.fence()),
        "let in by a vote"
    );

    // The new server notifies callers that wait.
    let waiting = tokio::spawn(router.acquire(&key).wait(12 * TEST_TIMEOUT).into_future());
    tokio::time::sleep(ms(50)).await;
    let fence = next.fence();
    assert_eq!(next.release().await.unwrap(), Released::InTime);
    let woken = tokio::time::timeout(TEST_TIMEOUT, waiting).await;
    assert!(woken.expect("woken up").unwrap().unwrap().fence() > fence);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_is_killed() {
    moves(Edition::System, |cluster, _| cluster.kill(0)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Valkey: scripts/check.sh"]
async fn a_failover_on_request() {
    moves(Edition::Valkey, |cluster, _| cluster.fail_over(0)).await;
}

/// The replica has all that counts, because the node was sealed: the lease lives on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_of_a_sealed_node() {
    for edition in Edition::system_and(&[Edition::Valkey]) {
        let cluster = RedisCluster::start(edition);
        let tags = tags(&cluster);
        let router = builder(&cluster, &tags).connect().await.unwrap();
        let other = builder(&cluster, &tags).connect().await.unwrap();
        let mut keys = keys_of(&router, "", &tags[0]);
        let [key, next] = [(); 2].map(|()| keys.next().unwrap());
        let held = router.acquire(&key).keep_alive().await.unwrap();
        let rebalancer = router.rebalancer();
        let sealed = rebalancer.seal([tags[0].clone()], |_| {}).await;
        sealed.unwrap();
        let begun = Instant::now();
        tokio::task::block_in_place(|| cluster.fail_over(0));
        let promoted = begun.elapsed();
        let guard = granted(&other, &next).await;
        let took = begun.elapsed();
        println!("{edition:?}: promoted after {promoted:?}, granted after {took:?}");
        assert!(took < promoted + MAX_TTL, "it waits for what it has");
        assert!(guard.fence() > held.fence());
        let refused = other.try_acquire(&key).await.unwrap_err();
        assert!(refused.is_contention(), "{refused}");
        let end = held.valid_until();
        eventually(MAX_TTL, "it is extended", || held.valid_until() > end).await;
        assert_eq!(held.release().await.unwrap(), Released::InTime);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seal_includes_the_other_nodes_of_its_primary() {
    let cluster = RedisCluster::start(Edition::System);
    let tags: Vec<String> = (0..3).flat_map(|at| cluster.tags(at).take(2)).collect();
    let ttl = Duration::from_secs(30);
    let builder = builder(&cluster, &tags).configure(|config| config.router.max_ttl = ttl);
    let router = builder.ttl(ttl).connect().await.unwrap();
    let rebalancer = router.rebalancer();
    let sealed = rebalancer.prepare_restart([tags[0].clone()], None, |_| {});
    let sealed = sealed.await.unwrap();
    let mut expected = tags[..2].to_vec();
    expected.sort();
    assert_eq!(sealed.nodes, expected);
    // A restarted primary serves only two seconds after it answers.
    let most = ttl * 2 / 3 - Duration::from_secs(2);
    assert!(sealed.budget.unwrap() < most, "{sealed:?}");
    rebalancer.unseal([tags[0].clone()], |_| {}).await.unwrap();
    let mut keys = (0..).map(|number| format!("key-{number}"));
    let key = keys.find(|key| *router.route(key).unwrap().owner == *tags[1]);
    drop(router.acquire(key.unwrap()).await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slot_that_migrates() {
    for edition in Edition::system_and(&[Edition::Valkey]) {
        moves(edition, |cluster, tag| cluster.migrate(tag, 1, || {})).await;
    }
}

/// Between the move of the keys and that of their slot, neither server grants any.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slot_between_two_servers() {
    let cluster = RedisCluster::start(Edition::System);
    let tags = tags(&cluster);
    let router = builder(&cluster, &tags).connect().await.unwrap();
    let keys: Vec<String> = keys_of(&router, "", &tags[0]).take(3).collect();
    drop(router.acquire(&keys[0]).await.unwrap());
    let refused = || async {
        for key in &keys {
            let error = router.try_acquire(key).await.unwrap_err();
            assert!(error.is_transient() && !error.is_contention(), "{error}");
        }
    };
    let between = || Handle::current().block_on(refused());
    tokio::task::block_in_place(|| cluster.migrate(&tags[0], 1, between));
    drop(granted(&router, &keys[0]).await);
}

/// Follows the guide's procedure for a migration that stops partway.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_canceled_migration_is_repaired_as_a_data_loss() {
    let cluster = RedisCluster::start(Edition::System);
    let tags = tags(&cluster);
    let holder = builder(&cluster, &tags).connect().await.unwrap();
    let rival = builder(&cluster, &tags).connect().await.unwrap();
    let key = keys_of(&holder, "", &tags[0]).next().unwrap();
    let first = holder.acquire(&key).await.unwrap();
    let prefix = format!("{{{}}}ringlock", tags[0]);
    let moved = [format!("{prefix}:{key}"), format!("{prefix}!c")];
    cluster.cancel_migration(&tags[0], 1, &moved, |source| {
        redis::Cmd::del(format!("{prefix}!id"))
            .exec(&mut source.client())
            .unwrap();
    });
    let second = granted(&rival, &key).await;
    assert!(first.remaining().is_zero() && second.fence() > first.fence());
}

/// An earlier version starts the counter of an old format's view at zero.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_canceled_migration_of_the_counters_lowers_no_fence() {
    let cluster = RedisCluster::start(Edition::System);
    let mut tags = cluster.tags(0);
    for is_old_format in [false, true] {
        let tag = [tags.next().unwrap()];
        let state = |name: &str| format!("{{{}}}ringlock!{name}", tag[0]);
        let mut router = builder(&cluster, &tag).connect().await.unwrap();
        if is_old_format {
            let view = router.view();
            let old = View::stable(7, view.topology().clone(), &view.nonces()).unwrap();
            router.shutdown().await;
            redis::pipe()
                .set(state("id"), old.id().to_string())
                .hset(state("m"), "epoch", 7)
                .hset(state("m"), "doc", &**old.document())
                .hset(state("c"), "1/0/0", 5)
                .exec(&mut cluster.server(0).client())
                .unwrap();
            router = builder(&cluster, &tag).connect().await.unwrap();
            assert_eq!(router.view().id(), old.id(), "an upgrade is no data loss");
        }
        let (fence, view) = (granted(&router, "k").await.fence(), router.view());
        router.shutdown().await;
        cluster.cancel_migration(&tag[0], 1, &[state("c")], |_| {});
        let next = builder(&cluster, &tag).connect().await.unwrap();
        assert_ne!(
            next.view().cluster(),
            view.cluster(),
            "locks may be lost too"
        );
        assert!(granted(&next, "k").await.fence() > fence);
    }
}

/// A script derives the names of permits, which must be of the node's slot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permits_of_a_slot_that_migrates() {
    for edition in Edition::system_and(&[Edition::Valkey]) {
        let cluster = RedisCluster::start(edition);
        let tags = tags(&cluster);
        let builder = builder(&cluster, &tags).override_replicas("three/", 3);
        let builder = builder.permits("one/", 2).permits("three/", 2);
        let router = builder.connect().await.unwrap();
        let semaphores = ["one/", "three/"].map(|prefix| {
            let key = keys_of(&router, prefix, &tags[0]).next().unwrap();
            router.permits(key)
        });
        let both = |semaphore: &Permits| semaphore.acquire().weight(2).wait(READMISSION_TIMEOUT);
        for semaphore in &semaphores {
            let held = both(semaphore).await.unwrap();
            let refused = semaphore.try_acquire().await.unwrap_err();
            assert!(refused.is_contention(), "{refused}");
            let waiting = tokio::spawn(both(semaphore).into_future());
            assert_eq!(held.release().await.unwrap(), Released::InTime);
            drop(waiting.await.unwrap().unwrap());
        }
        tokio::task::block_in_place(|| cluster.migrate(&tags[0], 1, || {}));
        for semaphore in &semaphores {
            drop(both(semaphore).await.unwrap());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_replicas_everywhere_stop_a_node_until_its_own_returns_or_is_given_up() {
    let mut cluster = RedisCluster::start(Edition::System);
    let tags = tags(&cluster);
    let router = builder(&cluster, &tags[..1]).connect().await.unwrap();
    let silence = async |cluster: &RedisCluster| {
        (3..6).for_each(|replica| cluster.server(replica).freeze());
        until_ok(READMISSION_TIMEOUT, || async {
            match router.try_acquire("probe").await {
                Err(error) if error.to_string().contains("is silent") => Ok(()),
                other => Err(std::io::Error::other(format!("{other:?}"))),
            }
        })
        .await;
    };
    silence(&cluster).await;
    cluster.restart_replica(0);
    drop(granted(&router, "returned").await);
    silence(&cluster).await;
    let rebalancer = router.rebalancer();
    rebalancer.readmit([tags[0].clone()], |_| ()).await.unwrap();
    drop(granted(&router, "given-up").await);
}

/// Like a host name or a published port, the proxy is not the address that the server announces.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_is_the_same_at_any_address() {
    let cluster = RedisCluster::start(Edition::System);
    let tag = cluster.tags(0).next().unwrap();
    let proxy = Proxy::tcp(&format!("127.0.0.1:{}", cluster.port(0)), Mode::Pass).unwrap();
    let url = format!("redis+cluster://{}?tag={tag}", proxy.address());
    for _job in 0..3 {
        let builder = Router::builder().init(Init::Now).node("a", &url);
        let router = builder.connect().await.unwrap();
        router
            .try_acquire("key")
            .await
            .unwrap()
            .release()
            .await
            .unwrap();
    }
}
