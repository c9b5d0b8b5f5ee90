//! Confusable zones, hosts and names are rejected for a new cluster, and left unchanged in a
//! running one.

use ringlock::{Change, ConfigError, Error, OnMismatch, RouterBuilder, TopologyError};
use ringlock_proto::membership::view::View;
use ringlock_proto::node::message::{Reply, Request};
use ringlock_test_support::{ARMS, Cluster, KEY, ms, node};

fn with_hosts(cluster: &Cluster, hosts: [&'static str; 3]) -> RouterBuilder {
    let builder = cluster.builder().replicas(3);
    builder.configure(move |config| {
        for (node, host) in config.nodes.iter_mut().zip(hosts) {
            node.host = Some(host.into());
        }
    })
}

#[tokio::test]
async fn a_new_cluster_refuses_hosts_that_look_alike() {
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let refused = with_hosts(&cluster, ["rack7", "Rack7", "rack8"]).connect();
        let error = refused.await.unwrap_err();
        let is_named = matches!(
            &error,
            Error::Config(ConfigError::Topology(TopologyError::Lookalikes { nodes, .. }))
                if *nodes == ["a", "b"]
        );
        assert!(is_named, "{arm:?}: {error:?}");
        // One machine, whatever an editor has left behind its name.
        let refused = with_hosts(&cluster, ["rack7", "rack7 ", "rack8"]).connect();
        let error = refused.await.unwrap_err().to_string();
        assert!(error.contains("3 replicas need as many hosts"), "{error}");
        let router = with_hosts(&cluster, ["rack7", " rack8", "rack9 "]).connect();
        let view = router.await.unwrap().view();
        let hosts = view.members().map(|node| node.host.clone().unwrap());
        assert_eq!(hosts.collect::<Vec<_>>(), ["rack7", "rack8", "rack9"]);
    }
}

/// As versions before these checks may have started it.
async fn put_in_force(cluster: &Cluster, view: &View, hosts: [&str; 3]) -> View {
    let mut topology = view.topology().clone();
    for (node, host) in topology.nodes.iter_mut().zip(hosts) {
        node.host = Some(host.into());
    }
    let next = View::stable(view.id().epoch + 1, topology, &view.nonces()).unwrap();
    for (index, member) in cluster.nodes.iter().enumerate() {
        let nonce = next.nonces().into_values().nth(index).unwrap();
        let adopt = Request::Adopt {
            view: next.id(),
            document: next.document().clone(),
            nonce,
        };
        let adopted = node::ask(&*node::direct(member), adopt, ms(10_000)).await;
        assert_eq!(adopted.unwrap(), Reply::Done);
    }
    next
}

#[tokio::test]
async fn a_running_cluster_keeps_the_hosts_that_it_has() {
    let hosts = ["rack7", "rack7 ", "Rack7"];
    for arm in ARMS {
        let cluster = Cluster::start(arm, 3);
        let first = cluster.router(3).await;
        let served = put_in_force(&cluster, &first.view(), hosts).await;
        let later = with_hosts(&cluster, hosts);
        let refuse = |config: &mut ringlock::Config| {
            config.router.on_mismatch = OnMismatch::Refuse;
        };
        let later = later.configure(refuse).connect().await.unwrap();
        assert_eq!(later.view().id(), served.id(), "{arm:?}");
        later.acquire(KEY).await.unwrap().release().await.unwrap();

        let relabel = |host: &str| Change::Relabel {
            node: "b".into(),
            zone: None,
            host: Some(host.into()),
        };
        let plan = later.rebalancer().plan([relabel("rack8 ")]).await.unwrap();
        assert_eq!(plan.to.nodes[1].host.as_deref(), Some("rack8"));
        let another = later.rebalancer().plan([relabel("RACK7")]).await;
        assert!(another.unwrap_err().to_string().contains("look alike"));
    }
}
