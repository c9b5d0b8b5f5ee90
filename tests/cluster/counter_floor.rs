//! Fencing tokens after an empty restart that no router has witnessed (T12).

use std::time::UNIX_EPOCH;

use ringlock::Router;
use ringlock::proto::membership::recovery::counter_floor;
use ringlock_test_support::{KEY, RedisServer};

#[tokio::test]
async fn fences_of_short_jobs_rise_over_empty_restarts() {
    let (mut server, port) = RedisServer::start_on_tcp(&[]);
    let url = format!("redis://127.0.0.1:{port}?max_ttl=2s&node_timeout=1s");
    let mut fences = Vec::new();
    for _ in 0..3 {
        let before = UNIX_EPOCH.elapsed().unwrap();
        let router = Router::connect(&url).await.unwrap();
        let fence = router.acquire(KEY).await.unwrap().fence();
        let floor = |time| counter_floor(fence.epoch(), time);
        let expected = floor(before)..floor(UNIX_EPOCH.elapsed().unwrap());
        assert!(
            expected.contains(&fence.counter()),
            "{fence:?} is not in {expected:?}"
        );
        fences.push(fence);
        drop(router);
        server.restart();
    }
    assert!(fences.is_sorted_by(|a, b| a < b), "{fences:?}");
}
