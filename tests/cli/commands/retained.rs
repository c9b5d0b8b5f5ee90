//! Forced release of locks that a process may retain between callers.

use std::time::{Duration, Instant};

use ringlock::{Init, Router};
use ringlock_test_support::{
    KEY, RedisServer, TEST_TIMEOUT, least_user, operators_rights, retention_rights,
};

use crate::support::testbed::Testbed;

const LONG: Duration = Duration::from_secs(10);

async fn router(testbed: &Testbed) -> Router {
    let builder = Router::builder().node("a", testbed.servers[0].url());
    let builder = builder.init(Init::Now).retain(LONG);
    builder.connect().await.unwrap()
}

/// Leaves an idle lease with the process. Leases are retained once its server tells it who else
/// wants them.
async fn retain(owner: &Router, testbed: &Testbed) {
    let begun = Instant::now();
    while testbed.get(0, KEY).is_none() {
        assert!(begun.elapsed() < TEST_TIMEOUT, "no lease is retained");
        owner.acquire(KEY).await.unwrap().release().await.unwrap();
    }
}

/// Takes the lock by force; returns the outcome on the one node.
fn release(testbed: &Testbed, code: i32) -> (String, String) {
    let run = testbed.run(&["release", KEY, "--force", "--json"]);
    assert_eq!(run.code, code, "{run:?}");
    let node = &run.json()["nodes"][0];
    let text = |field: &str| node[field].as_str().unwrap_or_default().to_owned();
    (text("outcome"), text("reason"))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_process_does_not_hand_them_on() {
    let testbed = Testbed::new(1, 1);
    let (owner, other) = (router(&testbed).await, router(&testbed).await);
    retain(&owner, &testbed).await;
    // It is gone before the command deletes anything.
    assert_eq!(release(&testbed, 0).0, "gone");
    let held = other.try_acquire(KEY).await.unwrap();
    let refused = owner.try_acquire(KEY).await.unwrap_err();
    assert!(refused.is_contention(), "{refused}");
    held.release().await.unwrap();

    // One that a caller holds is taken from it, and ends with the caller.
    let held = owner.acquire(KEY).await.unwrap();
    assert_eq!(release(&testbed, 0).0, "released");
    let next = other.acquire(KEY).await.unwrap();
    assert!(next.fence() > held.fence());
    drop(held);
    let refused = owner.try_acquire(KEY).await.unwrap_err();
    assert!(refused.is_contention(), "{refused}");
}

/// A user who cannot ask the process must not delete what it keeps.
#[tokio::test(flavor = "multi_thread")]
async fn they_stay_where_the_process_cannot_be_asked() {
    let user = least_user("s3cret");
    let arguments: Vec<&str> = user.iter().map(String::as_str).collect();
    let (server, port) = RedisServer::start_on_tcp(&arguments);
    let testbed = Testbed::from_servers(vec![server], 1);
    let owner = router(&testbed).await;
    retain(&owner, &testbed).await;
    let rights = operators_rights();
    let rights: Vec<&str> = rights.iter().map(String::as_str).collect();
    testbed.servers[0].set_user("ringlock", &rights);
    let url = format!("redis://ringlock:s3cret@127.0.0.1:{port}");
    testbed.configure(&[url], 1, "");
    let (outcome, reason) = release(&testbed, 3);
    assert_eq!(outcome, "failed", "{reason}");
    assert!(reason.contains("publish"), "{reason}");
    assert!(testbed.get(0, KEY).is_some());
    let rights = retention_rights();
    let rights: Vec<&str> = rights.iter().map(String::as_str).collect();
    testbed.servers[0].set_user("ringlock", &rights);
    assert_eq!(release(&testbed, 0).0, "gone");
}
