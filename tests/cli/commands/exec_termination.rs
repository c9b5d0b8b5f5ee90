//! If `exec` dies or is stopped, its command ends and never overlaps with the next holder.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process};

use crate::support::testbed::{Job, Testbed, WAIT, until};

/// The ttl of a lock that is left to expire.
const TTL: &str = "3s";

/// How long a command may outlive `exec` at most, on a busy machine.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Appends the time and its process id to `file` every few milliseconds.
fn beats(file: &Path) -> String {
    let file = file.display();
    format!("while :; do echo $$ $(date +%s%N) >>{file}; sleep 0.005; done")
}

/// From the beats: every process that wrote, and the time of the last.
fn read(file: &Path) -> (Vec<Pid>, Duration) {
    let text = std::fs::read_to_string(file).unwrap();
    let mut pids = Vec::new();
    let mut last = 0;
    for line in text.lines() {
        let (pid, nanos) = line.split_once(' ').unwrap();
        let pid = Pid::from_raw(pid.parse().unwrap()).unwrap();
        if !pids.contains(&pid) {
            pids.push(pid);
        }
        last = last.max(nanos.parse().unwrap());
    }
    (pids, Duration::from_nanos(last))
}

fn clock() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap()
}

/// A job in which the command and a process that it started both beat.
fn start(testbed: &Testbed, options: &[&str]) -> (Job, PathBuf) {
    let file = testbed.folder.path().join("beats");
    std::fs::remove_file(&file).ok();
    let one = beats(&file);
    let script = format!("sh -c '{one}' & echo ready; {one}");
    let job = Job::start(testbed, &[&["k", "--ttl", TTL], options].concat(), &script);
    until("both run", || file.exists() && read(&file).0.len() == 2);
    (job, file)
}

fn is_dead(pid: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()));
    test_kill_process(pid).is_err() || stat.is_ok_and(|stat| stat.contains(") Z "))
}

/// The child of `exec` that is the parent of the command.
fn supervisor(job: &Job) -> Pid {
    children(Pid::from_child(&job.child))[0]
}

/// Returns the children of `parent`, oldest first.
fn children(parent: Pid) -> Vec<Pid> {
    let pid = parent.as_raw_nonzero();
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap();
    let pids = children.split_whitespace().map(|pid| pid.parse().unwrap());
    pids.map(|pid| Pid::from_raw(pid).unwrap()).collect()
}

fn only_child(parent: Pid) -> Pid {
    let [child] = children(parent)[..] else {
        panic!("not one child")
    };
    child
}

/// Runs the next holder; returns when it had the lock.
fn next_holder(testbed: &Testbed) -> Duration {
    let run = testbed.run(&["exec", "k", "--ttl", TTL, "-w", "20", "--", "date", "+%s%N"]);
    assert_eq!(run.code, 0, "{run:?}");
    Duration::from_nanos(run.stdout.trim().parse().unwrap())
}

#[test]
fn a_command_does_not_outlive_exec() {
    for (nodes, replicas) in [(1, 1), (3, 3)] {
        let testbed = Testbed::new(nodes, replicas);
        testbed.init();
        for round in 0..2 {
            let (mut job, file) = start(&testbed, &[]);
            let killed = clock();
            job.child.kill().unwrap();
            job.child.wait().unwrap();
            let granted = next_holder(&testbed);
            let (pids, last) = read(&file);
            println!(
                "round {round} of {nodes}: the last beat {:?} after the kill, the next grant {:?} after it",
                last.saturating_sub(killed),
                granted.saturating_sub(killed)
            );
            assert!(last < granted, "two at once");
            assert!(last.saturating_sub(killed) < EXIT_TIMEOUT);
            assert!(pids.iter().all(|pid| is_dead(*pid)), "{pids:?}");
        }
    }
}

#[test]
fn a_command_does_not_outlive_its_supervisor() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let (job, file) = start(&testbed, &[]);
    let killed = clock();
    kill_process(supervisor(&job), Signal::KILL).unwrap();
    let run = job.end(false);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(run.stderr.contains("supervisor"), "{run:?}");
    assert_eq!(testbed.get(0, "k"), None, "it was released");
    let (pids, last) = read(&file);
    assert!(last.saturating_sub(killed) < EXIT_TIMEOUT);
    assert!(pids.iter().all(|pid| is_dead(*pid)), "{pids:?}");
}

#[test]
fn a_command_does_not_outlive_both() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let file = testbed.folder.path().join("beats");
    let mut job = Job::start(
        &testbed,
        &["k", "--ttl", TTL],
        &format!("echo ready; {}", beats(&file)),
    );
    until("it runs", || file.exists() && !read(&file).0.is_empty());
    let supervisor = supervisor(&job);
    // Neither can react to the death of the other.
    kill_process(supervisor, Signal::STOP).unwrap();
    let killed = clock();
    job.child.kill().unwrap();
    kill_process(supervisor, Signal::KILL).unwrap();
    job.child.wait().unwrap();
    let granted = next_holder(&testbed);
    let (pids, last) = read(&file);
    assert!(last < granted && last.saturating_sub(killed) < EXIT_TIMEOUT);
    assert!(is_dead(pids[0]));
}

