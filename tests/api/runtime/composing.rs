//! Calls are futures and streams that other code can drive.

use futures_util::{Stream, StreamExt};
use ringlock::{Guard, Router};
use ringlock_test_support::KEY;

#[tokio::test]
async fn outcomes_are_a_stream() {
    let router = Router::in_memory(3).await.unwrap();
    let outcomes = router.acquire_many(0..100_u8).outcomes();
    assert_eq!(outcomes.size_hint(), (100, Some(100)));
    let fenced = outcomes.map(|(key, result)| (key, result.unwrap().fence()));
    let mut keys: Vec<u8> = fenced.map(|(key, _)| key).collect().await;
    keys.sort_unstable();
    assert!(keys.into_iter().eq(0..100));
}

/// By an async closure, a plain one, and a function.
#[tokio::test]
async fn scoped_work_can_be_spawned_in_every_form() {
    async fn count(lease: &Guard) -> u64 {
        tokio::task::yield_now().await;
        lease.fence().get()
    }
    let router = Router::in_memory(3).await.unwrap();
    let own = router.clone();
    let by_async = async move { own.with(KEY, async |lease| count(lease).await).await };
    let own = router.clone();
    let plain = async move {
        let work = own.with(KEY, |lease: &Guard| {
            let counted = lease.fence().get();
            async move { counted }
        });
        work.await
    };
    let by_function = async move { router.with(KEY, count).await };
    let counted = [
        tokio::spawn(by_async).await.unwrap().unwrap(),
        tokio::spawn(plain).await.unwrap().unwrap(),
        tokio::spawn(by_function).await.unwrap().unwrap(),
    ];
    assert!(counted.is_sorted_by(|one, next| one < next), "{counted:?}");
}

#[tokio::test]
async fn generic_code_awaits_an_acquire_without_a_bound() {
    async fn finish<T>(call: ringlock::Acquiring<T>) -> T {
        call.await.unwrap()
    }
    let router = Router::in_memory(1).await.unwrap();
    let guard = finish(router.acquire("k").into_future()).await;
    assert!(guard.loss().is_none());
}
