//! A real Sentinel that monitors one primary on the loopback address.

use std::collections::HashMap;
use std::time::Duration;

use redis::{Connection, FromRedisValue, RedisResult, cmd};
use tempfile::TempDir;

use crate::edition::Edition;
use crate::polling::wait_until;
use crate::process::{ServerProcess, free_port};

/// The name under which a Sentinel monitors its primary.
pub const SERVICE: &str = "main";

/// The limit of each step. A Sentinel that was stalled does nothing for 30 s (TILT mode).
pub const STEP_TIMEOUT: Duration = Duration::from_secs(90);

/// A Sentinel. It is killed on drop.
#[derive(Debug)]
pub struct Sentinel {
    /// Its process.
    pub process: ServerProcess,
    /// Its TCP port.
    pub port: u16,
    client: redis::Client,
    /// The Sentinel rewrites its configuration there.
    _directory: TempDir,
}

impl Sentinel {
    /// Monitors the primary at `primary_port`. `password` protects the Sentinel itself. `options`
    /// are settings of the service, such as `("down-after-milliseconds", "500")`.
    pub fn start(
        primary_port: u16,
        quorum: usize,
        password: Option<&str>,
        options: &[(&str, &str)],
    ) -> Self {
        let port = free_port("127.0.0.1");
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut settings = format!(
            "port {port}\nbind 127.0.0.1\ndir {}\nsentinel announce-ip 127.0.0.1\n\
             sentinel monitor {SERVICE} 127.0.0.1 {primary_port} {quorum}\n",
            directory.path().display()
        );
        for (name, value) in options {
            settings += &format!("sentinel {name} {SERVICE} {value}\n");
        }
        let mut login = String::new();
        if let Some(password) = password {
            settings += &format!("requirepass {password}\nsentinel sentinel-pass {password}\n");
            login = format!("default:{password}@");
        }
        let file = directory.path().join("sentinel.conf");
        std::fs::write(&file, settings).expect("a configuration file");
        let client =
            redis::Client::open(format!("redis://{login}127.0.0.1:{port}")).expect("a URL");
        let mut process = ServerProcess::sentinel(Edition::System.program(), &file);
        let started = process.start(&[], STEP_TIMEOUT, || client.get_connection().map(drop));
        started.expect("a Sentinel");
        Self {
            process,
            port,
            client,
            _directory: directory,
        }
    }

    /// The node URL, without passwords.
    pub fn url(&self) -> String {
        format!("redis+sentinel://127.0.0.1:{}/{SERVICE}", self.port)
    }

    /// A plain client's connection.
    pub fn client(&self) -> Connection {
        let connection = self.client.get_connection().expect("a connection");
        connection
            .set_read_timeout(Some(STEP_TIMEOUT))
            .expect("a timeout");
        connection
    }

    /// What it knows of each replica.
    pub fn replicas(&self) -> Vec<HashMap<String, String>> {
        self.query("REPLICAS").expect("its replicas")
    }

    /// Waits until it knows a replica that it can promote.
    pub fn wait_for_replica(&self) {
        wait_until(STEP_TIMEOUT, "Sentinel knows the replica", || {
            self.replicas()
                .iter()
                .any(|replica| replica["flags"] == "slave" && replica["master-link-status"] == "ok")
        });
    }

    /// Requests a failover, and waits until Sentinel names the replica as the primary. The old
    /// primary keeps its role and its connections until Sentinel demotes it, seconds later.
    pub fn fail_over_to(&self, replica_port: u16) {
        let is_accepted = || match self.query("FAILOVER") {
            Ok(()) => true,
            Err(error) if matches!(error.code(), Some("NOGOODSLAVE" | "INPROG")) => false,
            Err(error) => panic!("SENTINEL FAILOVER: {error}"),
        };
        wait_until(STEP_TIMEOUT, "Sentinel accepts a failover", is_accepted);
        wait_until(STEP_TIMEOUT, "Sentinel names the new primary", || {
            let (_, port): (String, u16) =
                self.query("GET-MASTER-ADDR-BY-NAME").expect("a primary");
            port == replica_port
        });
    }

    fn query<T: FromRedisValue>(&self, subcommand: &str) -> RedisResult<T> {
        cmd("SENTINEL")
            .arg((subcommand, SERVICE))
            .query(&mut self.client())
    }
}
