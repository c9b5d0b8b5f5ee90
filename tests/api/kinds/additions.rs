//! Permits and shared leases that a program adds to its running cluster.

use futures_util::future::join_all;
use ringlock::rebalancer::Phase;
use ringlock::{Change, Error, Init, OnDataLoss, OnMismatch, Router, RouterBuilder, blocking};
use ringlock_test_support::proxy::{Mode, Proxy};
use ringlock_test_support::{ARMS, Arm, Cluster, KEY, RENEWED_TTL, ms};

fn builder(cluster: &Cluster) -> RouterBuilder {
    cluster
        .builder()
        .configure(|it| it.router.shared_leases = false)
}

fn limit(prefix: &str, permits: Option<u16>) -> Change {
    let prefix = prefix.into();
    Change::Permits { prefix, permits }
}

/// Applies `change`, and returns whether it had a joint phase.
async fn apply(router: &Router, change: Change) -> bool {
    let (rebalancer, mut was_joint) = (router.rebalancer(), false);
    let plan = rebalancer.plan([change]).await.unwrap();
    rebalancer
        .apply(&plan, |it| was_joint |= it.phase == Phase::Joint)
        .await
        .unwrap();
    assert_eq!(plan.duration().1.is_zero(), !was_joint);
    was_joint
}

#[tokio::test]
async fn twenty_routers_add_one_semaphore_at_once_and_its_limit_holds() {
    for (arm, nodes) in ARMS.into_iter().flat_map(|it| [(it, 1), (it, 3)]) {
        let cluster = Cluster::start(arm, nodes);
        let mut routers = Vec::new();
        for _ in 0..20 {
            routers.push(builder(&cluster).connect().await.unwrap());
        }
        let (held, epoch) = (
            routers[0].acquire(KEY).await.unwrap(),
            routers[0].view().id().epoch,
        );
        // They disagree, and all must learn the one limit that wins.
        let calls = routers
            .iter()
            .zip(3..)
            .map(|(it, permits)| it.ensure_permits("api/", permits % 5 + 1));
        let limits: Vec<_> = join_all(calls)
            .await
            .into_iter()
            .map(Result::unwrap)
            .collect();
        assert_eq!(limits, [limits[0]; 20]);
        let mut permits = Vec::new();
        for router in &routers {
            assert_eq!(router.view().id().epoch, epoch + 1);
            permits.extend(router.permits("api/x").try_acquire().await);
        }
        assert_eq!(permits.len(), usize::from(limits[0]));
        held.extend().await.unwrap();
    }
}

#[tokio::test]
async fn different_additions_at_once_all_take_effect() {
    let cluster = Cluster::start(Arm::Redis, 3);
    let mut routers = Vec::new();
    for _ in 0..8 {
        routers.push(builder(&cluster).connect().await.unwrap());
    }
    join_all(routers.iter().zip(1..).map(async |(router, permits)| {
        let prefix = format!("{permits}/");
        assert_eq!(
            router.ensure_permits(&prefix, permits).await.unwrap(),
            permits
        );
        router.ensure_shared_leases().await.unwrap();
        drop(router.acquire(KEY).shared().await.unwrap());
    }))
    .await;
    let last = builder(&cluster).connect().await.unwrap();
    assert_eq!(last.view().topology().permits.len(), 8);
}

#[tokio::test]
async fn an_existing_limit_stays_and_bad_arguments_fail_even_then() {
    let router = Router::in_memory(1).await.unwrap();
    router.ensure_permits("api/", 5).await.unwrap();
    let view = router.view().id();
    for (prefix, permits) in [("api/", 9), ("api/", 1)] {
        assert_eq!(router.ensure_permits(prefix, permits).await.unwrap(), 5);
    }
    for (prefix, permits) in [("", 1), ("api/", 0), ("other/", u16::MAX)] {
        let error = router.ensure_permits(prefix, permits).await.unwrap_err();
        assert!(matches!(error, Error::Config(_)), "{error:?}");
    }
    assert_eq!(router.view().id(), view);
}

/// Returns how many permits of the semaphore `name` the router can hold at once.
async fn capacity(router: &Router, name: &str) -> usize {
    let mut held = vec![router.permits(name).acquire().await.unwrap()];
    while let Ok(permit) = router.permits(name).try_acquire().await {
        held.push(permit);
    }
    join_all(held.into_iter().map(|it| it.release()))
        .await
        .len()
}

#[tokio::test]
async fn a_longer_prefix_gets_its_own_limit_in_any_order() {
    for (arm, is_reversed) in ARMS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let cluster = Cluster::start(arm, 1);
        let router = builder(&cluster).connect().await.unwrap();
        let mut limits = [("t/1", 4), ("t/12", 2), ("t/13", 6)];
        if is_reversed {
            limits.reverse();
        }
        for (prefix, permits) in limits {
            assert_eq!(
                router.ensure_permits(prefix, permits).await.unwrap(),
                permits
            );
        }
        for (prefix, permits) in limits {
            assert_eq!(capacity(&router, prefix).await, usize::from(permits));
        }
    }
}

#[tokio::test]
async fn a_router_keeps_to_a_lower_limit_in_its_builder() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let first = builder(&cluster)
        .permits("api/", 5)
        .connect()
        .await
        .unwrap();
    let second = builder(&cluster)
        .permits("api/", 2)
        .connect()
        .await
        .unwrap();
    assert_eq!(second.ensure_permits("api/", 9).await.unwrap(), 2);
    assert_eq!(capacity(&second, "api/x").await, 2);
    assert_eq!(capacity(&first, "api/x").await, 5);
}

