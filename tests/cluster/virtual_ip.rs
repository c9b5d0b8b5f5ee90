//! One managed server whose address moves to its promoted replica (C16).

use std::time::Duration;

use ringlock::Router;
use ringlock_test_support::proxy::{Mode, Proxy, Target};
use ringlock_test_support::{KEY, RedisServer, TEST_TIMEOUT, eventually, is_fence_of, is_waiting};

const MAX_TTL: Duration = Duration::from_secs(9);

struct Pair {
    /// The primary and its replica, with their ports.
    servers: [(RedisServer, u16); 2],
    target: Target<String>,
    proxy: Proxy,
}

impl Pair {
    /// Starts both servers, and connects a router that the replica has caught up with.
    async fn start() -> (Self, Router) {
        Self::start_with(&[]).await
    }

    /// Like [`Self::start`], with `others` as further nodes.
    async fn start_with(others: &[RedisServer]) -> (Self, Router) {
        let primary = RedisServer::start_on_tcp(&["--repl-diskless-sync-delay", "0"]);
        let port = primary.1.to_string();
        let replica = RedisServer::start_on_tcp(&["--replicaof", "127.0.0.1", &port]);
        let target = Target::new(format!("127.0.0.1:{port}"));
        let proxy = Proxy::virtual_ip(target.clone(), Mode::Pass).unwrap();
        let pair = Self {
            servers: [primary, replica],
            target,
            proxy,
        };
        pair.await_replication("started").await;
        let urls = others
            .iter()
            .fold(pair.url(), |urls, it| format!("{urls},{}", it.admin_url()));
        let router = Router::connect(urls).await.unwrap();
        pair.await_replication("connected").await;
        (pair, router)
    }

    async fn await_replication(&self, marker: &str) {
        let [mut primary, mut replica] = self.servers.each_ref().map(|it| it.0.client());
        redis::Cmd::set(marker, 1).exec(&mut primary).unwrap();
        let has_marker = || {
            redis::Cmd::exists(marker)
                .query(&mut replica)
                .unwrap_or(false)
        };
        eventually(TEST_TIMEOUT, "the replica catches up", has_marker).await;
    }

    fn url(&self) -> String {
        self.proxy.url() + &format!("?max_ttl={MAX_TTL:?}&ttl=4s&view_lease=3s&node_timeout=1s")
    }

    fn promote(&self) {
        let mut replica = self.servers[1].0.client();
        redis::cmd("REPLICAOF")
            .arg(("NO", "ONE"))
            .exec(&mut replica)
            .unwrap();
    }

    fn point_at(&self, index: usize) {
        self.target
            .set(format!("127.0.0.1:{}", self.servers[index].1));
    }

    /// Moves the address to a server, and waits for a new connection there.
    async fn await_connection_to(&self, index: usize) {
        let mut client = self.servers[index].0.client();
        let mut count = || {
            let info: redis::InfoDict = redis::cmd("INFO").query(&mut client).unwrap();
            info.get::<u64>("total_connections_received").unwrap()
        };
        let before = count();
        self.point_at(index);
        eventually(TEST_TIMEOUT, "a new connection", || count() > before).await;
    }
}

#[tokio::test]
async fn a_lease_on_the_old_primary_ends_before_the_successor_grants_one() {
    let (pair, router) = Pair::start().await;
    let old = router.acquire(KEY).keep_alive().await.unwrap();
    pair.promote();
    pair.point_at(1);
    let newcomer = Router::connect(pair.url()).await.unwrap();
    let new = newcomer.acquire(KEY).await.unwrap();
    assert!(old.remaining().is_zero(), "the key has two holders");
    assert!(new.fence() > old.fence());
    let other = router.acquire("other").await.unwrap();
    assert!(
        [other, new]
            .iter()
            .all(|it| is_fence_of(&newcomer.view(), it.fence()))
    );
}

#[tokio::test]
async fn a_router_follows_the_address_without_a_new_process() {
    let (pair, router) = Pair::start().await;
    let old = router.acquire(KEY).keep_alive().await.unwrap();
    pair.promote();
    pair.point_at(1);
    eventually(MAX_TTL, "the lease ends", || old.remaining().is_zero()).await;
    let new = router.acquire("other").await.unwrap();
    assert!(new.fence() > old.fence() && !is_fence_of(&router.view(), old.fence()));
}

#[tokio::test]
async fn failed_checks_and_a_flapping_address_cause_no_outage() {
    let (pair, router) = Pair::start().await;
    let lease = router.acquire(KEY).keep_alive().await.unwrap();
    // These checks find a replica.
    for _ in 0..3 {
        pair.await_connection_to(1).await;
    }
    pair.await_connection_to(0).await;
    pair.promote();
    for index in [1, 0, 1, 1, 0, 1, 0] {
        pair.await_connection_to(index).await;
    }
    assert!(!lease.remaining().is_zero());
    let other = router.acquire("other").await.unwrap();
    assert!(
        [other, lease]
            .iter()
            .all(|it| is_fence_of(&router.view(), it.fence()))
    );
}

#[tokio::test]
async fn a_process_that_starts_during_a_failover_waits() {
    let (pair, router) = Pair::start().await;
    drop(router);
    pair.point_at(1);
    let error = Router::connect(pair.url() + "&connect_timeout=1s")
        .await
        .unwrap_err();
    assert!(error.is_transient(), "{error}");
    let mut connect = tokio::spawn(Router::connect(pair.url() + "&connect_timeout=20s"));
    for _ in 0..2 {
        pair.await_connection_to(1).await;
    }
    assert!(is_waiting(&mut connect).await);
    pair.promote();
    drop(connect.await.unwrap().unwrap().acquire(KEY).await.unwrap());
}

#[tokio::test]
async fn a_former_primary_is_stopped_when_the_address_returns_to_it() {
    let (pair, router) = Pair::start().await;
    router.shutdown().await;
    pair.promote();
    pair.point_at(1);
    let router = Router::connect(pair.url()).await.unwrap();
    let old = router.acquire(KEY).keep_alive().await.unwrap();
    let serves = || {
        redis::Cmd::exists("ringlock!id")
            .query::<bool>(&mut pair.servers[0].0.client())
            .unwrap()
    };
    assert!(serves());
    pair.point_at(0);
    eventually(TEST_TIMEOUT, "the former primary is stopped", || !serves()).await;
    let newcomer = Router::connect(pair.url()).await.unwrap();
    let new = newcomer.acquire(KEY).await.unwrap();
    assert!(old.remaining().is_zero(), "the key has two holders");
    assert!(new.fence() > old.fence());
}

#[tokio::test]
async fn a_sealed_node_is_followed_to_its_replica_while_the_old_primary_runs() {
    let others = [RedisServer::start(), RedisServer::start()];
    let (pair, router) = Pair::start_with(&others).await;
    let name = pair.proxy.address().to_string();
    let mut keys = (0..).map(|number| format!("k{number}"));
    let key = keys
        .find(|key| *router.route(key).unwrap().replicas[0] == name)
        .unwrap();
    let lease = router.acquire(&key).ttl(MAX_TTL).await.unwrap();
    router.rebalancer().seal([name], |_| {}).await.unwrap();
    lease.extend().await.unwrap_err();
    pair.await_replication("sealed").await;
    // At the usual interval, this many checks would outlast the lease.
    for _ in 0..8 {
        pair.await_connection_to(0).await;
    }
    let sealed = router.view().id();
    pair.promote();
    pair.point_at(1);
    eventually(TEST_TIMEOUT, "the replica is admitted", || {
        router.view().id() != sealed
    })
    .await;
    lease.extend().await.unwrap();
}
