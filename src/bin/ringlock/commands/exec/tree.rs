//! The processes of a job: every descendant of its command, except daemons.
//!
//! A daemon has its own session, and had lost its parent before the stop began. A step under `su -c` looks the same
//! once a stop has ended its parent, so daemons are noted while the job runs.

use std::collections::HashMap;
use std::process::Child;
use std::time::Duration;

use ringlock_proto::time::Instant;
use rustix::process::{Pid, Signal, getpid};

use super::clock::now;

/// How often to look for new daemons.
pub(super) const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// How long the news of a stop may lag behind its first victim.
const STOP_DELAY: Duration = Duration::from_millis(500);

/// How long a busy machine may keep a helper from exiting.
const EXIT_TIMEOUT: Duration = Duration::from_millis(500);

/// The daemons below this process, which adopts the orphans of its descendants.
pub(super) struct Daemons {
    /// The session in which the command began.
    session: Option<Pid>,
    /// When each was first seen.
    seen_at: HashMap<Pid, Instant>,
    /// The sessions that belonged to the job when a stop began, and so never have daemons.
    stopped: Vec<Option<Pid>>,
}

impl Daemons {
    pub(super) fn new(session: Option<Pid>) -> Self {
        let (seen_at, stopped) = (HashMap::new(), Vec::new());
        Self {
            session,
            seen_at,
            stopped,
        }
    }

    /// Notes the orphans whose session is led neither by the `command` nor by one of its descendants.
    pub(super) fn watch(&mut self, command: Pid) {
        let mut orphans = children();
        orphans.retain(|it| it.pid != command && !self.stopped.contains(&it.session));
        let is_orphan = |pid| orphans.iter().any(|it| it.pid == pid);
        let is_detached = |leader: Pid| {
            is_orphan(leader) || Process::find(&leader.as_raw_pid().to_string()).is_none()
        };
        let daemons = (orphans.iter())
            .filter(|it| it.session != self.session && it.session.is_some_and(is_detached));
        let seen_at = |it: &Process| {
            (
                it.pid,
                self.seen_at.get(&it.pid).copied().unwrap_or_else(now),
            )
        };
        self.seen_at = daemons.map(seen_at).collect();
    }

    /// Records that a signal may have ended a parent, so that its orphans stay in the job.
    pub(super) fn begin_stop(&mut self) {
        self.seen_at.retain(|_, at| *at + STOP_DELAY <= now());
        self.stopped = self.job().iter().map(|it| it.session).collect();
    }

    /// Returns the job's processes.
    pub(super) fn job(&self) -> Vec<Process> {
        descendants(&Vec::from_iter(self.seen_at.keys().copied()))
    }
}

/// A live process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) pid: Pid,
    parent: Option<Pid>,
    pub(super) group: Option<Pid>,
    session: Option<Pid>,
    /// Bit n - 1 is set if it ignores signal n.
    ignored: u64,
}

impl Process {
    pub(super) fn ignores(&self, signal: Signal) -> bool {
        self.ignored >> (signal.as_raw() - 1) & 1 == 1
    }

    fn find(pid: &str) -> Option<Self> {
        pid.parse::<u32>().ok()?;
        let stat = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
        Self::read(&String::from_utf8_lossy(&stat))
    }

    /// Parses a line of `/proc/PID/stat`. Returns `None` if the process has exited.
    fn read(line: &str) -> Option<Self> {
        let (pid, rest) = line.split_once(" (")?;
        // The name may itself contain parentheses and spaces.
        let (_, rest) = rest.rsplit_once(") ")?;
        let mut fields = rest.split(' ');
        if matches!(fields.next()?, "Z" | "X" | "x") {
            return None;
        }
        let mut number = || Some(Pid::from_raw(fields.next()?.parse().ok()?));
        Some(Self {
            pid: Pid::from_raw(pid.parse().ok()?)?,
            parent: number()?,
            group: number()?,
            session: number()?,
            ignored: fields.nth(26).and_then(|it| it.parse().ok()).unwrap_or(0),
        })
    }
}

