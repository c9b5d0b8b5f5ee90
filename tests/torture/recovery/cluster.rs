//! The servers of one seed, and the operator's config file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::PathBuf;

use redis::{Cmd, FromRedisValue, cmd};
use ringlock::Config;
use ringlock_proto::membership::topology::{Node, Topology};
use ringlock_proto::membership::view::View;
use ringlock_test_support::name;
use ringlock_test_support::proxy::Target;
use ringlock_test_support::server::url_of;
use tempfile::TempDir;

use crate::history::Restart;
use crate::recovery::journal::Journal;
use crate::recovery::scenario::{Data, Layout};
use crate::recovery::shell::Shell;
use crate::server::{Server, connect};

const CONFIG_FILE: &str = "ringlock.toml";

pub(super) struct Cluster {
    pub(super) layout: Layout,
    pub(super) shell: Shell,
    pub(super) journal: Journal,
    /// The nodes whose servers are lost permanently.
    pub(super) lost: BTreeSet<String>,
    /// Every server that was started, also those of lost and retired nodes.
    servers: BTreeMap<String, Server>,
    /// Declared last, so that the servers end before their files are removed.
    directory: TempDir,
}

impl Cluster {
    /// Starts the servers, initializes the cluster, and takes a snapshot of each server.
    pub(super) fn start(layout: Layout, journal: &Journal) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let config = directory.path().join(CONFIG_FILE);
        let mut cluster = Self {
            layout,
            shell: Shell::new(directory.path(), config, journal),
            journal: journal.clone(),
            lost: BTreeSet::new(),
            servers: BTreeMap::new(),
            directory,
        };
        let nodes = (0..layout.nodes).map(|_| Node {
            name: cluster.add_server(),
            address: String::new(),
            weight: 1,
            zone: None,
            host: None,
            anchor: None,
        });
        let nodes: Vec<Node> = nodes.collect();
        cluster.write_config(&cluster.config_text(&nodes, layout.replicas));
        let init = cluster.shell.start("ringlock init --now").finish();
        assert!(init.expect("a first start").success(), "init failed");
        cluster.save_snapshots();
        cluster
    }

    /// Starts an empty server, and returns the name for its node.
    pub(super) fn add_server(&mut self) -> String {
        let node = name(self.servers.len());
        let root = self.directory.path().join(&node);
        let server = Server::start(
            root.clone(),
            self.layout.is_durable,
            None,
            Target::new(root),
        );
        self.servers.insert(node.clone(), server);
        node
    }

    pub(super) fn url(&self, node: &str) -> String {
        url_of(&self.servers[node].socket())
    }

    /// Sends a command to a node's server. Returns `None` for a nil reply or a lost server.
    pub(super) fn query<T: FromRedisValue>(&self, node: &str, command: &Cmd) -> Option<T> {
        if self.lost.contains(node) {
            return None;
        }
        let mut connection = connect(&self.servers[node].socket()).expect("a running server");
        command.query(&mut connection).expect("a reply")
    }

    pub(super) fn save_snapshots(&self) {
        for node in self.servers.keys() {
            self.query::<()>(node, &cmd("SAVE"));
        }
    }

    /// Restarts the servers of `nodes`, which are all down at the same time.
    pub(super) fn restart(&mut self, nodes: &[String], data: Data) {
        self.journal
            .record(format_args!("restart {nodes:?}: {data:?}"));
        for node in nodes {
            self.server(node).kill();
        }
        for node in nodes {
            match data {
                Data::Empty => self.server(node).restart(Restart::Empty),
                Data::Snapshot => self.server(node).restart(Restart::Snapshot),
                Data::Kept => self.server(node).spawn(),
            }
        }
    }

    pub(super) fn lose(&mut self, node: &str) {
        self.journal.record(format_args!("{node} is lost for good"));
        self.server(node).kill();
        self.lost.insert(node.into());
    }

    fn server(&mut self, node: &str) -> &mut Server {
        self.servers.get_mut(node).expect("a known node")
    }

    /// Returns the id of the view that a server has adopted, also if it has restarted since.
    fn view_id(&self, node: &str) -> Option<String> {
        self.query(node, cmd("GET").arg("ringlock!id"))
    }

    /// Returns the views that the servers have adopted, one for each server that has any.
    pub(super) fn adopted_views(&self) -> impl Iterator<Item = View> {
        self.servers.keys().filter_map(|node| {
            let id = self.view_id(node)?.parse().expect("a view id");
            let document: String = self.query(node, cmd("HGET").arg("ringlock!m").arg("doc"))?;
            // The server may have adopted another view between the two requests.
            View::read(id, &document).ok()
        })
    }

    /// Returns true if every configured server answers and has no ringlock state at all.
    pub(super) fn is_blank(&self) -> bool {
        let exists = cmd("EXISTS").arg("ringlock!m").arg("ringlock!id").take();
        let is_blank = |node: &String| self.query(node, &exists) == Some(0_u32);
        self.configured_nodes().iter().all(is_blank)
    }

    pub(super) fn configured_nodes(&self) -> Vec<String> {
        let nodes = self.config().nodes.into_iter();
        nodes.map(|node| node.name).collect()
    }

    pub(super) fn config(&self) -> Config {
        self.read_config().parse().expect("a valid config file")
    }

    /// Updates the config file to `topology`, as the CLI asks after a membership change.
    pub(super) fn update_config(&self, topology: &Topology) {
        let text = self.config_text(&topology.nodes, topology.replicas);
        if text != self.read_config() {
            self.write_config(&text);
            let (nodes, replicas) = (self.configured_nodes(), topology.replicas);
            let entry = format!("the config file is updated: {nodes:?}, replicas = {replicas}");
            self.journal.record(entry);
        }
    }

    fn config_path(&self) -> PathBuf {
        self.directory.path().join(CONFIG_FILE)
    }

    fn read_config(&self) -> String {
        fs::read_to_string(self.config_path()).expect("the config file")
    }

    /// Replaces the file atomically, because a command may be reading it.
    fn write_config(&self, text: &str) {
        let draft = self.config_path().with_extension("new");
        fs::write(&draft, text).expect("a file");
        fs::rename(draft, self.config_path()).expect("a file");
    }

    fn config_text(&self, nodes: &[Node], replicas: usize) -> String {
        let (max_ttl, is_durable) = (self.layout.max_ttl.as_millis(), self.layout.is_durable);
        let mut text = format!(
            "[router]\nreplicas = {replicas}\nttl = \"{max_ttl}ms\"\nmax_ttl = \"{max_ttl}ms\"\n\
             view_lease = \"{}ms\"\n",
            self.layout.view_lease.as_millis()
        );
        for node in nodes {
            let (name, url, weight) = (&node.name, self.url(&node.name), node.weight);
            writeln!(text, "[[node]]\nname = {name:?}\nurl = {url:?}").expect("a string");
            writeln!(text, "weight = {weight}\ndurable = {is_durable}").expect("a string");
            if let Some(anchor) = &node.anchor {
                writeln!(text, "anchor = {anchor:?}").expect("a string");
            }
        }
        text
    }
}
