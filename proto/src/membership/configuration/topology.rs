//! A cluster's topology: its nodes, and how keys are distributed over them.

mod stored;

use std::collections::BTreeSet;
use std::collections::btree_map::{BTreeMap, Entry};
use std::time::Duration;

use ringlock_ring::{Format, Member, NodeIndex, ReplicaSets, Ring, RingError, Segment};
use serde::{Deserialize, Serialize};

use crate::confusables::trimmed;
use crate::lease::{Key, MAX_KEY_BYTES, MAX_PERMITS};
use crate::membership::configuration::data_loss::OnDataLoss;
pub use crate::membership::configuration::permit_limits::PermitLimit;
use crate::membership::configuration::permit_limits::SortedLimits;
use crate::node::message::ViewId;
use crate::quorum::MAX_REPLICAS;

/// A member node. Its name is its identity on the ring; the address may change.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Node {
    /// Identity of the node.
    pub name: String,
    /// The node's address, without credentials.
    pub address: String,
    /// Share of the keys, relative to the other nodes'.
    pub weight: u32,
    /// Failure domain; a replica set keeps a majority outside any one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Machine; two nodes of one replica set never share it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The name from which the node's ring points are derived, if not its own. A replacement node
    /// uses the anchor of the node that it replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anchor: Option<String>,
}

/// Replicas for the keys with a certain prefix.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Override {
    /// The key prefix. The longest matching prefix applies.
    pub prefix: String,
    /// The replica count for matching keys.
    pub replicas: usize,
}

/// The nodes and settings that all routers of a cluster must agree on.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "stored::StoredTopology", into = "stored::StoredTopology")]
#[non_exhaustive]
pub struct Topology {
    /// The cluster's name. It is generated randomly at the first start, and detects servers that
    /// another cluster now uses.
    pub cluster: String,
    /// The Redis key prefix that the cluster's first router used. Routers with different prefixes do
    /// not exclude each other.
    ///
    /// The prefix is escaped, and a long one is truncated and ends in its digest. `None` if the
    /// version that created the cluster did not record it.
    pub key_prefix: Option<String>,
    /// What the cluster does after a data loss.
    pub on_data_loss: OnDataLoss,
    /// Whether the keys of a dead node move to its ring successors automatically.
    pub failover: bool,
    /// The members, sorted bytewise by name.
    pub nodes: Vec<Node>,
    /// How nodes and keys are placed on the ring.
    pub format: Format,
    /// The number of virtual nodes (ring points) per unit of weight.
    pub vnodes: u32,
    /// Replicas of a key: 1 (sharded) or odd (quorum).
    pub replicas: usize,
    /// Replica counts for specific key prefixes, sorted bytewise by prefix.
    pub overrides: Vec<Override>,
    /// Semaphore permit limits, sorted bytewise by prefix. Not serialized if empty; see
    /// [`form`](Self::form).
    pub permits: Vec<PermitLimit>,
    /// Whether shared (read) leases are allowed. A router that predates them would treat their keys
    /// as corrupt. Not serialized if false; see [`form`](Self::form).
    pub shared_leases: bool,
    /// The maximum TTL in milliseconds. A membership change waits at least this long.
    pub max_ttl_ms: u64,
    /// How long a client may rely on a view after at least half of the members confirmed it, in
    /// milliseconds.
    pub view_lease_ms: u64,
}

/// With fewer nodes, the survivors of a failure are no majority.
const MIN_FAILOVER_NODES: usize = 3;

/// The maximum length in bytes of a name, address or label in a topology.
pub const MAX_TEXT: usize = 512;

/// The upper limit for `max_ttl` and `view_lease`, because membership changes wait for both.
pub const MAX_DURATION: Duration = Duration::from_hours(24);