#[test]
fn a_command_does_not_outlive_the_lease_of_an_exec_that_is_stopped() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let (job, file) = start(&testbed, &["--grace", "0"]);
    job.signal(Signal::STOP);
    let granted = next_holder(&testbed);
    let (pids, last) = read(&file);
    println!(
        "the last beat {:?} before the next grant",
        granted.saturating_sub(last)
    );
    assert!(last < granted, "two at once");
    until("all are dead", || pids.iter().all(|pid| is_dead(*pid)));
    job.signal(Signal::CONT);
    let run = job.end(false);
    assert_eq!(run.code, 7, "{run:?}");
    assert!(run.stderr.contains("lost"), "{run:?}");
}

#[test]
fn a_commands_children_end_with_it_when_the_lock_is_lost() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    // `timeout` creates its own process group, which the signal to the
    // command's group does not reach; the last one ignores the signal.
    let file = testbed.folder.path().join("beats");
    let one = beats(&file);
    let script =
        format!("timeout 60 sh -c '{one}' & sh -c 'trap \"\" TERM; {one}' & echo ready; wait");
    let job = Job::start(&testbed, &["k", "--ttl", TTL, "--grace", "0.2"], &script);
    until("both run", || file.exists() && read(&file).0.len() == 2);
    assert_eq!(testbed.run(&["release", "k", "--force"]).code, 0);
    assert_eq!(job.end(false).code, 7);
    let (pids, _) = read(&file);
    assert!(pids.iter().all(|pid| is_dead(*pid)), "{pids:?}");
}

/// A job that ignores TERM, and beats until it is killed.
fn stubborn(testbed: &Testbed, options: &[&str]) -> (Job, PathBuf) {
    let file = testbed.folder.path().join("beats");
    std::fs::remove_file(&file).ok();
    let script = format!("trap '' TERM; echo ready; {}", beats(&file));
    let job = Job::start(testbed, &[options, &["--ttl", TTL]].concat(), &script);
    until("it runs", || file.exists() && !read(&file).0.is_empty());
    (job, file)
}

#[test]
fn a_command_that_ignores_its_signal_is_gone_before_the_next_grant() {
    let testbed = Testbed::new(1, 1);
    testbed.configure(&testbed.urls(), 1, "shared_leases = true");
    testbed.init();
    for (options, signals) in [
        (&["k", "--max-hold", "1s", "--signal", "CONT"][..], &[][..]),
        (&["k"], &[Signal::STOP]),
        (&["k", "--shared"], &[Signal::STOP]),
        // The lease ends in the 10 s that TERM allows.
        (&["k"], &[Signal::TERM, Signal::STOP]),
    ] {
        let (job, file) = stubborn(&testbed, options);
        for signal in signals {
            job.signal(*signal);
            // Lets `exec` forward the signal.
            let (seen, pause) = (clock(), Duration::from_millis(200));
            until("it beats on", || read(&file).1 > seen + pause);
        }
        let granted = next_holder(&testbed);
        job.signal(Signal::CONT);
        assert_eq!(job.end(false).code, 7, "{options:?} {signals:?}");
        assert!(read(&file).1 < granted, "{options:?} {signals:?}");
    }
}

#[test]
fn a_longer_grace_applies_after_a_loss_and_keeps_the_key_as_long() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let began = clock();
    // TERM could arrive before the job ignores it.
    let options = [
        "k",
        "--max-hold",
        "100ms",
        "--grace",
        "5s",
        "--signal",
        "CONT",
    ];
    let (job, file) = stubborn(&testbed, &options);
    let granted = next_holder(&testbed);
    assert_eq!(job.end(false).code, 7);
    let last = read(&file).1;
    assert!(began + Duration::from_secs(5) - EXIT_TIMEOUT < last && last < granted);
    // A grace that `max_ttl` has no room for is no error.
    let run = testbed.run(&["exec", "k", "--grace", "1h", "--", "true"]);
    assert_eq!(run.code, 0, "{run:?}");
}

#[test]
fn the_key_is_free_once_a_command_has_stopped_at_max_hold() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let run = testbed.run(&["exec", "k", "--max-hold", "100ms", "--", "sleep", "60"]);
    assert_eq!((run.code, testbed.get(0, "k")), (7, None), "{run:?}");
}

#[test]
fn after_any_signal_the_lock_is_kept_until_the_descendants_have_ended() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let file = testbed.folder.path().join("beats");
    let step = format!("trap \"\" TERM; echo ready; {}", beats(&file));
    for (signal, shell) in [
        (Signal::HUP, ""),
        (Signal::USR1, "trap 'exit 0' USR1;"),
        // Somebody else kills the shell.
        (Signal::KILL, ""),
    ] {
        std::fs::remove_file(&file).ok();
        let script = format!("{shell} sh -c '{step}' & wait");
        let job = Job::start(&testbed, &["k", "--grace", "2s"], &script);
        until("it runs", || file.exists() && !read(&file).0.is_empty());
        let sent = clock();
        if signal == Signal::KILL {
            kill_process(only_child(supervisor(&job)), signal).unwrap();
        } else {
            job.signal(signal);
        }
        let granted = next_holder(&testbed);
        job.end(false);
        let (pids, last) = read(&file);
        assert!(is_dead(pids[0]), "{signal:?}");
        assert!(sent + EXIT_TIMEOUT < last && last < granted, "{signal:?}");
    }
}

