//! Plans: serializable descriptions of a membership change, for review before it is applied.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::time::Duration;

use ringlock_ring::{ReplicaSets, RingDiff, fraction};
use serde::{Deserialize, Serialize};

use super::RebalanceError;
use crate::config::{ConfigError, OnDataLoss, check_duration_range, limits, text_file};
use crate::proto::escape::for_display;
use crate::proto::lease::Key;
use crate::proto::membership::additions::only_adds;
use crate::proto::membership::topology::{Node, PermitLimit, Topology, TopologyError};
use crate::proto::membership::view::{Nonces, View};
use crate::proto::node::message::ViewId;
use crate::proto::quorum::majority;
use crate::proto::time::with_drift_margin;

/// The newest supported format version of a plan. A plan has the version that its topologies need.
const PLAN_FORMAT_VERSION: u32 = 4;

/// The maximum length of a displayed parse error, in bytes. The error may quote the plan.
const MAX_DETAIL: usize = 300;

/// The version field, which plans of every format version have.
#[derive(Deserialize)]
struct FormatVersion {
    ringlock_plan: u32,
}

/// Shares are rounded to trillionths.
const SHARE_GRAIN: f64 = 1e12;

/// A planned membership change: the current topology, the new topology, and the keys that move.
///
/// A plan is tied to one view, and is rejected once the cluster has moved on. It serializes to
/// JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Plan {
    ringlock_plan: u32,
    /// The view that the plan was created for.
    #[serde(with = "view_text")]
    pub parent: ViewId,
    /// The topology before the change.
    pub from: Topology,
    /// The new topology.
    pub to: Topology,
    /// Nodes that no client can reach anymore, as declared by the operator.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub fenced: BTreeSet<String>,
    /// Retired nodes that join again, each with the view from which it was retired.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) retired: BTreeMap<String, String>,
    /// The keys that move, for the default replica count and for each override.
    pub moves: Vec<Moves>,
}

/// How a plan redistributes the keys that share one replica setting.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Moves {
    /// The key prefix, or an empty string for all keys without an override.
    pub prefix: String,
    /// The number of replicas before and after the change.
    pub replicas: (usize, usize),
    /// The share of keys whose owner changes, from 0 to 1.
    pub owners: f64,
    /// The theoretical minimum of `owners` for this change of weights.
    pub owners_minimum: f64,
    /// The share of keys whose replica set changes. During the change, locking such a key needs a
    /// quorum of both sets.
    pub sets: f64,
    /// The changes of owner, as (old owner, new owner, share of keys).
    pub by_owner: Vec<(String, String, f64)>,
    /// The changes of replica set, as (nodes that leave, nodes that join, share of keys).
    pub by_set: Vec<(Vec<String>, Vec<String>, f64)>,
}

/// The names of a moving key's replicas before and after the change. Each list starts with the
/// owner.
pub type Detour = (Vec<String>, Vec<String>);

impl Plan {
    pub(super) fn new(view: &View, to: Topology) -> Result<Self, RebalanceError> {
        let from = view.topology().clone();
        let mut to = to.canonical();
        if from.failover() {
            to = to.without_unusable_failover();
        }
        if from == to {
            return Err(RebalanceError::NothingToDo);
        }
        limits::check_growth(&from, &to)?;
        to.check_labels(Some(&from)).map_err(ConfigError::from)?;
        Ok(Self {
            ringlock_plan: from.form().max(to.form()),
            parent: view.id(),
            moves: validated_moves(&from, &to)?,
            from,
            to,
            fenced: BTreeSet::new(),
            retired: BTreeMap::new(),
        })
    }

    /// Declares that no client can reach these nodes, because they are shut down or isolated. The
    /// change can then skip waiting `view_lease` for clients that might still use them.
    #[must_use]
    pub fn fenced(mut self, nodes: impl IntoIterator<Item = String>) -> Self {
        self.fenced.extend(nodes);
        self
    }

