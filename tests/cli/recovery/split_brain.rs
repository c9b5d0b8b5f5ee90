//! Follows "Two clusters" in the guide, after a partial node list has created a second cluster.

use crate::support::operator::succeed;
use crate::support::operator::{raise_epoch, recreate};
use crate::support::servers::restart_with_data;
use crate::support::testbed::SHORT;
use crate::support::testbed::Testbed;

/// Returns three servers, of which `accidental` form a second cluster with a higher epoch. Its last
/// fencing token is in the file `fence`.
fn split(accidental: &[usize]) -> Testbed {
    let testbed = Testbed::short(3, 3, 1);
    recreate(&testbed, accidental, SHORT);
    raise_epoch(&testbed);
    succeed(
        &testbed,
        "ringlock exec k -- printenv RINGLOCK_FENCE > fence",
    );
    testbed.configure(&testbed.urls(), 1, SHORT);
    testbed
}

fn recover(testbed: &mut Testbed) {
    for server in &mut testbed.servers {
        server.flush();
    }
    succeed(testbed, "ringlock init");
    succeed(testbed, "ringlock raise-fences $(cat fence)");
    succeed(
        testbed,
        "[ $(ringlock exec k -- printenv RINGLOCK_FENCE) -gt $(cat fence) ]",
    );
    let (status, _) = testbed.both(&["status"], 0);
    assert!(!status.contains("retired"), "{status}");
}

fn is_reported_and_repaired(accidental: &[usize], restarted: &[usize]) {
    let mut testbed = split(accidental);
    for &node in restarted {
        restart_with_data(&mut testbed.servers[node]);
    }
    let [status, doctor] = ["status", "doctor"].map(|it| testbed.both(&[it], 4).0);
    for text in [&status, &doctor] {
        assert!(
            text.contains("\"Two") && !text.contains("ringlock readmit"),
            "{text}"
        );
    }
    assert!(
        status.contains("the servers belong to more than one cluster"),
        "{status}"
    );
    let real = format!("(members {};", testbed.urls().join(", "));
    assert!(
        status.matches("(members ").count() == 2 && status.contains(&real),
        "{status}"
    );
    recover(&mut testbed);
}

#[test]
fn after_the_accidental_server_has_restarted() {
    is_reported_and_repaired(&[0], &[0]);
}

#[test]
fn after_an_accidental_majority_has_restarted() {
    is_reported_and_repaired(&[0, 1], &[0, 1]);
}

#[test]
fn after_every_server_has_restarted() {
    is_reported_and_repaired(&[0], &[0, 1, 2]);
}

#[test]
fn the_real_nodes_are_not_said_to_have_left_when_they_are_down_or_empty() {
    let mut testbed = split(&[0]);
    testbed.servers[1].kill();
    testbed.servers[2].flush();
    let status = testbed.shell("ringlock status").stdout;
    assert!(
        status.contains("may serve another cluster") && status.contains("Two clusters"),
        "{status}"
    );
    testbed.servers[1].restart();
    restart_with_data(&mut testbed.servers[0]);
    let (status, _) = testbed.both(&["status"], 4);
    let stored = format!("(members {};", testbed.urls()[0]);
    assert!(status.contains(&stored), "{status}");
    recover(&mut testbed);
}
