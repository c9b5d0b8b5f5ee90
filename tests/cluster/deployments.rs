//! Failovers, outdated configurations and partial node lists, on real servers.

use std::time::{Duration, Instant};

use ringlock::rebalancer::{Change, RaiseLimit};
use ringlock::{
    Config, Error, Guard, Init, IntoConfig, NodeConfig, PermitLimit, Router, RouterBuilder,
};
use ringlock_proto::membership::placeholder::excluded_at;
use ringlock_proto::time::with_drift_margin;
use ringlock_test_support::proxy::{Mode, Proxy, Target};
use ringlock_test_support::shim::{self, Shim};
use ringlock_test_support::{
    KEY, MARGIN, RENEWED_TTL, RedisServer, eventually, hours_above, is_fence_of, ms, name,
    wait_until,
};

use crate::rebalancing::{apply, key_of};

const MAX_TTL: Duration = RENEWED_TTL;
const VIEW_LEASE: Duration = Duration::from_secs(2);

/// Longer than a readmission takes on a busy machine.
const READMISSION_TIMEOUT: Duration = Duration::from_secs(30);

const WITH_SNAPSHOTS: &[&str] = &["--save", "900 1"];

fn builder(urls: &[String]) -> RouterBuilder {
    let nodes = urls.iter().enumerate();
    let builder = nodes.fold(Router::builder(), |builder, (index, url)| {
        builder.node(name(index), url)
    });
    builder.init(Init::Now).ttl(MAX_TTL).configure(|config| {
        config.router.max_ttl = MAX_TTL;
        config.router.view_lease = VIEW_LEASE;
    })
}

/// Connects by URLs, with short default times.
fn by_urls(urls: &[String]) -> RouterBuilder {
    let builder = RouterBuilder::from(urls.into_config().unwrap()).ttl(ms(200));
    builder.configure(|config| config.router.max_ttl = ms(200))
}

fn with_prefix(urls: &[String]) -> RouterBuilder {
    builder(urls).configure(|config| config.router.key_prefix = "lock/".into())
}

/// Tries to lock a key until the error has `text` in it. No attempt may succeed.
async fn until_refused(router: &Router, text: &str) {
    let begun = Instant::now();
    loop {
        let error = router.try_acquire(KEY).await.unwrap_err();
        if format!("{error:#}").contains(text) {
            return;
        }
        assert!(begun.elapsed() < READMISSION_TIMEOUT, "{error:#}");
        tokio::time::sleep(ms(20)).await;
    }
}

fn servers(count: usize, arguments: &[&str]) -> (Vec<RedisServer>, Vec<String>) {
    let servers: Vec<_> = (0..count)
        .map(|_| RedisServer::start_with(arguments))
        .collect();
    let urls = servers.iter().map(RedisServer::url).collect();
    (servers, urls)
}

fn nonce(server: &RedisServer) -> Option<String> {
    let mut field = redis::cmd("HGET");
    field
        .arg(&["ringlock!m", "nonce"])
        .query(&mut server.client())
        .unwrap()
}

/// Waits for `key`, and asserts that `first` had ended by then.
async fn succeed(router: &Router, key: &str, first: &Guard) -> Guard {
    let second = router.acquire(key).wait(READMISSION_TIMEOUT).await.unwrap();
    assert_eq!(first.remaining(), Duration::ZERO, "two holders");
    assert!(second.fence() > first.fence());
    second
}

