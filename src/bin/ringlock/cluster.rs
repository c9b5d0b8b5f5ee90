//! Inspection of a cluster's servers: the configured ones, and any others in the current view.

pub(crate) mod addresses;
pub(crate) mod adoption;
mod advice;
pub(crate) mod availability;
mod conflict;
mod decision;
mod failover;
mod health;
pub(crate) mod key_prefix;
pub(crate) mod lockability;
pub(crate) mod monitor;
mod state;

use std::cell::OnceCell;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use ringlock::rebalancer::ViewId;
use ringlock::unstable::node::redis::inspect::{Facts, Inspector, Server};
use ringlock::{Config, Key, NodeConfig, NodeError, NodeErrorKind, OnDataLoss};
use ringlock_proto::membership::decision::{Document, Observation};
use ringlock_proto::membership::proof::Doubt;
use ringlock_proto::membership::seal::is_sealed;
use ringlock_proto::membership::topology::Node as Member;
use ringlock_proto::membership::view::View;
use ringlock_proto::node::message::{Incarnation, NodeState, NodeStatus};
use ringlock_proto::node::timer_table::Ages;
use serde::Serialize;

pub(crate) use self::advice::Advice;
pub(crate) use self::conflict::{SPLIT_ADVICE, is_split};
pub(crate) use self::decision::newest;
pub(crate) use self::failover::FailoverOutlook;
pub(crate) use self::health::Health;
pub(crate) use self::state::{State, shutdown_advice};
use crate::output::{Exit, Failure};

/// The reason why in-memory nodes cannot be inspected.
pub(crate) const IN_MEMORY: &str =
    "a memory:// node lives in the process that created it: no other process can inspect it";

/// The warning of `status` and `doctor` for a cluster that does not wait after a data loss.
pub(crate) const DATA_LOSS_WARNING: &str = "on_data_loss = \"continue\": after a restart, flush, eviction or promotion of a replica, a key can have two holders";

const WRITES_PAUSED: &str = "the server answers reads but holds writes back, as during CLIENT PAUSE, FAILOVER or SHUTDOWN: wait for that to end, or send it CLIENT UNPAUSE";

/// The maximum number of successive views that a snapshot follows. One step may not be enough,
/// because all queried members may have been removed since.
const MAX_STEPS: usize = 4;

/// The servers of a cluster.
#[derive(Debug)]
pub(crate) struct Cluster {
    config: Config,
    nodes: Vec<NodeConfig>,
    configured: Vec<Node>,
    /// The unconfigured members discovered in each successive view.
    others: [OnceCell<Vec<Node>>; MAX_STEPS],
    /// The same servers with the cluster's key prefix, if `config` adopts another one.
    with_served_prefix: OnceCell<Box<Cluster>>,
}

/// A node of the configuration, or of the view.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) durable: bool,
    pub(crate) is_configured: bool,
    pub(crate) server: Server,
}

impl Node {
    pub(crate) fn new(config: &Config, node: &NodeConfig) -> Result<Self, Failure> {
        let server = Server::from_config(config, node)?.ok_or_else(|| {
            let message = format!("node {}: {IN_MEMORY}", node.name);
            Failure::new(Exit::Failed, message).next("inspect it from that process")
        })?;
        Ok(Self {
            name: node.name.clone(),
            durable: node.durable,
            is_configured: config.nodes.iter().any(|known| known.name == node.name),
            server,
        })
    }
}

impl Cluster {
    /// Creates a cluster from the servers in `config`, sorted by name. Their view may list more.
    pub(crate) fn new(config: &Config) -> Result<Self, Failure> {
        Self::with_nodes(config, &config.nodes)
    }

    /// Creates a cluster from the given nodes.
    pub(crate) fn with_nodes(config: &Config, nodes: &[NodeConfig]) -> Result<Self, Failure> {
        let configured = nodes.iter().map(|node| Node::new(config, node));
        let mut configured = configured.collect::<Result<Vec<_>, _>>()?;
        configured.sort_by(|a, b| a.name.as_bytes().cmp(b.name.as_bytes()));
        Ok(Self {
            config: config.clone(),
            nodes: nodes.to_vec(),
            configured,
            others: std::array::from_fn(|_| OnceCell::new()),
            with_served_prefix: OnceCell::new(),
        })
    }

