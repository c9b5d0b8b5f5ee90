//! Recovery of servers whose replies take hundreds of milliseconds.

use std::time::Duration;

use ringlock::rebalancer::Change;
use ringlock::{NodeConfig, Router};
use ringlock_test_support::proxy::{Mode, Proxy};
use ringlock_test_support::{Arm, Cluster, RedisServer, TestNode, ms};
use tokio::time::{sleep, timeout};

use crate::idle::routers;
use crate::lifecycle::{delay_answers, status};

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn many_routers_bootstrap_distant_servers_in_one_wait() {
    for (nodes, lost, delay) in [(2, 1, 300), (3, 2, 300), (3, 3, 400), (9, 5, 150)] {
        let mut cluster = Cluster::start(Arm::Memory, nodes);
        let routers = routers(&cluster).await;
        let before = routers[0].view();
        cluster.nodes.iter_mut().take(lost).for_each(TestNode::wipe);
        delay_answers(&cluster, ms(delay));
        // Less than two waits.
        sleep(2 * before.longest_ttl() + before.view_lease()).await;
        delay_answers(&cluster, Duration::ZERO);
        let view = routers[0].view().id();
        assert_ne!(view, before.id(), "{lost} of {nodes}");
        for node in &cluster.nodes {
            assert_eq!(status(node).await.served(), Some(view), "{lost} of {nodes}");
        }
    }
}

#[tokio::test]
async fn a_bootstrap_waits_for_a_slow_reconnect() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.socket(), ms(280));
    let builder = Router::builder()
        .node("a", proxy.url())
        .configure(|config| {
            (config.router.ttl, config.router.max_ttl) = (ms(1_000), ms(1_000));
            config.router.connect_timeout = ms(20_000);
        });
    let connected = timeout(ms(40_000), builder.connect()).await;
    connected.expect("the bootstrap ends").unwrap();
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn readmit_waits_for_a_node_that_replies_long_after_the_majority() {
    for names in [None, Some("c".to_owned())] {
        let (cluster, router) = lose_distant_node(ms(400)).await;
        router
            .rebalancer()
            .readmit(names.clone(), |_| {})
            .await
            .unwrap();
        delay_answers(&cluster, Duration::ZERO);
        let served = status(&cluster.nodes[2]).await.served();
        assert_eq!(served, Some(router.view().id()), "{names:?}");
    }
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_router_readmits_a_node_that_replies_long_after_the_majority() {
    for delay in [300, 800] {
        let (cluster, router) = lose_distant_node(ms(delay)).await;
        let before = router.view();
        sleep(2 * (before.longest_ttl() + before.view_lease()) + ms(10 * delay)).await;
        delay_answers(&cluster, Duration::ZERO);
        let served = status(&cluster.nodes[2]).await.served();
        assert_eq!(served, Some(router.view().id()), "{delay} ms");
    }
}

#[tokio::test]
async fn a_connect_bootstraps_a_lost_majority_that_includes_a_distant_server() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let proxy = Proxy::start(servers[2].socket(), ms(280));
    let urls = [servers[0].url(), servers[1].url(), proxy.url()];
    let before = connect(&urls).await.view().id();
    servers[1..].iter().for_each(RedisServer::flush);
    assert!(connect(&urls).await.view().id().epoch > before.epoch);
}

#[tokio::test]
async fn a_distant_member_is_not_replaced_by_the_server_at_an_outdated_address() {
    let servers = [(); 4].map(|()| RedisServer::start());
    let distant = Proxy::in_mode(servers[2].socket(), Mode::Pass);
    let before = connect(&[servers[0].url(), servers[1].url(), distant.url()])
        .await
        .view()
        .id();
    distant.set(Mode::SlowReplies(ms(400)));
    // With a valid alias for one node, the router trusts its others if the view's address is silent.
    let tunnel = Proxy::in_mode(servers[0].socket(), Mode::Pass);
    let outdated = connect(&[tunnel.url(), servers[1].url(), servers[3].url()]).await;
    outdated
        .rebalancer()
        .readmit(None::<String>, |_| {})
        .await
        .unwrap();
    assert_eq!(outdated.view().id(), before);
    assert_eq!(redis::cmd("DBSIZE").query(&mut servers[3].client()), Ok(0));
}

#[tokio::test]
async fn a_router_readmits_a_node_whose_handshake_outlasts_a_poll() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let distant = Proxy::in_mode(servers[2].socket(), Mode::Pass);
    let router = connect(&[servers[0].url(), servers[1].url(), distant.url()]).await;
    let before = router.view().id().epoch;
    distant.set(Mode::SlowReplies(ms(400)));
    servers[2].flush();
    // One vote excludes the node, and another readmits it.
    let readmitted = async {
        while router.view().id().epoch < before + 2 {
            sleep(ms(20)).await;
        }
    };
    timeout(ms(60_000), readmitted)
        .await
        .expect("a readmission");
}

#[tokio::test]
async fn a_plan_waits_for_the_handshake_of_a_joining_node() {
    let servers = [(); 4].map(|()| RedisServer::start());
    let router = connect(&[0, 1, 2].map(|index| servers[index].url())).await;
    let distant = Proxy::start(servers[3].socket(), ms(280));
    let change = Change::Add(NodeConfig::new("d", distant.url()));
    router.rebalancer().plan([change]).await.unwrap();
}

async fn connect([a, b, c]: &[String; 3]) -> Router {
    let builder = Router::builder()
        .node("a", a)
        .node("b", b)
        .node("c", c)
        .configure(|config| {
            (config.router.ttl, config.router.max_ttl) = (ms(1_000), ms(1_000));
            config.router.view_lease = ms(1_000);
            config.router.connect_timeout = ms(20_000);
        });
    builder.connect().await.unwrap()
}

/// Starts three nodes, of which the last loses its data and then delays its replies.
async fn lose_distant_node(delay: Duration) -> (Cluster, Router) {
    let mut cluster = Cluster::start(Arm::Memory, 3);
    let router = cluster.router(1).await;
    cluster.nodes[2].wipe();
    let TestNode::Memory(distant) = &cluster.nodes[2] else {
        unreachable!("the arm has no servers")
    };
    distant.set_delay(delay);
    (cluster, router)
}
