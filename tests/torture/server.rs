//! A real server, and its faults.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use redis::{Cmd, Connection, RedisResult, cmd};
use ringlock_test_support::edition::Edition;
use ringlock_test_support::process::{NotStarted, ServerProcess, free_port};
use ringlock_test_support::proxy::Target;
use ringlock_test_support::server;
use ringlock_test_support::shim::Shim;
use ringlock_test_support::wait_until;

use crate::history::Restart;
use crate::observer::fact;

/// The address of every TCP listener.
pub(crate) const HOST: &str = "127.0.0.1";

/// The time allowed for a server to start, or to replicate a few keys, on a busy machine.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a server may take to notice that it can write again. It checks every second.
const RECOVERY_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Killed on drop.
#[derive(Debug)]
pub(crate) struct Server {
    /// The node's directory. Each replacement server has a subdirectory.
    root: PathBuf,
    generation: u32,
    process: ServerProcess,
    port: Option<u16>,
    is_durable: bool,
    pub(crate) shim: Option<Shim>,
    target: Target,
}

impl Server {
    /// Starts a server that writes to disk, immediately if it is durable;
    /// `target` is set to its socket.
    pub(crate) fn start(
        root: PathBuf,
        is_durable: bool,
        shim: Option<Shim>,
        target: Target,
    ) -> Self {
        let mut server = Self {
            process: process(&directory(&root, 0), is_durable, shim.as_ref()),
            root,
            generation: 0,
            port: None,
            is_durable,
            shim,
            target,
        };
        server.wipe();
        server.spawn();
        server.target.set(server.socket());
        server
    }

    pub(crate) fn socket(&self) -> PathBuf {
        socket(&directory(&self.root, self.generation))
    }

    /// Restarts the server in the same directory unless it is running. Discards data that it cannot
    /// load.
    pub(crate) fn spawn(&mut self) {
        if self.process.is_running() {
            return;
        }
        for _ in 0..2 {
            let socket = self.socket();
            match self
                .process
                .start(&[], STARTUP_TIMEOUT, || is_ready(&socket))
            {
                Ok(()) => return,
                Err(error @ NotStarted::Late(_)) => panic!("{:?}: {error}", self.root),
                Err(NotStarted::Ended(_)) => {
                    println!("{:?} does not start with what it has on disk", self.root);
                    self.wipe();
                }
            }
        }
        panic!("{:?} does not start", self.root);
    }

    pub(crate) fn kill(&mut self) {
        self.process.kill();
    }

