//! A real Sentinel that monitors one node's primary and its replica.

use std::path::Path;
use std::time::Duration;

use parking_lot::Mutex;
use redis::{FromRedisValue, RedisResult, cmd};
use ringlock_test_support::edition::Edition;
use ringlock_test_support::process::{ServerProcess, free_port};
use ringlock_test_support::wait_until;

use crate::observer::fact;
use crate::server::{HOST, Server, Standby, connect};

const SERVICE: &str = "locks";

/// The limit of each step. A Sentinel that was stalled does nothing for 30 s (TILT mode).
const STEP_TIMEOUT: Duration = Duration::from_secs(90);

/// The Sentinel and the replica are killed on drop.
pub(crate) struct Sentinel {
    _process: ServerProcess,
    port: u16,
    replica: Mutex<Standby>,
}

impl Sentinel {
    /// Starts a replica of `primary`, and a Sentinel that keeps its files in `directory`.
    pub(crate) fn start(directory: &Path, primary: &mut Server) -> Self {
        let replica = primary.start_replica().expect("a replica");
        let (port, primary) = (free_port(HOST), primary.listen().expect("a port"));
        std::fs::create_dir_all(directory).expect("a directory");
        let file = directory.join("sentinel.conf");
        // No planned fault outlasts `down-after-milliseconds`: every failover is requested.
        let settings = format!(
            "port {port}\nbind {HOST}\ndir {}\nsentinel announce-ip {HOST}\n\
             sentinel monitor {SERVICE} {HOST} {primary} 1\n\
             sentinel down-after-milliseconds {SERVICE} 60000\n",
            directory.display()
        );
        std::fs::write(&file, settings).expect("a file");
        let mut process = ServerProcess::sentinel(Edition::System.program(), &file);
        process.set_log(directory.join("sentinel.log"));
        let started = process.start(&[], STEP_TIMEOUT, || primary_port(port).map(drop));
        started.expect("a Sentinel");
        Self {
            _process: process,
            port,
            replica: Mutex::new(replica),
        }
    }

    pub(crate) fn url(&self) -> String {
        format!("redis+sentinel://{HOST}:{}/{SERVICE}", self.port)
    }

    /// Waits until the replica is in sync.
    pub(crate) fn wait_for_replica(&self) {
        let socket = &self.replica.lock().socket;
        wait_until(STEP_TIMEOUT, "the old primary is a replica in sync", || {
            // Sentinel closes all connections of a server that it reconfigures.
            let link = connect(socket)
                .and_then(|mut server| fact(&mut server, "replication", "master_link_status"));
            link.is_ok_and(|link| link == "up")
        });
    }

    /// Requests a failover, and waits until Sentinel names the replica as the primary. The old
    /// primary keeps its role and its connections until Sentinel demotes it, seconds later.
    pub(crate) fn fail_over(&self, primary: &mut Server) {
        let mut replica = self.replica.lock();
        wait_until(
            STEP_TIMEOUT,
            "Sentinel accepts a failover",
            || match request::<()>(self.port, "FAILOVER") {
                Ok(()) => true,
                Err(error) if matches!(error.code(), Some("NOGOODSLAVE" | "INPROG")) => false,
                Err(error) => panic!("SENTINEL FAILOVER: {error}"),
            },
        );
        wait_until(STEP_TIMEOUT, "Sentinel names the new primary", || {
            primary_port(self.port).expect("a Sentinel") == replica.port
        });
        primary.swap(&mut replica);
    }
}

fn primary_port(sentinel: u16) -> RedisResult<u16> {
    let (_host, port): (String, u16) = request(sentinel, "GET-MASTER-ADDR-BY-NAME")?;
    Ok(port)
}

fn request<T: FromRedisValue>(sentinel: u16, subcommand: &str) -> RedisResult<T> {
    let mut connection = redis::Client::open((HOST, sentinel))?.get_connection()?;
    connection.set_read_timeout(Some(STEP_TIMEOUT))?;
    cmd("SENTINEL")
        .arg(subcommand)
        .arg(SERVICE)
        .query(&mut connection)
}
