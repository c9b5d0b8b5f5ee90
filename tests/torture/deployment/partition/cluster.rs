//! The servers and sentinels of the partitioned cluster. They too reach each other only through
//! the [`Network`].

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write;
use std::path::Path;

use redis::{Client, FromRedisValue, RedisResult, cmd};
use ringlock_test_support::RedisServer;
use ringlock_test_support::edition::Edition;
use ringlock_test_support::process::{ServerProcess, free_port};
use ringlock_test_support::sentinel::STEP_TIMEOUT;

use crate::deployment::partition::network::{Address, Endpoint, Network, Side};
use crate::deployment::schedule::{Partition, SENTINELS};
use crate::layout::Layout;
use crate::server::HOST;

/// A busy machine must not cause a failover. A split vote is repeated after twice the timeout.
const SENTINEL_OPTIONS: [(&str, u32); 2] = [
    ("down-after-milliseconds", 2_000),
    ("failover-timeout", 4_000),
];

type Fields = HashMap<String, String>;

struct Server {
    redis: RedisServer,
    endpoint: Endpoint,
    public_port: u16,
}

impl Server {
    fn start(network: &Network) -> Self {
        let public_port = free_port(HOST);
        let (redis, port) = RedisServer::start_on_tcp(&[
            "--replica-announce-port",
            &public_port.to_string(),
            "--repl-diskless-sync-delay",
            "0",
        ]);
        let pid = redis.info("process_id").and_then(|pid| pid.parse().ok());
        let pid = pid.expect("a process ID");
        let endpoint = Endpoint { pid, port };
        network.place(pid, Side::New);
        network.publish_on(public_port, endpoint);
        Self {
            redis,
            endpoint,
            public_port,
        }
    }

    fn follow(&self, primary: &Self) {
        let order = cmd("REPLICAOF").arg((HOST, primary.public_port)).take();
        order.exec(&mut self.redis.client()).expect("REPLICAOF");
    }

    fn reports(&self, field: &str, value: &str) -> bool {
        self.redis.info(field).is_some_and(|it| it == value)
    }
}

/// The two servers of a node. They change roles in each partition that cuts the primary off.
struct Pair {
    primary: Server,
    replica: Server,
    /// What clients use if there are no sentinels.
    address: Address,
}

/// It monitors every node, under the node's name. It is killed on drop.
struct Sentinel {
    process: ServerProcess,
    client: Client,
    public_port: u16,
}

impl Sentinel {
    fn start(network: &Network, pairs: &BTreeMap<String, Pair>, directory: &Path) -> Self {
        let (port, public_port) = (free_port(HOST), free_port(HOST));
        let mut text = format!(
            "port {port}\nbind {HOST}\ndir {}\n\
             sentinel announce-ip {HOST}\nsentinel announce-port {public_port}\n",
            directory.display()
        );
        for (node, pair) in pairs {
            let (primary, quorum) = (pair.primary.public_port, SENTINELS / 2 + 1);
            writeln!(text, "sentinel monitor {node} {HOST} {primary} {quorum}").expect("a string");
            for (option, value) in SENTINEL_OPTIONS {
                writeln!(text, "sentinel {option} {node} {value}").expect("a string");
            }
        }
        let file = directory.join(format!("sentinel-{port}.conf"));
        std::fs::write(&file, text).expect("a file");
        let client = Client::open((HOST, port)).expect("an address");
        let mut process = ServerProcess::sentinel(Edition::System.program(), &file);
        let started = process.start(&[], STEP_TIMEOUT, || client.get_connection().map(drop));
        started.expect("a Sentinel");
        let pid = process.id().expect("a running process");
        network.place(pid, Side::New);
        network.publish_on(public_port, Endpoint { pid, port });
        Self {
            process,
            client,
            public_port,
        }
    }

    fn query<T: FromRedisValue>(&self, question: &str, node: &str) -> RedisResult<T> {
        let mut connection = self.client.get_connection()?;
        connection.set_read_timeout(Some(STEP_TIMEOUT))?;
        cmd("SENTINEL").arg((question, node)).query(&mut connection)
    }

