//! The ACL permissions that the CLI's user needs.

use std::io::Write;

use crate::support::testbed::{TOKEN, Testbed};
use ringlock_test_support::{RedisServer, least_user, operators_rights, queue_rights};

/// The routers' rights are enough for every command that looks at no lock.
#[test]
fn most_commands_need_no_more_than_routers() {
    let user = [least_user("s3cret"), queue_rights()].concat();
    let arguments: Vec<&str> = user.iter().map(String::as_str).collect();
    let (server, port) = RedisServer::start_on_tcp(&arguments);
    let testbed = Testbed::from_servers(vec![server], 1);
    let url = format!("redis://ringlock:s3cret@127.0.0.1:{port}");
    testbed.configure(std::slice::from_ref(&url), 1, "max_ttl = \"1s\"");
    testbed.servers[0].denied();
    for command in [
        &["init", "--now"][..],
        &["init"],
        &["status"],
        &["doctor"],
        &["ring"],
        &["route", "k"],
        &["readmit"],
        &["exec", "k", "--", "true"],
    ] {
        let run = testbed.run(command);
        assert_eq!((run.code, &*run.stderr), (0, ""), "{command:?}: {run:?}");
    }
    assert!(testbed.run(&["ring"]).stdout.starts_with("view "));
    assert_eq!(testbed.servers[0].denied(), [""; 0]);
    let run = testbed.run(&["plan", "max-ttl", "2s"]);
    assert_eq!(run.code, 0, "{run:?}");
    assert!(run.stderr.contains("'scan'"), "{run:?}");

    // A user that may not see the view is told so.
    testbed.servers[0].set_user("ringlock", &["-hmget"]);
    for command in [&["init"][..], &["ring"], &["readmit"]] {
        let run = testbed.run(command);
        assert_eq!(run.code, 3, "{command:?}: {run:?}");
        assert!(run.stderr.contains("'hmget'"), "{command:?}: {run:?}");
    }
}

/// The guide's user with the operators' rights can inspect everything, and
/// every right is necessary.
#[test]
fn as_the_guide_has_them() {
    let user = [least_user("s3cret"), queue_rights()].concat();
    let mut arguments = vec!["--appendonly", "yes", "--appendfsync", "always"];
    arguments.extend(user.iter().map(String::as_str));
    let (server, port) = RedisServer::start_on_tcp(&arguments);
    let testbed = Testbed::from_servers(vec![server], 1);
    testbed.configure(
        &[format!("redis://ringlock:s3cret@127.0.0.1:{port}")],
        1,
        "",
    );
    let mut file = std::fs::OpenOptions::new()
        .append(true)
        .open(testbed.file())
        .unwrap();
    writeln!(file, "durable = true").unwrap();
    let server = &testbed.servers[0];
    testbed.init();
    let look = || {
        testbed.set(0, "k", TOKEN, 60_000);
        let commands: [&[&str]; 6] = [
            &["status"],
            &["status", "--hot", "--for", "200ms"],
            &["doctor"],
            &["locks"],
            &["locks", "--key", "k"],
            &["release", "k", "--force"],
        ];
        commands.map(|command| testbed.run(command).code)
    };
    let rights = operators_rights();
    server.set_user(
        "ringlock",
        &rights.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    server.denied();
    assert_eq!(look(), [0; 6]);
    assert_eq!(server.denied(), [""; 0]);
    for right in rights.iter().map(|right| right.trim_start_matches('+')) {
        server.set_user("ringlock", &[&format!("-{right}")]);
        let codes = look();
        let denied = server.denied();
        let command = right.split('|').next().unwrap();
        assert!(
            denied
                .iter()
                .any(|object| object == right || object == command),
            "nobody needs {right}: {codes:?}, {denied:?}"
        );
        server.set_user("ringlock", &[&format!("+{right}")]);
    }
}

#[test]
fn doctor_names_the_rights_that_wait_queues_need() {
    let (server, port) = RedisServer::start_on_tcp(&[]);
    let testbed = Testbed::from_servers(vec![server], 1);
    let server = &testbed.servers[0];
    server.set_user("app", &["on", ">pw", "~*", "resetchannels", "+@all"]);
    testbed.configure(&[format!("redis://app:pw@127.0.0.1:{port}")], 1, "");
    let (doctor, _) = testbed.both(&["doctor"], 0);
    let (_, advice) = doctor.split_once("ACL SETUSER app ").expect(&doctor);
    server.set_user(
        "app",
        &advice
            .lines()
            .next()
            .unwrap()
            .split(' ')
            .collect::<Vec<_>>(),
    );
    assert!(!testbed.both(&["doctor"], 0).0.contains("cannot queue"));
}

#[test]
fn a_user_with_one_key_prefix_is_told_to_set_the_namespace() {
    let (server, port) = RedisServer::start_on_tcp(&[]);
    server.set_user("app", &["on", ">pw", "~app:*", "&*", "+@all"]);
    let testbed = Testbed::from_servers(vec![server], 1);
    let urls = [format!("redis://app:pw@127.0.0.1:{port}")];
    testbed.configure(&urls, 1, "key_prefix = 'app:lock:'");
    for command in [&["doctor"][..], &["exec", "job", "--", "true"]] {
        let run = testbed.run(command);
        assert!(format!("{run:?}").contains("namespace"), "{run:?}");
    }
    testbed.configure(
        &urls,
        1,
        "key_prefix = 'app:lock:'\nnamespace = 'app:ringlock'",
    );
    testbed.init();
}
