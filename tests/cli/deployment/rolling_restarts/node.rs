//! The servers behind one node, and how they are restarted.

use std::ops::Range;
use std::time::{Duration, Instant};

use ringlock_test_support::sentinel::Sentinel;
use ringlock_test_support::{RedisServer, wait_until};

use super::row::Storage;

/// How long a restarted server stays down.
const RESTART_DELAY: Duration = Duration::from_secs(2);

const REPLICATION_TIMEOUT: Duration = Duration::from_secs(60);

struct Endpoint {
    server: RedisServer,
    port: u16,
}

impl Endpoint {
    fn start(arguments: &[&str]) -> Self {
        let (server, port) = RedisServer::start_on_tcp(arguments);
        Self { server, port }
    }
}

pub(super) struct Node {
    primary: Endpoint,
    replica: Option<Endpoint>,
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
        let primary = Endpoint::start(&arguments);
        let replica = matches!(storage, Storage::Replica | Storage::Sentinel).then(|| {
            let port = primary.port.to_string();
            Endpoint::start(&[&arguments[..], &["--replicaof", "127.0.0.1", &port]].concat())
        });
        let mut node = Self {
            primary,
            replica,
            sentinel: None,
        };
        node.wait_for_replica();
        if storage == Storage::Sentinel {
            let sentinel = Sentinel::start(node.primary.port, 1, None, &[]);
            sentinel.wait_for_replica();
            node.sentinel = Some(sentinel);
        }
        node
    }

    pub(super) fn url(&self) -> String {
        match &self.sentinel {
            Some(sentinel) => sentinel.url(),
            None => format!("redis://127.0.0.1:{}", self.primary.port),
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
            self.primary.server.terminate();
            std::thread::sleep(RESTART_DELAY);
            self.primary.server.spawn();
        }
        started..Instant::now()
    }

    /// Waits until the replica, if there is one, is in sync with the primary.
    pub(super) fn wait_for_replica(&self) {
        if let Some(replica) = &self.replica {
            wait_until(REPLICATION_TIMEOUT, "the replica is in sync", || {
                replica.server.info("master_link_status").as_deref() == Some("up")
            });
        }
    }
}
