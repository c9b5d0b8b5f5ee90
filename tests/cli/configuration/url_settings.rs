//! Settings in URLs that stand in for a configuration.

use ringlock_test_support::RedisServer;

use crate::support::testbed::{Run, TOKEN, Testbed};

/// Returns a server, and its URL up to the query.
fn server() -> (Testbed, String) {
    let (server, port) = RedisServer::start_on_tcp(&[]);
    (
        Testbed::from_servers(vec![server], 1),
        format!("redis://127.0.0.1:{port}"),
    )
}

fn try_job(testbed: &Testbed, url: &str) -> Run {
    testbed.run(&["--nodes", url, "exec", "-n", "job", "--", "true"])
}

#[test]
fn they_apply_to_a_new_cluster() {
    let (testbed, url) = server();
    for (query, problem) in [("init=never", "never"), ("init=now&replicas=3", "replicas")] {
        let run = try_job(&testbed, &format!("{url}?{query}"));
        assert!(run.code != 0 && run.stderr.contains(problem), "{run:?}");
    }
    redis::Cmd::set_ex("job", "old client", 600)
        .exec(&mut testbed.servers[0].client())
        .unwrap();
    let url = format!("{url}?init=now&key_prefix=&max_ttl=1m");
    let run = try_job(&testbed, &url);
    assert!(
        run.code == 6 && run.stderr.contains("warning: with init=now"),
        "{run:?}"
    );
    testbed.both(&["--nodes", &url, "doctor"], 0);
}

#[test]
fn an_existing_cluster_keeps_its_values_with_a_warning() {
    let (testbed, url) = server();
    testbed.both(&["--nodes", &url, "init", "--now"], 0);
    testbed.set(0, "job", TOKEN, 600_000);
    let url = format!("{url}?max_ttl=1m&view_lease=1s&name=x&pool=4");
    let run = try_job(&testbed, &url);
    assert_eq!(run.code, 6, "{run:?}");
    let (doctor, _) = testbed.both(&["--nodes", &url, "doctor"], 0);
    for name in ["max_ttl", "view_lease"] {
        let warning = format!("{name} is set to");
        assert!(
            run.stderr.contains(&warning) && doctor.contains(&warning),
            "{run:?} {doctor}"
        );
    }
    assert!(doctor.contains("parameters: name, pool"), "{doctor}");
    assert_eq!(
        testbed
            .run(&["--nodes", &url, "locks", "-o", "name"])
            .stdout,
        "job\n"
    );
}

#[test]
fn a_setting_in_the_url_of_a_file_is_refused() {
    let (testbed, url) = server();
    testbed.configure(&[format!("{url}?key_prefix=")], 1, "");
    let run = testbed.run(&["exec", "job", "--", "true"]);
    assert!(
        run.code == 2 && run.stderr.contains("set it there"),
        "{run:?}"
    );
}

/// Cron mails whatever a job prints.
#[test]
fn shared_leases_that_do_not_apply_concern_only_read_locks() {
    let (testbed, url) = server();
    testbed.both(&["--nodes", &url, "init", "--now"], 0);
    let url = format!("{url}?shared_leases=true");
    let run = try_job(&testbed, &url);
    assert!(run.code == 0 && run.stderr.is_empty(), "{run:?}");
    let run = testbed.run(&["--nodes", &url, "exec", "--shared", "doc", "--", "true"]);
    assert!(run.stderr.contains("plan shared-leases on"), "{run:?}");
    let doctor = testbed.run(&["--nodes", &url, "doctor"]).stdout;
    assert!(doctor.contains("shared_leases is set"), "{doctor}");
}

#[test]
fn the_advice_at_a_first_start_works_as_printed() {
    let (testbed, url) = server();
    let run = try_job(&testbed, &format!("{url}?connect_timeout=1s"));
    let advised = testbed.shell(run.stderr.split('`').nth(1).unwrap());
    assert_eq!(advised.code, 0, "{advised:?}");
    assert_eq!(try_job(&testbed, &url).code, 0);
}

#[test]
fn the_database_and_tls_parameters_of_other_clients_are_never_dropped_silently() {
    let (testbed, url) = server();
    for (rest, code, text) in [
        ("?dbindex=2", 2, "may select a database"),
        (
            "/1?pool=4;defaultDatabase=2",
            2,
            "separate parameters with &",
        ),
        ("?parameters%5Bdatabase%5D=2", 2, "may select a database"),
        ("?scheme=tls", 2, "write rediss://"),
        ("?ssl[cafile]=ca.pem", 2, "write rediss://"),
        ("?ssl=true&connect_timeout=1s", 3, "can be reached"),
        ("?ssl=false&pool=4&family=0", 0, ""),
    ] {
        let run = try_job(&testbed, &format!("{url}{rest}&on_data_loss=continue"));
        assert!(
            run.code == code && run.stderr.contains(text),
            "{rest}: {run:?}"
        );
    }
}

