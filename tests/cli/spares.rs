//! A server that failed to join the cluster later gets a member's address.

use crate::lowered_epochs::record;
use crate::membership::SHORT;
use crate::refusing;
use crate::snapshots::{change, succeed};
use crate::testbed::Testbed;

#[test]
fn a_router_replaces_the_old_view_on_a_server_that_failed_to_join() {
    let mut testbed = Testbed::short(5, 1, 1);
    let urls = testbed.urls();
    let add = |first: usize| {
        format!(
            "add b --url {} --and add c --url {}",
            urls[first],
            urls[first + 1]
        )
    };
    succeed(
        &testbed,
        &format!("ringlock plan {} --out plan.json", add(3)),
    );
    refusing::run(
        &testbed.servers[4],
        &["CONFIG", "SET", "min-replicas-to-write", "1"],
    );
    let run = testbed.shell("ringlock apply plan.json --patience 200ms");
    assert!(
        run.code == 3 && run.stderr.contains("c answers, but refuses"),
        "{run:?}"
    );
    change(&testbed, &add(1));
    testbed.configure(&urls[..3], 1, SHORT);

    testbed.servers[0].kill();
    let address = testbed.servers[0].socket();
    let link = address.with_extension("link");
    std::os::unix::fs::symlink(testbed.servers[3].socket(), &link).unwrap();
    std::fs::rename(link, address).unwrap();
    succeed(&testbed, "ringlock readmit --wait");
    let record = record(&testbed.servers[3]).expect("it was quarantined as a member");
    assert_eq!((record.requirements.members, record.skipped), (3, None));
}
