//! `top`: how it polls the servers, and the terminal state after it exits.

use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStdout};

use rustix::process::{Signal, kill_process};
use serde_json::Value;

use crate::support::terminal::{Terminal, pid};
use crate::support::testbed::JOINT;
use crate::support::testbed::{Job, TOKEN, TTL, Testbed};

/// A running `top --json`.
struct TopProcess {
    child: Child,
    lines: BufReader<ChildStdout>,
}

impl TopProcess {
    fn begin(testbed: &Testbed) -> Self {
        Self::with(testbed, &["--every", "500ms"])
    }

    fn with(testbed: &Testbed, options: &[&str]) -> Self {
        let mut command = testbed.command(&[&["top", "--json"], options].concat());
        let mut child = command.spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap());
        Self { child, lines }
    }

    /// The first look from now on that `is_wanted`.
    #[track_caller]
    fn until(&mut self, what: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
        let mut last = String::new();
        for _ in 0..100 {
            last.clear();
            assert_ne!(
                self.lines.read_line(&mut last).unwrap(),
                0,
                "it ended: {what}"
            );
            let look = serde_json::from_str(&last).unwrap();
            if is_wanted(&look) {
                return look;
            }
        }
        panic!("it did not come about that {what}: {last}");
    }

    /// The states of all nodes, in the order of their names.
    #[track_caller]
    fn until_states(&mut self, states: [&str; 3]) {
        self.until(&format!("they are {states:?}"), |look| {
            let nodes = look["nodes"].as_array().unwrap();
            nodes.iter().map(|node| &node["state"]).eq(states)
        });
    }
}

impl Drop for TopProcess {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn it_follows_nodes_that_fail_and_return() {
    let mut testbed = Testbed::new(3, 1);
    testbed.init();
    let mut top_process = TopProcess::begin(&testbed);
    top_process.until_states(["serving"; 3]);
    testbed.servers[1].kill();
    top_process.until_states(["serving", "unreachable", "serving"]);
    testbed.servers[2].freeze();
    top_process.until_states(["serving", "unreachable", "unreachable"]);
    testbed.servers[2].thaw();
    top_process.until_states(["serving", "unreachable", "serving"]);
    testbed.servers[1].spawn();
    top_process.until_states(["serving", "absent", "serving"]);
}

#[test]
fn it_shows_keys_and_what_the_nodes_do() {
    let testbed = Testbed::new(3, 1);
    testbed.init();
    let mut top_process = TopProcess::begin(&testbed);
    top_process.until("there are rates", |look| {
        look["nodes"][0]["attempts_per_second"].is_number()
    });
    // The first two looks can follow each other at once, which raises the next rates.
    let looks = (0..4).map(|_| top_process.until("it looks again", |_| true));
    let look = looks.last().unwrap();
    assert_eq!(look["keys"], Value::Array(Vec::new()), "{look:#}");
    for node in look["nodes"].as_array().unwrap() {
        assert_eq!(
            (&node["expiring_keys"], &node["watched_keys"]),
            (&0.into(), &0.into())
        );
        assert!((0.2..0.5).contains(&node["ring_share"].as_f64().unwrap()));
        // Its own commands are the only ones.
        let commands = node["commands_per_second"].as_f64().unwrap();
        assert!((1.0..100.0).contains(&commands), "{look:#}");
    }
    let options = ["orders/42\n", "--ttl", TTL];
    let holder = Job::start(&testbed, &options, "echo held; cat");
    let look = top_process.until("the key is held", |look| look["keys"][0].is_object());
    let key = &look["keys"][0];
    assert_eq!(
        (&key["key"], &key["changes"]),
        (&options[0].into(), &0.into())
    );
    // The TTL and the lock delay.
    assert!(key["remaining_ms"].as_u64().unwrap() <= 26_000, "{key}");
    assert_eq!(key["holders"].as_array().unwrap().len(), 1, "{key}");
    let owner = key["nodes"][0].clone();
    let waiting = testbed.command(&["exec", options[0], "--ttl", TTL, "--", "true"]);
    let mut waiting = { waiting }.spawn().unwrap();
    top_process.until("a router waits for it", |look| {
        let nodes = look["nodes"].as_array().unwrap();
        nodes
            .iter()
            .any(|node| node["node"] == owner && node["watched_keys"] == 1)
    });
    assert_eq!(holder.end(true).code, 0);
    assert!(waiting.wait().unwrap().success());
    top_process.until("it is free", |look| look["keys"][0].is_null());
}

/// With the default pause, on a server with few and with very many locks.
#[test]
fn polling_cost_is_bounded() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let mut top_process = TopProcess::with(&testbed, &[]);
    let followed = |look: &Value| look["keys"].as_array().unwrap().len();
    // The second look follows the first one sooner, and the one after the keys were set
    // counts that too.
    let rate = |top_process: &mut TopProcess| {
        let top_process = (0..4).map(|_| top_process.until("it looks", |_| true));
        let look = top_process.last().unwrap();
        assert!(followed(&look) <= 128, "{look:#}");
        look["nodes"][0]["commands_per_second"].as_f64().unwrap()
    };
    let idle = rate(&mut top_process);
    // At once: looks that count these commands must not pile up unread.
    let mut locks = redis::pipe();
    for key in 0..2_000 {
        locks.pset_ex(format!("ringlock:{key}"), TOKEN, 60_000);
    }
    locks.exec(&mut testbed.servers[0].client()).unwrap();
    top_process.until("it follows so many keys", |look| followed(look) == 128);
    let busy = rate(&mut top_process);
    println!("{idle:.0} commands a second without locks, {busy:.0} with very many");
    assert!(idle <= 12.0 && busy <= 150.0, "{idle} {busy}");
}

