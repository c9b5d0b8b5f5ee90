//! Lists of URLs that name only some nodes, and `init = "never"` without a file.

use crate::support::testbed::SHORT;
use crate::support::testbed::Testbed;

const NEVER: (&str, &str) = ("RINGLOCK_INIT", "never");

#[test]
fn doctor_fails_for_a_partial_list_until_a_remedy_is_applied() {
    let testbed = Testbed::short(3, 3, 3);
    let urls = testbed.urls();
    let (some, all) = (urls[..2].join(","), urls.join(","));
    let from_variable = [("RINGLOCK_NODES", &*some), ("RINGLOCK_INIT", "wait")];
    for run in [
        testbed.run_in(&[], &["doctor", "--nodes", &some]),
        testbed.run_in(&from_variable, &["doctor"]),
    ] {
        assert_eq!(run.code, 4, "{run:?}");
        for part in [
            "FAIL node list: the URLs list 2 of 3 nodes",
            &format!("list all nodes (add {})", urls[2]),
            "--no-init or RINGLOCK_INIT=never",
        ] {
            assert!(run.stdout.contains(part), "{part}: {run:?}");
        }
    }
    for run in [
        testbed.run_in(&[], &["doctor", "--nodes", &all]),
        testbed.run_in(&from_variable, &["doctor", "--no-init"]),
        testbed.run_in(&[NEVER], &["doctor", "--nodes", &some]),
    ] {
        assert_eq!(run.code, 0, "{run:?}");
    }
}

#[test]
fn a_process_that_never_initializes_leaves_an_empty_server_empty() {
    let testbed = Testbed::new(1, 1);
    let nodes = ("RINGLOCK_NODES", &*testbed.urls()[0]);
    for command in ["exec", "elect"] {
        for run in [
            testbed.run_in(&[nodes], &[command, "--no-init", "k", "--", "true"]),
            testbed.run_in(&[nodes, NEVER], &[command, "k", "--", "true"]),
            // The file says init = "now".
            testbed.run_in(&[NEVER], &[command, "k", "--", "true"]),
        ] {
            assert_eq!(run.code, 3, "{run:?}");
            assert!(run.stderr.contains("ringlock init"), "{run:?}");
        }
    }
    let mut client = testbed.servers[0].client();
    assert_eq!(redis::cmd("DBSIZE").query(&mut client), Ok(0));
}

#[test]
fn the_flag_overrides_the_variable_and_the_variable_overrides_the_file() {
    for (variable, flags) in [("never", &["--init"][..]), ("wait", &[])] {
        let testbed = Testbed::new(1, 1);
        testbed.configure(&testbed.urls(), 1, SHORT);
        let file = std::fs::read_to_string(testbed.file()).unwrap();
        std::fs::write(testbed.file(), file.replace("\"now\"", "\"never\"")).unwrap();
        let arguments = [&["exec", "k"], flags, &["--", "true"]].concat();
        let run = testbed.run_in(&[("RINGLOCK_INIT", variable)], &arguments);
        assert_eq!(run.code, 0, "{run:?}");
    }
}

#[test]
fn bad_init_settings_are_refused() {
    let testbed = Testbed::new(1, 1);
    for value in ["now", "0", "Never"] {
        let variables = [("RINGLOCK_INIT", value)];
        let expected = format!("RINGLOCK_INIT is `{value}`, but must be `never` or `wait`");
        let run = testbed.run_in(&variables, &["exec", "k", "--", "true"]);
        assert_eq!(run.code, 2, "{run:?}");
        assert!(run.stderr.contains(&expected), "{run:?}");
        let run = testbed.run_in(&variables, &["doctor"]);
        assert_eq!(run.code, 4, "{run:?}");
        assert!(run.stdout.contains(&expected), "{run:?}");
    }
    let run = testbed.run(&["exec", "k", "--init", "--no-init", "--", "true"]);
    assert_eq!(run.code, 2, "{run:?}");
}

#[test]
fn exec_and_elect_warn_of_a_partial_list_until_a_remedy_is_applied() {
    let testbed = Testbed::short(3, 3, 3);
    let urls = testbed.urls();
    let all = urls.join(",");
    for command in ["exec", "elect"] {
        let stderr = |flags: &[&str]| {
            let run = testbed.run_in(&[], &[&[command, "k"], flags, &["--", "true"]].concat());
            assert_eq!(run.code, 0, "{run:?}");
            run.stderr
        };
        let warning = stderr(&["--nodes", &urls[..2].join(",")]);
        for remedy in ["list all nodes", "RINGLOCK_INIT=never"] {
            assert!(warning.contains(remedy), "{command}: {warning:?}");
        }
        assert_eq!(stderr(&["--nodes", &all]), "");
        assert_eq!(stderr(&["--nodes", &urls[0], "--no-init"]), "");
    }
}

#[test]
fn init_warns_of_a_partial_list_while_the_cluster_is_healthy() {
    let testbed = Testbed::short(3, 3, 1);
    let urls = testbed.urls();
    let stderr = |nodes: &str| {
        let run = testbed.run_in(&[NEVER], &["init", "--nodes", nodes]);
        assert_eq!(run.code, 0, "{run:?}");
        run.stderr
    };
    let warning = stderr(&urls[0]);
    assert!(warning.contains("no majority"), "{warning:?}");
    assert!(stderr(&urls[..2].join(",")).contains("omits c"));
    assert_eq!(stderr(&urls.join(",")), "");
}

#[test]
fn readmit_warns_of_an_outdated_file_while_the_cluster_is_healthy() {
    let testbed = Testbed::with_times(2, 2, 1, "max_ttl = \"2s\"");
    assert_eq!(testbed.run(&["readmit", "--wait"]).stderr, "");
    for (nodes, settings, expected) in [
        (1, "max_ttl = \"2s\"", "no majority"),
        (2, "max_ttl = \"1s\"", "max_ttl is 2s"),
        (
            2,
            "max_ttl = \"1s\"\non_mismatch = \"refuse\"",
            "max_ttl is 2s",
        ),
    ] {
        testbed.configure(&testbed.urls()[..nodes], 1, settings);
        let run = testbed.run(&["readmit", "--wait"]);
        assert_eq!(run.code, 0, "{run:?}");
        assert!(run.stderr.contains(expected), "{expected}: {run:?}");
        assert_eq!(testbed.run_in(&[NEVER], &["readmit", "--wait"]).stderr, "");
    }
}
