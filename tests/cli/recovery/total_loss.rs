//! Fencing tokens through a total data loss that no process remembers, with no step by an operator.

use crate::support::operator::{FORCE, change, succeed};
use crate::support::testbed::{SHORT, Testbed};

const KEYS: [&str; 4] = ["a", "b", "c", "d"];

fn fences(testbed: &Testbed) -> [u64; 4] {
    KEYS.map(|key| {
        let run = testbed.run(&["exec", key, "--", "printenv", "RINGLOCK_FENCE"]);
        assert_eq!(run.code, 0, "{run:?}");
        run.stdout.trim().parse().unwrap()
    })
}

/// Flushes the servers, and starts a new cluster by locking.
#[track_caller]
fn assert_fences_rise(testbed: &Testbed, servers: usize) {
    let before = fences(testbed);
    testbed.servers[..servers].iter().for_each(|it| it.flush());
    let after = fences(testbed);
    assert!(
        before.iter().max() < after.iter().min(),
        "{before:?} {after:?}"
    );
}

#[test]
fn after_changes_and_earlier_losses() {
    for (replicas, setting) in [(1, "wait"), (3, "wait"), (1, "continue"), (3, "continue")] {
        let testbed = Testbed::short(3, 3, replicas);
        testbed.servers.iter().for_each(|it| it.flush());
        let settings = format!("{SHORT}\non_data_loss = \"{setting}\"");
        testbed.configure(&testbed.urls(), replicas, &settings);
        testbed.remove_init_now();
        assert_fences_rise(&testbed, 3);
        change(&testbed, "reweight a 2");
        assert_fences_rise(&testbed, 3);
    }
}

#[test]
fn after_a_force() {
    let mut testbed = Testbed::short(2, 2, 1);
    testbed.servers[1].kill();
    succeed(&testbed, &format!("{FORCE} --abandon b"));
    testbed.configure(&testbed.urls()[..1], 1, SHORT);
    testbed.remove_init_now();
    assert_fences_rise(&testbed, 1);
}

#[test]
fn after_an_automatic_failover() {
    let settings = format!("{SHORT}\nfailover = true");
    let testbed = Testbed::with_times(3, 3, 1, &settings);
    testbed.remove_init_now();
    let first = testbed.epoch();
    testbed.servers[1].freeze();
    for key in 0..8 {
        succeed(&testbed, &format!("ringlock exec k{key} --wait 30 -- true"));
    }
    testbed.servers[1].thaw();
    assert!(testbed.epoch() > first, "node b has not failed over");
    assert_fences_rise(&testbed, 3);
}
