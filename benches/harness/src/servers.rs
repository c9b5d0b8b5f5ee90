//! Servers that a benchmark starts. Each listens on a loopback port and a Unix socket, persists
//! nothing, and is killed when dropped.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use ringlock_servers::process::{ServerProcess, free_port};
use ringlock_servers::{connect, url_of};

use crate::Fault;

const HOST: &str = "127.0.0.1";

/// How long a new server may take to answer.
const START_TIMEOUT: Duration = Duration::from_secs(10);

const NOT_RUNNING: &str = "the server is not running";

/// A Redis or Valkey server.
#[derive(Debug)]
pub struct Server {
    process: ServerProcess,
    port: u16,
    directory: tempfile::TempDir,
}

impl Server {
    /// Starts the program named by `RINGLOCK_REDIS_SERVER`, or else `redis-server` or
    /// `valkey-server`. Fails if none of them is installed.
    pub fn start() -> Result<Self, Fault> {
        let missing = "no Redis or Valkey server is installed: put redis-server on the PATH";
        let program = installed_program()?.ok_or(missing)?;
        let (directory, port) = (tempfile::tempdir()?, free_port(HOST));
        let mut process = ServerProcess::new(program, directory.path());
        process.add(["--bind", HOST, "--port", &port.to_string()]);
        process.add(["--save", "", "--appendonly", "no", "--io-threads", "1"]);
        let mut server = Self {
            process,
            port,
            directory,
        };
        server.restart()?;
        Ok(server)
    }

    pub(crate) fn is_installed() -> Result<bool, Fault> {
        Ok(installed_program()?.is_some())
    }

    /// Starts `count` servers.
    pub fn start_all(count: usize) -> Result<Vec<Self>, Fault> {
        (0..count).map(|_| Self::start()).collect()
    }

    pub(crate) fn process_id(&self) -> Result<u32, Fault> {
        Ok(self.process.id().ok_or(NOT_RUNNING)?)
    }

    /// Returns `host:port`.
    pub fn address(&self) -> String {
        format!("{HOST}:{}", self.port)
    }

    /// Returns the node URL for TCP.
    pub fn url(&self) -> String {
        format!("redis://{}", self.address())
    }

    /// Returns the path of the Unix socket.
    pub fn socket(&self) -> PathBuf {
        self.directory.path().join("redis.sock")
    }

    /// Returns the node URL for the Unix socket.
    pub fn socket_url(&self) -> String {
        url_of(&self.socket())
    }

    /// Opens a plain client connection.
    pub fn client(&self) -> Result<redis::Connection, Fault> {
        Ok(connect(&self.socket())?)
    }

    /// Lets the server exit by itself, so that a profiler around it can write its results.
    pub fn shut_down(mut self) -> Result<(), Fault> {
        // The reply is the end of the connection.
        let _ = redis::cmd("SHUTDOWN")
            .arg("NOSAVE")
            .exec(&mut self.client()?);
        self.process.wait();
        Ok(())
    }

    /// Sends SIGKILL, to simulate the loss of a node.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Kills the server if it is running, and starts it empty at the same address.
    pub fn restart(&mut self) -> Result<(), Fault> {
        let socket = self.socket();
        let ping = || redis::cmd("PING").exec(&mut connect(&socket)?);
        let started = self.process.start(&[], START_TIMEOUT, ping);
        started.map_err(|error| error.to_string().into())
    }

    /// Sends SIGSTOP: the server accepts bytes and answers nothing.
    pub fn freeze(&self) -> Result<(), Fault> {
        Ok(self.process.freeze().then_some(()).ok_or(NOT_RUNNING)?)
    }

    /// Sends SIGCONT.
    pub fn thaw(&self) -> Result<(), Fault> {
        Ok(self.process.thaw().then_some(()).ok_or(NOT_RUNNING)?)
    }
}

fn installed_program() -> Result<Option<String>, Fault> {
    let candidates = match std::env::var("RINGLOCK_REDIS_SERVER") {
        Ok(program) => vec![program],
        Err(_) => vec!["redis-server".into(), "valkey-server".into()],
    };
    for program in candidates {
        match Command::new(&program).arg("--version").output() {
            Ok(_) => return Ok(Some(program)),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(format!("{program}: {error}").into()),
        }
    }
    Ok(None)
}
