//! The guide's code that needs real servers. Each module is one code block.

#![expect(
    unreachable_pub,
    reason = "the guide shows the functions as an application has them"
)]

pub(crate) mod after_rslock;
pub(crate) mod after_set_nx;
mod periodic;
pub(crate) mod with_rslock;
pub(crate) mod with_set_nx;

use std::cell::RefCell;
use std::fs;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::join_all;
use ringlock::{Init, Router};
use ringlock_test_support::RedisServer;

#[test]
fn the_guide_shows_the_tested_code() {
    let read =
        |file: std::io::Result<fs::DirEntry>| fs::read_to_string(file.unwrap().path()).unwrap();
    let guide: String = fs::read_dir("docs/guide").unwrap().map(read).collect();
    for code in fs::read_dir("tests/redis/guide_code").unwrap().map(read) {
        assert!(guide.contains(&code), "the guide lacks:\n{code}");
    }
}

#[tokio::test]
async fn a_fleet_runs_a_job_once_in_each_period_and_repeats_a_failed_run() {
    let server = RedisServer::start();
    let client = redis::Client::open(server.admin_url()).unwrap();
    let data = client.get_multiplexed_async_connection().await.unwrap();
    let connect = |_| {
        Router::builder()
            .node("a", server.url())
            .init(Init::Now)
            .connect()
    };
    let fleet: Vec<_> = join_all((0..5).map(connect))
        .await
        .into_iter()
        .map(Result::unwrap)
        .collect();
    let runs = RefCell::new(Vec::new());
    for minute in 0..15 {
        let tick = async |router| {
            let report = async {
                anyhow::ensure!(minute != 5, "this run fails");
                runs.borrow_mut().push(minute);
                Ok(())
            };
            let now = UNIX_EPOCH + Duration::from_secs(60 * minute);
            let result = periodic::report_if_due(router, data.clone(), now, report).await;
            assert!(result.is_ok() || minute == 5, "{result:?}");
            assert!(router.drained().await);
        };
        join_all(fleet.iter().map(tick)).await;
    }
    assert_eq!(*runs.borrow(), [0, 6, 10]);
}
