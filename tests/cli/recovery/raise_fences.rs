//! Fences after a total data loss: what `status` and `doctor` say, and `raise-fences`.

use std::time::{Instant, UNIX_EPOCH};

use ringlock::Fence;
use ringlock_proto::membership::raise::MAX_RAISED_FENCE;
use ringlock_proto::membership::token_clock;
use ringlock_test_support::shim::{self, Shim};
use ringlock_test_support::{RedisServer, hours_above};

use crate::support::testbed::Testbed;
use crate::support::testbed::{JOINT, SHORT};

#[track_caller]
fn fence(testbed: &Testbed) -> Fence {
    let run = testbed.run(&["exec", "k", "--", "sh", "-c", "echo $RINGLOCK_FENCE"]);
    assert_eq!(run.code, 0, "{run:?}");
    run.stdout.trim().parse().unwrap()
}

/// Returns the fence that the token clock shows in this many `hours`.
fn in_hours(hours: u64) -> String {
    let now = token_clock::reading(UNIX_EPOCH.elapsed().unwrap());
    hours_above(now.try_into().unwrap(), hours).to_string()
}

fn epoch(testbed: &Testbed) -> u32 {
    let status = testbed.run(&["status", "--json"]).json();
    status["epoch"].as_u64().unwrap().try_into().unwrap()
}

#[test]
fn fences_that_were_raised_above_the_clock_need_another_raise_after_a_total_loss() {
    let mut testbed = Testbed::short(3, 3, 1);
    testbed.remove_init_now();
    let run = testbed.run(&["raise-fences", &in_hours(48)]);
    assert_eq!(run.code, 0, "{run:?}");
    let stored = fence(&testbed);

    // Being ahead is reported, and is no fault.
    let (text, status) = testbed.both(&["status"], 0);
    let until = status["epoch_ahead_until"].as_str().unwrap();
    let time = humantime::parse_rfc3339(until).unwrap();
    let seconds = time.duration_since(UNIX_EPOCH).unwrap().as_secs();
    let reached = token_clock::time_of(stored.get()).as_secs();
    assert!((reached + 1..=reached + 2).contains(&seconds), "{until}");
    let (doctor, checks) = testbed.both(&["doctor"], 0);
    assert_eq!(checks["verdict"], "ok", "{doctor}");
    assert!(
        doctor.contains(&format!("a total data loss before {until}")),
        "{doctor}"
    );
    assert!(!text.contains("data loss"), "{text}");

    testbed.servers.iter_mut().for_each(RedisServer::kill);
    testbed.servers = (0..3).map(|_| RedisServer::start()).collect();
    testbed.configure(&testbed.urls(), 1, SHORT);
    let raise = ["raise-fences", &stored.to_string(), "--json"];
    let run = testbed.run(&raise);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(run.stderr.contains("ringlock init"), "{run:?}");
    assert_eq!(testbed.run(&["init"]).code, 0);
    assert!(fence(&testbed) < stored);

    let raised = testbed.run(&raise).json();
    assert_eq!(raised["is_raised"], true, "{raised}");
    assert_eq!(raised["above"], stored.to_string());
    assert!(fence(&testbed) > stored);
    let repeated = testbed.run(&raise).json();
    assert_eq!(repeated["is_raised"], false, "{repeated}");
    assert_eq!(repeated["to"], raised["to"]);
}

#[test]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "the library that steps a server's clock is made for Linux"
)]
fn fences_are_ahead_until_the_slowest_clock_has_passed_them() {
    let directory = tempfile::tempdir().unwrap();
    let library = shim::compile(directory.path()).unwrap();
    let mut shim = Shim::new(library, directory.path().join("settings"));
    let testbed = Testbed::from_servers(vec![RedisServer::start_in(shim.environment())], 1);
    testbed.init();
    let (text, status) = testbed.both(&["status"], 0);
    assert!(status["epoch_ahead_until"].is_null(), "{status}");
    assert!(!text.contains("total data loss"), "{text}");
    let (doctor, _) = testbed.both(&["doctor"], 0);
    assert!(
        doctor.contains("tokens would keep increasing after a total data loss"),
        "{doctor}"
    );

    shim.step(-5 * 3_600_000);
    let (_, status) = testbed.both(&["status"], 0);
    assert!(status["epoch_ahead_until"].is_string(), "{status}");
}