    /// Whether it names this pair's primary, and could take part in replacing it.
    fn is_ready(&self, node: &str, pair: &Pair) -> bool {
        let primary: Fields = self.query("MASTER", node).expect("its primary");
        let replicas: Vec<Fields> = self.query("REPLICAS", node).expect("its replicas");
        let others: Vec<Fields> = self.query("SENTINELS", node).expect("its peers");
        let is_fit = |it: &Fields| it["flags"] == "slave" && it["master-link-status"] == "ok";
        primary["port"] == pair.primary.public_port.to_string()
            && primary["flags"] == "master"
            && replicas.iter().any(is_fit)
            && others.iter().filter(|it| it["flags"] == "sentinel").count() == SENTINELS - 1
    }
}

/// Every process is killed on drop.
pub(super) struct Cluster {
    pairs: BTreeMap<String, Pair>,
    sentinels: Vec<Sentinel>,
    pub(super) network: Network,
}

impl Cluster {
    pub(super) fn start(layout: &Layout, directory: &Path) -> Self {
        let network = Network::new();
        let start_pair = |node| {
            let (primary, replica) = (Server::start(&network), Server::start(&network));
            replica.follow(&primary);
            let address = network.publish(primary.endpoint);
            let pair = Pair {
                primary,
                replica,
                address,
            };
            (node, pair)
        };
        let pairs = layout.names().into_iter().map(start_pair).collect();
        let mut cluster = Self {
            pairs,
            sentinels: Vec::new(),
            network,
        };
        if layout.sentinels > 0 {
            // A sentinel that misses the replica at its start asks again only after 10 s.
            ringlock_test_support::wait_until(STEP_TIMEOUT, "replication", || cluster.is_ready());
            let start = |_| Sentinel::start(&cluster.network, &cluster.pairs, directory);
            cluster.sentinels = (0..SENTINELS).map(start).collect();
        }
        cluster
    }

    pub(super) fn has_sentinels(&self) -> bool {
        !self.sentinels.is_empty()
    }

    /// Returns the nodes' names and URLs, which are the same on both sides.
    pub(super) fn urls(&self) -> Vec<(String, String)> {
        let address = |it: &Sentinel| format!("{HOST}:{}", it.public_port);
        let sentinels = Vec::from_iter(self.sentinels.iter().map(address)).join(",");
        let url = |(node, pair): (&String, &Pair)| {
            let url = if self.has_sentinels() {
                format!("redis+sentinel://{sentinels}/{node}")
            } else {
                format!("redis://{HOST}:{}", pair.address.port)
            };
            (node.clone(), url)
        };
        self.pairs.iter().map(url).collect()
    }

    /// Whether every node has one primary, and a replica in sync that can be promoted.
    pub(super) fn is_ready(&self) -> bool {
        self.pairs.iter().all(|(node, pair)| {
            pair.replica.reports("master_link_status", "up")
                && self.sentinels.iter().all(|it| it.is_ready(node, pair))
        })
    }

    /// Cuts off the partition's primaries and one sentinel, with the jobs of the old side.
    pub(super) fn split(&self, partition: &Partition) {
        let side = |is_old| if is_old { Side::Old } else { Side::New };
        for (node, pair) in &self.pairs {
            let is_old = partition.nodes.contains(node);
            self.network.place(pair.primary.endpoint.pid, side(is_old));
            self.network.place(pair.replica.endpoint.pid, Side::New);
        }
        for (index, sentinel) in self.sentinels.iter().enumerate() {
            let pid = sentinel.process.id().expect("a running process");
            self.network.place(pid, side(index == partition.sentinel));
        }
        self.network.split();
    }

    /// Promotes the node's replica, and moves its address on the new side only.
    pub(super) fn promote(&self, node: &str) {
        let Pair {
            replica, address, ..
        } = &self.pairs[node];
        let order = cmd("REPLICAOF").arg(("NO", "ONE")).take();
        order.exec(&mut replica.redis.client()).expect("REPLICAOF");
        address.move_to(Side::New, replica.endpoint);
    }

    /// Whether the node has two primaries.
    pub(super) fn is_promoted(&self, node: &str) -> bool {
        self.pairs[node].replica.reports("role", "master")
    }

    /// Ends the partition in which `nodes` got new primaries. Sentinels demote the old ones in
    /// their own time.
    pub(super) fn heal(&mut self, nodes: &[String]) {
        self.network.heal();
        for node in nodes {
            let pair = self.pairs.get_mut(node).expect("a node");
            std::mem::swap(&mut pair.primary, &mut pair.replica);
            if self.sentinels.is_empty() {
                pair.address.move_to(Side::Old, pair.primary.endpoint);
                pair.replica.follow(&pair.primary);
            }
        }
    }
}
