//! Routine work on a replica costs no lock (Y2, Y3, Y8).

use super::*;

impl Pair {
    /// Connects as a user who may run every command.
    async fn connect_as_admin(&self) -> Router {
        let router = Router::connect(self.primary.admin_url() + SETTINGS + "&init=now");
        router.await.unwrap()
    }

    async fn silence_replica(&self) {
        self.link.set(Mode::Stall);
        eventually(TIMEOUT, "a silence", || self.has_stored_silence()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_silence_costs_nothing() {
    let pair = Pair::start("60").await;
    let router = pair.connect_as_admin().await;
    let guard = granted(&router, KEY).await;
    pair.silence_replica().await;
    assert!(
        pair.primary.call_count("wait") > 0,
        "a late replica is asked"
    );
    // A new process can lock during the silence too.
    drop(
        pair.connect_as_admin()
            .await
            .try_acquire("other")
            .await
            .unwrap(),
    );
    pair.link.set(Mode::Pass);
    assert_stays_held(&guard).await;
    assert!(!pair.has_stored_silence() && is_fence_of(&router.view(), guard.fence()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_replica_that_closes_its_link_stays_silent() {
    let mut pair = Pair::start("60").await;
    let router = pair.connect_as_admin().await;
    let guard = granted(&router, KEY).await;
    pair.silence_replica().await;
    // The primary would see the same if a partition ended after a promotion.
    pair.replica.kill();
    pair.link.hang_up();
    tokio::time::timeout(TIMEOUT, guard.lost()).await.unwrap();
    let error = router.try_acquire("other").await.unwrap_err();
    assert!(error.to_string().contains("is silent"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_the_primary_drops_stays_silent() {
    let pair = Pair::start("4").await;
    let router = pair.connect_as_admin().await;
    let guard = granted(&router, KEY).await;
    pair.lose_replica().await;
    tokio::time::timeout(TIMEOUT, guard.lost()).await.unwrap();
    let error = router.try_acquire("other").await.unwrap_err();
    assert!(error.to_string().contains("is silent"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_readmission_a_server_without_replicas_needs_no_new_connections() {
    let mut pair = Pair::start("60").await;
    let router = pair.connect_as_admin().await;
    let guard = granted(&router, KEY).await;
    pair.replica.kill();
    let is_alone = || pair.primary.info("connected_slaves").as_deref() == Some("0");
    eventually(TIMEOUT, "the replica has left", is_alone).await;
    let node = router.route(KEY).unwrap().owner.to_string();
    router.rebalancer().readmit([node], |_| {}).await.unwrap();
    let mut limit = redis::cmd("CONFIG");
    limit
        .arg(("SET", "maxclients", 1))
        .exec(&mut pair.primary.client())
        .unwrap();
    assert_stays_held(&guard).await;
}

#[tokio::test]
async fn a_single_attempt_after_a_freeze_waits_for_a_new_proof() {
    let pair = Pair::start("60").await;
    let config =
        ringlock::IntoConfig::into_config(pair.primary.admin_url() + SETTINGS + "&init=now");
    let builder = ringlock::RouterBuilder::from(config.unwrap()).on_current_runtime();
    let router = builder.connect().await.unwrap();
    drop(granted(&router, KEY).await);
    std::thread::sleep(MAX_TTL);
    drop(router.try_acquire("other").await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_replica_is_no_data_loss_for_a_server_that_once_was_one() {
    let (server, port) =
        RedisServer::start_on_tcp(&["--repl-diskless-sync-delay", "0", "--repl-backlog-ttl", "1"]);
    let visit_as_replica = || {
        let mut commands = redis::pipe();
        commands
            .cmd("REPLICAOF")
            .arg(("127.0.0.1", 1))
            .cmd("REPLICAOF")
            .arg(("NO", "ONE"));
        commands.exec(&mut server.client()).unwrap();
    };
    visit_as_replica();
    let has_no_backlog = || server.info("repl_backlog_active").as_deref() == Some("0");
    eventually(TIMEOUT, "the backlog is dropped", has_no_backlog).await;
    let router = Router::connect(server.admin_url() + SETTINGS + "&init=now")
        .await
        .unwrap();
    let (guard, history) = (granted(&router, KEY).await, server.info("master_replid"));
    let replica = RedisServer::start_on_tcp(&["--replicaof", "127.0.0.1", &port.to_string()]);
    assert_stays_held(&guard).await;
    assert_ne!(server.info("master_replid"), history);
    drop(replica);
    visit_as_replica();
    tokio::time::timeout(TIMEOUT, guard.lost()).await.unwrap();
}