/// Why a topology is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TopologyError {
    /// The ring cannot be built.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// The replica count is even, which tolerates no more failures than one replica fewer.
    #[error("replicas = {replicas} is not 1 or an odd number: an even number tolerates no more failures than the odd number below it; use {}", replicas.saturating_sub(1).max(1))]
    EvenReplicas {
        /// The number that was refused.
        replicas: usize,
    },
    /// More than [`MAX_REPLICAS`].
    #[error(
        "replicas = {replicas} is more than {MAX_REPLICAS}: every replica costs a request per lock; use 3 or 5"
    )]
    TooManyReplicas {
        /// The number that was refused.
        replicas: usize,
    },
    /// Two overrides of one prefix, an empty one, or one longer than any key.
    #[error(
        "override prefix {prefix:?} is empty, duplicate or longer than any key: list each prefix once, and set the default with router.replicas"
    )]
    Prefix {
        /// The prefix that was refused.
        prefix: String,
    },
    /// Two limits of permits for one prefix, an empty prefix, or one longer than any
    /// key.
    #[error(
        "permits prefix {prefix:?} is empty, duplicate or longer than any key: list each prefix once"
    )]
    PermitPrefix {
        /// The prefix that was refused.
        prefix: String,
    },
    /// A semaphore without permits, or with more than [`MAX_PERMITS`].
    #[error("permits = {permits} for {prefix:?}: must be 1 to {MAX_PERMITS}")]
    Permits {
        /// The prefix of the semaphores.
        prefix: String,
        /// The number that was refused.
        permits: u16,
    },
    /// A name, address or label is too long or contains control characters.
    #[error("{what} {text:?} is longer than {MAX_TEXT} bytes or contains control characters")]
    Text {
        /// The name of the field.
        what: &'static str,
        /// The start of the value.
        text: String,
    },
    /// The name of a new node has spaces or invisible characters around it.
    #[error(
        "node name {name:?} starts or ends with a space or an invisible character: write {written:?}"
    )]
    Blank {
        /// The name.
        name: String,
        /// The trimmed name.
        written: String,
    },
    /// The name of a new node is a URL with a password, which every server would store.
    #[error("node name {name} contains a password: give the node a short name, such as \"a\"")]
    Password {
        /// The name, without the password.
        name: String,
    },
    /// Two new names, zones or hosts differ only in case, whitespace or invisible characters.
    #[error(
        "{what} {:?} of node {} and {what} {:?} of node {} look alike: make them identical or clearly different",
        texts[0], nodes[0], texts[1], nodes[1]
    )]
    Lookalikes {
        /// The name of the field.
        what: &'static str,
        /// Both spellings.
        texts: [String; 2],
        /// The nodes that have them.
        nodes: [String; 2],
    },
    /// `max_ttl` or `view_lease` is too long. Membership changes wait for both.
    #[error("{what} = {span:?} is more than {MAX_DURATION:?}")]
    Span {
        /// The name of the setting.
        what: &'static str,
        /// The rejected value.
        span: Duration,
    },
    /// Automatic failover cannot work with the other settings.
    #[error("failover = true needs {needs}: change that, or leave failover off")]
    Failover {
        /// What is missing, and why it is needed.
        needs: &'static str,
    },
    /// The view document has a format version that this version of ringlock cannot read.
    #[error(
        "view {view} has format version {form}, but this version of ringlock reads format version {known}: upgrade whichever is older, this program or the one that wrote the view"
    )]
    Form {
        /// The view.
        view: ViewId,
        /// The document's format version.
        form: u32,
        /// The newest supported format version.
        known: u32,
    },
    /// The view document does not match its id.
    #[error("view {view}: the stored document is corrupt ({detail})")]
    Document {
        /// The view.
        view: ViewId,
        /// What is wrong with it.
        detail: String,
    },
}

impl Topology {
    /// Returns what the cluster does after a data loss.
    pub fn on_data_loss(&self) -> OnDataLoss {
        self.on_data_loss
    }

    /// Returns true if the keys of a dead node move to its ring successors automatically.
    pub fn failover(&self) -> bool {
        self.failover
    }

    /// Returns the maximum TTL.
    pub fn max_ttl(&self) -> Duration {
        Duration::from_millis(self.max_ttl_ms)
    }

    /// Returns how long a confirmation of the view is valid.
    pub fn view_lease(&self) -> Duration {
        Duration::from_millis(self.view_lease_ms)
    }