    /// Reads a plan from a file or a pipe, of at most 16 MiB, in UTF-8 or in UTF-16 with a byte order
    /// mark.
    ///
    /// # Errors
    /// As [`from_json`](Self::from_json), also if `source` cannot be read.
    pub fn read(source: impl io::Read) -> Result<Self, RebalanceError> {
        let text = text_file::read(source, text_file::MAX_FILE_SIZE);
        let text = text.map_err(|error| RebalanceError::Unreadable {
            detail: error.to_string(),
        })?;
        Self::from_json(&text)
    }

    /// Parses a plan from JSON.
    ///
    /// # Errors
    /// [`RebalanceError::Unreadable`] if the text is not a plan, or was edited so that its moves no
    /// longer match its topologies.
    pub fn from_json(text: &str) -> Result<Self, RebalanceError> {
        let text = text.trim_start_matches('\u{feff}');
        let unreadable = |detail: String| RebalanceError::Unreadable { detail };
        let quoted = |error: serde_json::Error| {
            unreadable(for_display(error.to_string().as_bytes(), MAX_DETAIL))
        };
        if !text.trim_start().starts_with('{') {
            let remedy = "it is not JSON: save a plan with `--out`, or print it with `--json`";
            return Err(unreadable(remedy.into()));
        }
        // Check the version first, so that a newer format is not reported as an unknown field.
        let FormatVersion {
            ringlock_plan: form,
        } = serde_json::from_str(text).map_err(quoted)?;
        if !(1..=PLAN_FORMAT_VERSION).contains(&form) {
            return Err(unreadable(format!(
                "it has format version {form}, but this version of ringlock reads format version {PLAN_FORMAT_VERSION}: make a new plan with this version"
            )));
        }
        let plan: Self = serde_json::from_str(text).map_err(quoted)?;
        let consequences = validated_moves(&plan.from, &plan.to);
        if consequences.map_err(|error| unreadable(error.to_string()))? != plan.moves {
            return Err(unreadable(
                "it was modified: its key movements do not match its topologies; make a new plan"
                    .into(),
            ));
        }
        Ok(plan)
    }

    /// Serializes the plan to JSON.
    pub fn to_json(&self) -> String {
        // Serialization cannot fail, because all map keys are strings.
        serde_json::to_string_pretty(self).unwrap_or_default()
    }

    /// Returns the names of the nodes that join.
    pub fn newcomers(&self) -> impl Iterator<Item = &str> {
        only_in(&self.to, &self.from)
    }

    /// Returns the names of the nodes that leave.
    pub fn leavers(&self) -> impl Iterator<Item = &str> {
        only_in(&self.from, &self.to)
    }

    /// Returns the names of the nodes that receive keys. With fewer replicas, that is every node,
    /// because a key can come to depend on a replica that it did not need before.
    pub(super) fn recipients(&self) -> BTreeSet<String> {
        let has_fewer_replicas = self.moves.iter().any(|it| it.replicas.1 < it.replicas.0);
        if has_fewer_replicas || self.from.format != self.to.format {
            return self.to.nodes.iter().map(|node| node.name.clone()).collect();
        }
        self.moves
            .iter()
            .flat_map(|moves| &moves.by_set)
            .flat_map(|(_, joined, _)| joined.clone())
            .collect()
    }

    /// Returns how many of the current nodes must be reachable to apply the plan. Every joining
    /// node must be reachable too, and a majority of the planned topology.
    pub fn needs(&self) -> usize {
        majority(self.from.nodes.len())
    }

    /// Returns the minimum and maximum duration of the change. The minimum applies if every node
    /// responds, and the maximum if as many nodes are down as the change tolerates. Neither includes
    /// the wait for a quarantined or sealed member. A change that only adds permits or shared leases
    /// does not wait.
    pub fn duration(&self) -> (Duration, Duration) {
        if only_adds(&self.from, &self.to) {
            return (Duration::ZERO, Duration::ZERO);
        }
        let ttl = self.from.max_ttl().max(self.to.max_ttl());
        let lease = self.from.view_lease().max(self.to.view_lease());
        (with_drift_margin(ttl), with_drift_margin(ttl + lease))
    }

