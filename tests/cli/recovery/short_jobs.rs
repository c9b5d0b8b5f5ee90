//! A cluster whose only processes exit at once recovers without an operator (M13).

use std::time::{Duration, Instant};

use ringlock_test_support::wait_until;

use crate::support::operator::succeed;
use crate::support::servers::restart_with_data;
use crate::support::testbed::Testbed;

const TIMES: &str = "max_ttl = \"4s\"\nview_lease = \"2s\"";
const QUARANTINE: Duration = Duration::from_secs(6);

fn run_job(testbed: &Testbed) -> i32 {
    // Node c owns this key.
    testbed
        .run(&["exec", "-n", "orders/42", "--ttl", "4s", "--", "true"])
        .code
}

fn serves(testbed: &Testbed) -> bool {
    redis::Cmd::exists("ringlock!id")
        .query(&mut testbed.servers[2].client())
        .unwrap()
}

fn run_jobs_until_it_serves(testbed: &Testbed) {
    wait_until(3 * QUARANTINE, "a job readmits the node", || {
        run_job(testbed) == 0 && serves(testbed)
    });
}

#[test]
fn jobs_readmit_a_restarted_server_after_its_whole_quarantine() {
    for replicas in [1, 3] {
        let mut testbed = Testbed::with_times(3, 3, replicas, TIMES);
        testbed.servers[2].restart();
        let restarted = Instant::now();
        run_jobs_until_it_serves(&testbed);
        assert!(restarted.elapsed() > QUARANTINE);
    }
}

#[test]
fn the_second_job_runs() {
    let mut testbed = Testbed::with_times(3, 3, 1, TIMES);
    testbed.servers[2].restart();
    assert_eq!(run_job(&testbed), 3);
    // Makes the quarantine a minute older.
    redis::Cmd::hincr("ringlock!m", "since", -60_000)
        .exec(&mut testbed.servers[2].client())
        .unwrap();
    assert_eq!(run_job(&testbed), 0);
}

#[test]
fn jobs_end_a_seal_whether_or_not_its_server_restarts() {
    for restarts in [false, true] {
        let mut testbed = Testbed::with_times(3, 3, 1, TIMES);
        succeed(&testbed, "ringlock seal c");
        if restarts {
            restart_with_data(&mut testbed.servers[2]);
        }
        assert_eq!(run_job(&testbed), 3);
        run_jobs_until_it_serves(&testbed);
    }
}
