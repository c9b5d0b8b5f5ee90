//! Which sentinels prove a primary whose replica does not (Y6, Y7).

use super::*;

/// Returns the URL with only the first sentinel.
fn url_of_first(watched: &Watched) -> String {
    let port = watched.sentinels[0].port;
    format!(
        "redis+sentinel://:{PASSWORD}@127.0.0.1:{port}/{SERVICE}?sentinel_password={SENTINEL_PASSWORD}"
    )
}

/// Asserts that the router goes on granting for longer than a silence takes to show.
async fn assert_is_proved(router: &Router) {
    let guard = granted(router, "kept").await;
    let end = guard.valid_until() + 2 * MAX_TTL;
    wait_until(FAILOVER_TIMEOUT, "the lease is renewed", || {
        assert_eq!(guard.loss(), None);
        guard.valid_until() > end
    });
}

/// Waits until the router's lease is lost, and returns why it grants no other.
async fn refusal(router: &Router, guard: Guard) -> String {
    let lost = tokio::time::timeout(FAILOVER_TIMEOUT, guard.lost());
    lost.await.unwrap();
    router.try_acquire("other").await.unwrap_err().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sentinels_that_a_url_lacks_are_asked_and_counted() {
    let watched = Watched::start(3);
    // Both addresses lead to one sentinel, which has one vote.
    let port = watched.sentinels[0].port;
    let url = url_of_first(&watched).replace('@', &format!("@localhost:{port},"));
    let router = builder().node("a", url).connect().await.unwrap();
    watched.replica.freeze();
    assert!(watched.sentinels[1].process.freeze());
    assert_is_proved(&router).await;
    let guard = granted(&router, "job").await;
    assert!(watched.sentinels[2].process.freeze());
    let refusal = refusal(&router, guard).await;
    assert!(refusal.contains("too few sentinels"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sentinel_that_has_forgotten_its_peers_is_no_majority_until_an_operator_says_so() {
    let watched = Watched::start(3);
    let router = builder().node("a", watched.url()).connect().await.unwrap();
    let guard = granted(&router, "job").await;
    for peer in &watched.sentinels[1..] {
        assert!(peer.process.freeze());
    }
    watched.replica.freeze();
    redis::cmd("SENTINEL")
        .arg(("RESET", SERVICE))
        .exec(&mut watched.sentinels[0].client())
        .unwrap();
    let refusal = refusal(&router, guard).await;
    assert!(refusal.contains("too few sentinels"), "{refusal}");
    assert!(refusal.contains("readmit a"), "{refusal}");
    let rebalancer = router.rebalancer();
    rebalancer.readmit(["a".into()], |_| ()).await.unwrap();
    assert_is_proved(&router).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn half_of_the_sentinels_prove_a_primary_and_quarantine_none() {
    let mut watched = Watched::start(2);
    let router = builder().node("a", watched.url()).connect().await.unwrap();
    watched.replica.kill();
    watched.sentinels.pop();
    assert_is_proved(&router).await;
    router.shutdown().await;
    redis::cmd("FLUSHALL")
        .exec(&mut admin(&watched.primary))
        .unwrap();
    let error = refused(&watched.url()).await;
    assert!(format!("{error:#}").contains("majority"), "{error:#}");
    assert!(!exists(&watched.primary, "ringlock!m"));
}

#[tokio::test(flavor = "multi_thread")]
async fn sentinels_that_refuse_the_questions_count_as_a_plain_address() {
    let check = async |rules: &[&str]| {
        let watched = Watched::start(3);
        let mut user = redis::cmd("ACL");
        user.arg(&["SETUSER", "locks", "on", &format!(">{SENTINEL_PASSWORD}")]);
        user.arg("+sentinel|get-master-addr-by-name").arg(rules);
        user.exec(&mut watched.sentinels[0].client()).unwrap();
        let url = url_of_first(&watched) + "&sentinel_user=locks";
        let router = builder().node("a", url).connect().await.unwrap();
        let guard = granted(&router, "job").await;
        watched.replica.freeze();
        let refusal = refusal(&router, guard).await;
        assert!(refusal.contains("is silent"), "{refusal}");
    };
    check(&[]).await;
    check(&["+sentinel|master"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_with_the_primarys_own_address_follows_the_sentinels_of_the_view() {
    let watched = Watched::start(1);
    drop(builder().node("a", watched.url()).connect().await.unwrap());
    let direct = builder().node("a", direct_url(&watched, &watched.primary));
    let direct = direct.connect().await.unwrap();
    let first = granted(&direct, "job").await;
    wait_for_replication(&watched);
    fail_over_on_request(&watched);
    let url = watched.url();
    let (without_password, _) = url.split_once('?').unwrap();
    let rival = builder()
        .node("a", without_password)
        .connect()
        .await
        .unwrap();
    let second = granted(&rival, "job").await;
    assert!(first.remaining().is_zero() && second.fence() > first.fence());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_that_the_sentinels_name_again_has_lost_its_data() {
    let watched = Watched::start(2);
    let router = builder().node("a", watched.url()).connect().await.unwrap();
    let before = granted(&router, "job").await.fence();
    router.shutdown().await;
    // What each sentinel hears from a peer that has promoted the replica, and then the old primary.
    let port = fact(&watched.primary, "tcp_port").unwrap();
    for (sentinel, peer) in watched.sentinels.iter().zip(watched.sentinels.iter().rev()) {
        let id: String = redis::cmd("SENTINEL")
            .arg("MYID")
            .query(&mut peer.client())
            .unwrap();
        let peer = peer.port;
        let hello = format!("127.0.0.1,{peer},{id},2,{SERVICE},127.0.0.1,{port},2");
        redis::Cmd::publish("__sentinel__:hello", hello)
            .exec(&mut sentinel.client())
            .unwrap();
    }
    let next = builder().node("a", watched.url()).connect().await.unwrap();
    assert!(granted(&next, "job").await.fence() > before);
    assert!(!is_fence_of(&next.view(), before));
}
