//! The servers behind one node, and how they are restarted.

use std::collections::HashMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use redis::cmd;
use ringlock_test_support::edition::Edition;
use ringlock_test_support::process::{ServerProcess, free_port};
use ringlock_test_support::wait_until;
use tempfile::TempDir;

use super::row::Storage;
use crate::support::tcp_server::{START_TIMEOUT, TcpServer, connect, ping};

/// How long a restarted server stays down.
const RESTART_DELAY: Duration = Duration::from_secs(2);

const REPLICATION_TIMEOUT: Duration = Duration::from_secs(60);

/// The name under which a sentinel monitors its primary.
const SERVICE: &str = "main";

pub(super) struct Node {
    primary: TcpServer,
    replica: Option<TcpServer>,
    sentinel: Option<Sentinel>,
}

impl Node {
    pub(super) fn start(storage: Storage) -> Self {
        let persistence: &[&str] = match storage {
            Storage::Rdb => &["--save", "3600 1"],
            Storage::Aof | Storage::Replica => &["--save", "", "--appendonly", "yes"],
            Storage::SyncedAof => &["--appendonly", "yes", "--appendfsync", "always"],
            Storage::Sentinel => &["--save", ""],
        };
        let replication = ["--repl-backlog-ttl", "0", "--repl-diskless-sync-delay", "0"];
        let arguments = [persistence, &replication].concat();
        let primary = TcpServer::new(&arguments);
        let replica = matches!(storage, Storage::Replica | Storage::Sentinel).then(|| {
            let port = primary.port.to_string();
            TcpServer::new(&[&arguments[..], &["--replicaof", "127.0.0.1", &port]].concat())
        });
        let mut node = Self {
            primary,
            replica,
            sentinel: None,
        };
        node.wait_for_replica();
        if storage == Storage::Sentinel {
            node.sentinel = Some(Sentinel::start(node.primary.port));
        }
        node
    }

    pub(super) fn url(&self) -> String {
        match &self.sentinel {
            Some(sentinel) => format!("redis+sentinel://127.0.0.1:{}/{SERVICE}", sentinel.port),
            None => self.primary.url(),
        }
    }

    /// Restarts the primary, or fails over if there is a sentinel. Returns the time from
    /// SIGTERM until the server answers, or from the request until the sentinel names the
    /// new primary.
    pub(super) fn restart(&mut self) -> Range<Instant> {
        let started = Instant::now();
        if let (Some(sentinel), Some(replica)) = (&self.sentinel, &mut self.replica) {
            sentinel.fail_over_to(replica.port);
            std::mem::swap(&mut self.primary, replica);
        } else {
            self.primary.terminate();
            std::thread::sleep(RESTART_DELAY);
            self.primary.start();
        }
        started..Instant::now()
    }

    /// Waits until the replica, if there is one, is in sync with the primary.
    pub(super) fn wait_for_replica(&self) {
        if let Some(replica) = &self.replica {
            wait_until(REPLICATION_TIMEOUT, "the replica is in sync", || {
                replica.info("master_link_status").as_deref() == Some("up")
            });
        }
    }
}

struct Sentinel {
    _process: ServerProcess,
    port: u16,
    _directory: TempDir,
}

impl Sentinel {
    /// Starts a sentinel, and waits until it knows a replica that it can promote.
    fn start(primary_port: u16) -> Self {
        let port = free_port("127.0.0.1");
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("sentinel.conf");
        let settings = format!(
            "port {port}\nbind 127.0.0.1\ndir {}\n\
             sentinel monitor {SERVICE} 127.0.0.1 {primary_port} 1\n",
            directory.path().display()
        );
        std::fs::write(&file, settings).unwrap();
        let mut process = ServerProcess::sentinel(Edition::System.program(), &file);
        let started = process.start(&[], START_TIMEOUT, || ping(port));
        started.unwrap_or_else(|error| panic!("{error}"));
        let sentinel = Self {
            _process: process,
            port,
            _directory: directory,
        };
        wait_until(REPLICATION_TIMEOUT, "the replica is known", || {
            let replicas: Vec<HashMap<String, String>> = sentinel.query("REPLICAS");
            let mut replicas = replicas.iter();
            replicas.any(|it| it["flags"] == "slave" && it["master-link-status"] == "ok")
        });
        sentinel
    }

    fn fail_over_to(&self, replica_port: u16) {
        let () = self.query("FAILOVER");
        wait_until(REPLICATION_TIMEOUT, "the replica is promoted", || {
            let (_, port): (String, u16) = self.query("GET-MASTER-ADDR-BY-NAME");
            port == replica_port
        });
    }

    fn query<T: redis::FromRedisValue>(&self, subcommand: &str) -> T {
        let mut client = connect(self.port).unwrap();
        let reply = cmd("SENTINEL")
            .arg((subcommand, SERVICE))
            .query(&mut client);
        reply.unwrap()
    }
}
