//! A server changes between `plan` and `apply`.

use crate::support::operator::{assert_refused, succeed};
use crate::support::servers;
use crate::support::testbed::{SHORT, Testbed};

#[test]
fn a_cluster_that_was_created_on_the_joining_servers_is_not_followed() {
    let testbed = Testbed::short(3, 1, 1);
    let urls = testbed.urls();
    let add = format!("add b --url {} --and add c --url {}", urls[1], urls[2]);
    succeed(&testbed, &format!("ringlock plan {add} --out plan.json"));
    testbed.configure(&[urls[2].clone(), urls[1].clone()], 1, SHORT);
    testbed.amend("name = \"a\"", "name = \"c\"");
    succeed(
        &testbed,
        "ringlock init --now && ringlock abort --outdate-plans",
    );
    testbed.configure(&urls[..1], 1, SHORT);
    assert_refused(&testbed, "belongs to another cluster");
}

#[test]
fn a_node_moves_only_to_an_address_that_still_leads_to_it() {
    let testbed = Testbed::short(2, 1, 1);
    let address = testbed.file().with_file_name("new.sock");
    let link = |server: usize| {
        std::os::unix::fs::symlink(testbed.servers[server].socket(), &address).unwrap()
    };
    link(0);
    succeed(
        &testbed,
        &format!(
            "ringlock plan move a --url unix://{} --out plan.json",
            address.display()
        ),
    );
    std::fs::remove_file(&address).unwrap();
    assert_refused(&testbed, "a does not answer");
    link(1);
    assert_refused(&testbed, "leads to another server");
    std::fs::remove_file(&address).unwrap();
    link(0);
    succeed(&testbed, "ringlock apply plan.json");
}

#[test]
fn a_shrink_does_not_start_without_a_majority_of_the_remaining_nodes() {
    let mut testbed = Testbed::short(3, 3, 1);
    succeed(
        &testbed,
        "ringlock plan remove c --out plan.json | grep '2 of the 2 nodes'",
    );
    testbed.servers[1].kill();
    assert_refused(&testbed, "b does not answer");
}

#[test]
fn a_server_that_cannot_take_locks_does_not_join() {
    let testbed = Testbed::short(2, 1, 1);
    let (joining, url) = (&testbed.servers[1], &testbed.urls()[1]);
    let plan = format!("ringlock plan add b --url {url} --out plan.json");
    succeed(&testbed, &plan);

    servers::run(joining, &["CONFIG", "SET", "maxmemory", "1"]);
    assert_refused(&testbed, "b answers, but refuses");
    servers::run(joining, &["CONFIG", "SET", "maxmemory", "0"]);

    servers::run(
        joining,
        &["ACL", "SETUSER", "default", "resetkeys", "~ringlock!*"],
    );
    assert_refused(&testbed, "not on this server");
    let run = testbed.shell(&plan);
    assert!(
        run.code == 3 && run.stderr.contains("not on this server"),
        "{run:?}"
    );

    servers::run(joining, &["ACL", "SETUSER", "default", "allkeys"]);
    succeed(&testbed, "ringlock apply plan.json");
}
