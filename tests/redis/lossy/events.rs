//! Every kind of lock on each server, after each kind of data loss.

use std::time::{Instant, UNIX_EPOCH};

use ringlock::{Fence, Router};
use ringlock_proto::membership::numbering::epoch_from_time;
use ringlock_test_support::service::{
    AZURE_CACHE, ENTERPRISE, ENTERPRISE_SHARDED, Profile, UPSTASH,
};
use ringlock_test_support::{TEST_TIMEOUT, until_ok};

use super::{Backend, check_every_kind};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Nothing,
    Flush,
    Restart,
    /// An empty server takes over behind open connections.
    HiddenRestart,
    /// A replica takes over that has missed the last grants.
    StaleReplica,
    /// It has also missed the last recovery.
    OldReplica,
    /// The keys that match this pattern are evicted.
    Eviction(&'static str),
}

const EVENTS: [Event; 12] = [
    Event::Nothing,
    Event::Flush,
    Event::Restart,
    Event::HiddenRestart,
    Event::StaleReplica,
    Event::OldReplica,
    Event::Eviction("*!id"),
    Event::Eviction("*!m"),
    Event::Eviction("*!c"),
    Event::Eviction("*![mc]"),
    Event::Eviction("*!id *!c"),
    Event::Eviction("*!id *!m"),
];

/// Two recoveries, and the additions.
const MAX_EPOCHS: u32 = 36;

async fn lock(router: &Router) -> Fence {
    let guard = router.acquire("probe").wait(TEST_TIMEOUT).await.unwrap();
    let fence = guard.fence();
    guard.release().await.unwrap();
    fence
}

/// Causes `event`, and returns the last fencing token before it.
async fn cause(event: Event, backend: &mut Backend, router: &Router) -> Fence {
    let promote = backend.replica();
    if event == Event::OldReplica {
        backend.server.flush();
    }
    let fence = lock(router).await;
    match event {
        Event::Nothing => {}
        Event::Flush => backend.server.flush(),
        Event::Restart => backend.server.restart(),
        Event::HiddenRestart => backend.evict("*"),
        Event::StaleReplica | Event::OldReplica => promote(),
        Event::Eviction(patterns) => patterns.split(' ').for_each(|it| backend.evict(it)),
    }
    if !matches!(event, Event::Nothing | Event::Flush | Event::Eviction(_)) {
        backend.service.iter().for_each(|it| it.forget_scripts());
    }
    fence
}

/// Each event is met first by a running router, and then once more by a new process.
async fn locking_resumes(profile: Option<Profile>) {
    let mut backend = Backend::start(profile);
    let running = backend.connect().await;
    for (event, is_new_first) in EVENTS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let epoch = running.view().id().epoch;
        let before = cause(event, &mut backend, &running).await;
        let began = Instant::now();
        let first = if is_new_first {
            lock(&backend.connect().await).await
        } else {
            lock(&running).await
        };
        let pause = began.elapsed();
        let new = backend.connect().await;
        lock(&running).await;
        check_every_kind(&running, &new).await;
        lock(&new).await;
        let name = profile.map_or("allkeys-lru", |it| it.name);
        let tokens = if first > before { "rose" } else { "fell" };
        println!("{name}, {event:?}, new process {is_new_first}: {pause:.0?}, tokens {tokens}");
        let (after, clock) = (new.view().id().epoch, UNIX_EPOCH.elapsed().unwrap());
        assert!(after <= epoch.max(epoch_from_time(clock)) + MAX_EPOCHS);
        assert!(after == epoch || event != Event::Nothing);
        let is_replica = matches!(event, Event::StaleReplica | Event::OldReplica);
        assert!(first > before || is_replica);
    }
}

#[tokio::test]
async fn on_azure_cache() {
    locking_resumes(Some(AZURE_CACHE)).await;
}

#[tokio::test]
async fn on_redis_enterprise() {
    locking_resumes(Some(ENTERPRISE)).await;
}

#[tokio::test]
async fn on_sharded_redis_enterprise() {
    locking_resumes(Some(ENTERPRISE_SHARDED)).await;
}

#[tokio::test]
async fn on_upstash() {
    locking_resumes(Some(UPSTASH)).await;
}

#[tokio::test]
async fn on_a_cache() {
    locking_resumes(None).await;
}

#[tokio::test]
async fn an_evicted_counter_gives_no_low_token_to_a_connection_without_grants() {
    let backend = Backend::start(None);
    let before = lock(&backend.connect().await).await;
    let idle = backend.connect().await;
    backend.evict("*!c");
    assert!(lock(&idle).await > before);
}

#[tokio::test]
async fn a_router_follows_another_view_of_an_epoch_that_the_server_has_lost() {
    let backend = Backend::start(Some(ENTERPRISE));
    let one = backend.connect().await;
    lock(&one).await;
    let promote = backend.replica();
    one.ensure_permits("one/", 1).await.unwrap();
    lock(&one).await;
    promote();
    let other = backend.connect().await;
    other.ensure_permits("other/", 1).await.unwrap();
    lock(&other).await;
    lock(&one).await;
    check_every_kind(&one, &other).await;
    let permit = until_ok(TEST_TIMEOUT, || one.permits("one/x").acquire()).await;
    permit.release().await.unwrap();
}

#[tokio::test]
async fn additions_return_after_another_process_has_recreated_the_cluster() {
    let backend = Backend::start(None);
    let router = backend.connect().await;
    backend.server.flush();
    let plain = Router::connect(&*backend.url).await.unwrap();
    lock(&router).await;
    until_ok(TEST_TIMEOUT, || router.permits("api/y").acquire())
        .await
        .release()
        .await
        .unwrap();
    lock(&plain).await;
    check_every_kind(&router, &plain).await;
}

#[cfg(feature = "redis-1")]
#[tokio::test]
async fn fenced_writes_reject_a_holder_from_before_an_eviction() {
    use ringlock::redis::{Fenced, is_late};

    for profile in [
        Some(AZURE_CACHE),
        Some(ENTERPRISE_SHARDED),
        Some(UPSTASH),
        None,
    ] {
        let backend = Backend::start(profile);
        let router = backend.connect().await;
        let client = redis::Client::open(backend.plain_url()).unwrap();
        let mut data = client.get_connection().unwrap();
        let mut write = |fence: Fence| {
            redis::Cmd::set("balance", 1)
                .fenced("balance", fence)
                .exec(&mut data)
        };
        let earlier = lock(&router).await;
        write(earlier).unwrap();
        backend.evict("*!c");
        write(lock(&router).await).unwrap();
        assert!(is_late(&write(earlier).unwrap_err()));
    }
}
