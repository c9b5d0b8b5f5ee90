//! Runs one job in a session of its own, signals it, and observes its actors.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ringlock_test_support::TEST_TIMEOUT;
use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::{Pid, Signal, getpgid, kill_process, kill_process_group};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use tempfile::TempDir;

use crate::support::testbed::{Testbed, until};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlock");

/// A process that records its signals. The one called `service` survives them, and the others end by the first. It runs
/// until the pipe `hold` is closed.
const ACTOR: &str = r#"
for signal in HUP INT QUIT TERM USR1 USR2; do
  end="trap - $signal; kill -$signal $$"
  [ "$1" != service ] || end=
  trap "echo $1 $signal >>signals; $end" $signal
done
exec 3<hold
echo $1 $$ >>actors
until [ -e over ]; do read _ <&3; done
exit 4
"#;

/// An interactive shell in short: it runs the job in the foreground of its terminal, and outlives it.
const LOGIN_SHELL: &str = "set -m; trap : INT; sh caller; echo $? >status; read _ <hold";

/// Longer than `exec` holds a signal back, so that a second copy of it shows.
const QUIET_TIME: Duration = Duration::from_millis(300);

/// Who is sent a signal.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    /// The process that the caller has started, as by kill(1).
    Wrapper,
    /// Its process group, as by a terminal or timeout(1).
    Group,
    /// That process and all that it has started, as by systemd.
    Everyone,
}

/// The state of a job after an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Outcome {
    /// Whether the caller has seen the end.
    pub(super) has_ended: bool,
    /// The names of the signals that each actor has got.
    signals: BTreeMap<String, Vec<String>>,
    survivors: BTreeSet<String>,
}

impl Outcome {
    /// Ends all survivors but the `spared` one, with TERM or else with KILL.
    pub(super) fn end_job(&mut self, spared: &str, is_by_term: bool) {
        for actor in self.survivors.extract_if(.., |it| it != spared) {
            let signals = self.signals.entry(actor).or_default();
            signals.extend(is_by_term.then(|| "TERM".to_owned()));
        }
    }

    /// USR1 and USR2 ask nobody to stop, so an actor that is still dying of one may get TERM too.
    pub(super) fn is_like(&self, expected: &Self) -> bool {
        let has_signals = |(actor, wanted): (&String, &Vec<String>)| {
            let (mut got, mut wanted) = (self.signals[actor].clone(), wanted.clone());
            if self.has_ended && got.first().is_some_and(|it| it.starts_with("USR")) {
                got.pop_if(|it| it == "TERM");
            }
            // The step under `su`, which passes TERM on with or without ringlock. Two signals can merge.
            if self.has_ended && actor == "guest" {
                for signals in [&mut got, &mut wanted] {
                    signals.dedup_by(|a, b| a == "TERM" && b == "TERM");
                }
            }
            got == wanted
        };
        (self.has_ended, &self.survivors) == (expected.has_ended, &expected.survivors)
            && expected.signals.iter().all(has_signals)
    }
}

pub(super) struct Trial {
    folder: TempDir,
    /// The wrapper, or the login shell that has started it.
    leader: Child,
    terminal: Option<File>,
    hold: Option<File>,
    actors: BTreeMap<String, Pid>,
    /// The wrapper, and then all processes that it has started.
    processes: Vec<Pid>,
}

impl Trial {
    /// Returns once all actors of the script wait for a signal.
    pub(super) fn start(testbed: &Testbed, wrapper: &str, job: (&str, usize, bool)) -> Self {
        let (script, actors, has_terminal) = job;
        let folder = tempfile::tempdir().unwrap();
        let caller = format!("ulimit -c 0; echo wrapper $$ >wrapper; exec {wrapper} sh job");
        for (name, text) in [("actor", ACTOR), ("job", script), ("caller", &caller)] {
            fs::write(folder.path().join(name), text).unwrap();
        }
        let pipe = folder.path().join("hold");
        mkfifoat(CWD, &pipe, Mode::RWXU).unwrap();
        let hold = File::options().read(true).write(true).open(pipe).unwrap();
        let mut command = Command::new("setsid");
        command.current_dir(&folder).env_remove("PWD");
        command.env("RINGLOCK", PROGRAM);
        command.env("RINGLOCK_CONFIG", testbed.file());
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let terminal = has_terminal.then(|| {
            let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
            let terminal = openpt(flags).unwrap();
            unlockpt(&terminal).unwrap();
            let peer = || ioctl_tiocgptpeer(&terminal, flags).unwrap();
            command.stdin(peer()).stderr(peer());
            File::from(terminal)
        });
        if has_terminal {
            command.args(["--ctty", "sh", "-c", LOGIN_SHELL]);
        } else {
            command.args(["sh", "caller"]).stdin(Stdio::null());
        }
        let mut trial = Self {
            leader: command.spawn().unwrap(),
            folder,
            terminal,
            hold: Some(hold),
            actors: BTreeMap::new(),
            processes: Vec::new(),
        };
        until("the actors run", || trial.records("actors").len() == actors);
        let pids = |file| (trial.records(file).into_iter()).map(|(name, it)| (name, pid(&it)));
        let (wrapper, actors): (Vec<_>, BTreeMap<_, _>) =
            (pids("wrapper").collect(), pids("actors").collect());
        trial.processes = tree(wrapper[0].1);
        let orphans = actors.values().filter(|it| !trial.processes.contains(it));
        trial.processes.extend(orphans.copied().collect::<Vec<_>>());
        trial.actors = actors;
        until("the actors wait", || trial.is_idle());
        trial
    }

