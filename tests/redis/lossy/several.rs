//! Clusters of several opaque servers, which all have the same incarnation.

use ringlock::{Change, Error, NodeConfig, OnDataLoss, Router, RouterBuilder};
use ringlock_test_support::service::{ENTERPRISE, Service};
use ringlock_test_support::{RENEWED_TTL, TEST_TIMEOUT, ms, name, until_ok};

use super::{Backend, check_every_kind, prepare};

fn builder(urls: impl IntoIterator<Item = String>) -> RouterBuilder {
    let builder = Router::builder()
        .on_data_loss(OnDataLoss::Continue)
        // As with the default TTL.
        .node_timeout(ms(500))
        .max_ttl(RENEWED_TTL);
    (urls.into_iter().enumerate()).fold(builder, |all, (index, url)| all.node(name(index), url))
}

/// Locks enough keys to need every node.
async fn lock_everywhere(router: &Router) {
    let keys = until_ok(TEST_TIMEOUT, || router.acquire_all(0..64)).await;
    keys.release().await.unwrap();
}

#[tokio::test]
async fn servers_join_and_recover_one_by_one() {
    let backends = [(); 3].map(|()| Backend::start(Some(ENTERPRISE)));
    let one = builder(backends[..2].iter().map(Backend::plain_url))
        .connect()
        .await
        .unwrap();
    let (rebalancer, third) = (
        one.rebalancer(),
        NodeConfig::new("c", backends[2].plain_url()),
    );
    let plan = rebalancer.plan([Change::Add(third)]).await.unwrap();
    rebalancer.apply(&plan, |_| ()).await.unwrap();
    prepare(&one).await;
    lock_everywhere(&one).await;
    let promote = backends[1].replica();
    for pattern in ["*", "*!id", "*!m", "*!c"] {
        backends[1].evict(pattern);
        let other = builder(backends.iter().map(Backend::plain_url))
            .connect()
            .await
            .unwrap();
        lock_everywhere(&other).await;
        lock_everywhere(&one).await;
        check_every_kind(&one, &other).await;
    }
    // This replica has a nonce that the cluster has replaced since.
    promote();
    lock_everywhere(&one).await;
}

#[tokio::test]
async fn a_new_process_repairs_a_server_that_has_gone_back_to_an_earlier_cluster() {
    let backends = [(); 3].map(|()| Backend::start(Some(ENTERPRISE)));
    let run_job = async || {
        let builder = builder(backends.iter().map(Backend::plain_url));
        let router = builder.connect().await.unwrap();
        lock_everywhere(&router).await;
        router.shutdown().await;
    };
    run_job().await;
    let promote = backends[2].replica();
    backends[..2].iter().for_each(|it| it.server.flush());
    run_job().await;
    promote();
    run_job().await;
}

#[tokio::test]
async fn two_addresses_of_one_server_are_refused() {
    let backend = Backend::start(Some(ENTERPRISE));
    let second = Service::start(ENTERPRISE, &backend.server);
    let connect = builder([backend.plain_url(), format!("redis://{}", second.address())]).connect();
    let error = tokio::time::timeout(TEST_TIMEOUT, connect)
        .await
        .unwrap()
        .unwrap_err();
    assert!(matches!(error, Error::SameServer { .. }), "{error:?}");
}