/// The holder keeps its connection to the old primary, and never hears of a newer view.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_is_cut_off_with_the_old_primary_loses_its_lease_first() {
    let (servers, _) = servers(4, &[]);
    let directory = tempfile::tempdir().unwrap();
    let target = Target::new(servers[0].socket());
    let address = Proxy::on(directory.path().join("a"), target.clone(), Mode::Pass);
    let urls = [address.url(), servers[1].url(), servers[2].url()];
    drop(builder(&urls).connect().await.unwrap());
    let links = [1, 2].map(|node| Proxy::in_mode(servers[node].socket(), Mode::Pass));
    let holder = builder(&[address.url(), links[0].url(), links[1].url()]);
    let holder = holder.connect().await.unwrap();
    let key = key_of(&holder, "a");
    let first = holder.acquire(&key).keep_alive().await.unwrap();
    let epoch = holder.view().id().epoch;

    links.iter().for_each(|link| link.set(Mode::Stall));
    target.set(servers[3].socket());
    let failed_over = Instant::now();
    let rival = builder(&urls).connect().await.unwrap();
    let second = succeed(&rival, &key, &first).await;
    assert!(failed_over.elapsed() >= with_drift_margin(MAX_TTL + VIEW_LEASE));
    assert_eq!(rival.view().id().epoch, epoch + 2);

    // Back in the network, the holder's router leaves the old primary and excludes no node.
    let view = rival.view();
    second.release().await.unwrap();
    links.iter().for_each(|link| link.set(Mode::Pass));
    let third = holder
        .acquire(&key)
        .wait(READMISSION_TIMEOUT)
        .await
        .unwrap();
    assert!(is_fence_of(&view, third.fence()));
    assert!(rival.try_acquire(&key).await.unwrap_err().is_contention());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_leads_back_to_the_excluded_server_recovers() {
    let (servers, _) = servers(4, &[]);
    let directory = tempfile::tempdir().unwrap();
    let target = Target::new(servers[0].socket());
    let address = Proxy::on(directory.path().join("a"), target.clone(), Mode::Pass);
    let urls = [address.url(), servers[1].url(), servers[2].url()];
    let router = builder(&urls).connect().await.unwrap();
    let key = key_of(&router, "a");
    let first = router.acquire(&key).await.unwrap();
    target.set(servers[3].socket());
    address.hang_up();
    let is_excluded = || excluded_at(&router.view().nonces()["a"]).is_some();
    eventually(READMISSION_TIMEOUT, "the node is excluded", is_excluded).await;
    target.set(servers[0].socket());
    address.hang_up();
    drop(succeed(&router, &key, &first).await);
    assert_eq!(nonce(&servers[0]).unwrap(), *router.view().nonces()["a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_server_at_an_outdated_address_is_left_untouched() {
    let (mut servers, urls) = servers(4, &[]);
    let current = builder(&urls[..3]).connect().await.unwrap();
    let key = key_of(&current, "b");
    let held = current.acquire(&key).keep_alive().await.unwrap();
    let outdated = [0, 3, 2].map(|server| urls[server].clone());
    let stale = builder(&outdated).connect().await.unwrap();
    assert!(stale.try_acquire(&key).await.unwrap_err().is_contention());

    // The same while the node is down.
    drop((stale, current));
    servers[1].kill();
    let stale = builder(&outdated).connect().await.unwrap();
    assert!(!stale.try_acquire(&key).await.unwrap_err().is_contention());
    servers[1].spawn();
    drop(succeed(&stale, &key, &held).await);
    assert_eq!(nonce(&servers[3]), None);
}

/// A tunnel to one node says nothing about the addresses of the others.
#[tokio::test(flavor = "multi_thread")]
async fn a_valid_alias_does_not_make_outdated_addresses_trusted() {
    let (mut servers, urls) = servers(5, &[]);
    drop(builder(&urls[..3]).connect().await.unwrap());
    let tunnel = Proxy::in_mode(servers[0].socket(), Mode::Pass);
    servers[1..3].iter_mut().for_each(RedisServer::restart);
    let outdated = builder(&[tunnel.url(), urls[3].clone(), urls[4].clone()]);
    let outdated = outdated.connect().await.unwrap();
    assert_eq!(nonce(&servers[1]).unwrap(), *outdated.view().nonces()["b"]);
    assert_eq!([nonce(&servers[3]), nonce(&servers[4])], [None, None]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_router_that_missed_a_change_asks_its_other_nodes_before_it_bootstraps() {
    let (servers, urls) = servers(2, &[]);
    let current = builder(&urls[..1]).connect().await.unwrap();
    let link = Proxy::in_mode(servers[0].socket(), Mode::Pass);
    let late = builder(&[link.url(), urls[1].clone()]);
    let late = late.connect().await.unwrap();
    link.set(Mode::Stall);
    let change = Change::Replace {
        node: "a".into(),
        by: NodeConfig::new("b", &*urls[1]),
    };
    let rebalancer = current.rebalancer();
    let plan = rebalancer.plan([change]).await.unwrap();
    rebalancer.apply(&plan, |_| {}).await.unwrap();
    let _held = current.acquire(KEY).keep_alive().await.unwrap();
    servers[0].flush();
    link.set(Mode::Pass);
    until_refused(&late, "is held by").await;
}

/// The other cluster has a lower epoch, and would keep its majority without the shared node.
#[tokio::test(flavor = "multi_thread")]
async fn a_router_does_not_take_over_a_node_that_serves_another_cluster() {
    let (servers, urls) = servers(6, &[]);
    let other = builder(&urls[3..4]).node("x", &urls[4]).node("y", &urls[5]);
    let other = other.replicas(3).connect().await.unwrap();
    let _held = other.acquire(KEY).keep_alive().await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let target = Target::new(servers[0].socket());
    let links = [
        Proxy::on(directory.path().join("a"), target.clone(), Mode::Pass),
        Proxy::in_mode(servers[1].socket(), Mode::Pass),
        Proxy::in_mode(servers[2].socket(), Mode::Pass),
    ];
    let router = builder(&links.each_ref().map(Proxy::url));
    let router = router.replicas(3).connect().await.unwrap();
    let above = hours_above(router.view().fences().end().try_into().unwrap(), 100);
    let rebalancer = router.rebalancer();
    let raised = rebalancer.raise_fences(above, RaiseLimit::OneYear, |_| {});
    raised.await.unwrap();
    assert!(other.view().id().epoch < router.view().id().epoch);

    links.iter().for_each(|link| link.set(Mode::Cut));
    servers[1..3].iter().for_each(RedisServer::flush);
    target.set(servers[3].socket());
    links.iter().for_each(|link| link.set(Mode::Pass));
    until_refused(&router, "node a has a view with other members").await;
}

/// The view's addresses cannot be reached from where the router runs.
#[tokio::test(flavor = "multi_thread")]
async fn a_router_behind_nat_readmits_an_empty_server() {
    let (mut servers, urls) = servers(3, &[]);
    let proxy = |server: &RedisServer| Proxy::in_mode(server.socket(), Mode::Pass);
    let proxies: Vec<Proxy> = servers.iter().map(proxy).collect();
    let inside: Vec<String> = proxies.iter().map(Proxy::url).collect();
    let creator = builder(&inside).connect().await.unwrap();
    let key = key_of(&creator, "b");
    let first = creator.acquire(&key).await.unwrap();
    proxies.iter().for_each(|proxy| proxy.set(Mode::Cut));
    servers[1].restart();
    let router = builder(&urls).connect().await.unwrap();
    drop(succeed(&router, &key, &first).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shorter_max_ttl_does_not_shorten_the_wait() {
    for arguments in [&[], WITH_SNAPSHOTS] {
        let (mut servers, urls) = servers(1, arguments);
        let long = builder(&urls).configure(|config| config.router.max_ttl = 4 * MAX_TTL);
        let long = long.ttl(4 * MAX_TTL).connect().await.unwrap();
        let first = long.acquire(KEY).await.unwrap();
        let valid_until = first.valid_until();
        servers[0].shut_down();
        if arguments.is_empty() {
            servers[0].spawn();
            eventually(READMISSION_TIMEOUT, "it is quarantined", || {
                nonce(&servers[0]).is_some()
            })
            .await;
            long.shutdown().await;
        } else {
            long.shutdown().await;
            servers[0].spawn();
        }
        let stale = by_urls(&urls).connect().await.unwrap();
        assert!(
            ringlock_test_support::node::now() >= valid_until,
            "{arguments:?}"
        );
        assert!(stale.acquire(KEY).await.unwrap().fence() > first.fence());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_url_of_a_server_with_a_snapshot_leads_to_its_cluster() {
    let (mut servers, urls) = servers(3, WITH_SNAPSHOTS);
    let first = builder(&urls).replicas(3).connect().await.unwrap().view();
    wait_until(READMISSION_TIMEOUT, "all have a view", || {
        let has_view = |server: &RedisServer| {
            redis::cmd("EXISTS")
                .arg("ringlock!id")
                .query(&mut server.client())
        };
        servers.iter().all(|server| has_view(server).unwrap())
    });
    servers[0].shut_down();
    servers[0].spawn();
    let router = by_urls(&urls[..1])
        .init(Init::Never)
        .connect()
        .await
        .unwrap();
    assert_eq!(router.view().topology(), first.topology());
    drop(router);

    // Without the others it creates nothing, and with them it restarts all three.
    servers.iter_mut().for_each(RedisServer::shut_down);
    servers[0].spawn();
    let impatient = by_urls(&urls[..1]).configure(|config| config.router.connect_timeout = ms(500));
    let error = impatient.connect().await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error}");
    servers[1..].iter_mut().for_each(RedisServer::spawn);
    let view = by_urls(&urls[..1]).connect().await.unwrap().view();
    assert_eq!(view.topology().nodes, first.topology().nodes);
    assert!(view.id().epoch > first.id().epoch);
}

#[tokio::test]
async fn a_router_with_the_default_key_prefix_adopts_the_clusters() {
    let (servers, urls) = servers(1, &[]);
    let own = builder(&urls).configure(|config| config.router.key_prefix = "lock\u{e9}/".into());
    let own = own.connect().await.unwrap();
    // The prefix outlives a bootstrap.
    servers[0].flush();
    let _held = own
        .acquire(KEY)
        .wait(READMISSION_TIMEOUT)
        .keep_alive()
        .await
        .unwrap();
    for router in [by_urls(&urls), builder(&urls)] {
        let router = router.connect().await.unwrap();
        let error = router.acquire(KEY).wait(MARGIN).await.unwrap_err();
        assert!(error.is_contention(), "{error}");
    }
}

#[tokio::test]
async fn a_router_does_not_follow_a_cluster_that_was_recreated_with_another_prefix() {
    for init in [Init::Wait, Init::Never] {
        let (servers, urls) = servers(1, &[]);
        let link = Proxy::in_mode(servers[0].socket(), Mode::Pass);
        drop(with_prefix(&urls).connect().await.unwrap());
        let own = builder(&[link.url()]).init(init).connect().await.unwrap();
        if init == Init::Never {
            // The router sees the loss, and waits for an operator.
            servers[0].flush();
            until_refused(&own, "ringlock init").await;
        }
        link.set(Mode::Cut);
        servers[0].flush();
        let other = builder(&urls).connect().await.unwrap();
        let _held = other.acquire(KEY).keep_alive().await.unwrap();
        link.set(Mode::Pass);
        until_refused(&own, "router.key_prefix").await;
    }
}

#[tokio::test]
async fn the_router_that_created_a_cluster_does_not_follow_another_prefix() {
    let (servers, urls) = servers(1, &[]);
    let link = Proxy::in_mode(servers[0].socket(), Mode::Pass);
    let own = with_prefix(&[link.url()]).connect().await.unwrap();
    link.set(Mode::Cut);
    servers[0].flush();
    let other = builder(&urls).connect().await.unwrap();
    let _held = other.acquire(KEY).keep_alive().await.unwrap();
    link.set(Mode::Pass);
    until_refused(&own, "router.key_prefix").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_router_that_created_a_cluster_follows_a_move() {
    let (servers, urls) = servers(2, &[]);
    let directory = tempfile::tempdir().unwrap();
    let target = Target::new(servers[0].socket());
    let old = Proxy::on(directory.path().join("a"), target.clone(), Mode::Pass);
    let own = builder(&[old.url()]).connect().await.unwrap();
    let operator = builder(&[old.url()]).connect().await.unwrap();
    apply(
        &operator,
        [Change::Move {
            node: name(0),
            url: urls[0].clone(),
        }],
    )
    .await;
    let moved = operator.view().id();
    operator.shutdown().await;
    eventually(READMISSION_TIMEOUT, "it has the new view", || {
        own.view().id() == moved
    })
    .await;
    target.set(servers[1].socket());
    old.hang_up();
    servers[0].flush();
    drop(own.acquire(KEY).wait(READMISSION_TIMEOUT).await.unwrap());
    assert_eq!(nonce(&servers[1]), None);
}

/// The only router that remembers the cluster exits while it waits to restart it.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_restart_is_finished_with_the_settings_of_the_cluster() {
    let (mut servers, urls) = servers(1, &[]);
    let permits = |permits| {
        let prefix = "api".into();
        move |config: &mut Config| config.permits = vec![PermitLimit { prefix, permits }]
    };
    let own = with_prefix(&urls).configure(permits(1));
    let own = own.connect().await.unwrap();
    let topology = own.view().topology().clone();
    servers[0].restart();
    eventually(READMISSION_TIMEOUT, "it is quarantined", || {
        nonce(&servers[0]).is_some()
    })
    .await;
    own.shutdown().await;
    let outdated = builder(&urls).configure(permits(3));
    let view = outdated.connect().await.unwrap().view();
    assert_eq!(view.topology().key_prefix(), Some("lock/"));
    assert_eq!(view.topology().permits, topology.permits);
}

/// The address of the only node fails over, and the old server loses its state and keeps running.
#[tokio::test(flavor = "multi_thread")]
async fn a_router_that_names_the_old_primary_follows_the_address_in_the_view() {
    let (mut servers, urls) = servers(2, &[]);
    let directory = tempfile::tempdir().unwrap();
    let target = Target::new(servers[0].socket());
    let address = Proxy::on(directory.path().join("a"), target.clone(), Mode::Pass);
    let current = builder(&[address.url()]).connect().await.unwrap();
    let direct = builder(&urls[..1]).connect().await.unwrap();
    // A check of the cluster verifies the direct address.
    direct.rebalancer().readmit([], |_| {}).await.unwrap();
    target.set(servers[1].socket());
    address.hang_up();
    let held = current
        .acquire(KEY)
        .keep_alive()
        .wait(READMISSION_TIMEOUT)
        .await
        .unwrap();
    servers[0].restart();
    until_refused(&direct, "is held by").await;
    assert!(is_fence_of(&direct.view(), held.fence()));
}

#[tokio::test]
async fn a_first_start_names_the_server_whose_clock_is_wrong() {
    let directory = tempfile::tempdir().unwrap();
    let Some(library) = shim::compile(directory.path()) else {
        return;
    };
    let mut shim = Shim::new(library, directory.path().join("settings"));
    let slow = RedisServer::start_in(shim.environment());
    shim.step(-365 * 24 * 3_600_000);
    let alone = builder(&[slow.url()]).init(Init::Wait).connect().await;
    let error = alone.unwrap_err().to_string();
    assert!(error.contains("node a is 8760.0 hours behind"), "{error}");

    // Among three it is outvoted.
    let (_servers, mut urls) = servers(3, &[]);
    let today = builder(&urls[2..])
        .connect()
        .await
        .unwrap()
        .view()
        .id()
        .epoch;
    urls[2] = slow.url();
    let router = builder(&urls).init(Init::Wait).connect().await.unwrap();
    assert!(router.view().id().epoch >= today);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sealed_server_that_evicts_after_its_restart_waits() {
    let (mut servers, urls) = servers(3, WITH_SNAPSHOTS);
    let router = builder(&urls).connect().await.unwrap();
    let link = Proxy::in_mode(servers[0].socket(), Mode::Pass);
    let watcher = builder(&[link.url(), urls[1].clone(), urls[2].clone()]);
    let watcher = watcher.connect().await.unwrap();
    let before = router.view().id().epoch;
    router
        .rebalancer()
        .seal(["a".into()], |_| {})
        .await
        .unwrap();
    drop(router);
    link.set(Mode::Cut);
    servers[0].shut_down();
    servers[0].spawn();
    let mut client = servers[0].client();
    for command in [
        "SET cached value EX 3600",
        "CONFIG SET maxmemory-policy volatile-ttl",
        "CONFIG SET maxmemory 1",
        "PING",
        "CONFIG SET maxmemory 0",
        "CONFIG SET maxmemory-policy noeviction",
    ] {
        let words: Vec<&str> = command.split(' ').collect();
        redis::cmd(words[0])
            .arg(&words[1..])
            .exec(&mut client)
            .unwrap();
    }
    link.set(Mode::Pass);
    let key = key_of(&watcher, "a");
    let guard = watcher
        .acquire(key)
        .wait(READMISSION_TIMEOUT)
        .await
        .unwrap();
    assert!(is_fence_of(&watcher.view(), guard.fence()));
    assert_eq!(
        watcher.view().id().epoch,
        before + 2,
        "it was excluded first"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connect_remembers_a_view_that_the_servers_lose() {
    let (mut servers, urls) = servers(2, &[]);
    let router = builder(&urls).connect().await.unwrap();
    let epoch = router.view().id().epoch;
    router.shutdown().await;
    redis::cmd("SAVE").exec(&mut servers[0].client()).unwrap();
    servers[1].kill();
    servers[0].restart();
    let (report, mut progress) = tokio::sync::mpsc::unbounded_channel();
    let partial = builder(&urls[..1]).on_progress(move |_| _ = report.send(()));
    let connecting = tokio::spawn(partial.connect());
    progress.recv().await.unwrap();
    servers[0].flush();
    servers[1].spawn();
    let view = connecting.await.unwrap().unwrap().view();
    assert_eq!((view.len(), view.id().epoch), (2, epoch + 16));
}