#[test]
fn it_notices_a_new_password_although_its_connection_stays_open() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let mut top_process = TopProcess::begin(&testbed);
    top_process.until("all is well", |look| look["is_degraded"] == false);
    let mut set = redis::cmd("CONFIG");
    set.arg(&["SET", "requirepass", "new"]);
    set.exec(&mut testbed.servers[0].client()).unwrap();
    top_process.until("it is refused", |look| {
        look["nodes"][0]["state"] == "denied"
    });
}

#[test]
fn it_follows_a_change_of_membership() {
    let testbed = Testbed::short(3, 3, 1);
    let mut top_process = TopProcess::begin(&testbed);
    let file = testbed.plan(&["reweight", "a", "3"]);
    let run = testbed.interrupt(&["apply", &file], JOINT);
    assert_eq!(run.code, 130, "{run:?}");
    let look = top_process.until("it waits for leases", |look| {
        look["change"]["remaining_ms"].is_number()
    });
    let change = &look["change"];
    let since = change["since"].as_u64().unwrap();
    let is_of = |look: &Value, epoch: u64| {
        let view = look["view"].as_str().unwrap();
        view.starts_with(&format!("{epoch}:"))
    };
    assert!(is_of(&look, since), "{look:#}");
    assert!(
        change["stage"].as_str().unwrap().contains(JOINT),
        "{change}"
    );
    assert!((0.0..=1.0).contains(&change["progress"].as_f64().unwrap()));
    top_process.until("the wait is over", |look| {
        let stage = look["change"]["stage"].as_str();
        stage.is_some_and(|stage| stage.contains("can be committed"))
    });
    assert_eq!(testbed.run(&["resume"]).code, 0);
    let look = top_process.until("it is finished", |look| look["change"].is_null());
    assert!(is_of(&look, since + 1), "{look:#}");
}

#[test]
fn it_ends_with_its_reader() {
    let testbed = Testbed::new(1, 1);
    let mut top_process = testbed.command(&["top", "--json", "--every", "500ms"]);
    let mut top_process = top_process.spawn().unwrap();
    drop(top_process.stdout.take());
    assert_eq!(top_process.wait().unwrap().code(), Some(0));
}

#[test]
fn in_yaml_each_poll_is_a_document() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let mut top_process = testbed.command(&["top", "-o", "yaml", "--every", "500ms"]);
    let mut top_process = top_process.spawn().unwrap();
    let lines = BufReader::new(top_process.stdout.take().unwrap()).lines();
    let mut lines = lines.map(Result::unwrap);
    assert_eq!(lines.next().as_deref(), Some("---"));
    let first: Vec<_> = lines.by_ref().take_while(|line| line != "---").collect();
    assert!(first.iter().any(|line| line == "nodes:"), "{first:#?}");
    assert!(lines.next().is_some(), "it goes on");
    drop(lines);
    assert_eq!(top_process.wait().unwrap().code(), Some(0));
}

#[test]
fn without_a_terminal_it_names_status() {
    let testbed = Testbed::new(1, 1);
    let run = testbed.run(&["top"]);
    assert_eq!((run.code, &*run.stdout), (2, ""), "{run:?}");
    assert!(run.stderr.contains("`ringlock status"), "{run:?}");
    for pause in ["1ms", "1h", "soon"] {
        let run = testbed.run(&["top", "--json", "--every", pause]);
        assert_eq!(run.code, 2, "{run:?}");
    }
}

/// Leaves the alternate screen.
const LEAVES: &str = "\x1b[?1049l";

#[test]
fn the_terminal_is_restored_however_it_ends() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let mut terminal = Terminal::open(&testbed);
    terminal.enter("stty rows 24 cols 80; before=$(stty -g)");
    for (key, signal, code) in [
        (Some(b"q"), None, 0),
        (Some(b"\x03"), None, 130),
        (None, Some(Signal::TERM), 143),
        (None, Some(Signal::HUP), 143),
    ] {
        terminal.enter(
            "sh -c 'echo pid-$$-; exec $R top'; echo ended-$?-; [ \"$(stty -g)\" = \"$before\" ] && echo restored-$((6*7))",
        );
        terminal.expect("pid-");
        let top = pid(&terminal.expect("-"));
        terminal.expect("serving");
        if let Some(key) = key {
            terminal.keys(key);
        }
        if let Some(signal) = signal {
            kill_process(top, signal).unwrap();
        }
        terminal.expect(LEAVES);
        terminal.expect(&format!("ended-{code}-"));
        terminal.expect("restored-42");
    }
}

#[test]
fn it_is_a_job_that_can_be_stopped() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let mut terminal = Terminal::open(&testbed);
    terminal.enter("stty rows 24 cols 80; $R top");
    terminal.expect("serving");
    terminal.keys(b"\x1a");
    terminal.expect(LEAVES);
    terminal.expect("Stopped");
    terminal.enter("fg");
    terminal.expect("serving");
    terminal.keys(b"q");
    terminal.expect(LEAVES);
    assert_eq!(terminal.code(), 0);
}
