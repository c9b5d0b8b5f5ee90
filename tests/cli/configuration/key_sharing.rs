//! Locks that share their key prefix with other clients and with application data.

use crate::support::testbed::{TOKEN, Testbed};

fn cluster(nodes: usize, replicas: usize, prefix: &str) -> Testbed {
    let testbed = Testbed::new(nodes, replicas);
    testbed.configure(
        &testbed.urls(),
        replicas,
        &format!("key_prefix = {prefix:?}"),
    );
    testbed
}

#[test]
fn a_layout_that_does_not_exclude_other_clients_gets_a_warning() {
    const WARNING: &str = "do not exclude each other";
    for (nodes, replicas, prefix, is_due) in [
        (1, 1, "", false),
        (3, 3, "", false),
        (3, 1, "", true),
        (3, 1, "a:", false),
    ] {
        let testbed = cluster(nodes, replicas, prefix);
        for command in [&["doctor"][..], &["exec", "job", "--", "true"], &["doctor"]] {
            let run = testbed.run(command);
            assert_eq!(run.code, 0, "{run:?}");
            assert_eq!(format!("{run:?}").contains(WARNING), is_due, "{run:?}");
        }
        if replicas == 3 {
            let run = testbed.run(&["plan", "replicas", "1"]);
            assert!(run.stderr.contains(WARNING), "{run:?}");
        }
    }
}

#[test]
fn application_data_is_neither_listed_nor_released() {
    let testbed = cluster(1, 1, "");
    testbed.init();
    let mut client = testbed.servers[0].client();
    let digest = &TOKEN[..32];
    redis::pipe()
        .set("balance", 100)
        .set_ex("cache", "page", 600)
        .set_ex("digest", digest, 600)
        .zadd("index", digest, 1_u64 << 50)
        .set_ex("job", TOKEN, 600)
        .exec(&mut client)
        .unwrap();
    let run = testbed.run(&["locks", "--limit", "1", "-o", "name"]);
    assert_eq!((run.code, &*run.stdout), (0, "job\n"), "{run:?}");
    for key in ["balance", "cache", "digest", "index", "job"] {
        let run = testbed.run(&["release", key, "--force"]);
        let exists: bool = redis::Cmd::exists(key).query(&mut client).unwrap();
        assert_eq!(
            (run.code == 0, !exists),
            (key == "job", key == "job"),
            "{run:?}"
        );
    }
}

#[test]
fn keys_outside_the_acl_and_data_under_a_custom_prefix_are_skipped() {
    let (server, port) = ringlock_test_support::RedisServer::start_on_tcp(&[]);
    server.set_user("app", &["on", ">pw", "~ringlock!*", "~app:*", "+@all"]);
    redis::pipe()
        .set("other", 1)
        .set_ex("app:session", "{}", 600)
        .set_ex("app:job", TOKEN, 600)
        .exec(&mut server.client())
        .unwrap();
    let testbed = Testbed::from_servers(vec![server], 1);
    for (prefix, listed) in [("", "app:job\n"), ("app:", "job\n")] {
        let url = format!("redis://app:pw@127.0.0.1:{port}?key_prefix={prefix}");
        let run = testbed.run(&["--nodes", &url, "locks", "-o", "name"]);
        assert_eq!((run.code, &*run.stdout), (0, listed), "{run:?}");
        assert_eq!(
            run.stderr.contains("were not checked"),
            prefix.is_empty(),
            "{run:?}"
        );
    }
}

#[test]
fn a_lock_without_a_label_is_listed_under_a_custom_prefix() {
    let testbed = Testbed::new(1, 1);
    testbed.configure(&testbed.urls(), 1, "key_prefix = 'app:'\nlabel = ''");
    testbed.init();
    redis::Cmd::set_ex("app:session", &TOKEN[..32], 600)
        .exec(&mut testbed.servers[0].client())
        .unwrap();
    let (program, urls) = (env!("CARGO_BIN_EXE_ringlock"), testbed.urls());
    let run = testbed.run(&[
        "exec", "job", "--", program, "--nodes", &urls[0], "locks", "-o", "name",
    ]);
    assert_eq!((run.code, &*run.stdout), (0, "job\n"), "{run:?}");
    assert_eq!(testbed.run(&["locks", "-o", "name"]).stdout, "");
}

#[test]
fn a_foreign_lock_is_counted_and_released_only_on_request() {
    let testbed = cluster(1, 1, "");
    testbed.init();
    let mut client = testbed.servers[0].client();
    redis::pipe()
        .set_ex("job", "old client", 600)
        .zadd("index", &TOKEN[..32], 1_u64 << 50)
        .exec(&mut client)
        .unwrap();
    let (text, json) = testbed.both(&["locks"], 0);
    assert!(
        json["skipped_entries"] == 2 && text.contains("locks: 2"),
        "{text}"
    );
    let refused = testbed.run(&["release", "job", "--force"]);
    let advice = refused.stderr.split('`').nth(1).unwrap();
    assert_eq!(testbed.run(&["release", "job", "--foreign"]).code, 2);
    for (key, is_lock) in [("job", true), ("index", false), ("'ringlock!id'", false)] {
        let run = testbed.shell(&advice.replace("KEY", key));
        let exists: bool = redis::Cmd::exists(key.trim_matches('\''))
            .query(&mut client)
            .unwrap();
        assert_eq!(exists, !is_lock, "{run:?}");
    }
}
