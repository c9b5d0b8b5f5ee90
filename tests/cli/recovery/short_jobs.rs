//! A cluster whose only processes exit at once recovers without an operator (M13).

use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

use ringlock::{Config, Router, blocking};
use ringlock_test_support::proxy::Proxy;
use ringlock_test_support::{RedisServer, wait_until};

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

/// Lets `seconds` pass on all servers. Returns true if both that have stayed up have a timer.
fn age_timers(testbed: &Testbed, seconds: u64) -> bool {
    let time = Duration::from_secs(seconds);
    testbed.servers[2].age_quarantine(time);
    let counts = [0, 1].map(|node| testbed.servers[node].age_timers(time));
    counts.iter().all(|&it| it > 0)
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
    age_timers(&testbed, 60);
    assert_eq!(run_job(&testbed), 0);
}

#[test]
fn jobs_that_name_only_one_node_readmit_another() {
    let mut testbed = Testbed::with_times(3, 3, 3, TIMES);
    testbed.configure(&testbed.urls()[..1], 1, TIMES);
    testbed.amend("init = \"now\"", "init = \"never\"");
    testbed.servers[2].restart();
    assert_eq!(run_job(&testbed), 0);
    assert!(age_timers(&testbed, 0));
    age_timers(&testbed, 60);
    assert_eq!(run_job(&testbed), 0);
    wait_until(QUARANTINE, "the node serves", || serves(&testbed));
}

