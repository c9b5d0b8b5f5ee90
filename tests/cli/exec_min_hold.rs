//! `exec` with a key that stays locked after its command.

use crate::testbed::{TTL, Testbed, WAIT};

#[test]
fn a_short_job_keeps_its_key_for_the_minimum_hold_time() {
    let testbed = Testbed::new(3, 3);
    testbed.init();
    let job = ["exec", "k", "--at-least", TTL, "--note", "on web-1", "-n"];
    let job = [&job[..], &["--", "true"]].concat();
    assert_eq!(testbed.run(&job).code, 0);
    let next = testbed.run(&job);
    assert_eq!(next.code, 6, "{next:?}");
    assert!(next.stderr.contains("(on web-1)"), "{next:?}");
}

#[test]
fn nobody_gets_a_lost_lock_for_a_while() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let exec = ["exec", "k", "--max-hold", "300ms", "--lock-delay", TTL];
    let lost = testbed.run(&[&exec[..], &["--", "sh", "-c", WAIT]].concat());
    assert_eq!(lost.code, 7, "{lost:?}");
    let next = testbed.run(&["exec", "k", "-n", "--", "true"]);
    assert_eq!(next.code, 6, "{next:?}");
    // A release leaves nothing.
    let exec = ["exec", "other", "--lock-delay", TTL, "--", "true"];
    assert_eq!(testbed.run(&exec).code, 0);
    assert_eq!(testbed.get(0, "other"), None);
}