    /// Inspects every server, with the cluster's key prefix. Fails if another prefix is
    /// configured.
    pub(crate) async fn snapshot(&self) -> Result<ClusterSnapshot<'_>, Failure> {
        let snapshot = self.snapshot_with_any_prefix().await?;
        if let Some(view) = &snapshot.view {
            key_prefix::check(&self.config, view.topology())?;
        }
        Ok(snapshot)
    }

    /// Like [`snapshot`](Self::snapshot), but keeps a configured prefix that differs.
    pub(crate) async fn snapshot_with_any_prefix(&self) -> Result<ClusterSnapshot<'_>, Failure> {
        let snapshot = self.inspect_members().await?;
        let Some(view) = &snapshot.view else {
            return Ok(snapshot);
        };
        let config = key_prefix::adopted(&self.config, view.topology());
        if config.router.key_prefix == self.config.router.key_prefix {
            return Ok(snapshot);
        }
        // A connection is bound to the prefix that it was opened with.
        let cluster = Box::new(Self::with_nodes(&config, &self.nodes)?);
        let cluster = self.with_served_prefix.get_or_init(|| cluster);
        cluster.inspect_members().await
    }

    /// Inspects the cluster's members. If only unlisted ones serve, finds them through the stored
    /// view, as a router does.
    async fn inspect_members(&self) -> Result<ClusterSnapshot<'_>, Failure> {
        let snapshot = Box::pin(self.inspect_from(None)).await?;
        if snapshot.is_served_only_by_unlisted() {
            return Box::pin(self.inspect_from(snapshot.stored_view())).await;
        }
        Ok(snapshot)
    }

    /// Inspects all servers concurrently, then any additional members of the newest view. `stored`
    /// stands in for that view until a served one is found.
    async fn inspect_from(&self, stored: Option<View>) -> Result<ClusterSnapshot<'_>, Failure> {
        let mut server_reports = inspect_all(&self.configured).await;
        for others in &self.others {
            let view = newest(&server_reports).or_else(|| stored.clone());
            if let Some(known) = view.clone().or_else(|| newest_stored(&server_reports)) {
                decision::adopt_cluster_names(&known, &mut server_reports);
            }
            let missing = self.missing(view.as_ref(), &server_reports)?;
            if missing.is_empty() {
                break;
            }
            server_reports.extend(inspect_all(others.get_or_init(|| missing)).await);
            server_reports.sort_by(|a, b| a.name.as_bytes().cmp(b.name.as_bytes()));
        }
        let mut snapshot = ClusterSnapshot {
            view: newest(&server_reports),
            server_reports,
            elsewhere: Vec::new(),
            sightings: HashMap::new(),
        };
        if let Some(setting) = snapshot.view.as_ref().map(View::on_data_loss) {
            snapshot.set_on_data_loss(setting);
        }
        if let (None, Some(view)) = (&snapshot.view, snapshot.stored_view()) {
            let checks = snapshot.server_reports.iter().filter_map(|report| {
                let (server, status) = (&report.node.server, &report.seen.as_ref().ok()?.status);
                Some(server.check_is_no_copy(&self.config, &view, status))
            });
            try_join_all(checks).await?;
        }
        let unasked = match &snapshot.view {
            None => snapshot.stored_members_elsewhere(),
            Some(view) => snapshot.misaddressed_members(view),
        };
        for member in unasked {
            let node = self.config.reach_at(&member.name, &member.address);
            let node = Node::new(&self.config, &node)?;
            let report = ServerReport::from_node(&node).await;
            if report.answers() {
                snapshot.elsewhere.push(report.observation());
            }
        }
        Ok(snapshot)
    }

    /// Inspects only the listed servers, ignoring any view that they serve.
    pub(crate) async fn snapshot_without_view(&self) -> ClusterSnapshot<'_> {
        ClusterSnapshot {
            server_reports: inspect_all(&self.configured).await,
            view: None,
            elsewhere: Vec::new(),
            sightings: HashMap::new(),
        }
    }

    fn missing(
        &self,
        view: Option<&View>,
        known: &[ServerReport<'_>],
    ) -> Result<Vec<Node>, Failure> {
        let members = view.into_iter().flat_map(View::members);
        let is_known = |name: &str| known.iter().any(|server_report| server_report.name == name);
        members
            .filter(|member| !is_known(&member.name))
            .map(|member| {
                let node = self.config.reach(&member.name, &member.address);
                Node::new(&self.config, &node)
            })
            .collect()
    }
}

