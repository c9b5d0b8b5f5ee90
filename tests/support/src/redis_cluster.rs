//! A real Redis Cluster: three primaries with a replica each.

use std::ops::Range;
use std::time::Duration;

use redis::{FromRedisValue, cmd};

use crate::edition::Edition;
use crate::polling::wait_until;
use crate::server::{RedisServer, connect};

/// The number of primaries. The same number of replicas follow them in the server list.
const PRIMARIES: usize = 3;

const SLOTS: usize = 16_384;

/// The time allowed for a cluster to form or fail over on a busy machine.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(40);

/// Servers of one Redis Cluster on the loopback.
#[derive(Debug)]
pub struct RedisCluster {
    servers: Vec<(RedisServer, u16)>,
}

impl RedisCluster {
    /// Starts the servers, and waits until every primary has its replica.
    pub fn start(edition: Edition) -> Self {
        let server = |_| {
            let soon = [
                "--cluster-node-timeout",
                "1000",
                "--repl-diskless-sync-delay",
                "0",
            ];
            RedisServer::start_in_cluster_mode(edition, &soon)
        };
        let servers: Vec<_> = (0..2 * PRIMARIES).map(server).collect();
        for (index, (server, _, _)) in servers.iter().enumerate() {
            ask::<()>(server, &["SET-CONFIG-EPOCH", &(index + 1).to_string()]);
        }
        let (port, bus) = (servers[0].1.to_string(), servers[0].2.to_string());
        let servers = servers.into_iter().map(|(server, port, _)| (server, port));
        let cluster = Self {
            servers: servers.collect(),
        };
        wait_until(CONVERGENCE_TIMEOUT, "every server knows the others", || {
            let is_alone = |index: &usize| {
                let known = info(
                    cluster.server(*index),
                    "CLUSTER INFO",
                    "cluster_known_nodes",
                );
                known != Some((2 * PRIMARIES).to_string())
            };
            let alone: Vec<usize> = (0..2 * PRIMARIES).filter(is_alone).collect();
            // Retry, because Redis abandons a handshake that exceeds the node timeout.
            for index in alone.iter().filter(|index| **index > 0) {
                let first = ["MEET", "127.0.0.1", &port, &bus];
                ask::<()>(cluster.server(*index), &first);
            }
            alone.is_empty()
        });
        for index in 0..PRIMARIES {
            let slots = slots_of(index);
            let (first, last) = (slots.start.to_string(), (slots.end - 1).to_string());
            ask::<()>(cluster.server(index), &["ADDSLOTSRANGE", &first, &last]);
            let primary: String = ask(cluster.server(index), &["MYID"]);
            // A server that counts all of its peers may still know one by a temporary ID.
            wait_until(CONVERGENCE_TIMEOUT, "a replica knows its primary", || {
                let known: String = ask(cluster.server(PRIMARIES + index), &["NODES"]);
                known.contains(&primary)
            });
            ask::<()>(cluster.server(PRIMARIES + index), &["REPLICATE", &primary]);
        }
        cluster.settles("every primary has its replica", |server| {
            let is_ready = match info(server, "INFO", "role").as_deref() {
                Some("master") => info(server, "INFO", "connected_slaves") == Some("1".into()),
                _ => info(server, "INFO", "master_link_status") == Some("up".into()),
            };
            is_ready && info(server, "CLUSTER INFO", "cluster_state") == Some("ok".into())
        });
        cluster
    }

    /// Returns the node URL for a hash tag, with all servers as seeds.
    pub fn url(&self, tag: &str) -> String {
        format!("{}?tag={tag}", self.seeds())
    }

    /// Returns the URL of all servers, without a hash tag.
    pub fn seeds(&self) -> String {
        let seeds = self
            .servers
            .iter()
            .map(|(_, port)| format!("127.0.0.1:{port}"));
        let seeds: Vec<String> = seeds.collect();
        format!("redis+cluster://{}", seeds.join(","))
    }

    /// The port of one of the servers.
    pub fn port(&self, index: usize) -> u16 {
        self.servers[index].1
    }

    /// Returns hash tags whose slots initially belong to `primary`.
    pub fn tags(&self, primary: usize) -> impl Iterator<Item = String> {
        let all = (1..).map(|number| format!("n{number}"));
        all.filter(move |tag| slots_of(primary).contains(&self.slot(tag)))
    }

    fn slot(&self, tag: &str) -> usize {
        let running = self.running().next().expect("a server");
        ask(running, &["KEYSLOT", tag])
    }

    fn running(&self) -> impl Iterator<Item = &RedisServer> {
        let all = self.servers.iter().map(|(server, _)| server);
        all.filter(|server| connect(&server.socket()).is_ok())
    }

    /// One of the servers: first the primaries, then their replicas.
    pub fn server(&self, index: usize) -> &RedisServer {
        &self.servers[index].0
    }

    /// The server that has the tag's slot now.
    pub fn owner(&self, tag: &str) -> Option<usize> {
        let name = format!("{{{tag}}}");
        let has = |(server, _): &(RedisServer, u16)| {
            let client = connect(&server.socket());
            client.is_ok_and(|mut client| cmd("GET").arg(&name).exec(&mut client).is_ok())
        };
        self.servers.iter().position(has)
    }

    /// The names of the tag's keys, at the server that has them.
    pub fn names(&self, tag: &str) -> Vec<String> {
        let owner = self.owner(tag).expect("a server has the slot");
        let slot = self.slot(tag).to_string();
        ask(self.server(owner), &["GETKEYSINSLOT", &slot, "1000"])
    }

