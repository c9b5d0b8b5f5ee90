//! `elect`: a command on one host at a time.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command};

use rustix::process::{Pid, Signal, kill_process};

use crate::support::testbed::{Job, TTL, Testbed, WAIT, until};

/// Prints the number of its term.
fn candidate(testbed: &Testbed, note: &str) -> Job {
    let script = format!("trap 'exit 5' TERM; echo $RINGLOCK_FENCE; {WAIT}");
    let options = ["elect", "scheduler", "--ttl", TTL, "--note", note];
    let command = ["--", "sh", "-c", &script];
    Job::from_command(testbed, testbed.command(&[&options[..], &command].concat()))
}

fn term(line: &str) -> u64 {
    line.trim().parse().expect("a number")
}

#[test]
fn a_leader_that_lost_its_term_is_a_candidate_again() {
    let testbed = Testbed::new(3, 3);
    testbed.init();
    let mut leader = candidate(&testbed, "10.0.0.1");
    let first = term(&leader.first);
    let (table, locks) = testbed.both(&["locks", "--key", "scheduler"], 0);
    assert_eq!(locks["locks"][0]["note"], "10.0.0.1", "{table}");
    assert!(table.contains("(10.0.0.1)"), "{table}");
    assert_eq!(testbed.run(&["release", "scheduler", "--force"]).code, 0);
    let mut line = String::new();
    leader.lines.read_line(&mut line).unwrap();
    let second = term(&line);
    assert!(second > first, "{second} after {first}");
    // What ends the program ends it in any term.
    leader.signal(Signal::TERM);
    let run = leader.end(false);
    assert_eq!(run.code, 5, "{run:?}");
    assert!(run.stderr.contains(&format!("term {first}")), "{run:?}");
    assert_eq!(testbed.get(0, "scheduler"), None);
}

/// Plays systemd with the guide's unit. With `KillMode=mixed`, a stop sends TERM to the main process alone.
#[test]
fn the_guides_unit_reloads_the_leader_and_lets_it_finish() {
    const GUIDE: &str = include_str!("../../../docs/guide/locking.md");
    let setting = |name| GUIDE.lines().find_map(|it| it.strip_prefix(name)).unwrap();
    assert_eq!(setting("KillMode="), "mixed");
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let program = testbed.folder.path().join("scheduler");
    let traps = "trap 'echo reloaded' HUP; trap 'echo stopping; read _; exit 0' TERM";
    std::fs::write(&program, format!("{traps}; echo leads; {WAIT}")).unwrap();
    let start = (setting("ExecStart=").strip_prefix("/usr/local/bin/ringlock "))
        .unwrap()
        .replace(
            "/etc/ringlock/ringlock.toml",
            &testbed.file().to_string_lossy(),
        )
        .replace(
            "/usr/local/bin/scheduler",
            &format!("sh {}", program.display()),
        );
    testbed.amend("\nttl = \"1s\"", &format!("\nttl = \"{TTL}\""));
    let unit = || testbed.command(&Vec::from_iter(start.split(' ')));
    let reload = |process: &Child| {
        let mut shell = Command::new("sh");
        let shell = shell.args(["-c", setting("ExecReload=").trim_start_matches("/bin/")]);
        let status = shell.env("MAINPID", process.id().to_string()).status();
        assert!(status.unwrap().success());
    };
    let mut leader = Job::from_command(&testbed, unit());
    let mut standby = unit().spawn().unwrap();
    until("the standby waits", || {
        let locks = testbed.run(&["locks", "--key", "scheduler", "--json"]);
        let waiting = &locks.json()["keys"][0]["waiting"];
        waiting.as_array().is_some_and(|it| it.len() == 1)
    });
    let next_line = |job: &mut Job| (&mut job.lines).lines().next().unwrap().unwrap();
    reload(&standby);
    reload(&leader.child);
    assert_eq!(next_line(&mut leader), "reloaded");
    let holder = testbed.get(0, "scheduler");
    leader.signal(Signal::TERM);
    assert_eq!(next_line(&mut leader), "stopping");
    assert_eq!(testbed.get(0, "scheduler"), holder);
    assert_eq!(leader.end(true).code, 0);
    let mut lines = BufReader::new(standby.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "leads");
    kill_process(Pid::from_child(&standby), Signal::TERM).unwrap();
    assert!(standby.wait().unwrap().success());
}

#[test]
fn another_candidate_takes_over() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let leader = candidate(&testbed, "first");
    std::thread::scope(|scope| {
        let next = scope.spawn(|| candidate(&testbed, "second"));
        leader.signal(Signal::TERM);
        let first = term(&leader.first);
        assert_eq!(leader.end(false).code, 5);
        let next = next.join().unwrap();
        assert!(term(&next.first) > first);
        next.signal(Signal::TERM);
        assert_eq!(next.end(false).code, 5);
    });
}

#[test]
fn an_unreachable_cluster_is_reported_in_every_format() {
    let mut testbed = Testbed::new(1, 1);
    testbed.servers[0].kill();
    for (format, text) in [
        ("table", "warning: cannot connect"),
        ("json", r#"{"warning":"cannot connect"#),
        ("yaml", "warning: "),
    ] {
        let run = testbed.signal(
            &["-o", format, "elect", "k", "--", "true"],
            text,
            Signal::TERM,
        );
        assert_eq!(run.code, 143, "{run:?}");
    }
}

#[test]
fn a_standby_reports_the_outage_of_its_key() {
    let mut testbed = Testbed::short(3, 3, 1);
    testbed.servers[2].kill();
    let elect = ["--json", "elect", "orders/42", "--", "true"];
    let run = testbed.signal(&elect, "cannot be elected", Signal::TERM);
    assert_eq!(run.code, 143, "{run:?}");
}