async fn inspect_all(nodes: &[Node]) -> Vec<ServerReport<'_>> {
    join_all(nodes.iter().map(ServerReport::from_node)).await
}

async fn inspect(server: &Server) -> Result<Inspection<'_>, NodeError> {
    let seen = read_state(server.open().await?).await?;
    probe_writes(server, seen, true).await
}

/// Adds whether the server accepts writes, and with `checks_rights` whether the user may lock.
async fn probe_writes<'a>(
    server: &'a Server,
    mut seen: Inspection<'a>,
    checks_rights: bool,
) -> Result<Inspection<'a>, NodeError> {
    seen.refusal = match seen.inspector.refusal().await {
        // The timeout has closed the connection. A server that has died fails the reads too.
        Err(error) if error.kind() == NodeErrorKind::Timeout => {
            let mut seen = read_state(server.open().await?).await?;
            seen.refusal = Some(NodeError::new(NodeErrorKind::NotReady, WRITES_PAUSED));
            return Ok(seen);
        }
        probed => probed?,
    };
    if checks_rights {
        seen.lock_denial = seen.inspector.lock_denial().await?;
    }
    Ok(seen)
}

/// Inspects a server without trying any write.
async fn read_state(mut inspector: Inspector<'_>) -> Result<Inspection<'_>, NodeError> {
    let mut facts = inspector.facts().await?;
    let (status, document) = inspector.status(&facts).await?;
    let (served_for, quarantined_for) = match status.standing() {
        NodeState::Serving(_) => (inspector.served_for().await?, None),
        NodeState::Quarantined => (None, inspector.quarantined_for().await?),
        NodeState::Absent => (None, None),
    };
    if let Document::View(view) = &document {
        facts.set_on_data_loss(view.on_data_loss());
    }
    let timers = match &document {
        Document::View(view) if view.topology().failover() => inspector.timers(&status).await?,
        _ => Ages::new(),
    };
    let doubt = match (status.served(), &document) {
        (Some(_), Document::View(view)) => inspector.doubt(&facts, view).await?,
        _ => None,
    };
    Ok(Inspection {
        is_unproven: doubt.as_ref().is_some_and(|it| it.1),
        doubt: doubt.map(|it| it.0),
        inspector,
        facts,
        status,
        document,
        timers,
        served_for,
        quarantined_for,
        refusal: None,
        lock_denial: None,
    })
}

/// The result of inspecting one server.
#[derive(Debug)]
pub(crate) struct ServerReport<'a> {
    /// The name by which the cluster knows the node, or else the configured one.
    pub(crate) name: String,
    pub(crate) node: &'a Node,
    pub(crate) seen: Result<Inspection<'a>, NodeError>,
}

impl<'a> ServerReport<'a> {
    /// Inspects the server of `node`.
    pub(crate) async fn from_node(node: &'a Node) -> Self {
        let seen = inspect(&node.server).await;
        Self {
            name: node.name.clone(),
            node,
            seen,
        }
    }

    /// Returns true if the server was inspected as `member`, or at its address.
    fn matches_member(&self, member: &Member) -> bool {
        self.name == member.name || self.node.server.address() == member.address
    }

    /// Returns true if the server replied, even with an error.
    pub(crate) fn answers(&self) -> bool {
        let kind = self.error().map(NodeError::kind);
        !matches!(
            kind,
            Some(NodeErrorKind::Unreachable | NodeErrorKind::Timeout)
        )
    }

    /// Returns the error if the inspection failed.
    pub(crate) fn error(&self) -> Option<&NodeError> {
        self.seen.as_ref().err()
    }

    /// Returns the server's address, if it was resolved through Sentinel or Redis Cluster.
    pub(crate) fn resolved_address(&self) -> Option<String> {
        self.seen.as_ref().ok()?.inspector.place()
    }

