//! What a service without client tracking would bill.

use std::time::Duration;

use ringlock::Router;
use ringlock_test_support::service::UPSTASH;
use ringlock_test_support::{KEY, amount};

use super::{Backend, assert_busy};

#[tokio::test]
async fn a_service_gets_no_identity_checks_and_no_clock_readings() {
    let backend = Backend::start(Some(UPSTASH));
    let service = backend.service.as_ref().unwrap();
    let sent = |what: &str| {
        let counts = service.take_counts();
        println!("{what}: {} {counts:?}", counts.values().sum::<u64>());
        counts
    };
    let seconds = amount(1, 60) as u64;
    let period = Duration::from_secs(seconds);
    Router::connect(&*backend.url)
        .await
        .unwrap()
        .shutdown()
        .await;
    sent("the first start");
    let router = Router::connect(&*backend.url).await.unwrap();
    sent("a connect");

    for key in 0..100 {
        router.acquire(key).await.unwrap().release().await.unwrap();
    }
    let counts = sent("100 locks");
    assert_eq!(Vec::from_iter(counts.keys()), ["EVALSHA"]);
    // A slow run may include a periodic STATUS.
    assert!((200..=204).contains(&counts["EVALSHA"]));

    tokio::time::sleep(period).await;
    assert!(sent(&format!("idle for {seconds} s")).values().sum::<u64>() <= 1 + seconds / 4);
    let held = router.acquire(KEY).keep_alive().await.unwrap();
    tokio::time::sleep(period).await;
    assert!(
        sent(&format!("a holder for {seconds} s"))
            .values()
            .sum::<u64>()
            <= 4 + seconds
    );
    held.release().await.unwrap();

    let mut hold = redis::cmd("SET");
    hold.arg((format!("ringlock:{KEY}"), "another client", "EX", 600));
    hold.exec(&mut backend.server.client()).unwrap();
    service.take_counts();
    assert_busy(router.acquire(KEY).wait(period).await);
    assert!(
        sent(&format!("a waiter for {seconds} s"))
            .values()
            .sum::<u64>()
            <= 60 + 20 * seconds
    );
}
