//! Test servers, each in its own directory.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use redis::{Connection, FromRedisValue, Value, cmd};
use tempfile::TempDir;

use crate::edition::Edition;
use crate::process::{ServerProcess, free_cluster_ports, free_dual_stack_port, free_port};
use crate::users::{
    DEFAULT_PASSWORD, RESTRICTED_PASSWORD, is_least, least_user, queue_rights, retention_rights,
};

pub use ringlock_servers::{connect, url_of};

/// The time allowed for a server to start on a busy machine.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);

/// A separate server, on a Unix socket in its own directory: the system's redis-server, or the
/// program in the environment variable `RINGLOCK_REDIS_SERVER`. It is killed on drop.
#[derive(Debug)]
pub struct RedisServer {
    process: ServerProcess,
    directory: TempDir,
    /// Whether routers log in as the least-privileged user.
    has_least_user: bool,
}

impl RedisServer {
    /// Starts a server that keeps nothing on disk.
    pub fn start() -> Self {
        Self::start_in(Vec::new())
    }

    /// Starts a server with these arguments in addition to socket and
    /// directory.
    pub fn start_with(arguments: &[&str]) -> Self {
        Self::start_edition(Edition::System, arguments)
    }

    /// Starts a server of this edition with these arguments in addition to
    /// socket and directory.
    pub fn start_edition(edition: Edition, arguments: &[&str]) -> Self {
        let mut server = Self::unstarted(edition);
        server.take(arguments);
        server.spawn();
        server
    }

    /// Starts a server that keeps nothing on disk, with these variables set.
    pub fn start_in(environment: Vec<(String, PathBuf)>) -> Self {
        let mut server = Self::unstarted(Edition::System);
        server.take(&["--save", "", "--appendonly", "no"]);
        server.process.set_environment(environment);
        server.spawn();
        server
    }

    /// Starts a server that listens on a TCP port of the loopback as well;
    /// returns the port.
    pub fn start_on_tcp(arguments: &[&str]) -> (Self, u16) {
        Self::start_edition_on_tcp(Edition::System, arguments)
    }

    /// Like [`Self::start_on_tcp`], for the given edition.
    pub fn start_edition_on_tcp(edition: Edition, arguments: &[&str]) -> (Self, u16) {
        Self::start_on(edition, "127.0.0.1", "--port", arguments)
    }

    /// Like [`Self::start_on_tcp`], on the IPv6 loopback address. Nothing listens on the same IPv4 port.
    pub fn start_on_ipv6(arguments: &[&str]) -> (Self, u16) {
        let port = free_dual_stack_port();
        (
            Self::start_at(Edition::System, ("::1", port), "--port", arguments),
            port,
        )
    }

    /// Like [`Self::start_on_tcp`], with a TLS port.
    pub fn start_on_tls(arguments: &[&str]) -> (Self, u16) {
        Self::start_on(Edition::System, "127.0.0.1", "--tls-port", arguments)
    }

    /// Starts a server in cluster mode with no peers. Returns its client port and bus port.
    pub fn start_in_cluster_mode(edition: Edition, arguments: &[&str]) -> (Self, u16, u16) {
        let (port, bus) = free_cluster_ports("127.0.0.1");
        let arguments = [&["--cluster-enabled", "yes"], arguments].concat();
        let server = Self::start_at(edition, ("127.0.0.1", port), "--port", &arguments);
        (server, port, bus)
    }

    fn start_on(edition: Edition, host: &str, kind: &str, arguments: &[&str]) -> (Self, u16) {
        let port = free_port(host);
        (Self::start_at(edition, (host, port), kind, arguments), port)
    }

    fn start_at(
        edition: Edition,
        (host, port): (&str, u16),
        kind: &str,
        arguments: &[&str],
    ) -> Self {
        // A caller that asks for a port writes the URL itself, including the user.
        let mut server = Self::unstarted(edition);
        let number = port.to_string();
        let own = [kind, &number, "--bind", host, "--save", ""];
        server.process.add(own.iter().chain(arguments));
        server.spawn();
        server
    }

