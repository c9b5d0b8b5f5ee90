//! Passwords, options and files as people write them.

use ringlock_test_support::RedisServer;

use crate::support::testbed::{Run, Testbed};

impl Testbed {
    /// Takes a lock at this url, with `value` in the environment variable of it.
    fn log_in(&self, url: &str, value: &str) -> Run {
        self.configure(&[url.to_owned()], 1, "");
        let mut command = self.command(&["exec", "k", "--init", "--", "true"]);
        Run::from_output(command.env("SECRET", value).output().unwrap())
    }

    /// Runs the program with a configuration of nodes that do not exist.
    fn offline(&self, arguments: &[&str]) -> Run {
        let urls = ["a", "b", "c"].map(|_| "redis://127.0.0.1:1".to_owned());
        self.configure(&urls, 3, "");
        self.run(arguments)
    }
}

#[test]
fn a_password_may_have_any_character() {
    let (server, port) = RedisServer::start_on_tcp(&[]);
    let socket = server.socket().display().to_string();
    let testbed = Testbed::from_servers(vec![server], 1);
    let host = format!("redis://bob:${{SECRET}}@127.0.0.1:{port}");
    let socket = format!("unix://{socket}?user=bob&pass=${{SECRET}}");
    let login = format!("redis://${{SECRET}}@127.0.0.1:{port}");
    let whole = "${SECRET}".to_owned();
    let url = format!("redis://bob:a%2Fb@127.0.0.1:{port}");
    for (password, places) in [
        (
            "Qh7/2mXc9fZk",
            &[(&host, "Qh7/2mXc9fZk"), (&login, "bob:Qh7/2mXc9fZk")][..],
        ),
        (
            "a?b#c@d:e%f+g&h i",
            &[(&host, "a?b#c@d:e%f+g&h i"), (&socket, "a?b#c@d:e%f+g&h i")],
        ),
        ("ab%41cd", &[(&host, "ab%41cd"), (&socket, "ab%41cd")]),
        // A variable with the whole URL has the password escaped.
        ("a/b", &[(&whole, &url), (&host, "a/b\n")]),
    ] {
        let rule = format!(">{password}");
        testbed.servers[0].set_user("bob", &["reset", "on", &rule, "~*", "&*", "+@all"]);
        for (url, value) in places {
            let run = testbed.log_in(url, value);
            assert_eq!((run.code, &*run.stderr), (0, ""), "{url} {value}");
        }
        assert_eq!(testbed.log_in(&host, "a%2Fb").code, 3);
        let run = testbed.log_in(&host, "another");
        assert!(run.code == 3 && run.stderr.contains("WRONGPASS"), "{run:?}");
        assert!(!run.stderr.contains("another"), "{run:?}");
    }
}

#[test]
fn a_place_on_the_ring_is_calculated_without_a_server() {
    let testbed = Testbed::from_servers(Vec::new(), 1);
    let run = testbed.offline(&["route", "k", "--offline", "--json"]);
    assert_eq!(run.code, 0, "{run:?}");
    let route = run.json();
    assert_eq!(route["source"], "configured");
    assert_eq!(
        (&route["quorum"], &route["view"]),
        (&2.into(), &serde_json::Value::Null)
    );
    let run = testbed.offline(&["ring", "--offline"]);
    assert_eq!(run.code, 0, "{run:?}");
    assert!(
        run.stdout
            .starts_with("as configured; no server was queried\n"),
        "{run:?}"
    );
    let run = testbed.offline(&["route", "k"]);
    assert_eq!(run.code, 3, "{run:?}");
}

#[test]
fn a_route_is_calculated_for_the_largest_cluster() {
    let testbed = Testbed::from_servers(Vec::new(), 1);
    let node = |it| format!("[[node]]\nname = 'n{it}'\nurl = 'redis://127.0.0.1:1/{it}'\n");
    std::fs::write(testbed.file(), (0..4096).map(node).collect::<String>()).unwrap();
    let route = testbed.run(&["route", "k", "--offline", "--json"]).json();
    assert_eq!(route["successors"].as_array().unwrap().len(), 4096);
}

#[test]
fn a_duration_without_a_clear_unit_is_refused_everywhere() {
    let testbed = Testbed::from_servers(Vec::new(), 1);
    for arguments in [
        &["exec", "k", "--ttl", "5M", "--", "true"][..],
        &["plan", "max-ttl", "30"],
        &["plan", "view-lease", "1M"],
        &["resume", "--patience", "30"],
        &["top", "--every", "2S"],
        &["status", "--hot", "--for", "3"],
    ] {
        let run = testbed.offline(arguments);
        assert!(
            run.code == 2 && run.stderr.contains("lowercase unit"),
            "{run:?}"
        );
    }
}

#[test]
fn a_prefix_that_ends_in_a_star_gets_a_warning() {
    let testbed = Testbed::new(1, 1);
    let rules =
        "[[override]]\nprefix = 'a/*'\nreplicas = 1\n[[retain]]\nprefix = 'b/*'\ntime = '1s'";
    testbed.configure(&testbed.urls(), 1, rules);
    testbed.init();
    let (doctor, _) = testbed.both(&["doctor"], 0);
    let plan = testbed.run(&["plan", "permits", "c/*", "2"]);
    for (text, prefix) in [(&doctor, "a/*"), (&doctor, "b/*"), (&plan.stderr, "c/*")] {
        assert!(
            text.contains(&format!("\"{prefix}\" matches only")),
            "{text}"
        );
    }
}
