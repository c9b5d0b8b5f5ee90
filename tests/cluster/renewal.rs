//! Views whose range of fences runs out (B16).

use std::sync::Arc;
use std::time::Duration;

use redis::Commands;
use ringlock::{Change, Fence, Router};
use ringlock_proto::lease::Key;
use ringlock_test_support::proxy::{Mode, Proxy};
use ringlock_test_support::{Arm, Cluster, RENEWED_TTL, eventually, is_fence_of, ms, until_ok};

const RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);
const KEY: &str = "k";

fn epoch(router: &Router) -> u32 {
    router.view().id().epoch
}

fn reweight() -> Change {
    let (node, weight) = ("a".into(), 2);
    Change::Reweight { node, weight }
}

/// Sets the counter of [`KEY`] as if these `quarters` of the range had been granted.
fn use_quarters(cluster: &Cluster, router: &Router, quarters: u64) {
    let view = router.view();
    let slot = view.place(&Key::new(KEY).unwrap()).slot();
    let counting = view.counting(slot);
    let counter = counting.base + counting.range.size * quarters / 4;
    for server in cluster.servers() {
        let () = (server
            .client()
            .hset("ringlock!c", slot.to_string(), counter))
        .unwrap();
    }
}

/// Returns the fence of a single attempt.
async fn lock(router: &Router) -> Fence {
    let guard = router.try_acquire(KEY).await.unwrap();
    let fence = guard.fence();
    guard.release().await.unwrap();
    fence
}

#[tokio::test]
async fn a_range_is_renewed_at_a_quarter_and_leases_and_plans_outlast_that() {
    for replicas in [1, 3] {
        let cluster = Cluster::start(Arm::Redis, 3);
        let (holder, busy) = (
            cluster.router(replicas).await,
            cluster.router(replicas).await,
        );
        let held = holder.acquire("held").await.unwrap();
        let change = reweight();
        let plan = holder.rebalancer().plan([change]).await.unwrap();
        let first = busy.view();
        use_quarters(&cluster, &busy, 1);
        let last = lock(&busy).await;
        assert!(is_fence_of(&first, last));
        let is_renewed = || epoch(&busy) == first.id().epoch + 1;
        eventually(RENEWAL_TIMEOUT, "the range is renewed", is_renewed).await;
        assert_eq!(busy.view().fences().floor, first.fences().end());
        let next = lock(&holder).await;
        assert!(next > last && is_fence_of(&busy.view(), next));
        // The lease of the earlier view is extended in the later one.
        held.extend().await.unwrap();
        assert_eq!(epoch(&holder), first.id().epoch + 1, "it goes on by itself");
        let rebalancer = holder.rebalancer();
        let is_joint = || holder.view().next().is_some();
        tokio::select! {
            result = rebalancer.apply(&plan, |_| {}) => panic!("{result:?}"),
            () = eventually(RENEWAL_TIMEOUT, "the change begins", is_joint) => {}
        }
    }
}

#[tokio::test]
async fn a_long_lease_does_not_keep_the_views_after_its_own() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let builder = (cluster.builder().ttl(RENEWED_TTL))
        .configure(|config| config.router.max_ttl = RENEWED_TTL);
    let router = builder.connect().await.unwrap();
    let held = router.acquire("held").await.unwrap();
    let next_view = async || {
        use_quarters(&cluster, &router, 4);
        lock(&router).await;
        held.extend().await.unwrap();
        Arc::downgrade(&router.view())
    };
    // A lease remembers where it was for `max_ttl`, so that its release reaches those nodes too.
    let second = next_view().await;
    until_ok(RENEWAL_TIMEOUT, async || {
        next_view().await;
        second.upgrade().map_or(Ok(()), |_| Err("the view is kept"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_call_fails_at_the_end_of_ten_ranges() {
    for replicas in [1, 3] {
        let cluster = Cluster::start(Arm::Redis, 3);
        let (first, second) = (
            cluster.router(replicas).await,
            cluster.router(replicas).await,
        );
        let mut highest = lock(&first).await;
        for _ in 0..10 {
            let before = epoch(&first);
            use_quarters(&cluster, &first, 4);
            // With one replica, this key has the same counter, and both routers renew it.
            let (fence, other) = tokio::join!(lock(&first), second.try_acquire("other"));
            assert!(fence > std::mem::replace(&mut highest, fence));
            other.unwrap().release().await.unwrap();
            assert_eq!(epoch(&first), before + 1);
        }
    }
}

/// Each document that the distant router reads is newer than the status that made it ask (G10).
#[tokio::test]
async fn a_router_follows_views_that_change_within_its_round_trip() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let near = cluster.router(1).await;
    let server = cluster.server(0);
    let proxy = Proxy::in_mode(server.socket(), Mode::Pass);
    let distant = Router::builder().node("a", proxy.url());
    let distant = distant.connect().await.unwrap();
    proxy.set(Mode::SlowReplies(ms(200)));
    let first = epoch(&distant);
    let renew = async {
        loop {
            use_quarters(&cluster, &near, 4);
            near.with(KEY, async |_| ()).await.unwrap();
        }
    };
    let follow = until_ok(RENEWAL_TIMEOUT, async || {
        let attempt = distant.try_acquire("other").await.map(drop);
        let has_followed = epoch(&distant) > first;
        has_followed.then_some(()).ok_or(format!("{attempt:?}"))
    });
    tokio::select! {
        () = renew => {}
        () = follow => {}
    }
}

#[tokio::test]
async fn a_range_is_renewed_during_a_change_which_then_completes() {
    let cluster = Cluster::start(Arm::Redis, 3);
    let builder = cluster.builder().ttl(ms(1_000)).configure(|config| {
        (config.router.max_ttl, config.router.view_lease) = (ms(2_000), ms(1_000));
    });
    let router = builder.connect().await.unwrap();
    let rebalancer = router.rebalancer();
    let change = reweight();
    let plan = rebalancer.plan([change]).await.unwrap();
    let (applied, ()) = tokio::join!(rebalancer.apply(&plan, |_| {}), async {
        let is_joint = || router.view().next().is_some();
        eventually(RENEWAL_TIMEOUT, "the change begins", is_joint).await;
        let (before, joint) = (lock(&router).await, router.view());
        use_quarters(&cluster, &router, 4);
        assert!(lock(&router).await > before);
        let renewed = router.view();
        assert_eq!(renewed.id().epoch, joint.id().epoch + 1);
        assert_eq!(
            (renewed.next(), renewed.since()),
            (joint.next(), joint.since())
        );
    });
    applied.unwrap();
}

#[tokio::test]
async fn a_cluster_that_cannot_vote_says_so_at_the_end_of_its_range() {
    let cluster = Cluster::start(Arm::Redis, 2);
    let router = cluster.router(1).await;
    let before = lock(&router).await;
    use_quarters(&cluster, &router, 4);
    let other = &cluster.nodes[usize::from(&*router.route(KEY).unwrap().owner == "a")];
    other.stop();
    let error = router.try_acquire(KEY).await.unwrap_err();
    assert!(error.is_transient(), "{error}");
    assert!(format!("{error:#}").contains("used up"), "{error:#}");
    other.start();
    assert!(router.acquire(KEY).await.unwrap().fence() > before);
}