#[test]
fn the_wait_after_a_restart_names_its_reason_and_a_remedy() {
    let (mut testbed, url) = server();
    testbed.both(&["--nodes", &url, "init", "--now"], 0);
    crate::support::servers::restart_with_data(&mut testbed.servers[0]);
    let job = ["--nodes", &url, "exec", "job", "--", "true"];
    let run = testbed.interrupt(&job, "on_data_loss=continue");
    assert!(run.stderr.contains("servers have restarted"), "{run:?}");
    let run = testbed.interrupt(&["--nodes", &url, "init"], "on_data_loss=continue");
    assert!(run.stderr.contains("servers have restarted"), "{run:?}");
}

#[test]
fn a_change_to_a_default_asks_for_no_setting_that_the_urls_lack() {
    let (testbed, url) = server();
    let url = format!("{url}?ttl=1s&max_ttl=1s");
    let init = format!("{url}&view_lease=1s&on_data_loss=continue");
    testbed.both(&["--nodes", &init, "init", "--now"], 0);
    let file = testbed.file().with_file_name("plan.json");
    let file = file.to_str().unwrap();
    let plan = ["plan", "on-data-loss", "wait", "--out", file];
    assert_eq!(
        testbed.run(&[&["--nodes", &url], &plan[..]].concat()).code,
        0
    );
    let run = testbed.run(&["--nodes", &url, "apply", file]);
    assert!(run.code == 0 && !run.stdout.contains("next:"), "{run:?}");
}

#[test]
fn a_change_compares_the_new_value_with_the_one_in_the_urls() {
    let (testbed, url) = server();
    let with = |max_ttl: &str| format!("{url}?ttl=1s&view_lease=1s&max_ttl={max_ttl}");
    testbed.both(&["--nodes", &with("1s"), "init", "--now"], 0);
    let file = testbed.file().with_file_name("plan.json");
    let file = file.to_str().unwrap();
    let url = with("2s");
    for (max_ttl, is_outdated) in [("2s", false), ("3s", true)] {
        let plan = testbed.run(&["--nodes", &url, "plan", "max-ttl", max_ttl, "--out", file]);
        assert_eq!(plan.code, 0, "{plan:?}");
        let run = testbed.run(&["--nodes", &url, "apply", file]);
        assert_eq!(
            (run.code, run.stdout.contains("next:")),
            (0, is_outdated),
            "{run:?}"
        );
    }
}

#[test]
fn the_advice_for_a_throwaway_server_ends_its_waits() {
    let (mut testbed, url) = server();
    let run = try_job(&testbed, &format!("{url}?max_ttl=4s"));
    assert!(run.stderr.contains("on_data_loss=continue"), "{run:?}");
    testbed.both(
        &["--nodes", &format!("{url}?max_ttl=4s"), "init", "--now"],
        0,
    );
    let run = try_job(&testbed, &format!("{url}?on_data_loss=continue"));
    assert!(run.stderr.contains("use an empty database"), "{run:?}");
    for _ in 0..2 {
        crate::support::servers::restart_with_data(&mut testbed.servers[0]);
        let run = try_job(&testbed, &format!("{url}/1?on_data_loss=continue"));
        assert!(run.code == 0 && !run.stderr.contains("expired"), "{run:?}");
    }
}

#[test]
fn a_parameter_that_was_meant_as_a_setting_is_refused() {
    let (testbed, url) = server();
    for (parameter, advice) in [
        ("key_prefx=", "write key_prefix"),
        ("int=never", "write init"),
        ("on_data_los=wait", "write on_data_loss"),
        ("namespace=staging", "set namespace in a file"),
    ] {
        let run = try_job(&testbed, &format!("{url}?{parameter}"));
        assert!(run.code != 0 && run.stderr.contains(advice), "{run:?}");
    }
    let harmless =
        "timeout=5&max_retries=3&client_name=a&connect_timeout_ms=100&pool_size=4&retry=1";
    let run = try_job(&testbed, &format!("{url}?init=now&{harmless}"));
    assert_eq!(run.code, 0, "{run:?}");
}