    pub(super) fn send(&self, signal: Signal, target: Target) {
        let wrapper = self.processes[0];
        match target {
            Target::Wrapper => kill_process(wrapper, signal).unwrap(),
            Target::Group => kill_process_group(getpgid(Some(wrapper)).unwrap(), signal).unwrap(),
            Target::Everyone => self.send_to_all(signal),
        }
    }

    /// A busy machine can stall this thread between two processes. So that ringlock still sees a single event, its
    /// supervisors stand still meanwhile, and it gets the signal last. KILL goes to parents first, or a wrapper could
    /// report the death of its child.
    fn send_to_all(&self, signal: Signal) {
        let having = |start: &str| {
            let line = |pid| fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let processes = self.processes.iter().copied();
            Vec::from_iter(processes.filter(|&it| line(it).starts_with(start)))
        };
        let (supervisors, mut wrappers) = (having("lease-keeper"), having(PROGRAM));
        let mut others = self.processes.clone();
        others.retain(|it| !wrappers.contains(it));
        wrappers.reverse();
        if signal == Signal::KILL {
            (others, wrappers) = (self.processes.clone(), Vec::new());
        }
        for (processes, signal) in [
            (&supervisors, Signal::STOP),
            (&others, signal),
            (&wrappers, signal),
            (&supervisors, Signal::CONT),
        ] {
            processes
                .iter()
                .for_each(|&it| _ = kill_process(it, signal));
        }
    }

    /// Waits until the job is at rest in a state that `is_expected`. Returns the last state if that does not happen.
    pub(super) fn settle(&mut self, is_expected: impl Fn(&Outcome) -> bool) -> Outcome {
        let deadline = Instant::now() + TEST_TIMEOUT;
        let (mut last, mut since) = (self.observe(), Instant::now());
        while since.elapsed() < QUIET_TIME && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(20));
            let (is_idle, outcome) = (self.is_idle(), self.observe());
            if !is_idle || outcome != last || !is_expected(&outcome) {
                (last, since) = (outcome, Instant::now());
            }
        }
        last
    }

    /// Lets the actors exit, and returns how the caller has seen the job end.
    pub(super) fn finish(mut self) -> String {
        self.release_actors();
        until("the job ends", || self.end().is_some());
        self.end().unwrap()
    }

    fn release_actors(&mut self) {
        fs::write(self.folder.path().join("over"), "").unwrap();
        self.hold = None;
    }

    fn end(&mut self) -> Option<String> {
        if self.terminal.is_some() {
            let status = fs::read_to_string(self.folder.path().join("status")).ok();
            return Some(format!("status {}", status?.strip_suffix('\n')?));
        }
        let status = self.leader.try_wait().unwrap()?;
        let (code, signal) = (status.code(), status.signal());
        Some(format!("code {code:?}, signal {signal:?}"))
    }

    fn observe(&mut self) -> Outcome {
        let has_ended = self.end().is_some();
        let names = self.actors.keys().cloned();
        let mut signals: BTreeMap<_, _> = names.clone().map(|it| (it, Vec::new())).collect();
        for (actor, signal) in self.records("signals") {
            signals.get_mut(&actor).unwrap().push(signal);
        }
        let survivors = names.filter(|it| state(self.actors[it]).is_some());
        Outcome {
            has_ended,
            signals,
            survivors: survivors.collect(),
        }
    }

    /// Returns false while a process runs, or sleeps for a time as `su` does before it kills its step.
    fn is_idle(&self) -> bool {
        self.processes.iter().all(|&pid| {
            let waits_in = fs::read_to_string(format!("/proc/{pid}/wchan")).unwrap_or_default();
            state(pid).is_none_or(|it| it == 'S') && !waits_in.contains("nanosleep")
        })
    }

    /// Returns the lines of a file, each of two words.
    fn records(&self, file: &str) -> Vec<(String, String)> {
        let text = fs::read_to_string(self.folder.path().join(file)).unwrap_or_default();
        let pairs = text.lines().filter_map(|line| line.split_once(' '));
        pairs.map(|(a, b)| (a.to_owned(), b.to_owned())).collect()
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        self.release_actors();
        let _ = self.leader.kill();
        let _ = self.leader.wait();
        let is_over = || self.actors.values().all(|&it| state(it).is_none());
        if !std::thread::panicking() {
            until("the actors have seen the end", is_over);
        }
    }
}

fn pid(text: &str) -> Pid {
    Pid::from_raw(text.parse().unwrap()).unwrap()
}

/// Returns the letter for the state of a process, unless it has ended.
fn state(pid: Pid) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let letter = stat.rsplit_once(") ")?.1.chars().next();
    letter.filter(|it| !matches!(it, 'Z' | 'X'))
}

/// Returns `root`, and then its descendants.
fn tree(root: Pid) -> Vec<Pid> {
    let children = fs::read_to_string(format!("/proc/{root}/task/{root}/children"));
    let children = children.unwrap_or_default();
    let descendants = children.split_whitespace().map(pid).flat_map(tree);
    [root].into_iter().chain(descendants).collect()
}
