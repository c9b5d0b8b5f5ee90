//! Starts, pauses and kills server processes.

use std::ffi::OsString;
use std::fmt;
use std::fs::OpenOptions;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use redis::{RedisError, RedisResult};
use tokio::net::TcpSocket;

/// The interval between readiness checks of a starting server.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A Redis, Valkey or Sentinel process. It is killed on drop.
#[derive(Debug)]
pub struct ServerProcess {
    program: String,
    arguments: Vec<OsString>,
    environment: Vec<(String, PathBuf)>,
    /// The server's Unix socket; `None` for a Sentinel.
    socket: Option<PathBuf>,
    log: Option<PathBuf>,
    child: Option<Child>,
}

/// Why a server did not start.
#[derive(Debug)]
pub enum NotStarted {
    /// The process exited.
    Ended(ExitStatus),
    /// The server was not ready in time. Contains the last error.
    Late(RedisError),
}

impl fmt::Display for NotStarted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ended(status) => write!(f, "the server ended: {status}"),
            Self::Late(error) => write!(f, "the server is not ready: {error}"),
        }
    }
}

impl ServerProcess {
    /// A server, not started yet, that keeps its data in `directory` and listens on a Unix socket
    /// there.
    pub fn new(program: String, directory: &Path) -> Self {
        let socket = directory.join("redis.sock");
        let arguments = vec![
            "--port".into(),
            "0".into(),
            "--unixsocket".into(),
            socket.clone().into(),
            "--dir".into(),
            directory.into(),
        ];
        Self {
            program,
            arguments,
            environment: Vec::new(),
            socket: Some(socket),
            log: None,
            child: None,
        }
    }

    /// A sentinel, not started yet, with this configuration file.
    pub fn sentinel(program: String, configuration: &Path) -> Self {
        Self {
            program,
            arguments: vec![configuration.into(), "--sentinel".into()],
            environment: Vec::new(),
            socket: None,
            log: None,
            child: None,
        }
    }

    /// Adds command-line arguments, effective from the next start.
    pub fn add(&mut self, arguments: impl IntoIterator<Item = impl Into<OsString>>) {
        self.arguments.extend(arguments.into_iter().map(Into::into));
    }

    /// Sets environment variables, effective from the next start.
    pub fn set_environment(&mut self, environment: Vec<(String, PathBuf)>) {
        self.environment = environment;
    }

    /// Appends the server's output to `log`, effective from the next start.
    pub fn set_log(&mut self, log: PathBuf) {
        self.log = Some(log);
    }

    /// Starts the server, adding `more` arguments for this start only, and waits up to `limit` for
    /// `is_ready`.
    ///
    /// # Errors
    ///
    /// Fails if the process exits or is not ready in time.
    pub fn start(
        &mut self,
        more: &[&str],
        limit: Duration,
        is_ready: impl Fn() -> RedisResult<()>,
    ) -> Result<(), NotStarted> {
        self.kill();
        if let Some(socket) = &self.socket {
            let _ = std::fs::remove_file(socket);
        }
        let output = self.log.as_ref().map_or_else(Stdio::null, |log| {
            let file = OpenOptions::new().create(true).append(true).open(log);
            file.expect("a file").into()
        });
        let child = Command::new(&self.program)
            .args(&self.arguments)
            .args(more)
            .envs(self.environment.iter().cloned())
            .stdin(Stdio::null())
            .stdout(output)
            .stderr(Stdio::null())
            .spawn()
            .expect("redis-server must be on the PATH: scripts/test.sh provides one");
        let child = self.child.insert(child);
        let deadline = Instant::now() + limit;
        loop {
            if let Some(status) = child.try_wait().expect("its status") {
                return Err(NotStarted::Ended(status));
            }
            match is_ready() {
                Ok(()) => return Ok(()),
                Err(error) if Instant::now() > deadline => return Err(NotStarted::Late(error)),
                Err(_) => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// Returns the process ID, or `None` before the start and after a kill.
    pub fn id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Whether the process is running.
    pub fn is_running(&mut self) -> bool {
        let child = self.child.as_mut();
        child.is_some_and(|child| child.try_wait().expect("its status").is_none())
    }

    /// kill -9: data that is not on disk is lost.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("kill the server");
            child.wait().expect("reap the server");
        }
    }

    /// Sends SIGTERM, and waits until the process has exited.
    pub fn terminate(&mut self) {
        if let Some(child) = &self.child {
            signal(child, "-TERM");
        }
        self.wait();
    }

    /// Waits for the process to exit on its own.
    pub fn wait(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.wait().expect("reap the server");
        }
    }

    /// Sends SIGSTOP, so the server accepts bytes but never replies. Returns false if it is not
    /// running.
    pub fn freeze(&self) -> bool {
        self.child
            .as_ref()
            .is_some_and(|child| signal(child, "-STOP"))
    }

    /// Sends SIGCONT. Returns false if the server is not running.
    pub fn thaw(&self) -> bool {
        self.child
            .as_ref()
            .is_some_and(|child| signal(child, "-CONT"))
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Sends a signal to a child. Returns false if the child has already been reaped.
pub fn signal(child: &Child, name: &str) -> bool {
    let pid = child.id().to_string();
    let done = Command::new("kill").args([name, &pid]).status();
    done.expect("kill must be installed").success()
}

/// A TCP port of the address `host` on which nothing listens.
///
/// On Linux it stays reserved until this process ends: a server may listen on it, also after a
/// restart, but no other test is given it.
pub fn free_port(host: &str) -> u16 {
    reserve(host, 0).expect("a free port")
}

/// A port that is free, and reserved, on both loopback addresses.
pub fn free_dual_stack_port() -> u16 {
    loop {
        if let Some(port) = reserve("127.0.0.1", free_port("::1")) {
            return port;
        }
    }
}

/// A free port for a cluster node, and the one 10,000 above it: Redis 6.2 has its bus there.
pub fn free_cluster_ports(host: &str) -> (u16, u16) {
    loop {
        let port = free_port(host);
        if let Some(bus) = port.checked_add(10_000).and_then(|bus| reserve(host, bus)) {
            return (port, bus);
        }
    }
}

/// Reserves this port, or any if it is 0. `None` if it is taken.
fn reserve(host: &str, port: u16) -> Option<u16> {
    let host: IpAddr = host.parse().expect("an address");
    let socket = match host {
        IpAddr::V4(_) => TcpSocket::new_v4(),
        IpAddr::V6(_) => TcpSocket::new_v6(),
    };
    let socket = socket.expect("a socket");
    // Only after the bind: a port that is reserved already must not be shared a second time.
    socket.bind(SocketAddr::new(host, port)).ok()?;
    socket.set_reuseaddr(true).expect("a port to share");
    let port = socket.local_addr().expect("its address").port();
    // On other systems, the reservation would also keep the server from binding.
    if cfg!(target_os = "linux") {
        std::mem::forget(socket);
    }
    Some(port)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::collections::HashSet;
    use std::net::TcpListener;

    use super::*;

    /// With this many allocations, a free but unreserved port would be returned again.
    #[test]
    fn a_port_is_kept_for_its_server() {
        let kept: HashSet<u16> = (0..100).map(|_| free_port("127.0.0.1")).collect();
        for _ in 0..2000 {
            let other = TcpListener::bind("127.0.0.1:0").unwrap();
            assert!(!kept.contains(&other.local_addr().unwrap().port()));
        }
        for port in kept {
            TcpListener::bind(("127.0.0.1", port)).unwrap();
        }
    }
}
