//! A service and its unit test, as users wrote them for revision `4d02b92c`.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use ringlock::{Acquiring, Error, MemoryNode, PermitGuard, Router};

async fn connect() -> Router {
    let builder = Router::builder().memory_node(MemoryNode::new("a"));
    builder.permits("api/", 4).connect().await.unwrap()
}

#[tokio::test]
async fn a_release_reaches_a_large_call_within_a_few_yields() {
    let permits = connect().await.permits("api/stripe");
    let held = permits.acquire().await.unwrap();
    let large: Acquiring<PermitGuard> = permits.acquire().weight(4).into_future();
    let large = tokio::spawn(large);
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert!(!large.is_finished());
    drop(held);
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    assert!(large.is_finished());
    drop(large.await.unwrap().unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_locks_its_keys_and_shuts_down() {
    let router = connect().await;
    let ship = |order: u32| router.scope(format!("orders/{order}"), async move |_| Ok(order));
    let shipped = stream::iter(1..=100).map(ship).buffer_unordered(16);
    let shipped: Vec<Result<u32, Error>> = shipped.collect().await;
    assert_eq!(shipped.into_iter().flatten().sum::<u32>(), 5_050);
    let report = router.graceful_shutdown(Duration::from_secs(20)).await;
    assert!(report.is_clean());
}