    /// Returns the node's incarnation, which differs between two Redis Cluster hash tags even on
    /// the same server. The nonce stands in for that of an opaque server.
    fn incarnation(&self) -> Option<Incarnation> {
        let seen = self.seen.as_ref().ok()?;
        seen.facts.incarnation().ok().or(seen.status.nonce.clone())
    }
}

/// Formats a node's address, followed by its resolved server address if there is one.
pub(crate) fn format_address(address: &str, place: Option<&str>) -> String {
    match place {
        Some(place) => format!("{address}, at {place}"),
        None => address.to_owned(),
    }
}

/// A server's reported state, and the connection that it was read from.
#[derive(Debug)]
pub(crate) struct Inspection<'a> {
    pub(crate) inspector: Inspector<'a>,
    pub(crate) facts: Facts,
    pub(crate) status: NodeStatus,
    document: Document,
    /// Read only with automatic failover.
    timers: Ages,
    /// How long the node has been serving, if it reports that.
    served_for: Option<Duration>,
    /// How long the node has been quarantined or sealed.
    quarantined_for: Option<Duration>,
    /// Why routers cannot prove that the server is still the primary.
    pub(crate) doubt: Option<Doubt>,
    /// Whether its last proof has run out too.
    is_unproven: bool,
    /// Why the server accepts no writes at the moment.
    refusal: Option<NodeError>,
    /// Why the user may not lock a key with the prefix.
    pub(crate) lock_denial: Option<NodeError>,
}

impl Inspection<'_> {
    /// Whether the node was sealed for a restart, and has served nothing since.
    pub(crate) fn is_sealed(&self) -> bool {
        let nonce = self.status.nonce.as_deref().unwrap_or_default();
        self.status.serving.is_none() && is_sealed(nonce)
    }

    /// Returns why a server that is out of service cannot be quarantined yet, if that may pass.
    pub(crate) fn not_ready(&self) -> Option<&NodeError> {
        let refusal = self.refusal.as_ref().filter(|_| self.serving().is_none());
        refusal.filter(|error| error.kind() == NodeErrorKind::NotReady)
    }

    /// Returns true if the server has a view's document, whether or not it serves that view.
    pub(crate) fn has_document(&self) -> bool {
        !matches!(self.document, Document::Missing)
    }

    fn view(&self) -> Option<&Arc<View>> {
        match &self.document {
            Document::View(view) => Some(view),
            _ => None,
        }
    }

    /// Returns the view that the server serves, if the server is suitable for locks.
    pub(crate) fn serving(&self) -> Option<ViewId> {
        match self.status.standing() {
            NodeState::Serving(view) if self.facts.check().is_ok() => Some(view),
            _ => None,
        }
    }
}

/// The reports of all servers, and the newest view that any of them serves.
#[derive(Debug)]
pub(crate) struct ClusterSnapshot<'a> {
    pub(crate) server_reports: Vec<ServerReport<'a>>,
    pub(crate) view: Option<View>,
    /// The members that are reachable at their address in the view, but have no report from that
    /// address.
    elsewhere: Vec<Observation>,
    /// The indexes of the reports in which a scan has found each key.
    pub(crate) sightings: HashMap<Key, Vec<usize>>,
}

/// Returns whether the current view is known, and if not, why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase", tag = "view")]
pub(crate) enum ViewState {
    /// A view is served and was read.
    Served,
    /// Every server replied, and none serves a view.
    None,
    /// Some servers could not be queried, and may serve a view.
    Unknown {
        /// The names of their nodes.
        silent: Vec<String>,
    },
    /// A view that is served could not be read.
    Unreadable {
        /// The ids of the views.
        views: Vec<String>,
    },
}