/// A service manager signals every process, and the command may be the first to react.
#[test]
fn a_signal_that_exec_handles_after_the_commands_exit_still_covers_the_descendants() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let file = testbed.folder.path().join("beats");
    let step = format!("trap \"\" TERM; echo ready; {}", beats(&file));
    let script = format!("trap 'exit 0' TERM; sh -c '{step}' & wait");
    let job = Job::start(&testbed, &["k", "--grace", "1s"], &script);
    until("it runs", || file.exists() && !read(&file).0.is_empty());
    let command = only_child(supervisor(&job));
    job.signal(Signal::STOP);
    job.signal(Signal::TERM);
    kill_process(command, Signal::TERM).unwrap();
    until("the command has exited", || is_dead(command));
    job.signal(Signal::CONT);
    job.end(false);
    assert!(is_dead(read(&file).0[0]));
}

#[test]
fn what_a_command_leaves_running_is_left_untouched() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    for (end, code) in [("exit", 0), ("kill -PIPE $$", 141)] {
        let script = format!("sleep 60 >/dev/null 2>&1 & echo $!; {end}");
        let run = testbed.run(&["exec", "k", "--ttl", TTL, "--", "sh", "-c", &script]);
        assert_eq!(run.code, code, "{run:?}");
        let pid = Pid::from_raw(run.stdout.trim().parse().unwrap()).unwrap();
        assert!(!is_dead(pid), "{end}");
        kill_process(pid, Signal::KILL).unwrap();
        assert_eq!(testbed.get(0, "k"), None);
    }
}

#[test]
fn a_step_that_has_got_the_signal_of_its_group_finishes_its_cleanup() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let cleanup = "trap - TERM; sleep 1; echo cleaned; exit";
    let script = format!(
        "sh -c \"trap '{cleanup}' TERM; echo ready; {}\"; exit",
        WAIT.replace('$', "\\$")
    );
    let mut command = testbed.command(&["exec", "k", "--ttl", "20s", "--", "sh", "-c", &script]);
    command.process_group(0);
    let job = Job::from_command(&testbed, command);
    kill_process_group(Pid::from_child(&job.child), Signal::TERM).unwrap();
    let run = job.end(false);
    assert_eq!((run.code, &*run.stdout), (143, "cleaned\n"), "{run:?}");
}

#[test]
fn a_daemon_that_is_started_after_a_signal_survives_and_no_helper_does() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let file = testbed.folder.path().join("daemon");
    let daemon = format!(
        "setsid -f sh -c \"echo \\$\\$ >{0}; exec sleep 60\" >/dev/null 2>&1; until [ -s {0} ]; do sleep 0.05; done",
        file.display()
    );
    let script = format!("trap '{daemon}; sleep 1; exit 0' INT; echo ready; {WAIT}");
    let job = Job::start(&testbed, &["k", "--ttl", "20s"], &script);
    let helpers = children(Pid::from_child(&job.child));
    job.signal(Signal::INT);
    assert_eq!(job.end(false).code, 0);
    let daemon = std::fs::read_to_string(file).unwrap().trim().parse();
    let daemon = Pid::from_raw(daemon.unwrap()).unwrap();
    assert!(!is_dead(daemon));
    kill_process(daemon, Signal::KILL).unwrap();
    assert!(helpers.iter().all(|&it| test_kill_process(it).is_err()));
}

#[test]
fn the_cleanup_of_a_step_in_its_own_session_keeps_the_lock() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let step = testbed.folder.path().join("step");
    let cleanup = "trap '' TERM; (sleep 2; echo cleaned >\"$0.done\") & exit";
    std::fs::write(
        &step,
        format!("clean() {{ {cleanup}; }}; trap clean TERM; echo ready; {WAIT}"),
    )
    .unwrap();
    let script = format!(
        "trap 'kill $!; sleep 1; exit 1' TERM; setsid sh {} & wait",
        step.display()
    );
    let mut job = Job::start(&testbed, &["k", "--ttl", "20s"], &script);
    job.signal(Signal::TERM);
    assert_eq!(job.child.wait().unwrap().code(), Some(1));
    assert!(step.with_extension("done").exists());
}

#[test]
fn suspended_helpers_do_not_keep_exec_from_exiting() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let mut job = Job::start(
        &testbed,
        &["k", "--ttl", "20s"],
        "echo ready; read _; exit 5",
    );
    let bystander = children(Pid::from_child(&job.child))[1];
    kill_process(bystander, Signal::STOP).unwrap();
    drop(job.child.stdin.take());
    until("it exits", || job.child.try_wait().unwrap().is_some());
    let _ = kill_process(bystander, Signal::KILL);
    assert_eq!(testbed.get(0, "k"), None);
}