    /// Returns the old and new replicas of `key`, or `None` if the key does not move.
    ///
    /// # Errors
    /// [`TopologyError`]: the plan was tampered with.
    pub fn route(&self, key: &Key) -> Result<Option<Detour>, TopologyError> {
        let names = |topology: &Topology| -> Result<Vec<String>, TopologyError> {
            let view = View::stable(1, topology.clone(), &nonces(topology))?;
            let placement = view.place(key);
            let name = |&node| view.member(node).name.clone();
            Ok(placement.nodes().iter().map(name).collect())
        };
        let (old, new) = (names(&self.from)?, names(&self.to)?);
        Ok((old != new).then_some((old, new)))
    }
}

/// Returns dummy nonces for building a view of `topology`.
fn nonces(topology: &Topology) -> Nonces {
    let nonce = |node: &Node| (node.name.clone(), "plan".into());
    topology.nodes.iter().map(nonce).collect()
}

fn only_in<'t>(one: &'t Topology, other: &'t Topology) -> impl Iterator<Item = &'t str> {
    let is_in_other = |name: &str| other.nodes.iter().any(|node| node.name == name);
    let names = one.nodes.iter().map(|node| node.name.as_str());
    names.filter(move |name| !is_in_other(name))
}

/// Validates the new topology, and returns the keys that move.
fn validated_moves(from: &Topology, to: &Topology) -> Result<Vec<Moves>, ConfigError> {
    check_duration_range("router.max_ttl", to.max_ttl())?;
    check_duration_range("router.view_lease", to.view_lease())?;
    to.check_failover()?;
    // The rest is checked when the view takes effect.
    View::stable(1, to.clone(), &nonces(to))?;
    Ok(moves(from, to)?)
}

/// Computes the keys that move between nodes. Returns an empty list if the ring format changes,
/// because any key may then move anywhere.
pub(super) fn moves(from: &Topology, to: &Topology) -> Result<Vec<Moves>, TopologyError> {
    if from.format != to.format {
        return Ok(Vec::new());
    }
    let prefixes: BTreeSet<&str> = std::iter::once("")
        .chain(from.overrides.iter().map(|known| known.prefix.as_str()))
        .chain(to.overrides.iter().map(|known| known.prefix.as_str()))
        .collect();
    let between = |(old, new)| -> Result<Moves, TopologyError> {
        let sets: [ReplicaSets; 2] = [from.replica_sets(old)?, to.replica_sets(new)?];
        let diff = RingDiff::between(&sets[0], &sets[1])?;
        Ok(Moves {
            prefix: String::new(),
            replicas: (old, new),
            owners: share(diff.owner_width()),
            owners_minimum: share(diff.owner_minimum()),
            sets: share(diff.set_width()),
            by_owner: diff
                .owner_moves()
                .iter()
                .map(|one| (one.from.clone(), one.to.clone(), share(one.width)))
                .collect(),
            by_set: diff
                .set_moves()
                .iter()
                .map(|one| (one.left.clone(), one.joined.clone(), share(one.width)))
                .collect(),
        })
    };
    // Thousands of prefixes have only a few replica counts, and each comparison builds two rings.
    let mut known = BTreeMap::new();
    let of_prefix = |prefix: &str| {
        let counts = (from.replicas_of(prefix), to.replicas_of(prefix));
        let moves = known
            .entry(counts)
            .or_insert_with(|| between(counts))
            .clone()?;
        Ok(Moves {
            prefix: prefix.into(),
            ..moves
        })
    };
    prefixes.into_iter().map(of_prefix).collect()
}