    /// Returns the replica count for the key or prefix `text`, using the longest matching override.
    pub fn replicas_of(&self, text: impl AsRef<[u8]>) -> usize {
        let text = text.as_ref();
        self.overrides
            .iter()
            .filter(|exception| text.starts_with(exception.prefix.as_bytes()))
            .max_by_key(|exception| exception.prefix.len())
            .map_or(self.replicas, |exception| exception.replicas)
    }

    /// Returns the permit limit of the semaphore `text` from the longest matching prefix, or `None`
    /// if no prefix matches.
    pub fn permits_of(&self, text: impl AsRef<[u8]>) -> Option<u16> {
        SortedLimits::new(&self.permits).permits_of(text)
    }
}

// Applications see this type in `ringlock::rebalancer`, and do not need these functions.
#[doc(hidden)]
impl Topology {
    /// Returns an unnamed topology of `nodes` with the default settings.
    pub fn new(nodes: Vec<Node>) -> Self {
        Self {
            cluster: String::new(),
            key_prefix: None,
            on_data_loss: OnDataLoss::Wait,
            failover: false,
            nodes,
            format: Format::Xxh3,
            vnodes: 160,
            replicas: 1,
            overrides: Vec::new(),
            permits: Vec::new(),
            shared_leases: false,
            max_ttl_ms: 30_000,
            view_lease_ms: 10_000,
        }
    }

    /// Sorts nodes, overrides and permit limits, so that equivalent topologies compare equal.
    pub fn canonical(mut self) -> Self {
        self.nodes
            .sort_by(|a, b| a.name.as_bytes().cmp(b.name.as_bytes()));
        self.overrides
            .sort_by(|a, b| a.prefix.as_bytes().cmp(b.prefix.as_bytes()));
        self.permits
            .sort_by(|a, b| a.prefix.as_bytes().cmp(b.prefix.as_bytes()));
        self
    }

    /// Returns true if both topologies place and name every key identically and have the same
    /// settings. Ignores the cluster's name, whitespace around labels, and addresses, because a
    /// node may be reachable at several.
    pub fn agrees_with(&self, other: &Self) -> bool {
        let anonymous = |topology: &Self| {
            let mut topology = topology.clone().canonical();
            (topology.cluster, topology.key_prefix) = Default::default();
            for node in &mut topology.nodes {
                node.address.clear();
                node.zone = trimmed(node.zone.as_deref());
                node.host = trimmed(node.host.as_deref());
            }
            topology
        };
        self.shares_key_prefix(other) && anonymous(self) == anonymous(other)
    }

    /// Sets what the cluster does after a data loss.
    #[must_use]
    pub fn with_on_data_loss(mut self, setting: OnDataLoss) -> Self {
        self.on_data_loss = setting;
        self
    }

    /// Turns automatic failover on or off.
    #[must_use]
    pub fn with_failover(mut self, is_on: bool) -> Self {
        self.failover = is_on;
        self
    }

    /// Turns automatic failover off if too few nodes are left for it.
    #[must_use]
    pub fn without_unusable_failover(self) -> Self {
        let is_on = self.max_out() > 0;
        self.with_failover(is_on)
    }

    /// Checks that automatic failover is off, or can work.
    ///
    /// # Errors
    /// [`TopologyError::Failover`].
    pub fn check_failover(&self) -> Result<(), TopologyError> {
        let needs = if !self.failover() {
            return Ok(());
        } else if self.nodes.len() < MIN_FAILOVER_NODES {
            "three or more nodes, so that a majority outlives the dead one"
        } else if self.key_prefix() == Some("") {
            "a key_prefix that is not empty, because other lock clients would not follow a key that moves"
        } else if matches!(self.format, Format::Ketama | Format::Nginx) {
            "a ring format other than ketama and nginx, because other software would not follow a key that moves"
        } else {
            return Ok(());
        };
        Err(TopologyError::Failover { needs })
    }

    /// Returns how many nodes may be out at once: fewer than half (K8).
    pub fn max_out(&self) -> usize {
        usize::from(self.failover()) * self.nodes.len().saturating_sub(1) / 2
    }

    pub(crate) fn has_node(&self, name: &str) -> bool {
        self.nodes.iter().any(|node| node.name == name)
    }