/// The tolerance of D13. The cluster has `continue` and is flushed at once, so little else separates them.
#[test]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "the library that steps a server's clock is made for Linux"
)]
fn fences_rise_through_a_total_loss_unless_the_clock_goes_back_by_more_than_the_outage() {
    let directory = tempfile::tempdir().unwrap();
    let library = shim::compile(directory.path()).unwrap();
    let mut shim = Shim::new(library, directory.path().join("settings"));
    let testbed = Testbed::from_servers(vec![RedisServer::start_in(shim.environment())], 1);
    testbed.configure(&testbed.urls(), 1, "on_data_loss = \"continue\"");
    for (excess, rises) in [(0, true), (60_000, false)] {
        let before = fence(&testbed);
        testbed.servers[0].flush();
        let lost_at = Instant::now();
        let status = testbed.run(&["status"]);
        assert_ne!(status.code, 0, "{status:?}");
        shim.step(-(lost_at.elapsed().as_millis() as i64) - excess);
        assert_eq!(fence(&testbed) > before, rises);
    }
}

#[test]
fn implausible_fences_are_refused_and_change_nothing() {
    let testbed = Testbed::short(1, 1, 1);
    let before = epoch(&testbed);
    let far_ahead = in_hours(2 * 365 * 24);
    for (fence, expected) in [
        ("-5", "without a sign"),
        ("0", "from 1 to"),
        ("", "from 1 to"),
        ("twelve", "from 1 to"),
        ("9223372036854775808", "from 1 to"),
        ("1.0757621766160384e+18", "floating-point"),
        ("1075762176616038401.0", "floating-point"),
        (&far_ahead, "--allow-far-ahead"),
    ] {
        let run = testbed.run(&["raise-fences", fence]);
        assert_eq!(run.code, 2, "{fence}: {run:?}");
        assert!(run.stderr.contains(expected), "{fence}: {run:?}");
    }
    let reserved = (MAX_RAISED_FENCE + 1).to_string();
    let run = testbed.run(&["raise-fences", &reserved, "--allow-far-ahead"]);
    assert_eq!(run.code, 2, "{run:?}");
    assert!(run.stderr.contains("top eighth"), "{run:?}");
    assert_eq!(epoch(&testbed), before);

    let run = testbed.run(&["raise-fences", &far_ahead, "--allow-far-ahead"]);
    assert_eq!(run.code, 0, "{run:?}");
    assert!(fence(&testbed) > far_ahead.parse().unwrap());
}

#[test]
fn a_raise_fails_while_a_node_is_unreachable() {
    let testbed = Testbed::short(3, 3, 1);
    let stored = in_hours(48);
    testbed.servers[2].freeze();
    let run = testbed.run(&["raise-fences", &stored, "--patience", "1s"]);
    testbed.servers[2].thaw();
    assert_eq!(run.code, 3, "{run:?}");
    for part in ["c does not answer", "repeat the command"] {
        assert!(run.stderr.contains(part), "{run:?}");
    }
    let run = testbed.run(&["raise-fences", &stored]);
    assert_eq!(run.code, 0, "{run:?}");
    testbed.both(&["status"], 0);
}

#[test]
fn a_raise_is_refused_during_a_membership_change() {
    let testbed = Testbed::with_times(1, 1, 1, "max_ttl = \"30s\"");
    let plan = testbed.plan(&["reweight", "a", "2"]);
    assert_eq!(testbed.interrupt(&["apply", &plan], JOINT).code, 130);
    let joint = epoch(&testbed);
    let run = testbed.run(&["raise-fences", &in_hours(48)]);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(run.stderr.contains("a change is in progress"), "{run:?}");
    assert_eq!(epoch(&testbed), joint);
}
