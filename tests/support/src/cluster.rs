//! Clusters that look the same to a test whether they are real or in memory.

use ringlock::{Init, MemoryNode, Router, RouterBuilder};

use crate::name;
use crate::server::RedisServer;

/// One node of a cluster under test.
#[derive(Debug)]
pub enum TestNode {
    /// In memory.
    Memory(MemoryNode),
    /// A real server.
    Redis(RedisServer),
}

impl TestNode {
    /// Returns the node's real server. Panics if the node is in memory.
    pub fn server(&self) -> &RedisServer {
        match self {
            Self::Memory(_) => panic!("the node has no server"),
            Self::Redis(server) => server,
        }
    }

    /// Makes the node unreachable or unresponsive, without losing its data.
    pub fn stop(&self) {
        match self {
            Self::Memory(node) => node.stop(),
            Self::Redis(server) => server.freeze(),
        }
    }

    /// Undoes [`Self::stop`].
    pub fn start(&self) {
        match self {
            Self::Memory(node) => node.start(),
            Self::Redis(server) => server.thaw(),
        }
    }

    /// Restarts the node with no data.
    pub fn wipe(&mut self) {
        match self {
            Self::Memory(node) => node.wipe(),
            Self::Redis(server) => server.restart(),
        }
    }

    /// Deletes the entry of `key`, which no client may do.
    pub fn delete(&self, key: &str) {
        match self {
            Self::Memory(node) => node.delete(&ringlock::Key::new(key).expect("a key")),
            Self::Redis(server) => redis::cmd("DEL")
                .arg(format!("ringlock:{key}"))
                .exec(&mut server.client())
                .expect("DEL"),
        }
    }

    /// Returns the keys currently locked on the node, excluding ringlock's own state.
    pub fn locked(&self) -> Vec<String> {
        match self {
            Self::Memory(node) => node
                .locked()
                .into_iter()
                .map(|(key, _)| key.to_string())
                .collect(),
            Self::Redis(server) => {
                let mut client = server.client();
                let mut names = |prefix: &str| -> Vec<String> {
                    let keys: Vec<String> = redis::cmd("KEYS")
                        .arg(format!("{prefix}*"))
                        .query(&mut client)
                        .expect("KEYS");
                    keys.iter()
                        .map(|key| key[prefix.len()..].to_owned())
                        .collect()
                };
                [names("ringlock:"), names("ringlock!p:")].concat()
            }
        }
    }
}

/// The backend that a test runs on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arm {
    /// On nodes in memory.
    Memory,
    /// On real servers.
    Redis,
}

/// Both backends.
pub const ARMS: [Arm; 2] = [Arm::Memory, Arm::Redis];

/// Nodes `a`, `b`, … for routers to connect to.
#[derive(Debug)]
pub struct Cluster {
    /// The nodes, by name.
    pub nodes: Vec<TestNode>,
}

impl Cluster {
    /// Starts this many nodes.
    pub fn start(arm: Arm, nodes: usize) -> Self {
        let node = |index| match arm {
            Arm::Memory => TestNode::Memory(MemoryNode::new(name(index))),
            Arm::Redis => TestNode::Redis(RedisServer::start()),
        };
        Self {
            nodes: (0..nodes).map(node).collect(),
        }
    }

    /// Flushes the real servers, so that they may have lost locks and the first bootstrap waits.
    pub fn forget(&self) {
        for node in &self.nodes {
            if let TestNode::Redis(server) = node {
                server.flush();
            }
        }
    }

    /// Returns a builder for the cluster's nodes that initializes them immediately.
    pub fn builder(&self) -> RouterBuilder {
        self.builder_of(self.nodes.len())
    }

    /// Returns a builder for the first `members` nodes.
    pub fn builder_of(&self, members: usize) -> RouterBuilder {
        let builder = Router::builder().init(Init::Now).shared_leases();
        self.nodes
            .iter()
            .take(members)
            .enumerate()
            .fold(builder, |builder, (index, node)| match node {
                TestNode::Memory(memory) => builder.memory_node(memory.clone()),
                TestNode::Redis(server) => builder.node(name(index), server.url()),
            })
    }

    /// Connects a router with `replicas` replicas per key.
    pub async fn router(&self, replicas: usize) -> Router {
        self.builder()
            .replicas(replicas)
            .connect()
            .await
            .expect("a router")
    }

    /// Like [`Self::router`], but no reply arrives while the test's thread polls a call.
    pub async fn router_on_this_thread(&self, replicas: usize) -> Router {
        let builder = self.builder().replicas(replicas).on_current_runtime();
        builder.connect().await.expect("a router")
    }

    /// The keys that are locked now, once for each node that has them.
    pub fn locked(&self) -> Vec<String> {
        self.nodes.iter().flat_map(TestNode::locked).collect()
    }

    /// Returns the real servers. Panics if a node is in memory.
    pub fn servers(&self) -> impl Iterator<Item = &RedisServer> {
        self.nodes.iter().map(TestNode::server)
    }

    /// Returns one real server. Panics if its node is in memory.
    pub fn server(&self, index: usize) -> &RedisServer {
        self.nodes[index].server()
    }

    /// A node of a cluster in memory.
    pub fn memory(&self, index: usize) -> &MemoryNode {
        match &self.nodes[index] {
            TestNode::Memory(node) => node,
            TestNode::Redis(_) => panic!("no in-memory node"),
        }
    }

    /// The node that owns `key`.
    pub fn owner(&mut self, router: &Router, key: &str) -> &mut TestNode {
        let owner = router.route(key).expect("a route").owner;
        let index = usize::from(owner.as_bytes()[0] - b'a');
        &mut self.nodes[index]
    }
}