    /// Returns the oldest document format version that can represent this topology.
    pub fn form(&self) -> u32 {
        if self.failover() {
            4
        } else if self.on_data_loss() == OnDataLoss::Continue {
            3
        } else if self.shared_leases || !self.permits.is_empty() {
            2
        } else {
            1
        }
    }

    /// Returns the replica sets of the keys with this many replicas.
    ///
    /// # Errors
    /// [`TopologyError::Ring`].
    pub fn replica_sets(&self, replicas: usize) -> Result<ReplicaSets, TopologyError> {
        Ok(self.ring()?.replica_sets(replicas)?)
    }

    fn ring(&self) -> Result<Ring, TopologyError> {
        let members = self.nodes.iter().map(|node| {
            let mut member = Member::new(&node.name).with_weight(node.weight);
            if let Some(zone) = &node.zone {
                member = member.with_zone(zone);
            }
            if let Some(host) = &node.host {
                member = member.with_host(host);
            }
            if let Some(anchor) = &node.anchor {
                member = member.with_anchor(anchor);
            }
            member
        });
        Ok(Ring::builder()
            .format(self.format)
            .vnodes(self.vnodes)
            .members(members)
            .build()?)
    }
}

/// A topology with its routing tables.
#[derive(Clone)]
pub(crate) struct Layout {
    pub(crate) topology: Topology,
    /// The nodes that have given up their share of the ring.
    pub(crate) out: BTreeSet<String>,
    pub(crate) ring: Ring,
    sets: BTreeMap<usize, ReplicaSets>,
}

impl Layout {
    pub(crate) fn new(topology: Topology, out: BTreeSet<String>) -> Result<Self, TopologyError> {
        check_texts(&topology)?;
        check_spans(&topology)?;
        let ring = topology.ring()?;
        let mut sets = BTreeMap::new();
        let overridden = topology
            .overrides
            .iter()
            .map(|exception| exception.replicas);
        for replicas in std::iter::once(topology.replicas).chain(overridden) {
            check_replicas(replicas)?;
            if let Entry::Vacant(vacant) = sets.entry(replicas) {
                vacant.insert(ring.replica_sets(replicas)?.avoiding(&out));
            }
        }
        let prefixes = topology
            .overrides
            .iter()
            .map(|exception| &*exception.prefix);
        if let Some(prefix) = first_invalid_prefix(prefixes) {
            return Err(TopologyError::Prefix { prefix });
        }
        let prefixes = topology.permits.iter().map(|limit| &*limit.prefix);
        if let Some(prefix) = first_invalid_prefix(prefixes) {
            return Err(TopologyError::PermitPrefix { prefix });
        }
        let is_bad = |limit: &&PermitLimit| !(1..=MAX_PERMITS).contains(&limit.permits);
        if let Some(limit) = topology.permits.iter().find(is_bad) {
            return Err(TopologyError::Permits {
                prefix: truncate_for_error(&limit.prefix),
                permits: limit.permits,
            });
        }
        Ok(Self {
            topology,
            out,
            ring,
            sets,
        })
    }

    /// Returns the position of `key`, and its number of replicas.
    pub(crate) fn position(&self, key: &Key) -> RingPosition {
        let replicas = self.topology.replicas_of(key.route());
        let position = self.ring.position(key.route());
        RingPosition {
            replicas,
            position,
            segment: self.ring.segment_at(position),
        }
    }

    /// Returns the replica set at `position`, owner first.
    #[inline]
    pub(crate) fn set(&self, position: &RingPosition) -> &[NodeIndex] {
        self.sets[&position.replicas].of_segment(position.segment)
    }

    /// Returns the replica sets for each replica count in use.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &ReplicaSets> {
        self.sets.values()
    }
}

/// The position of a key on a ring.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RingPosition {
    pub(crate) replicas: usize,
    pub(crate) position: u64,
    pub(crate) segment: Segment,
}

/// Returns the first prefix that is empty, longer than any key, or the same as one before it.
fn first_invalid_prefix<'t>(mut prefixes: impl Iterator<Item = &'t str>) -> Option<String> {
    let mut known = BTreeSet::new();
    let is_bad = |prefix: &str| prefix.is_empty() || prefix.len() > MAX_KEY_BYTES;
    prefixes.find_map(|prefix| {
        (is_bad(prefix) || !known.insert(prefix)).then(|| truncate_for_error(prefix))
    })
}