/// At this distance, a router that does not wait is gone long before the restarted member has reconnected.
#[test]
fn a_distant_job_polls_again_only_if_it_can_take_a_step() {
    let mut testbed = Testbed::new(3, 3);
    let proxy =
        |node: usize| Proxy::start(testbed.servers[node].socket(), Duration::from_millis(150));
    let proxies = [0, 1, 2].map(proxy);
    testbed.configure(&proxies.each_ref().map(Proxy::url), 3, "");
    testbed.amend("connect_timeout = \"3s\"", "");
    succeed(&testbed, "ringlock init --now");
    let scripts_of_a_job = |testbed: &Testbed| {
        let before = testbed.servers[0].call_count("evalsha");
        blocking::Router::connect(Config::load(testbed.file()).unwrap())
            .unwrap()
            .shutdown();
        testbed.servers[0].call_count("evalsha") - before
    };
    let require_replicas = |testbed: &Testbed, count| {
        redis::cmd("CONFIG")
            .arg(&["SET", "min-replicas-to-write", count])
            .exec(&mut testbed.servers[2].client())
            .unwrap();
    };
    let healthy = scripts_of_a_job(&testbed);

    testbed.servers[2].restart();
    require_replicas(&testbed, "1");
    assert_eq!(scripts_of_a_job(&testbed), healthy, "writes are refused");
    require_replicas(&testbed, "0");
    assert!(scripts_of_a_job(&testbed) > healthy);
    assert!(age_timers(&testbed, 0));
    assert_eq!(
        scripts_of_a_job(&testbed),
        healthy + 1,
        "it reads the timer"
    );
    age_timers(&testbed, 60);
    assert!(scripts_of_a_job(&testbed) > healthy + 1);
    wait_until(QUARANTINE, "the node serves", || serves(&testbed));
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

#[test]
fn two_routers_with_one_call_each_readmit_a_replica() {
    let jobs: [fn(Config); 4] = [
        |config| in_runtime(async { Router::connect_lazy(config) }),
        |config| in_runtime(Router::connect(config)),
        |config| {
            drop(
                blocking::Router::connect(config)
                    .unwrap()
                    .acquire("k")
                    .lock()
                    .unwrap(),
            )
        },
        |config| {
            drop(
                blocking::Router::connect_lazy(config)
                    .unwrap()
                    .acquire("k")
                    .lock()
                    .unwrap(),
            )
        },
    ];
    for job in jobs {
        let mut testbed = Testbed::with_times(3, 3, 3, "");
        let config = Config::load(testbed.file()).unwrap();
        testbed.servers[2].restart();
        job(config.clone());
        assert!(age_timers(&testbed, 0), "the exit did not wait");
        age_timers(&testbed, 60);
        job(config);
        wait_until(QUARANTINE, "the node serves", || serves(&testbed));
    }
}

fn in_runtime(connect: impl Future<Output = ringlock::Result<Router>>) {
    let job = async { drop(connect.await.unwrap().acquire("k").await.unwrap()) };
    tokio::runtime::Runtime::new().unwrap().block_on(job);
}

#[test]
fn no_single_clock_ends_a_quarantine_or_a_failover() {
    for has_failover in [false, true] {
        let mut testbed = Testbed::with_times(3, 3, 1, &format!("failover = {has_failover}"));
        testbed.servers[2].kill();
        if !has_failover {
            testbed.servers[2].spawn();
        }
        assert_eq!(run_job(&testbed), 3);
        assert!(testbed.servers[0].age_timers(Duration::from_secs(60)) > 0);
        assert_eq!(run_job(&testbed), 3);
        testbed.servers[1].age_timers(Duration::from_secs(60));
        if !has_failover {
            assert_eq!(run_job(&testbed), 3, "the node's own clock must agree");
            testbed.servers[2].age_quarantine(Duration::from_secs(60));
        }
        assert_eq!(run_job(&testbed), 0);
    }
}

#[test]
fn jobs_fail_over_a_server_that_cannot_grant_and_return_its_keys() {
    type Fault = fn(&RedisServer, bool);
    let faults: [Fault; 3] = [
        |server, is_on| {
            if is_on {
                server.freeze()
            } else {
                server.thaw()
            }
        },
        |server, is_on| configure(server, "maxmemory", is_on),
        |server, is_on| configure(server, "min-replicas-to-write", is_on),
    ];
    for fault in faults {
        let testbed = Testbed::with_times(3, 3, 1, "view_lease = \"3s\"\nfailover = true");
        let failover = || testbed.run(&["status", "--json"]).json()["failover"].clone();
        fault(&testbed.servers[2], true);
        assert_eq!(run_job(&testbed), 3);
        for server in &testbed.servers[..2] {
            assert!(server.age_timers(Duration::from_secs(60)) > 0);
        }
        assert_eq!(run_job(&testbed), 0);

        fault(&testbed.servers[2], false);
        // One job finds the server back, one begins the return, and one completes it.
        for [out, next_out] in [[&["c"][..], &["c"]], [&["c"], &[]], [&[], &[]]] {
            assert_eq!(run_job(&testbed), 0);
            assert_eq!(
                failover(),
                serde_json::json!({"out": out, "next_out": next_out})
            );
            age_timers(&testbed, 60);
        }
    }
}

fn configure(server: &RedisServer, setting: &str, is_on: bool) {
    let mut set = redis::cmd("CONFIG");
    set.arg(("SET", setting, u8::from(is_on)));
    set.exec(&mut server.client()).unwrap();
}

#[test]
fn a_resumed_change_credits_the_time_before_its_interruption() {
    let testbed = Testbed::with_times(4, 3, 1, "");
    let plan = testbed.plan(&["add", "d", "--url", &testbed.urls()[3]]);
    let mut apply = testbed.command(&["apply", &plan]).spawn().unwrap();
    wait_until(QUARANTINE, "the joint phase is timed", || {
        age_timers(&testbed, 0)
    });
    apply.kill().unwrap();
    apply.wait().unwrap();
    age_timers(&testbed, 60);
    let resumed = Instant::now();
    succeed(&testbed, "ringlock resume");
    assert!(
        resumed.elapsed() < Duration::from_secs(30),
        "it has waited for max_ttl"
    );
}

#[test]
fn a_signal_ends_a_job_that_stays_to_begin_a_failover() {
    let mut testbed = Testbed::with_times(3, 3, 1, "view_lease = \"600s\"\nfailover = true");
    testbed.servers[2].kill();
    let scripts = || testbed.servers[0].call_count("evalsha");
    let before = scripts();
    let mut job = testbed
        .command(&["exec", "-n", "orders/42", "--", "true"])
        .spawn()
        .unwrap();
    wait_until(QUARANTINE, "it has polled twice", || {
        scripts() >= before + 5
    });
    rustix::process::kill_process(
        rustix::process::Pid::from_child(&job),
        rustix::process::Signal::TERM,
    )
    .unwrap();
    wait_until(QUARANTINE, "it exits", || job.try_wait().unwrap().is_some());
    assert_eq!(job.wait().unwrap().signal(), Some(15));
}
