//! CLI output on a terminal: line widths, colors, and a progress bar that clears itself.

use crate::support::terminal::Terminal;
use crate::support::testbed::{TOKEN, Testbed};

impl Terminal {
    /// What a command prints.
    pub(crate) fn run(&mut self, command: &str) -> String {
        self.enter(&format!("{command}; echo end-$((6*7))"));
        self.expect("end-42")
    }
}

/// On a good day and on a bad one.
#[test]
fn every_line_fits_the_terminal() {
    let mut testbed = Testbed::new(3, 3);
    testbed.init();
    for node in 0..3 {
        testbed.set(node, "orders/42", TOKEN, 600_000);
    }
    let mut terminal = Terminal::open(&testbed);
    for is_bad in [false, true] {
        if is_bad {
            testbed.servers[1].kill();
        }
        for columns in [60, 80, 200] {
            terminal.run(&format!("stty rows 40 cols {columns}"));
            for command in [
                "status",
                "doctor",
                "locks",
                "ring",
                "route orders/42",
                "release orders/42",
                "readmit",
                "plan remove b --and replicas 1",
                "--help",
                "exec --help",
                "drain --help",
            ] {
                let shown = terminal.run(&format!("NO_COLOR=1 \"$R\" {command}"));
                assert!(!shown.trim().is_empty(), "{command}");
                for line in shown.lines() {
                    // A command that is shown can be copied.
                    let fits = line.chars().count() <= columns || line.contains('`');
                    assert!(fits, "{command} at {columns}: {line}\n{shown}");
                }
            }
        }
    }
}

#[test]
fn colors_are_for_terminals_that_want_them() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let mut terminal = Terminal::open(&testbed);
    let serving = "\u{1b}[32mserving";
    for (variables, is_coloured) in [
        ("TERM=xterm", true),
        ("TERM=xterm NO_COLOR=1", false),
        ("TERM=dumb", false),
    ] {
        let shown = terminal.run(&format!("env -u NO_COLOR {variables} \"$R\" status"));
        assert_eq!(shown.contains(serving), is_coloured, "{variables}: {shown}");
    }
    let shown = terminal.run("env -u NO_COLOR TERM=xterm \"$R\" status | cat");
    assert!(
        shown.contains("serving") && !shown.contains('\u{1b}'),
        "{shown}"
    );
}

/// The terminal adds `^C` to the line of the bar. If that wraps, the bar stays.
#[test]
fn an_interrupted_wait_leaves_no_progress_bar() {
    let testbed = Testbed::new(1, 1);
    let mut terminal = Terminal::open(&testbed);
    terminal.run("stty rows 40 cols 50");
    terminal.enter("TERM=xterm \"$R\" init");
    let begun = terminal.expect("left: waiting");
    terminal.keys(&[3]);
    let shown = begun + &terminal.expect("error:");
    let [.., bar, end] = &shown.split("\r\u{1b}[2K").collect::<Vec<_>>()[..] else {
        panic!("the bar is not cleared: {shown:?}");
    };
    assert!(
        bar.contains("left: waiting") && !end.contains("waiting"),
        "{shown:?}"
    );
    assert!(
        bar.trim_start().chars().count() + "^C".len() < 50,
        "{bar:?}"
    );
}