impl ClusterSnapshot<'_> {
    /// Returns the status that the named node reported.
    pub(crate) fn status(&self, name: &str) -> Option<&NodeStatus> {
        let mut server_reports = self.server_reports.iter();
        let server_report = server_reports.find(|server_report| server_report.name == name)?;
        server_report.seen.as_ref().ok().map(|seen| &seen.status)
    }

    /// Judges every server by the cluster's `setting`, even one that has not stored it.
    pub(crate) fn set_on_data_loss(&mut self, setting: OnDataLoss) {
        for seen in self.server_reports.iter_mut().flat_map(|it| &mut it.seen) {
            seen.facts.set_on_data_loss(setting);
        }
    }

    /// Returns an earlier node in the list that is the same server.
    pub(crate) fn earlier_duplicate(&self, index: usize) -> Option<&ServerReport<'_>> {
        let own = self.server_reports[index].incarnation()?;
        let mut earlier = self.server_reports[..index].iter();
        earlier.find(|other| other.incarnation().as_ref() == Some(&own))
    }

    /// Returns a differently named node that is the same server as `server_report`. A node whose
    /// configured address leads to the wrong server does not count.
    pub(crate) fn same_server(
        &self,
        server_report: &ServerReport<'_>,
    ) -> Option<&ServerReport<'_>> {
        let own = server_report.incarnation()?;
        let mut others = self.server_reports.iter();
        others.find(|other| {
            other.name != server_report.name
                && other.incarnation().as_ref() == Some(&own)
                && self.address_in_view(other).is_none()
        })
    }

    /// Returns the newest view that a server has, whether or not it serves that view.
    pub(crate) fn stored_view(&self) -> Option<View> {
        newest_stored(&self.server_reports)
    }

    /// Returns the members of the newest stored view that have no report.
    pub(crate) fn unlisted_members(&self) -> Vec<Member> {
        let is_inspected = |member: &&Member| {
            self.server_reports
                .iter()
                .any(|it| it.matches_member(member))
        };
        let view = self.stored_view();
        let members = view.iter().flat_map(View::members);
        members.filter(|it| !is_inspected(it)).cloned().collect()
    }

    /// Whether the node is a member of the view; true for any node if there is
    /// no view.
    pub(crate) fn is_member(&self, name: &str) -> bool {
        let view = self.view.as_ref();
        view.is_none_or(|view| view.index_of(name).is_some())
    }

    /// Removes the nodes that are not members of the view: they hold no locks.
    pub(crate) fn remove_retired(&mut self) {
        let server_reports = std::mem::take(&mut self.server_reports);
        let (members, _): (Vec<_>, Vec<_>) = server_reports
            .into_iter()
            .partition(|server_report| self.is_member(&server_report.name));
        self.server_reports = members;
    }

    /// Returns whether the current view is known, and if not, why.
    pub(crate) fn view_state(&self) -> ViewState {
        if self.view.is_some() {
            return ViewState::Served;
        }
        let seen = self
            .server_reports
            .iter()
            .filter_map(|s| s.seen.as_ref().ok());
        // A server that is unsuitable for locks may still serve a view.
        let views = seen.filter_map(|seen| match seen.status.standing() {
            NodeState::Serving(view) => Some(view),
            NodeState::Absent | NodeState::Quarantined => None,
        });
        let views: BTreeSet<ViewId> = views.collect();
        if !views.is_empty() {
            let views = views.iter().map(ToString::to_string).collect();
            return ViewState::Unreadable { views };
        }
        let silent = self.server_reports.iter().filter(|s| s.seen.is_err());
        let silent: Vec<String> = silent.map(|s| s.name.clone()).collect();
        if silent.is_empty() {
            ViewState::None
        } else {
            ViewState::Unknown { silent }
        }
    }

    /// Returns the members that are missing from the configuration. Leaving members are ignored,
    /// because they may already be gone.
    pub(crate) fn unconfigured(&self) -> Vec<String> {
        let next = self.view.as_ref().and_then(View::next);
        let stays = |name: &str| next.is_none_or(|next| next.nodes.iter().any(|n| n.name == name));
        let others = self.server_reports.iter();
        let others = others.filter(|server_report| {
            !server_report.node.is_configured && stays(&server_report.name)
        });
        others
            .map(|server_report| server_report.name.clone())
            .collect()
    }
}

/// Returns the newest view that a server has, whether or not it serves that view.
fn newest_stored(server_reports: &[ServerReport<'_>]) -> Option<View> {
    let seen = server_reports.iter().filter_map(|it| it.seen.as_ref().ok());
    seen.filter_map(Inspection::view)
        .max_by_key(|it| it.id())
        .map(|it| View::clone(it))
}
