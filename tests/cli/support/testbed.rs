//! Shared fixtures of the CLI tests: configured servers, and helpers that run the binary.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, ChildStderr, Command, ExitStatus, Output, Stdio};

use ringlock_test_support::{RedisServer, TEST_TIMEOUT, name, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

pub(crate) const TOKEN: &str = "000000000000000000000000000000ab web-1:42";
pub(crate) const OTHER: &str = "000000000000000000000000000000cd web-2:43";

/// The end of a script that waits for a signal: the shell runs traps between
/// the sleeps, whenever the signal arrives. It lasts at least ten seconds.
pub(crate) const WAIT: &str = "for i in $(seq 300); do sleep 0.05; done";

/// The ttl of a lock that must not be lost on a busy machine.
pub(crate) const TTL: &str = "20s";

/// Servers, and a configuration that names them `a`, `b`, ….
pub(crate) struct Testbed {
    pub(crate) servers: Vec<RedisServer>,
    pub(crate) folder: TempDir,
}

/// How a run of the program ended.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Run {
    #[track_caller]
    pub(crate) fn from_output(output: Output) -> Self {
        Self {
            code: output.status.code().expect("an exit code"),
            stdout: String::from_utf8(output.stdout).unwrap(),
            stderr: String::from_utf8(output.stderr).unwrap(),
        }
    }

    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// The error document.
    #[track_caller]
    pub(crate) fn error(&self) -> Value {
        let line = self.stderr.lines().last().unwrap_or_default();
        serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

impl Testbed {
    pub(crate) fn new(nodes: usize, replicas: usize) -> Self {
        let servers = (0..nodes).map(|_| RedisServer::start()).collect();
        Self::from_servers(servers, replicas)
    }

    pub(crate) fn from_servers(servers: Vec<RedisServer>, replicas: usize) -> Self {
        let urls: Vec<String> = servers.iter().map(RedisServer::url).collect();
        let testbed = Self {
            servers,
            folder: tempfile::tempdir().unwrap(),
        };
        testbed.configure(&urls, replicas, "");
        testbed
    }

    pub(crate) fn file(&self) -> PathBuf {
        self.folder.path().join("ringlock.toml")
    }

    /// Writes the configuration; `more` is appended to `[router]`.
    pub(crate) fn configure(&self, urls: &[String], replicas: usize, more: &str) {
        // The default node timeout for this TTL is 50 ms, which parallel tests can exceed. They can also delay
        // a new process by a second, so its connect needs time for more than one attempt.
        let mut text = format!(
            "[router]\nreplicas = {replicas}\ninit = \"now\"\nttl = \"1s\"\n\
             connect_timeout = \"3s\"\nnode_timeout = \"500ms\"\n{more}\n"
        );
        for (index, url) in urls.iter().enumerate() {
            text += &format!("[[node]]\nname = \"{}\"\nurl = \"{url}\"\n", name(index));
        }
        std::fs::write(self.file(), text).unwrap();
    }

    /// Removes `init = "now"` from the file, as an operator does after the first start.
    pub(crate) fn remove_init_now(&self) {
        let text = std::fs::read_to_string(self.file()).unwrap();
        std::fs::write(self.file(), text.replace("init = \"now\"\n", "")).unwrap();
    }

    pub(crate) fn urls(&self) -> Vec<String> {
        self.servers.iter().map(RedisServer::url).collect()
    }

    pub(crate) fn command<S: AsRef<OsStr>>(&self, arguments: &[S]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringlock"));
        command
            .env("RINGLOCK_CONFIG", self.file())
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    pub(crate) fn run<S: AsRef<OsStr>>(&self, arguments: &[S]) -> Run {
        Run::from_output(self.command(arguments).output().unwrap())
    }

    /// Runs it without and with `--json`, and asserts that both end with the
    /// same code; returns the table and the document.
    #[track_caller]
    pub(crate) fn both(&self, arguments: &[&str], code: i32) -> (String, Value) {
        let human = self.run(arguments);
        let json = self.run(&[arguments, &["--json"]].concat());
        assert_eq!((human.code, json.code), (code, code), "{human:?} {json:?}");
        (human.stdout, json.json())
    }

    /// Initialises the nodes.
    pub(crate) fn init(&self) {
        let run = self.run(&["exec", "--init", "--ttl", TTL, "init", "--", "true"]);
        assert_eq!(run.code, 0, "{run:?}");
    }

    pub(crate) fn set(&self, node: usize, key: impl AsRef<[u8]>, token: &str, millis: u64) {
        let key = [b"ringlock:", key.as_ref()].concat();
        let mut set = redis::cmd("SET");
        set.arg(key).arg(token).arg("PX").arg(millis);
        set.exec(&mut self.servers[node].client()).unwrap();
    }

    /// Returns a key that node `owner` owns.
    pub(crate) fn key_of(&self, owner: &str) -> String {
        let mut keys = (0..100).map(|key| format!("k{key}"));
        keys.find(|key| self.owner(key.as_bytes()) == owner)
            .unwrap()
    }

    /// Returns the name of the node that owns `key`.
    pub(crate) fn owner(&self, key: &[u8]) -> String {
        let run = self.run(&["route".as_ref(), OsStr::from_bytes(key), "--json".as_ref()]);
        run.json()["owner"].as_str().unwrap().to_owned()
    }

    pub(crate) fn get(&self, node: usize, key: &str) -> Option<String> {
        let mut get = redis::cmd("GET");
        get.arg(format!("ringlock:{key}"));
        get.query(&mut self.servers[node].client()).unwrap()
    }
}

/// A running command in `ringlock exec`, whose first line has been read.
pub(crate) struct Job {
    pub(crate) child: Child,
    pub(crate) lines: BufReader<std::process::ChildStdout>,
    pub(crate) first: String,
}

impl Job {
    /// `script` must write a line once it runs.
    pub(crate) fn start(testbed: &Testbed, options: &[&str], script: &str) -> Self {
        let arguments = [&["exec"], options, &["--", "sh", "-c", script]].concat();
        Self::from_command(testbed, testbed.command(&arguments))
    }

    /// `command` must become `ringlock exec`, and its command must write a
    /// line.
    pub(crate) fn from_command(testbed: &Testbed, mut command: Command) -> Self {
        let mut child = command
            .env("RINGLOCK_CONFIG", testbed.file())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap());
        let mut first = String::new();
        lines.read_line(&mut first).unwrap();
        Self {
            child,
            lines,
            first: first.trim().into(),
        }
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Waits for its end; closes its input first if `is_reported`, for a command
    /// that reads it.
    pub(crate) fn end(mut self, is_reported: bool) -> Run {
        let stdin = self.child.stdin.take();
        if is_reported {
            drop(stdin);
        }
        let mut run = Run {
            code: shell_code(self.child.wait().unwrap()),
            stdout: String::new(),
            stderr: String::new(),
        };
        self.lines.read_to_string(&mut run.stdout).unwrap();
        let mut stderr = self.child.stderr.take().unwrap();
        stderr.read_to_string(&mut run.stderr).unwrap();
        run
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Polls until `condition` holds.
pub(crate) fn until(what: &str, condition: impl FnMut() -> bool) {
    wait_until(TEST_TIMEOUT, what, condition);
}

pub(crate) fn names(list: &Value) -> Vec<&str> {
    let list = list.as_array().expect("a list");
    list.iter().map(|name| name.as_str().unwrap()).collect()
}

/// Settings with which a change takes little more than a second.
pub(crate) const SHORT: &str = "max_ttl = \"1s\"\nview_lease = \"300ms\"";

/// The first line of an apply once the joint view is in force.
pub(crate) const JOINT: &str = "using both replica sets";

impl Testbed {
    /// Servers of which the first `members` are a cluster.
    pub(crate) fn short(servers: usize, members: usize, replicas: usize) -> Self {
        Self::with_times(servers, members, replicas, SHORT)
    }

    /// The same with other `times` than [`SHORT`].
    pub(crate) fn with_times(servers: usize, members: usize, replicas: usize, times: &str) -> Self {
        let testbed = Self::new(servers, replicas);
        testbed.configure(&testbed.urls()[..members], replicas, times);
        let run = testbed.run(&["init", "--now"]);
        assert_eq!(run.code, 0, "{run:?}");
        testbed
    }

    /// Replaces a part of the configuration.
    pub(crate) fn amend(&self, from: &str, to: &str) {
        let file = std::fs::read_to_string(self.file()).unwrap();
        assert!(file.contains(from), "{file}");
        std::fs::write(self.file(), file.replace(from, to)).unwrap();
    }

    /// A shell that has the program under its name.
    pub(crate) fn shell(&self, script: &str) -> Run {
        let program = std::path::Path::new(env!("CARGO_BIN_EXE_ringlock"));
        let path = std::env::var("PATH").unwrap_or_default();
        let output = std::process::Command::new("sh")
            .args(["-ec", script])
            .current_dir(self.folder.path())
            .env(
                "PATH",
                format!("{}:{path}", program.parent().unwrap().display()),
            )
            .output();
        Run::from_output(output.unwrap())
    }

    /// Makes a plan, and returns its file.
    #[track_caller]
    pub(crate) fn plan(&self, change: &[&str]) -> String {
        let file = self.folder.path().join("plan.json");
        let file = file.to_str().unwrap().to_owned();
        let run = self.run(&[&["plan"], change, &["--out", &file]].concat());
        assert_eq!((run.code, &*run.stderr), (0, ""), "{run:?}");
        assert!(
            run.stdout.contains(&format!("`ringlock apply {file}`")),
            "{run:?}"
        );
        file
    }

    /// Starts `command` and interrupts it once it has printed `what`.
    #[track_caller]
    pub(crate) fn interrupt(&self, command: &[&str], what: &str) -> Run {
        self.signal(command, what, Signal::INT)
    }

    /// The same with any signal.
    #[track_caller]
    pub(crate) fn signal(&self, command: &[&str], what: &str, signal: Signal) -> Run {
        let running = self.begin(command, what);
        running.signal(signal);
        running.end()
    }

    /// Starts `command`, and waits until it has printed `what`.
    #[track_caller]
    pub(crate) fn begin(&self, command: &[&str], what: &str) -> Running {
        let mut child = self.command(command).stdin(Stdio::null()).spawn().unwrap();
        let lines = BufReader::new(child.stderr.take().unwrap());
        let mut running = Running {
            child,
            lines,
            stderr: String::new(),
        };
        running.wait_for(what);
        running
    }

    pub(crate) fn epoch(&self) -> u64 {
        let run = self.run(&["status", "--json"]);
        run.json()["epoch"].as_u64().expect("a view")
    }
}

/// A running command. It is killed if the test ends first.
pub(crate) struct Running {
    child: Child,
    lines: BufReader<ChildStderr>,
    stderr: String,
}

impl Running {
    /// Waits until the command has printed `what` to stderr.
    pub(crate) fn wait_for(&mut self, what: &str) {
        while !self.stderr.contains(what) {
            let read = self.lines.read_line(&mut self.stderr).unwrap();
            assert_ne!(read, 0, "{}", self.stderr);
        }
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Waits for its end.
    pub(crate) fn end(mut self) -> Run {
        self.lines.read_to_string(&mut self.stderr).unwrap();
        Run {
            code: shell_code(self.child.wait().unwrap()),
            stdout: String::new(),
            stderr: std::mem::take(&mut self.stderr),
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(crate) fn states(json: &Value) -> Vec<(&str, &str)> {
    let nodes = json["nodes"].as_array().unwrap().iter();
    nodes
        .map(|node| {
            (
                node["node"].as_str().unwrap(),
                node["state"].as_str().unwrap(),
            )
        })
        .collect()
}

/// Returns the status as a shell reports it.
fn shell_code(status: ExitStatus) -> i32 {
    let killed = status.signal().map(|signal| 128 + signal);
    status.code().or(killed).unwrap()
}