/// Returns the permit limits that are lower in `to` than in `from`.
fn lowered<'a>(from: &'a Topology, to: &'a Topology) -> impl Iterator<Item = &'a PermitLimit> {
    let before: BTreeMap<_, _> = (from.permits.iter().map(|it| (&it.prefix, it.permits))).collect();
    (to.permits.iter()).filter(move |new| before.get(&new.prefix) > Some(&new.permits))
}

/// Converts a ring width to a share of the keys, rounded so that it survives a JSON round trip.
fn share(width: u128) -> f64 {
    (fraction(width) * SHARE_GRAIN).round() / SHARE_GRAIN
}

impl Plan {
    /// Writes a line for each setting that changes.
    fn write_settings(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for change in self.from.permits_to(&self.to) {
            writeln!(f, "{change}")?;
        }
        for limit in lowered(&self.from, &self.to) {
            let PermitLimit { prefix, permits } = limit;
            writeln!(
                f,
                "  holders of {prefix}* permits numbered {permits} or higher keep them, while lower numbers are still granted: more than {permits} may be in use until those leases end"
            )?;
        }
        if self.from.shared_leases != self.to.shared_leases {
            let state = if self.to.shared_leases { "on" } else { "off" };
            writeln!(f, "router.shared_leases is turned {state}")?;
        }
        if self.from.failover() != self.to.failover() {
            let state = if self.to.failover() { "on" } else { "off" };
            writeln!(f, "router.failover is turned {state}")?;
        }
        match (self.from.on_data_loss(), self.to.on_data_loss()) {
            (OnDataLoss::Wait, OnDataLoss::Continue) => writeln!(
                f,
                "router.on_data_loss becomes \"continue\": after a data loss a key can have two holders"
            )?,
            (OnDataLoss::Continue, OnDataLoss::Wait) => writeln!(
                f,
                "router.on_data_loss becomes \"wait\": on a server that has evicted keys, all leases end and locking pauses once"
            )?,
            _ => {}
        }
        if self.from.format != self.to.format {
            writeln!(f, "the ring's format changes: every key may move")?;
        }
        Ok(())
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |names: Vec<&str>| match names.as_slice() {
            [] => "none".to_owned(),
            names => names.join(", "),
        };
        let (min, max) = self.duration();
        writeln!(f, "from view  {}", self.parent)?;
        writeln!(f, "joining    {}", list(self.newcomers().collect()))?;
        writeln!(f, "leaving    {}", list(self.leavers().collect()))?;
        for moves in &self.moves {
            let percent = |share: f64| format!("{:.1} %", share * 100.0);
            let (old, new) = moves.replicas;
            let of = match moves.prefix.as_str() {
                "" => "all keys".to_owned(),
                prefix => format!("keys {prefix}*"),
            };
            writeln!(
                f,
                "{of}, replicas {old} -> {new}: {} change owner (minimum possible: {}), {} change replica set",
                percent(moves.owners),
                percent(moves.owners_minimum),
                percent(moves.sets),
            )?;
            for (from, to, share) in &moves.by_owner {
                writeln!(f, "  {from} -> {to}  {}", percent(*share))?;
            }
        }
        self.write_settings(f)?;
        writeln!(
            f,
            "must answer  {} of {} current nodes, and every joining node; {} of the {} nodes after the change",
            self.needs(),
            self.from.nodes.len(),
            majority(self.to.nodes.len()),
            self.to.nodes.len()
        )?;
        if max.is_zero() {
            return write!(f, "takes      no wait");
        }
        write!(f, "takes      {min:.1?} to {max:.1?}")
    }
}

/// Serializes a view ID as a string.
mod view_text {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    use crate::proto::node::message::ViewId;

    pub(super) fn serialize<S: Serializer>(view: &ViewId, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(view)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<ViewId, D::Error> {
        String::deserialize(input)?
            .parse()
            .map_err(D::Error::custom)
    }
}
