//! The order that `plan` prints lets new processes connect at every step.

use crate::support::testbed::SHORT;
use crate::support::testbed::Testbed;

/// Returns an initialized cluster with three replicas, and a node on each of `hosts`.
fn cluster(hosts: &str, more: &str) -> Testbed {
    let testbed = Testbed::new(hosts.len(), 3);
    testbed.configure(&testbed.urls(), 3, &format!("{SHORT}\n{more}"));
    for (name, host) in ('a'..).zip(hosts.chars()) {
        edit(
            &testbed,
            &format!("[[node]] \"{name}\": set host = \"{host}\""),
        );
    }
    let run = testbed.run(&["init", "--now"]);
    assert_eq!(run.code, 0, "{run:?}");
    testbed
}

/// Carries out a printed edit of one setting.
fn edit(testbed: &Testbed, instruction: &str) {
    let (section, action) = instruction.split_once(": ").unwrap();
    let head = section.replace("[[node]] ", "name = ");
    let (verb, setting) = action.split_once(' ').unwrap();
    let key = setting.split(' ').next().unwrap();
    let file = std::fs::read_to_string(testbed.file()).unwrap();
    let mut lines: Vec<&str> = file.lines().collect();
    let start = 1 + lines.iter().position(|line| *line == head).unwrap();
    let mut own = lines[start..].iter().take_while(|it| !it.starts_with('['));
    if let Some(at) = own.position(|line| line.starts_with(&format!("{key} ="))) {
        lines.remove(start + at);
    }
    if verb == "set" {
        lines.insert(start, setting);
    }
    std::fs::write(testbed.file(), lines.join("\n")).unwrap();
}

fn lock(testbed: &Testbed) -> i32 {
    testbed.run(&["exec", "k", "--", "true"]).code
}

/// Plans `change` and follows the printed order. Returns the edits and `apply`, in that order.
fn follow(testbed: &Testbed, change: &str) -> Vec<String> {
    let run = testbed.shell(&format!("ringlock plan {change} --out plan.json"));
    assert_eq!(run.code, 0, "{run:?}");
    let lines = run.stdout.lines().skip_while(|line| *line != "safe order");
    let mut done = Vec::new();
    for line in lines.skip(1).take_while(|line| line.starts_with(' ')) {
        if let Some(command) = line.split('`').nth(1) {
            let run = testbed.shell(command);
            assert_eq!(run.code, 0, "{run:?}");
            done.push("apply".into());
        } else if !line.ends_with(':') {
            edit(testbed, line.trim());
            done.push(line.trim().into());
        }
        assert_eq!(lock(testbed), 0, "{change}: after {line}");
    }
    let run = testbed.run(&["exec", "k", "--", "true"]);
    assert_eq!(run.stderr, "", "the file matches the cluster again");
    done
}

#[test]
fn processes_restart_before_a_change_to_continue() {
    let run = cluster("123", "").shell("ringlock plan on-data-loss continue --out plan.json");
    let (edit, rest) = run.stdout.split_once("  2. restart every process").unwrap();
    assert!(edit.contains("set on_data_loss = \"continue\""), "{run:?}");
    assert!(rest.contains("  3. run `ringlock apply"), "{run:?}");
}

#[test]
fn replicas_are_lowered_in_the_file_first_and_raised_there_last() {
    let testbed = cluster("123", "");
    let redirected = testbed.shell("ringlock plan replicas 1 > plan.json");
    let steps = "  1. in the configuration file of every process:\n       \
                 [router]: set replicas = 1\n  2. run `ringlock apply plan.json`";
    assert!(redirected.stderr.contains(steps), "{redirected:?}");
    let lowered = follow(&testbed, "replicas 1");
    assert_eq!(lowered, ["[router]: set replicas = 1", "apply"]);
    let raised = follow(&testbed, "replicas 3");
    assert_eq!(raised, ["apply", "[router]: set replicas = 3"]);
}

#[test]
fn a_host_is_renamed_in_either_order() {
    let testbed = cluster("123", "");
    let set = |host| format!("[[node]] \"c\": set host = \"{host}\"");
    edit(&testbed, &set(4));
    assert_eq!(lock(&testbed), 0);
    edit(&testbed, &set(3));
    assert_eq!(follow(&testbed, "relabel c --host 4"), ["apply", &set(4)]);
}

#[test]
fn a_host_that_conflicts_both_ways_is_removed_meanwhile() {
    let testbed = cluster("1123", "on_mismatch = \"refuse\"");
    let expected = [
        "[router]: set on_mismatch = \"follow\"",
        "[[node]] \"b\": remove host",
        "apply",
        "[[node]] \"b\": set host = \"2\"",
        "[router]: set on_mismatch = \"refuse\"",
    ];
    assert_eq!(follow(&testbed, "relabel b --host 2"), expected);
    // The old file is refused, and the error says what to write instead.
    edit(&testbed, expected[0]);
    edit(&testbed, "[[node]] \"b\": set host = \"1\"");
    let refused = testbed.run(&["exec", "k", "--", "true"]);
    assert_eq!(refused.code, 3, "{refused:?}");
    for part in ["3 replicas on host \"1\"", "host = \"2\" for node b"] {
        assert!(refused.stderr.contains(part), "{refused:?}");
    }
}