#[tokio::test]
async fn calls_wait_until_a_router_has_restored_what_another_process_lacks() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let link = Proxy::in_mode(socket(&cluster), Mode::Pass);
    let service = Router::builder().on_data_loss(OnDataLoss::Continue);
    let service = service.node("a", link.url()).connect().await.unwrap();
    service.ensure_shared_leases().await.unwrap();
    for prefix in ["api/bank", "mail/"] {
        service.ensure_permits(prefix, 2).await.unwrap();
    }

    link.set(Mode::Cut);
    cluster.forget();
    let other = builder(&cluster).on_data_loss(OnDataLoss::Continue);
    let other = other.connect().await.unwrap();
    for prefix in ["api/", "mail/"] {
        assert_eq!(other.ensure_permits(prefix, 5).await.unwrap(), 5);
    }
    link.set(Mode::Pass);
    drop(service.acquire("first").await.unwrap());
    let reader = service.acquire(KEY).shared().into_future();
    let (bank, mail) = (capacity(&service, "api/bank"), capacity(&service, "mail/"));
    let (reader, bank, mail) = tokio::join!(reader, bank, mail);
    assert_eq!((reader.is_ok(), bank, mail), (true, 2, 2));
}

fn socket(cluster: &Cluster) -> std::path::PathBuf {
    cluster.server(0).socket()
}

#[tokio::test]
async fn on_a_lazy_router_additions_and_their_calls_outlast_the_first_wait() {
    let cluster = Cluster::start(Arm::Redis, 1);
    cluster.forget();
    // Longer than the least time that an addition waits.
    let builder = builder(&cluster).init(Init::Wait).max_ttl(ms(6_000));
    let router = builder
        .configure(|it| it.router.wait = ms(0))
        .connect_lazy()
        .unwrap();
    let (limit, shared, permit, reader) = tokio::join!(
        router.ensure_permits("api/", 4),
        router.ensure_shared_leases(),
        router
            .permits("api/x")
            .acquire()
            .wait(ms(60_000))
            .into_future(),
        router.acquire(KEY).shared().wait(ms(60_000)).into_future(),
    );
    assert_eq!(limit.unwrap(), 4);
    drop((shared.unwrap(), permit.unwrap(), reader.unwrap()));
}

#[tokio::test]
async fn only_a_change_that_takes_something_away_has_a_joint_phase() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let router = builder(&cluster).max_ttl(ms(100)).connect().await.unwrap();
    router.ensure_permits("api/", 5).await.unwrap();
    for (change, is_joint) in [
        (limit("api/", Some(6)), false),
        (limit("api/x", Some(2)), true),
        (limit("api/x", None), false),
        (Change::SharedLeases(true), false),
        (Change::SharedLeases(false), true),
        (limit("api/", None), true),
    ] {
        assert_eq!(apply(&router, change.clone()).await, is_joint, "{change:?}");
    }
    // The router does not undo the operator's removal.
    router.ensure_shared_leases().await.unwrap();
    assert!(matches!(
        router.permits("api/x").limit(),
        Err(Error::NoPermits { .. })
    ));
}

#[tokio::test]
async fn a_call_waits_for_a_change_in_progress_and_leaves_it_alone() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let router = builder(&cluster)
        .max_ttl(RENEWED_TTL)
        .connect()
        .await
        .unwrap();
    let rebalancer = router.rebalancer();
    let plan = rebalancer.plan([Change::MaxTtl(ms(1_000))]).await.unwrap();
    let (joint, mut is_joint) = tokio::sync::watch::channel(false);
    let applied = rebalancer.apply(&plan, |it| _ = joint.send(it.phase == Phase::Joint));
    let added = async {
        is_joint.wait_for(|it| *it).await.unwrap();
        let other = builder(&cluster).init(Init::Never).connect().await.unwrap();
        other.ensure_permits("api/", 5).await.unwrap();
        other.view()
    };
    let (applied, view) = tokio::join!(applied, added);
    applied.unwrap();
    assert_eq!(view.topology().max_ttl(), ms(1_000));
}

#[tokio::test]
async fn without_a_majority_a_call_fails_as_transient() {
    let cluster = Cluster::start(Arm::Memory, 3);
    let router = builder(&cluster)
        .configure(|it| it.router.wait = ms(0))
        .connect()
        .await
        .unwrap();
    cluster.nodes[1..].iter().for_each(|it| it.stop());
    let error = router.ensure_shared_leases().await.unwrap_err();
    assert!(
        error.is_transient() && error.to_string().contains("no majority"),
        "{error:?}"
    );
}

#[tokio::test]
async fn a_router_adds_nothing_that_would_make_it_refuse_its_cluster() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let strict = builder(&cluster)
        .permits("api/", 2)
        .configure(|it| it.router.on_mismatch = OnMismatch::Refuse);
    let router = strict.connect().await.unwrap();
    assert_eq!(router.ensure_permits("api/", 3).await.unwrap(), 2);
    let error = router.ensure_shared_leases().await.unwrap_err();
    assert!(error.to_string().contains("on_mismatch"), "{error:?}");
}

#[test]
fn a_lazy_blocking_router_adds_both() {
    let cluster = Cluster::start(Arm::Redis, 1);
    let router = blocking::Router::build_lazy(builder(&cluster)).unwrap();
    assert_eq!(router.ensure_permits("api/", 1).unwrap(), 1);
    router.ensure_shared_leases().unwrap();
    drop(router.permits("api/x").acquire().lock().unwrap());
    drop(router.acquire(KEY).shared().lock().unwrap());
}