    fn unstarted(edition: Edition) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        Self {
            process: ServerProcess::new(edition.program(), directory.path()),
            directory,
            has_least_user: false,
        }
    }

    /// Adds these arguments, and those of the routers' user.
    fn take(&mut self, arguments: &[&str]) {
        if is_least() {
            self.has_least_user = true;
            let rights = [
                least_user(RESTRICTED_PASSWORD),
                retention_rights(),
                queue_rights(),
            ];
            self.process.add(rights.concat());
            self.process.add(["--requirepass", DEFAULT_PASSWORD]);
        }
        self.process.add(arguments);
    }

    /// Returns the path of the server's Unix socket.
    pub fn socket(&self) -> PathBuf {
        self.directory.path().join("redis.sock")
    }

    /// Returns the directory with the server's data.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns a field of `INFO`, or `None` if the server does not report it or hangs up.
    pub fn info(&self, field: &str) -> Option<String> {
        let mut client = redis::Client::open(self.admin_url()).ok()?;
        cmd("INFO")
            .query::<redis::InfoDict>(&mut client)
            .ok()?
            .get(field)
    }

    /// The node URL.
    pub fn url(&self) -> String {
        self.url_as("ringlock", RESTRICTED_PASSWORD)
    }

    /// The URL of the user with all permissions.
    pub fn admin_url(&self) -> String {
        self.url_as("default", DEFAULT_PASSWORD)
    }

    fn url_as(&self, user: &str, password: &str) -> String {
        let url = url_of(&self.socket());
        if self.has_least_user {
            format!("{url}?user={user}&pass={password}")
        } else {
            url
        }
    }

    /// Starts the server again in the same directory, after [`Self::kill`].
    pub fn spawn(&mut self) {
        let socket = self.socket();
        let ping = || {
            let answer = connect(&socket).and_then(|mut client| cmd("PING").exec(&mut client));
            match answer {
                // A refused login is an answer too.
                Err(error) if error.to_string().contains("NOAUTH") => Ok(()),
                answer => answer,
            }
        };
        let started = self.process.start(&[], STARTUP_TIMEOUT, ping);
        started.unwrap_or_else(|error| panic!("{error}"));
    }

    /// Like [`Self::spawn`], but returns once the server replies that it is loading its data.
    pub fn spawn_loading(&mut self) {
        let socket = self.socket();
        let ping = || match connect(&socket).and_then(|mut client| cmd("PING").exec(&mut client)) {
            Err(error) if error.code() == Some("LOADING") => Ok(()),
            answer => answer,
        };
        let started = self.process.start(&[], STARTUP_TIMEOUT, ping);
        started.unwrap_or_else(|error| panic!("{error}"));
    }

    /// Makes the server take 0.2 s to load each key at its next start.
    pub fn delay_loading(&mut self) {
        self.process.add(["--key-load-delay", "200000"]);
    }

    /// kill -9: data that is not on disk is lost.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Sends SHUTDOWN. The server persists its data if configured to.
    pub fn shut_down(&mut self) {
        // The server closes the connection instead of replying.
        let _ = cmd("SHUTDOWN").exec(&mut self.client());
        self.process.wait();
    }

    /// Sends SIGTERM, as a service manager does, and waits until the server has exited.
    pub fn terminate(&mut self) {
        self.process.terminate();
    }

    /// Kills and restarts the server. Without persistence, it restarts empty.
    pub fn restart(&mut self) {
        self.kill();
        self.spawn();
    }

    /// Makes the node's timers older by `time`, as a step of its clock would. Returns how many there are.
    pub fn age_timers(&self, time: Duration) -> usize {
        const SCRIPT: &str = "local text = redis.call('HGET', KEYS[1], 'timers')
            if not text then return 0 end
            local aged, count = text:gsub('\\n(%d+) ', function(at) return string.format('\\n%.0f ', at - ARGV[1]) end)
            redis.call('HSET', KEYS[1], 'timers', aged)
            return count";
        let mut age = redis::cmd("EVAL");
        age.arg((SCRIPT, 1, "ringlock!m", time.as_millis() as u64));
        age.query(&mut self.client()).expect("EVAL")
    }

    /// Makes the node's quarantine older by `time`, if it has one.
    pub fn age_quarantine(&self, time: Duration) {
        const SCRIPT: &str = "if redis.call('HGET', KEYS[1], 'since') then redis.call('HINCRBY', KEYS[1], 'since', ARGV[1]) end";
        let mut age = redis::cmd("EVAL");
        age.arg((SCRIPT, 1, "ringlock!m", -(time.as_millis() as i64)));
        age.exec(&mut self.client()).expect("EVAL");
    }

    /// Sends FLUSHALL, which empties the server without a restart.
    pub fn flush(&self) {
        let flushed = cmd("FLUSHALL").exec(&mut self.client());
        flushed.expect("FLUSHALL");
    }

    /// Sends SIGSTOP, so the server accepts bytes but never replies.
    pub fn freeze(&self) {
        assert!(self.process.freeze(), "a running server");
    }

    /// SIGCONT.
    pub fn thaw(&self) {
        assert!(self.process.thaw(), "a running server");
    }

    /// The commands that users were denied since the last call. Commands that
    /// every connection tries, and that are optional, do not count.
    pub fn denied(&self) -> Vec<String> {
        // One transaction, so that no entry is added between the two commands.
        let mut take = redis::pipe();
        take.atomic().cmd("ACL").arg("LOG");
        take.cmd("ACL").arg("LOG").arg("RESET").ignore();
        let log = take.query(&mut self.client());
        let (entries,): (Vec<HashMap<String, Value>>,) = log.expect("ACL LOG");
        let object = |entry: &HashMap<String, Value>| {
            FromRedisValue::from_redis_value(entry["object"].clone()).expect("its object")
        };
        entries.iter().map(object).collect()
    }

    /// Applies ACL rules to a user.
    pub fn set_user(&self, name: &str, rules: &[&str]) {
        let mut command = cmd("ACL");
        command.arg("SETUSER").arg(name).arg(rules);
        command.exec(&mut self.client()).expect("ACL SETUSER");
    }

    /// A plain client's connection.
    pub fn client(&self) -> Connection {
        let client = redis::Client::open(self.admin_url()).expect("a client");
        client.get_connection().expect("a connection")
    }

    /// Returns the number of keys in the server's table for client tracking.
    pub fn tracked_keys(&self) -> usize {
        let stats = cmd("INFO")
            .arg("stats")
            .query::<redis::InfoDict>(&mut self.client());
        stats
            .expect("INFO")
            .get("tracking_total_keys")
            .expect("a number")
    }

    /// Returns how often the server has run `command`.
    pub fn call_count(&self, command: &str) -> u64 {
        let stats: redis::InfoDict = redis::cmd("INFO")
            .arg("commandstats")
            .query(&mut self.client())
            .expect("INFO");
        let Some(line) = stats.get::<String>(&format!("cmdstat_{command}")) else {
            return 0;
        };
        let calls = line.split(['=', ',']).nth(1);
        calls.and_then(|it| it.parse().ok()).expect("a number")
    }
}