    /// Restarts a server that still refuses to write once its disk has room. Redis 7.0 refuses
    /// forever if the last sync failed and nothing was left to be written.
    pub(crate) fn repair(&mut self) {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        while self.refuses_to_write() {
            if Instant::now() >= deadline {
                self.kill();
                self.spawn();
                return;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn refuses_to_write(&self) -> bool {
        let info = |mut connection| cmd("INFO").arg("persistence").query(&mut connection);
        let info: RedisResult<String> = connect(&self.socket()).and_then(info);
        info.is_ok_and(|info| info.contains("aof_last_write_status:err"))
    }

    /// Removes the data of the stopped server.
    pub(crate) fn wipe(&mut self) {
        let directory = directory(&self.root, self.generation);
        let _ = fs::remove_dir_all(directory.join("appendonlydir"));
    }

    /// Removes `bytes` bytes from the end of the stopped server's append-only file.
    pub(crate) fn truncate(&mut self, bytes: u64) {
        let directory = directory(&self.root, self.generation).join("appendonlydir");
        let Ok(entries) = fs::read_dir(directory) else {
            return;
        };
        for entry in entries {
            let path = entry.expect("an entry").path();
            if path.to_string_lossy().ends_with(".incr.aof") {
                let file = File::options().write(true).open(path).expect("the log");
                let length = file.metadata().expect("its length").len();
                file.set_len(length.saturating_sub(bytes)).expect("shorter");
            }
        }
    }

    pub(crate) fn freeze(&self) {
        self.process.freeze();
    }

    pub(crate) fn thaw(&self) {
        self.process.thaw();
    }

    /// Sends a command to the server; its reply is ignored, an unreachable
    /// server is an error.
    pub(crate) fn order(&self, order: &Cmd) -> RedisResult<()> {
        order.exec(&mut connect(&self.socket())?)
    }

    /// Replaces the server with a replica whose data is up to `lag` old. The replica is detached
    /// that much earlier, which is equivalent to a delayed replication link. On error, nothing has
    /// changed.
    pub(crate) fn promote(&mut self, lag: Duration, injected: impl FnOnce()) -> RedisResult<()> {
        let replica = self.start_replica()?;
        injected();
        drop(self.switch_to(replica, lag)?);
        Ok(())
    }

    /// Returns the server's TCP port, on which it listens from now on, also after a restart.
    pub(crate) fn listen(&mut self) -> RedisResult<u16> {
        if let Some(port) = self.port {
            return Ok(port);
        }
        let port = free_port(HOST);
        self.order(cmd("CONFIG").arg("SET").arg("port").arg(port))?;
        self.process.add(["--port", &port.to_string()]);
        Ok(*self.port.insert(port))
    }

    /// Starts a replica, and waits until it is in sync.
    pub(crate) fn start_replica(&mut self) -> RedisResult<Standby> {
        let primary = self.listen()?;
        let (generation, port) = (self.generation + 1, free_port(HOST));
        let next = directory(&self.root, generation);
        let mut process = process(&next, self.is_durable, self.shim.as_ref());
        process.add(["--port", &port.to_string()]);
        let replica_of = ["--replicaof", &format!("{HOST} {primary}")];
        let socket = socket(&next);
        let has_started = match process.start(&replica_of, STARTUP_TIMEOUT, || is_ready(&socket)) {
            Ok(()) => true,
            Err(NotStarted::Ended(_)) => false,
            Err(error @ NotStarted::Late(_)) => panic!("{next:?}: {error}"),
        };
        let mut replica = connect(&socket)?;
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        while fact(&mut replica, "replication", "master_link_status")? != "up" {
            if !has_started || Instant::now() >= deadline {
                return Err(std::io::Error::other("the replica found no primary").into());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(Standby {
            generation,
            process,
            port,
            socket,
        })
    }

    /// Promotes `replica`, and routes new connections to it `lag` later. Returns the old primary,
    /// which keeps running with its connections until it is dropped.
    pub(crate) fn switch_to(
        &mut self,
        mut replica: Standby,
        lag: Duration,
    ) -> RedisResult<Standby> {
        let mut connection = connect(&replica.socket)?;
        cmd("REPLICAOF")
            .arg("NO")
            .arg("ONE")
            .exec(&mut connection)?;
        std::thread::sleep(lag);
        self.swap(&mut replica);
        Ok(replica)
    }

    /// Makes `standby` the node's server, and leaves the previous one in its place.
    pub(crate) fn swap(&mut self, standby: &mut Standby) {
        standby.socket = self.socket();
        std::mem::swap(&mut self.generation, &mut standby.generation);
        std::mem::swap(&mut self.process, &mut standby.process);
        let port = self.port.replace(standby.port);
        standby.port = port.expect("a server with a replica has a port");
        self.target.set(self.socket());
    }

    /// Writes an RDB snapshot.
    pub(crate) fn save(&self) {
        self.order(&cmd("SAVE")).expect("a snapshot");
    }

    /// Starts the killed server with its last snapshot, or empty.
    pub(crate) fn restart(&mut self, restart: Restart) {
        self.wipe();
        if restart == Restart::Empty {
            return self.spawn();
        }
        // A server with an append-only file ignores its snapshot.
        let socket = self.socket();
        let started = self
            .process
            .start(&["--appendonly", "no"], STARTUP_TIMEOUT, || {
                is_ready(&socket)
            });
        started.expect("a server that loads its snapshot");
        let enable = cmd("CONFIG").arg(&["SET", "appendonly", "yes"]).take();
        self.order(&enable).expect("an append-only file");
        let mut connection = connect(&socket).expect("a connection");
        wait_until(STARTUP_TIMEOUT, "the append-only file is written", || {
            ["aof_rewrite_scheduled", "aof_rewrite_in_progress"]
                .iter()
                .all(|name| fact(&mut connection, "persistence", name).expect("INFO") == "0")
        });
    }
}

/// A node's second server: a replica, or a replaced primary. Killed on drop.
#[derive(Debug)]
pub(crate) struct Standby {
    generation: u32,
    process: ServerProcess,
    pub(crate) port: u16,
    pub(crate) socket: PathBuf,
}

/// The directory of one generation.
fn directory(root: &Path, generation: u32) -> PathBuf {
    root.join(generation.to_string())
}

fn socket(directory: &Path) -> PathBuf {
    directory.join("redis.sock")
}

/// A server, not started yet, that writes to disk.
fn process(directory: &Path, is_durable: bool, shim: Option<&Shim>) -> ServerProcess {
    fs::create_dir_all(directory).expect("a directory");
    let mut process = ServerProcess::new(Edition::System.program(), directory);
    process.set_log(directory.join("redis.log"));
    if let Some(shim) = shim {
        process.set_environment(shim.environment());
    }
    let fsync = if is_durable { "always" } else { "everysec" };
    process.add(["--save", "", "--appendonly", "yes", "--appendfsync", fsync]);
    process.add(["--bind", HOST]);
    process.add(["--auto-aof-rewrite-percentage", "0"]);
    process.add(["--repl-diskless-sync-delay", "0"]);
    process
}

/// Checks that a server is ready, using a command that fails while data is still loading.
fn is_ready(socket: &Path) -> RedisResult<()> {
    cmd("GET").arg("nothing").exec(&mut connect(socket)?)
}

/// Connects directly, bypassing the proxy.
pub(crate) fn connect(socket: &Path) -> RedisResult<Connection> {
    let connection = server::connect(socket)?;
    connection.set_read_timeout(Some(STARTUP_TIMEOUT))?;
    Ok(connection)
}

/// Whether the server at `socket` answers, and has this field of ringlock's state.
pub(crate) fn has_state(socket: &Path, field: &str) -> bool {
    let exists = |mut server| {
        cmd("HEXISTS")
            .arg("ringlock!m")
            .arg(field)
            .query(&mut server)
    };
    connect(socket).and_then(exists).unwrap_or(false)
}
