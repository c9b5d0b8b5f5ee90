//! Runs a page as a reader would: in one shell, starting in an empty directory, with the loopback
//! addresses unused.

use std::fmt::Write as _;
use std::io;
use std::net::TcpListener;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tempfile::TempDir;

use crate::page::{Block, Page, Step};
use crate::shape::same_shape;

/// What the pages' servers listen on.
const PORTS: std::ops::RangeInclusive<u16> = 7001..=7011;

/// Longer than any page takes, on a busy machine too.
const PAGE_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// The start of a command that has the loopback addresses for itself; empty where
/// the system does not let an ordinary user have that.
static ISOLATED: LazyLock<&[&str]> = LazyLock::new(|| {
    const UNSHARE: [&str; 7] = [
        "unshare",
        "--user",
        "--map-root-user",
        "--net",
        "sh",
        "-c",
        r#"ip link set lo up && exec "$0" "$@""#,
    ];
    let mut probe = Command::new(UNSHARE[0]);
    probe.args(&UNSHARE[1..]).arg("true").stderr(Stdio::null());
    match probe.status() {
        Ok(status) if status.success() => &UNSHARE,
        _ => &[],
    }
});

/// The folders of one reader, and what is special about the reader's shell.
pub(crate) struct Session {
    root: TempDir,
    environment: Vec<(&'static str, PathBuf)>,
}

impl Session {
    pub(crate) fn new() -> io::Result<Self> {
        Self::within(tempfile::tempdir()?)
    }

    pub(crate) fn within(root: TempDir) -> io::Result<Self> {
        for folder in ["bin", "home", "page", "steps"] {
            std::fs::create_dir(root.path().join(folder))?;
        }
        // No configuration of this machine's user.
        let environment = vec![("XDG_CONFIG_HOME", root.path().join("home"))];
        Ok(Self { root, environment })
    }

    pub(crate) fn set(&mut self, variable: &'static str, value: impl Into<PathBuf>) {
        self.environment.push((variable, value.into()));
    }

    /// Programs of this folder are found first.
    pub(crate) fn programs(&self) -> PathBuf {
        self.root.path().join("bin")
    }

    /// Where the reader begins.
    pub(crate) fn folder(&self) -> PathBuf {
        self.root.path().join("page")
    }

    /// Follows the page up to the first command that ends with another code than
    /// the page says.
    ///
    /// # Errors
    ///
    /// Everything in which the page is wrong.
    pub(crate) fn follow(&self, page: &Page) -> Result<(), String> {
        let servers = Leftovers(self.folder());
        if ISOLATED.is_empty() {
            ports_are_free()?;
        }
        let script = self.write_steps(page).map_err(|error| error.to_string())?;
        let mut arguments = ISOLATED.iter().copied().chain(["bash"]);
        let mut shell = self.command(arguments.next().unwrap_or("bash"));
        shell.args(arguments).arg(script).process_group(0);
        let ended = wait(shell.spawn().map_err(|error| error.to_string())?);
        drop(servers);
        self.judge(page, ended)
    }

