//! A server on a fixed TCP port that is stopped as a service manager stops it: by SIGTERM.

use std::path::Path;
use std::time::Duration;

use redis::{Connection, InfoDict, RedisResult, cmd};
use ringlock_test_support::edition::Edition;
use ringlock_test_support::process::{ServerProcess, free_port};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct TcpServer {
    process: ServerProcess,
    pub(crate) port: u16,
    directory: TempDir,
}

impl TcpServer {
    /// Starts a server with these arguments, on a free port and in a temporary directory.
    pub(crate) fn new(arguments: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let port = free_port("127.0.0.1");
        let mut process = ServerProcess::new(Edition::System.program(), directory.path());
        process.add(arguments);
        process.add(["--port", &port.to_string(), "--bind", "127.0.0.1"]);
        let mut server = Self {
            process,
            port,
            directory,
        };
        server.start();
        server
    }

    pub(crate) fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Starts the server on the data in its directory, and waits until it answers.
    pub(crate) fn start(&mut self) {
        let port = self.port;
        let started = self.process.start(&[], START_TIMEOUT, || ping(port));
        started.unwrap_or_else(|error| panic!("{error}"));
    }

    /// Sends SIGTERM, and waits until the server has exited.
    pub(crate) fn terminate(&mut self) {
        let pid = self.info("process_id").unwrap().parse().unwrap();
        kill_process(Pid::from_raw(pid).unwrap(), Signal::TERM).unwrap();
        self.process.wait();
    }

    /// Returns a field of `INFO`, or `None` if the server does not report it or hangs up.
    pub(crate) fn info(&self, field: &str) -> Option<String> {
        let info: InfoDict = cmd("INFO").query(&mut connect(self.port).ok()?).ok()?;
        info.get(field)
    }
}

pub(crate) fn connect(port: u16) -> RedisResult<Connection> {
    redis::Client::open(("127.0.0.1", port))?.get_connection()
}

pub(crate) fn ping(port: u16) -> RedisResult<()> {
    cmd("PING").exec(&mut connect(port)?)
}
