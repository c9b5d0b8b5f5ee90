//! Work that can fail under a lock.

use std::num::ParseIntError;

use ringlock::{Error, Loss, Router};
use ringlock_test_support::{KEY, ms};

#[tokio::test]
async fn any_error_of_the_work_is_one_of_the_call() {
    let router = Router::in_memory(3).await.unwrap();
    let read = async |text: &'static str| {
        let work = async |_: &ringlock::Guard| Ok(text.parse::<u32>()? + 1);
        router.run(KEY, work).await
    };
    assert_eq!(read("41").await.unwrap(), 42);
    let error = read("x").await.unwrap_err();
    let source = std::error::Error::source(&error).unwrap();
    assert!(source.is::<ParseIntError>(), "{error:#}");
    assert!(!error.is_contention() && !error.is_transient());
    let whole = "the work under the lock failed: invalid digit found in string";
    assert_eq!(format!("{error:#}"), whole);
    assert!(
        router.try_acquire(KEY).await.is_ok(),
        "the lock was given back"
    );
}

/// A caller that goes on after `?` has worked alone.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn a_lease_that_was_over_before_the_work_is_an_error() {
    let router = Router::in_memory(1).await.unwrap();
    let brief = || router.acquire(KEY).max_hold(ms(300));
    let done = brief().run(async |lease| Ok(lease.lost().await)).await;
    assert!(
        matches!(
            done,
            Err(Error::Lost {
                reason: Loss::MaxHold,
                ..
            })
        ),
        "{done:?}"
    );
    let failed = brief().run(async |lease| Err::<(), _>(lease.lost().await.to_string().into()));
    let failed = failed.await;
    assert!(
        matches!(
            failed,
            Err(Error::Work {
                lost: Some(Loss::MaxHold),
                ..
            })
        ),
        "{failed:?}"
    );
}

#[test]
fn the_same_without_async() {
    let router = ringlock::blocking::Router::in_memory(1).unwrap();
    let sum = router.run(KEY, |_| Ok("6".parse::<u32>()? * "7".parse::<u32>()?));
    assert_eq!(sum.unwrap(), 42);
    let all = router
        .acquire_all(["a", "b"])
        .run(|_| Ok("x".parse::<u32>()?));
    assert!(matches!(all, Err(Error::Work { .. })), "{all:?}");
}
