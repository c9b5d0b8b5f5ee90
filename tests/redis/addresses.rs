//! Routers that are configured with only an address.

use ringlock::{ConfigError, Error, Init, IntoConfig, Router, RouterBuilder};
use ringlock_test_support::{KEY, RedisServer, ms};

/// A cluster of three servers whose nodes have names, with the addresses of these.
async fn named() -> ([(RedisServer, u16); 3], [String; 3], Router) {
    let servers = [0; 3].map(|_| RedisServer::start_on_tcp(&[]));
    let urls = servers
        .each_ref()
        .map(|(_, port)| format!("redis://127.0.0.1:{port}"));
    let configured = ["a", "b", "c"].iter().zip(&urls);
    let builder = Router::builder().replicas(3).init(Init::Now);
    let builder = configured.fold(builder, |builder, (name, url)| builder.node(*name, url));
    let router = builder.connect().await.unwrap();
    (servers, urls, router)
}

#[tokio::test]
async fn an_address_leads_to_the_cluster_as_it_is() {
    let (_servers, urls, first) = named().await;
    let held = first.acquire(KEY).await.unwrap();
    for router in [
        Router::connect(format!("{}?init=never", urls[1]))
            .await
            .unwrap(),
        Router::connect(urls.join(",")).await.unwrap(),
        Router::connect(&urls[..2]).await.unwrap(),
        Router::connect(urls.clone()).await.unwrap(),
    ] {
        assert_eq!(router.route(KEY).unwrap(), first.route(KEY).unwrap());
        let error = router.try_acquire(KEY).await.unwrap_err();
        assert!(error.is_contention(), "{error}");
    }
    held.release().await.unwrap();
}

/// The server may be one of several: the routers of its cluster readmit it.
#[tokio::test]
async fn a_server_that_lost_its_data_is_no_new_cluster() {
    let (mut servers, urls, first) = named().await;
    servers[0].0.kill();
    servers[0].0.spawn();
    // The running router stores its view on the server, which leads to the other nodes.
    let error = Router::connect(&*urls[0]).await.unwrap_err();
    assert!(error.to_string().contains(&urls.join(",")), "{error}");
    drop(first.acquire(KEY).await.unwrap());
}

/// It has waited for a moment when another process marks the server. That one waits for as
/// long as is necessary.
#[tokio::test]
async fn a_first_start_by_an_address_overtakes_no_other() {
    let (server, port) = RedisServer::start_on_tcp(&[]);
    server.flush();
    let url = format!("redis://127.0.0.1:{port}");
    let (hear, mut heard) = tokio::sync::mpsc::unbounded_channel();
    let by_address = RouterBuilder::from(url.into_config().unwrap());
    let by_address = by_address.on_progress(move |progress| {
        // The test may be over.
        let _ = hear.send(progress.clone());
    });
    let by_address = tokio::spawn(by_address.connect());
    heard.recv().await.unwrap();
    let named = Router::builder().node("a", server.url());
    let named = tokio::spawn(named.connect());
    let connected = tokio::time::timeout(ms(2_500), by_address).await;
    assert!(connected.is_err(), "{connected:?}");
    named.abort();
}

#[tokio::test]
async fn a_text_that_is_no_address_says_what_one_looks_like() {
    for (text, problem) in [
        ("ringlock.toml", "has no scheme: write redis://"),
        ("redis://", "has no host"),
        (
            "redis://127.0.0.1, http://127.0.0.1",
            "node 2 of the addresses",
        ),
    ] {
        let error = Router::connect(text).await.unwrap_err();
        assert!(
            matches!(error, Error::Config(ConfigError::Url { .. })),
            "{error:?}"
        );
        assert!(error.to_string().contains(problem), "{error}");
    }
    let error = Router::connect("").await.unwrap_err().to_string();
    assert!(error.contains("at least one is required"), "{error}");
}