    /// A program as the reader's shell starts it.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut path = self.programs().into_os_string();
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap_or_default());
        let mut command = Command::new(program);
        let own = std::env::vars_os().map(|(name, _)| name);
        for name in own.filter(|name| name.to_string_lossy().starts_with("RINGLOCK_")) {
            command.env_remove(name);
        }
        command
            .current_dir(self.folder())
            .env("PATH", path)
            .envs(self.environment.iter().cloned())
            .stdin(Stdio::null());
        command
    }

    /// The file for a part of step `number`.
    fn step(&self, number: usize, part: &str) -> PathBuf {
        self.root.path().join(format!("steps/{number}.{part}"))
    }

    /// Writes the script that takes the page's steps. Each command has a file of
    /// its own, so that the script depends on the syntax of none.
    fn write_steps(&self, page: &Page) -> io::Result<PathBuf> {
        let mut script = String::new();
        let mut number = 0;
        let mut add = |text: &str| {
            number += 1;
            let part = |part| self.step(number, part).display().to_string();
            std::fs::write(self.step(number, "in"), text)?;
            io::Result::Ok((part("in"), part("out"), part("code")))
        };
        for step in &page.steps {
            match step {
                Step::File { name, text } => {
                    let (text, ..) = add(text)?;
                    let _ = writeln!(script, "cat '{text}' >'{name}' || exit");
                }
                Step::Commands(block) if block.needs.is_some() => {}
                Step::Commands(block) => {
                    for command in &block.commands {
                        let (text, output, code) = add(&command.text)?;
                        let _ = writeln!(
                            script,
                            "eval \"$(cat '{text}')\" </dev/null >'{output}' 2>&1\n\
                             echo $? >'{code}'\n\
                             grep -qx {} '{code}' || exit 0",
                            command.code
                        );
                    }
                }
            }
        }
        let file = self.root.path().join("steps/all");
        std::fs::write(&file, script)?;
        Ok(file)
    }

    /// Compares what the commands did with what the page says.
    fn judge(&self, page: &Page, ended: Result<ExitStatus, String>) -> Result<(), String> {
        let mut problems = String::new();
        let mut number = 0;
        for step in &page.steps {
            let block = match step {
                Step::File { .. } => {
                    number += 1;
                    continue;
                }
                Step::Commands(block) if block.needs.is_some() => continue,
                Step::Commands(block) => block,
            };
            let at = &block.location;
            let mut printed = String::new();
            for command in &block.commands {
                number += 1;
                let read = |part| std::fs::read_to_string(self.step(number, part));
                let output = read("out").unwrap_or_default();
                let code = read("code").unwrap_or_default();
                let code = code.trim();
                if code != command.code.to_string() {
                    let ended = match (code, &ended) {
                        ("", Err(problem)) => problem.clone(),
                        ("", Ok(status)) => format!("it ended the shell: {status}"),
                        _ => format!("it exited with {code}, not with {}", command.code),
                    };
                    let _ = writeln!(problems, "{at}: {}\n{ended}:\n{output}", command.text);
                    return Err(problems);
                }
                printed += &output;
            }
            problems += &differences(block, &printed, at);
        }
        if problems.is_empty() {
            Ok(())
        } else {
            Err(problems)
        }
    }
}

fn differences(block: &Block, printed: &str, at: &str) -> String {
    match &block.shown {
        Some(shown) if !same_shape(shown, printed) => {
            format!("{at}: the page shows\n{shown}and the commands print\n{printed}")
        }
        _ => String::new(),
    }
}

fn wait(mut shell: Child) -> Result<ExitStatus, String> {
    let deadline = Instant::now() + PAGE_TIMEOUT;
    loop {
        match shell.try_wait() {
            Ok(Some(status)) => return Ok(status),
            Ok(None) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(20)),
            Ok(None) => {
                let group = Pid::from_child(&shell);
                let _ = kill_process_group(group, Signal::KILL);
                let _ = shell.wait();
                return Err(format!("it did not end in {PAGE_TIMEOUT:?}"));
            }
            Err(error) => return Err(error.to_string()),
        }
    }
}

fn ports_are_free() -> Result<(), String> {
    for port in PORTS {
        TcpListener::bind(("127.0.0.1", port)).map_err(|error| {
            format!(
                "127.0.0.1:{port}, which the pages use, is taken ({error}), \
                 and `unshare --user --net` gives no loopback addresses of one's own here"
            )
        })?;
    }
    Ok(())
}

/// Ends the servers that a page leaves behind: the processes that work in its
/// folder.
struct Leftovers(PathBuf);

impl Drop for Leftovers {
    fn drop(&mut self) {
        for process in working_in(&self.0) {
            let _ = kill_process(process, Signal::KILL);
        }
    }
}

fn working_in(folder: &Path) -> Vec<Pid> {
    let Ok(processes) = std::fs::read_dir("/proc") else {
        // Systems without /proc have this program.
        let list = Command::new("lsof")
            .arg("-t")
            .arg("+D")
            .arg(folder)
            .output();
        let list = list.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
        let list = list.unwrap_or_default();
        let pids = list.lines().filter_map(|line| line.parse().ok());
        return pids.filter_map(Pid::from_raw).collect();
    };
    let works_there = |process: &std::fs::DirEntry| {
        let current = std::fs::read_link(process.path().join("cwd"));
        current.is_ok_and(|current| current.starts_with(folder))
    };
    let processes = processes.flatten().filter(works_there);
    let pids = processes.filter_map(|process| process.file_name().to_str()?.parse().ok());
    pids.filter_map(Pid::from_raw).collect()
}