/// Truncates `text` for quoting in an error.
fn truncate_for_error(text: &str) -> String {
    text.chars().take(64).collect()
}

fn check_texts(topology: &Topology) -> Result<(), TopologyError> {
    let of_node = |node: &Node| {
        let Node {
            name,
            address,
            zone,
            host,
            anchor,
            ..
        } = node.clone();
        [
            ("node name", Some(name)),
            ("address", Some(address)),
            ("zone", zone),
            ("host", host),
            ("anchor", anchor),
        ]
    };
    let of_nodes = topology.nodes.iter().flat_map(of_node);
    let own = [
        ("cluster name", Some(topology.cluster.clone())),
        ("key prefix", topology.key_prefix.clone()),
    ];
    let mut texts = of_nodes
        .chain(own)
        .filter_map(|(what, text)| Some((what, text?)));
    let is_unfit = |text: &str| text.len() > MAX_TEXT || text.chars().any(char::is_control);
    match texts.find(|(_, text)| is_unfit(text)) {
        Some((what, text)) => Err(TopologyError::Text {
            what,
            text: truncate_for_error(&text),
        }),
        None => Ok(()),
    }
}

fn check_spans(topology: &Topology) -> Result<(), TopologyError> {
    let spans = [
        ("max_ttl", topology.max_ttl()),
        ("view_lease", topology.view_lease()),
    ];
    match spans.into_iter().find(|(_, span)| *span > MAX_DURATION) {
        Some((what, span)) => Err(TopologyError::Span { what, span }),
        None => Ok(()),
    }
}

fn check_replicas(replicas: usize) -> Result<(), TopologyError> {
    match replicas {
        _ if replicas > MAX_REPLICAS => Err(TopologyError::TooManyReplicas { replicas }),
        _ if replicas.is_multiple_of(2) => Err(TopologyError::EvenReplicas { replicas }),
        _ => Ok(()),
    }
}

#[cfg(test)]
impl Topology {
    /// Returns a topology of in-memory nodes, for tests.
    pub(crate) fn sample(names: &[&str], replicas: usize) -> Self {
        let node = |&name: &&str| Node {
            name: name.into(),
            address: format!("memory://{name}"),
            weight: 1,
            zone: None,
            host: None,
            anchor: None,
        };
        Self {
            cluster: "cluster".into(),
            replicas,
            ..Self::new(names.iter().map(node).collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::membership::configuration::view::View;

    #[test]
    fn the_key_prefix_is_recorded_next_to_the_name() {
        let sample = || Topology {
            cluster: String::new(),
            ..Topology::sample(&["a"], 1)
        };
        assert_eq!(sample().key_prefix(), None);
        for (prefix, noted) in [
            ("ringlock:", "ringlock:"),
            ("", ""),
            ("a/b", "a/b"),
            ("sch\u{fc}\n", "sch\\u{fc}\\n"),
        ] {
            let topology = sample().with_key_prefix(prefix);
            assert_eq!(topology.key_prefix(), Some(noted));
            let named = topology.clone().named("c0ffee");
            let stored = serde_json::to_value(&named).unwrap();
            assert_eq!(stored["cluster"], format!("c0ffee/{noted}"));
            assert_eq!(serde_json::from_value::<Topology>(stored).unwrap(), named);
            assert_eq!(named.clone().named("other"), named, "a name is kept");
            assert!(named.agrees_with(&topology));
            assert!(!named.agrees_with(&sample().with_key_prefix("other")));
            assert!(named.agrees_with(&sample()), "it was not noted");
        }
        let noted = |prefix: &str| sample().with_key_prefix(prefix).named("c0ffee");
        let long = "x".repeat(5_000);
        assert!(!noted(&long).agrees_with(&noted(&format!("{long}y"))));
        let nonces = [("a".to_owned(), "n".into())].into();
        assert!(View::stable(1, noted(&long), &nonces).is_ok());
    }
}