/// Returns `None` if the group began outside this PID namespace. The function of rustix does not allow for that.
pub(super) fn group_of(pid: Pid) -> Option<Pid> {
    let group = nix::unistd::getpgid(Some(nix::unistd::Pid::from_raw(pid.as_raw_pid())));
    Pid::from_raw(group.ok()?.as_raw())
}

/// Reaps a helper that is about to exit. One that is suspended is left behind.
pub(super) fn await_exit(helper: &mut Child) {
    let deadline = now() + EXIT_TIMEOUT;
    while matches!(helper.try_wait(), Ok(None)) && now() < deadline {
        std::thread::sleep(Duration::from_micros(200));
    }
}

/// Returns the live children of this process. Call it on the main thread.
pub(super) fn children() -> Vec<Process> {
    let mut found: Vec<_> = match std::fs::read_to_string("/proc/thread-self/children") {
        Ok(list) => list.split(' ').filter_map(Process::find).collect(),
        Err(_) => descendants(&[]),
    };
    found.retain(|it| it.parent == Some(getpid()));
    found
}

/// Returns the live descendants of this process, without the `spared` ones and theirs.
///
/// This needs a `/proc` that lists them; without one the result is empty.
pub(super) fn descendants(spared: &[Pid]) -> Vec<Process> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten();
    let all = entries.filter_map(|entry| Process::find(entry.ok()?.file_name().to_str()?));
    below(
        getpid(),
        all.filter(|it| !spared.contains(&it.pid)).collect(),
    )
}

fn below(root: Pid, mut all: Vec<Process>) -> Vec<Process> {
    let mut found = Vec::new();
    let mut parents = vec![root];
    while let Some(parent) = parents.pop() {
        let (children, others) = all
            .into_iter()
            .partition(|process| process.parent == Some(parent));
        all = others;
        parents.extend(children.iter().map(|child: &Process| child.pid));
        found.extend(children);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(line: &str) -> Option<Process> {
        Process::read(line)
    }

    #[test]
    fn a_line_is_read_whatever_the_name_is() {
        let read = process("12 (a) R 1 (b) S 3 4 5 0 -1 4194304").unwrap();
        let numbers = [Some(read.pid), read.parent, read.group, read.session];
        assert_eq!(numbers.map(Pid::as_raw), [12, 3, 4, 5]);
        assert_eq!(process("12 (sh) Z 3 4 5 0"), None, "it has ended");
        for line in ["", "12 (sh", "12 (sh) S", "12 (sh) S 3 4", "x (sh) S 3 4 5"] {
            assert_eq!(process(line), None, "{line:?}");
        }
    }

    #[test]
    fn the_tree_is_followed_through_groups_and_sessions() {
        let lines = [
            "10 (root) S 1 10 7 0",
            "11 (command) S 10 11 7 0",
            "12 (child) S 11 11 7 0",
            "13 (in a group of its own) S 12 13 7 0",
            "14 (in a session of its own) S 12 14 14 0",
            "15 (a stranger) S 1 15 7 0",
        ];
        let all = lines.iter().map(|line| process(line).unwrap()).collect();
        let root = Pid::from_raw(10).unwrap();
        let mut found: Vec<i32> = below(root, all)
            .iter()
            .map(|process| process.pid.as_raw_nonzero().get())
            .collect();
        found.sort_unstable();
        assert_eq!(found, [11, 12, 13, 14]);
    }

    #[test]
    fn the_system_reports_a_child() {
        let mut child = std::process::Command::new("sleep")
            .arg("60")
            .spawn()
            .unwrap();
        let pid = Pid::from_child(&child);
        let found = descendants(&[]);
        assert!(found.iter().any(|process| process.pid == pid), "{found:?}");
        child.kill().unwrap();
        child.wait().unwrap();
        let found = descendants(&[]);
        assert!(found.iter().all(|process| process.pid != pid), "{found:?}");
    }
}
