//! What operations cost in round trips, commands and bytes.

use std::time::Duration;

use ringlock::node::Node;
use ringlock::node::redis::{RedisNode, RedisOptions};
use ringlock_test_support::node::{Inbox, acquire, now, serving};
use ringlock_test_support::proxy::{Mode, Proxy};
use ringlock_test_support::{PROMPTLY, RedisServer, eventually, ms};

use crate::encodings::{is_granted, keys};

const LONG: Duration = Duration::from_secs(60);

/// Asserts that `total` acquires reach a distant server before the client has read any reply.
/// The node's task gets to run after each `burst` of them.
async fn assert_one_round_trip(total: usize, burst: usize) {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.socket(), ms(100));
    let node: RedisNode = serving(&proxy.url(), RedisOptions::default()).await;
    proxy.set(Mode::Late);
    let inbox = Inbox::new(total);
    for index in 0..total {
        let request = acquire(&format!("k{index}"), index as u128);
        node.submit(request, now() + LONG, inbox.slot(index));
        if (index + 1) % burst == 0 {
            tokio::task::yield_now().await;
        }
    }
    eventually(PROMPTLY, "the server has every lock", || {
        keys(&server).len() == total
    })
    .await;
    assert_eq!(inbox.missing(), total);
    proxy.set(Mode::Pass);
    assert!(inbox.all(LONG).await.iter().all(is_granted));
}

#[tokio::test]
async fn a_burst_takes_one_round_trip() {
    assert_one_round_trip(10, 10).await;
}

/// They exceed the rate limit of flushes, so a timer sends the last ones.
#[tokio::test]
async fn independent_requests_take_one_round_trip() {
    assert_one_round_trip(40, 1).await;
}

#[tokio::test]
async fn thousands_of_requests_are_in_flight_to_a_distant_server() {
    assert_one_round_trip(2_500, 2_500).await;
}
