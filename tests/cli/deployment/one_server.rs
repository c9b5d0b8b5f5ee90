//! The CLI on one ordinary server.

use ringlock_test_support::RedisServer;
use ringlock_test_support::cache::{VOLATILE, evict_all};

use crate::support::testbed::Testbed;

#[test]
fn the_first_exec_outlasts_the_announced_wait_unless_it_has_a_limit() {
    let testbed = Testbed::new(1, 1);
    // The configured limit of a connect is 2.5 s in all.
    let settings =
        "[router]\nttl = \"1s\"\nmax_ttl = \"7s\"\nwait = \"0s\"\nconnect_timeout = \"500ms\"";
    let node = format!("[[node]]\nname = \"a\"\nurl = \"{}\"", testbed.urls()[0]);
    std::fs::write(testbed.file(), format!("{settings}\n{node}")).unwrap();
    testbed.servers[0].flush();
    let limited = testbed.run(&["exec", "-n", "job", "--", "true"]);
    assert_eq!(limited.code, 3, "{limited:?}");
    assert!(limited.stderr.contains("have expired, in "), "{limited:?}");
    let run = testbed.run(&["exec", "job", "--", "true"]);
    assert_eq!(
        (run.code, run.stderr.matches("waiting").count()),
        (0, 1),
        "{run:?}"
    );
}

#[test]
fn status_and_doctor_show_the_setting() {
    let testbed = Testbed::new(1, 1);
    testbed.configure(&testbed.urls(), 1, "on_data_loss = \"continue\"");
    testbed.init();
    let (human, json) = testbed.both(&["status"], 0);
    assert!(human.contains("on_data_loss = \"continue\""), "{human}");
    assert_eq!(json["on_data_loss"], "continue");
    assert!(testbed.both(&["doctor"], 0).0.contains("two holders"));

    testbed.configure(&testbed.urls(), 1, "");
    assert!(testbed.both(&["doctor"], 4).0.contains("FAIL data loss"));
    let refused = testbed.run(&["exec", "job", "--", "true"]);
    assert!(
        refused.code != 0 && refused.stderr.contains("on_data_loss"),
        "{refused:?}"
    );
}

#[test]
fn status_and_doctor_name_an_eviction_and_the_choices() {
    let testbed = Testbed::from_servers(vec![RedisServer::start_with(&VOLATILE)], 1);
    testbed.init();
    assert!(testbed.both(&["doctor"], 0).0.contains("volatile-lru"));
    evict_all(&mut testbed.servers[0].client());
    for command in ["status", "doctor"] {
        let (human, _) = testbed.both(&[command], 4);
        assert!(
            human.contains("evicted") && human.contains("more memory"),
            "{human}"
        );
    }
}
