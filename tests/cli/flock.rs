//! A job behaves under `exec` as it does under flock(1).
//!
//! Each job meets each event twice, and the two outcomes are compared. flock does not forward signals, so for those the
//! reference is the job without any wrapper. These differences are intended:
//!
//! 1. If a signal has ended the command, the rest of the job gets TERM, and only a daemon survives. flock leaves the rest
//!    running, but that rest keeps its lock. Under `exec` it would run beside the next holder.
//!    `su` passes that TERM on, so its step can get it twice.
//! 2. If the wrapper is killed, the job is killed at once, for the same reason. Again a daemon survives.
//!
//! A process that is left behind also keeps flock's lock, and never that of `exec`; `commands::exec` tests that.

mod trial;

use rustix::process::{Signal, geteuid};

use self::trial::{Outcome, Target, Trial};
use crate::support::testbed::{TTL, Testbed};

const SIGNALS: [Signal; 7] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::USR1,
    Signal::USR2,
    Signal::KILL,
];

/// The name of the only actor that may outlive a stop.
const DAEMON: &str = "daemon";

/// Compares a job, which is a shell script with that many `actors`, under all events.
fn compare_all(script: &str, actors: usize) {
    let testbed = &Testbed::new(1, 1);
    testbed.init();
    for has_terminal in [false, true] {
        let job = (script, actors, has_terminal);
        compare(testbed, job, None);
        for target in [Target::Wrapper, Target::Group, Target::Everyone] {
            std::thread::scope(|scope| {
                for signal in SIGNALS {
                    scope.spawn(move || compare(testbed, job, Some((signal, target))));
                }
            });
        }
    }
}

fn compare(testbed: &Testbed, job: (&str, usize, bool), event: Option<(Signal, Target)>) {
    let signal = event.map(|it| it.0);
    let reference = match signal {
        None | Some(Signal::KILL) => r#"flock "$PWD/lock""#.to_owned(),
        Some(_) => String::new(),
    };
    let run = |wrapper: &str, expected: Option<&Outcome>| {
        let mut trial = Trial::start(testbed, wrapper, job);
        if let Some((signal, target)) = event {
            trial.send(signal, target);
        }
        let outcome = trial.settle(|outcome| expected.is_none_or(|it| outcome.is_like(it)));
        (outcome, trial.finish())
    };
    let (mut expected, expected_end) = run(&reference, None);
    if expected.has_ended {
        expected.end_job(DAEMON, signal != Some(Signal::KILL));
    }
    let wrapper = format!(r#""$RINGLOCK" exec "$PWD" --ttl {TTL} --"#);
    let (outcome, end) = run(&wrapper, Some(&expected));
    assert!(
        outcome.is_like(&expected) && end == expected_end,
        "{job:?} under {event:?}:\n   found {outcome:?}, {end}\nexpected {expected:?}, {expected_end}"
    );
}

#[test]
fn a_shell_script() {
    compare_all("sh actor step; exit 5", 1);
}

#[test]
fn a_pipeline() {
    compare_all("sh actor first | sh actor second", 2);
}

/// Only root can run `su` without a password. What matters about it is the new session.
#[test]
fn a_step_under_su() {
    let script = if geteuid().is_root() {
        "su root -s /bin/sh -c 'exec sh actor guest'; exit 5"
    } else {
        "setsid sh actor guest; exit 5"
    };
    compare_all(script, 1);
}

#[test]
fn a_service_with_workers() {
    compare_all("sh actor one & sh actor two & exec sh actor service", 3);
}

#[test]
fn a_script_that_starts_a_daemon() {
    // The help promises to spare a daemon that is a second old.
    compare_all("setsid -f sh actor daemon; sleep 1; sh actor step", 2);
}

#[test]
fn a_nested_exec() {
    let script = format!(r#"exec "$RINGLOCK" exec "$PWD/inner" --ttl {TTL} -- sh actor service"#);
    compare_all(&script, 1);
}
