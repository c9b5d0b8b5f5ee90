//! Later uses of a server that failed to join a cluster.

use crate::support::operator::assert_refused;
use crate::support::operator::{change, succeed};
use crate::support::servers::record;
use crate::support::servers::require_replicas;
use crate::support::testbed::SHORT;
use crate::support::testbed::Testbed;

/// Returns the change that adds the server at `first` and the next one.
fn add(testbed: &Testbed, first: usize) -> String {
    let urls = testbed.urls();
    format!(
        "add b --url {} --and add c --url {}",
        urls[first],
        urls[first + 1]
    )
}

/// Leaves the server at `spare` in quarantine, because the next one rejects writes.
fn fail_to_add(testbed: &Testbed, spare: usize) {
    succeed(
        testbed,
        &format!("ringlock plan {} --out plan.json", add(testbed, spare)),
    );
    require_replicas(&testbed.servers[spare + 1], "1");
    assert_refused(testbed, "c answers, but refuses");
}

#[test]
fn another_cluster_accepts_it_only_once_it_is_empty() {
    let (testbed, other) = (Testbed::short(3, 1, 1), Testbed::short(1, 1, 1));
    let plan = format!("ringlock plan add b --url {}", testbed.urls()[1]);
    succeed(&other, &format!("{plan} --out plan.json"));
    fail_to_add(&testbed, 1);
    for command in [&plan, "ringlock apply plan.json"] {
        let run = other.shell(command);
        let is_explained = format!("{}{}", run.stdout, run.stderr).contains("has quarantined it");
        assert!(run.code != 0 && is_explained, "{run:?}");
    }
    testbed.servers[1].flush();
    succeed(&other, "ringlock apply plan.json");
}

#[test]
fn a_router_replaces_its_old_view_when_it_gets_a_members_address() {
    let mut testbed = Testbed::short(5, 1, 1);
    fail_to_add(&testbed, 3);
    change(&testbed, &add(&testbed, 1));
    testbed.configure(&testbed.urls()[..3], 1, SHORT);

    testbed.servers[0].kill();
    let address = testbed.servers[0].socket();
    let link = address.with_extension("link");
    std::os::unix::fs::symlink(testbed.servers[3].socket(), &link).unwrap();
    std::fs::rename(link, address).unwrap();
    succeed(&testbed, "ringlock readmit --wait");
    let record = record(&testbed.servers[3]).expect("it was quarantined as a member");
    assert_eq!((record.requirements.members, record.skipped), (3, None));
}
