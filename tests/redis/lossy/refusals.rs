//! A refusal comes at once, and gives the true reason.

use ringlock::{Change, Error, Init, NodeConfig, OnDataLoss, Router};
use ringlock_test_support::service::{
    AZURE_CACHE, ENTERPRISE, ENTERPRISE_SHARDED, ENVOY, GARNET, KVROCKS, MEMORYSTORE, Profile,
    SERVERLESS, TWEMPROXY, UPSTASH,
};
use ringlock_test_support::{KEY, RedisServer, TEST_TIMEOUT, until_ok};

use super::{Backend, check_every_kind, prepare};

/// Asserts that a connect fails for good, with a message that has `reason`.
async fn assert_refused(url: &str, reason: &str) {
    let error = Router::connect(url).await.unwrap_err();
    let is_final = matches!(error, Error::Node(_)) && !error.is_transient();
    assert!(
        is_final && format!("{error:#}").contains(reason),
        "{error:?}"
    );
}

#[tokio::test]
async fn the_default_mode_names_the_risk_and_the_parameter() {
    for profile in [AZURE_CACHE, ENTERPRISE, ENTERPRISE_SHARDED, UPSTASH]
        .map(Some)
        .into_iter()
        .chain([None])
    {
        let backend = Backend::start(profile);
        for reason in ["two holders", "?on_data_loss=continue"] {
            assert_refused(&backend.plain_url(), reason).await;
        }
        assert_eq!(backend.keys("*"), [""; 0]);
    }
}

#[tokio::test]
async fn a_server_that_cannot_work_says_what_it_lacks() {
    let without = |unknown| Profile {
        unknown,
        ..MEMORYSTORE
    };
    for (profile, reason) in [
        (SERVERLESS, "does not offer TIME in scripts"),
        (ENVOY, "does not offer INFO"),
        (TWEMPROXY, "closes the connection at INFO"),
        (KVROCKS, "is Kvrocks"),
        (GARNET, "has no maxmemory_policy"),
        (without(&["SCRIPT"]), "does not offer SCRIPT LOAD"),
        (without(&["EVALSHA"]), "does not offer EVALSHA"),
        (without(&["TIME"]), "does not offer TIME"),
        (
            Profile {
                unknown: &["EVALSHA"],
                ..UPSTASH
            },
            "does not offer EVALSHA",
        ),
        (
            Profile {
                info: "role",
                ..MEMORYSTORE
            },
            "has no role",
        ),
    ] {
        assert_refused(&Backend::start(Some(profile)).url, reason).await;
    }
}

#[tokio::test]
async fn a_sharded_service_gets_the_url_with_a_tag() {
    let backend = Backend::start(Some(ENTERPRISE_SHARDED));
    let url = format!("{}?on_data_loss=continue", backend.plain_url());
    assert_refused(&url, "redis+cluster://host:port?tag=NAME").await;
}

#[tokio::test]
async fn a_service_that_shows_its_identity_works_in_the_default_mode() {
    let backend = Backend::start(Some(MEMORYSTORE));
    let one = Router::connect(format!("{}?init=now", backend.plain_url()))
        .await
        .unwrap();
    prepare(&one).await;
    check_every_kind(&one, &Router::connect(backend.plain_url()).await.unwrap()).await;
}

fn set_policy(server: &RedisServer, policy: &str) {
    let mut set = redis::cmd("CONFIG");
    set.arg(&["SET", "maxmemory-policy", policy])
        .exec(&mut server.client())
        .unwrap();
}

#[tokio::test]
async fn a_cluster_that_waits_refuses_a_cache_whatever_the_process_accepts() {
    let backend = Backend::start(None);
    set_policy(&backend.server, "noeviction");
    let first = Router::connect(format!("{}?init=now", backend.plain_url())).await;
    let view = first.unwrap().view().id().to_string();
    set_policy(&backend.server, "allkeys-lru");
    assert_refused(&backend.url, "the cluster has \"wait\"").await;
    let served = redis::Cmd::get("ringlock!id").query(&mut backend.server.client());
    assert_eq!(served, Ok(view));
}

#[tokio::test]
async fn a_cluster_that_continues_follows_a_change_of_policy() {
    let backend = Backend::start(None);
    let one = backend.connect().await;
    for policy in ["volatile-lru", "allkeys-random"] {
        set_policy(&backend.server, policy);
        let other = backend.connect().await;
        until_ok(TEST_TIMEOUT, || one.acquire(KEY))
            .await
            .release()
            .await
            .unwrap();
        check_every_kind(&one, &other).await;
    }
}

#[tokio::test]
async fn no_change_leads_to_a_lossy_server_in_a_cluster_that_waits() {
    for profile in [Some(ENTERPRISE), None] {
        let (backend, server) = (Backend::start(profile), RedisServer::start());
        let builder = || Router::builder().node("a", server.url()).init(Init::Now);
        builder().connect().await.unwrap();
        // The CLI connects like this.
        let manager = builder()
            .on_data_loss(OnDataLoss::Continue)
            .init(Init::Never)
            .connect()
            .await
            .unwrap();
        let add = Change::Add(NodeConfig::new("b", backend.plain_url()));
        let error = manager.rebalancer().plan([add]).await.unwrap_err();
        let error = format!("{error:#}");
        assert!(error.contains("the cluster has \"wait\""), "{error}");

        let back = Change::OnDataLoss(OnDataLoss::Wait);
        let error = backend
            .connect()
            .await
            .rebalancer()
            .plan([back])
            .await
            .unwrap_err();
        let error = format!("{error:#}");
        let reason = profile.map_or("can evict locks", |_| "hides its identity");
        assert!(error.contains(reason), "{error}");
    }
}