    /// Performs a coordinated failover from `primary` to its replica.
    pub fn fail_over(&self, primary: usize) {
        ask::<()>(self.server(partner(primary)), &["FAILOVER"]);
        self.becomes(partner(primary), "master");
        self.becomes(primary, "slave");
    }

    /// Stops this primary for as long as its replica needs to take over.
    pub fn cut_off(&self, primary: usize) {
        self.server(primary).freeze();
        self.becomes(partner(primary), "master");
        self.server(primary).thaw();
        self.becomes(primary, "slave");
    }

    /// kill -9 of a primary; its replica takes over.
    pub fn kill(&mut self, primary: usize) {
        self.servers[primary].0.kill();
        self.becomes(partner(primary), "master");
    }

    /// Restarts a killed server as a replica of the one that took over.
    pub fn revive(&mut self, index: usize) {
        self.servers[index].0.spawn();
        let linked = || info(self.server(index), "INFO", "master_link_status");
        wait_until(CONVERGENCE_TIMEOUT, "it is a replica", || {
            linked() == Some("up".into())
        });
    }

    /// Kills the replica of this primary, and starts it again.
    pub fn restart_replica(&mut self, primary: usize) {
        self.servers[partner(primary)].0.kill();
        self.revive(partner(primary));
    }

    fn becomes(&self, index: usize, role: &str) {
        wait_until(CONVERGENCE_TIMEOUT, role, || {
            info(self.server(index), "INFO", "role").as_deref() == Some(role)
        });
    }

    /// Migrates the tag's slot to another primary. Calls `between` after the keys have moved and
    /// before the slot is reassigned.
    pub fn migrate(&self, tag: &str, to: usize, between: impl FnOnce()) {
        let (slot, from) = self.begin_migration(tag, to);
        let target: String = ask(self.server(to), &["MYID"]);
        loop {
            let names: Vec<String> = ask(self.server(from), &["GETKEYSINSLOT", &slot, "100"]);
            if names.is_empty() {
                break;
            }
            self.move_keys(from, to, &names);
        }
        between();
        ask::<()>(self.server(to), &["SETSLOT", &slot, "NODE", &target]);
        let mut assign = cmd("CLUSTER");
        assign.arg(&["SETSLOT", &slot, "NODE", &target]);
        if let Err(error) = assign.exec(&mut self.server(from).client()) {
            let names: Vec<String> = ask(self.server(from), &["GETKEYSINSLOT", &slot, "100"]);
            panic!("the source kept the slot: {error}; keys that have come back: {names:?}");
        }
    }

    /// Begins to migrate the tag's slot, moves only the keys `names`, and cancels the migration after
    /// calling `before_cancel` with the source.
    pub fn cancel_migration(
        &self,
        tag: &str,
        to: usize,
        names: &[String],
        before_cancel: impl FnOnce(&RedisServer),
    ) {
        let (slot, from) = self.begin_migration(tag, to);
        self.move_keys(from, to, names);
        before_cancel(self.server(from));
        for index in [to, from] {
            ask::<()>(self.server(index), &["SETSLOT", &slot, "STABLE"]);
        }
    }

    /// Returns the tag's slot and its current owner.
    fn begin_migration(&self, tag: &str, to: usize) -> (String, usize) {
        let slot = self.slot(tag).to_string();
        let from = self.owner(tag).expect("a server has the slot");
        let id = |index| ask::<String>(self.server(index), &["MYID"]);
        ask::<()>(self.server(to), &["SETSLOT", &slot, "IMPORTING", &id(from)]);
        ask::<()>(self.server(from), &["SETSLOT", &slot, "MIGRATING", &id(to)]);
        (slot, from)
    }

    fn move_keys(&self, from: usize, to: usize, names: &[String]) {
        let port = self.servers[to].1.to_string();
        cmd("MIGRATE")
            .arg(&["127.0.0.1", &port, "", "0", "5000", "KEYS"])
            .arg(names)
            .exec(&mut self.server(from).client())
            .expect("MIGRATE");
    }

    fn settles(&self, what: &str, is_settled: impl Fn(&RedisServer) -> bool) {
        wait_until(CONVERGENCE_TIMEOUT, what, || {
            self.servers.iter().all(|(one, _)| is_settled(one))
        });
    }
}

/// Returns the replica of a primary, or the primary of a replica.
fn partner(index: usize) -> usize {
    (index + PRIMARIES) % (2 * PRIMARIES)
}

fn slots_of(primary: usize) -> Range<usize> {
    let first = |index| index * SLOTS / PRIMARIES;
    first(primary)..first(primary + 1)
}

/// The answer to a CLUSTER command.
fn ask<T: FromRedisValue>(server: &RedisServer, question: &[&str]) -> T {
    let answer = cmd("CLUSTER").arg(question).query(&mut server.client());
    answer.unwrap_or_else(|error| {
        // Shows the slots' owners, epochs and migrations as this server knows them.
        let nodes = cmd("CLUSTER")
            .arg("NODES")
            .query::<String>(&mut server.client());
        panic!(
            "CLUSTER {question:?}: {error}\n{}",
            nodes.unwrap_or_default()
        )
    })
}

/// Returns a field of a report. Also returns `None` if the server disconnects, as it does with all
/// clients when its role changes.
fn info(server: &RedisServer, report: &str, name: &str) -> Option<String> {
    let mut client = connect(&server.socket()).ok()?;
    let question = report.split(' ').collect::<Vec<_>>();
    let text: String = cmd(question[0])
        .arg(&question[1..])
        .query(&mut client)
        .ok()?;
    let mut fields = text.lines().filter_map(|line| line.split_once(':'));
    let field = fields.find(|(field, _)| *field == name);
    field.map(|(_, value)| value.trim().to_owned())
}
