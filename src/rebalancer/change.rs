//! The kinds of topology change.

use std::time::Duration;

use super::RebalanceError;
use crate::config::{NodeConfig, OnDataLoss};
use crate::proto::confusables::trimmed;
use crate::proto::membership::topology::{Node, Override, PermitLimit, Topology};

/// A change to a cluster's topology. A plan with several changes takes no longer than a plan with
/// one.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Change {
    /// Adds a node. If the node was replaced earlier and the replacement still occupies its ring
    /// position, the node takes the replacement's unused position instead.
    Add(NodeConfig),
    /// Removes a node, which need not be reachable.
    Remove {
        /// The node's name.
        node: String,
    },
    /// Replaces a node with a new one at the same ring position, so that only the replaced node's
    /// keys move.
    Replace {
        /// The name of the node that leaves. It need not be reachable.
        node: String,
        /// The node that joins, under a different name.
        by: NodeConfig,
    },
    /// Changes a node's share of the keys.
    Reweight {
        /// The node's name.
        node: String,
        /// The new weight, relative to the other nodes.
        weight: u32,
    },
    /// Changes a node's address. The new address must lead to the same server, with its data
    /// intact.
    Move {
        /// The node's name.
        node: String,
        /// The new address.
        url: String,
    },
    /// Changes a node's zone and host labels.
    Relabel {
        /// The node's name.
        node: String,
        /// The node's failure domain, or `None` to clear the label.
        zone: Option<String>,
        /// The node's machine, or `None` to clear the label.
        host: Option<String>,
    },
    /// Changes the default number of replicas, or the number for a key prefix.
    Replicas {
        /// The key prefix, or `None` for all keys without an override.
        prefix: Option<String>,
        /// The new number of replicas, or `None` to remove the override.
        replicas: Option<usize>,
    },
    /// Changes the permit limit of semaphores. After a decrease, permits above the new limit are no
    /// longer granted, but their current holders keep them.
    Permits {
        /// The key prefix of the semaphores.
        prefix: String,
        /// The number of permits per semaphore, or `None` to remove the entry for this prefix.
        permits: Option<u16>,
    },
    /// Changes the maximum TTL.
    MaxTtl(Duration),
    /// Changes how long a router may rely on a confirmed view.
    ViewLease(Duration),
    /// Enables or disables shared leases.
    SharedLeases(bool),
    /// Changes whether the cluster continues immediately after a data loss. Switching to continue
    /// stops the routers that have not opted in.
    OnDataLoss(OnDataLoss),
    /// Turns automatic failover on or off. A plan that leaves fewer than three nodes turns it off.
    Failover(bool),
}

impl Change {
    /// Returns the node whose new URL this change introduces, if any.
    pub(super) fn introduces(&self) -> Option<NodeConfig> {
        match self {
            Self::Add(node) | Self::Replace { by: node, .. } => Some(node.clone()),
            Self::Move { node, url } => Some(NodeConfig::new(node, url)),
            _ => None,
        }
    }

    /// Applies the change to `topology`. `address` maps a node's name to its address.
    pub(super) fn apply(
        &self,
        topology: &mut Topology,
        address: impl Fn(&str) -> String,
    ) -> Result<(), RebalanceError> {
        match self {
            Self::Add(node) => join(topology, node, address(&node.name))?,
            Self::Remove { node } => {
                leave(topology, node)?;
            }
            Self::Replace { node, by } => {
                let left = leave(topology, node)?;
                join(topology, by, address(&by.name))?;
                if let Some(joined) = topology.nodes.last_mut() {
                    // A node with the default weight inherits the weight of the node it replaces.
                    if by.weight == 1 {
                        joined.weight = left.weight;
                    }
                    if by.anchor.is_none() {
                        joined.anchor = Some(left.anchor.unwrap_or(left.name));
                    }
                }
            }
            Self::Reweight { node, weight } => find(topology, node)?.weight = *weight,
            Self::Move { node, .. } => find(topology, node)?.address = address(node),
            Self::Relabel { node, zone, host } => {
                let node = find(topology, node)?;
                node.zone = trimmed(zone.as_deref());
                node.host = trimmed(host.as_deref());
            }
            Self::Replicas { prefix, replicas } => {
                set_replicas(topology, prefix.as_deref(), *replicas);
            }
            Self::Permits { prefix, permits } => {
                topology.permits.retain(|known| known.prefix != *prefix);
                topology.permits.extend(permits.map(|permits| PermitLimit {
                    prefix: prefix.clone(),
                    permits,
                }));
            }
            Self::MaxTtl(span) => topology.max_ttl_ms = millis(*span),
            Self::ViewLease(span) => topology.view_lease_ms = millis(*span),
            Self::SharedLeases(are_on) => topology.shared_leases = *are_on,
            Self::Failover(is_on) => *topology = topology.clone().with_failover(*is_on),
            Self::OnDataLoss(setting) => *topology = topology.clone().with_on_data_loss(*setting),
        }
        Ok(())
    }
}

fn join(topology: &mut Topology, node: &NodeConfig, address: String) -> Result<(), RebalanceError> {
    if topology.nodes.iter().any(|other| other.name == node.name) {
        let name = node.name.clone();
        return Err(RebalanceError::NameTaken { name });
    }
    topology.nodes.push(Node {
        name: node.name.clone(),
        address,
        weight: node.weight,
        zone: trimmed(node.zone.as_deref()),
        host: trimmed(node.host.as_deref()),
        anchor: node.anchor.clone().or_else(|| free_anchor(topology, node)),
    });
    Ok(())
}

/// Returns an anchor for a returning node whose ring position is occupied by its replacement: the
/// replacement's own, unused position. Returns `None` if the node's position is free.
fn free_anchor(topology: &Topology, node: &NodeConfig) -> Option<String> {
    let conflicting = |place: &str| {
        let mut nodes = topology.nodes.iter();
        nodes.find(|other| other.anchor.as_deref() == Some(place))
    };
    // The loop terminates because no two nodes share a position.
    let mut last = conflicting(&node.name)?;
    while let Some(next) = conflicting(&last.name) {
        last = next;
    }
    Some(last.name.clone())
}

fn leave(topology: &mut Topology, name: &str) -> Result<Node, RebalanceError> {
    let found = topology.nodes.iter().position(|node| node.name == name);
    let unknown = || RebalanceError::UnknownNode { name: name.into() };
    Ok(topology.nodes.remove(found.ok_or_else(unknown)?))
}

fn find<'t>(topology: &'t mut Topology, name: &str) -> Result<&'t mut Node, RebalanceError> {
    let mut nodes = topology.nodes.iter_mut();
    let unknown = || RebalanceError::UnknownNode { name: name.into() };
    nodes.find(|node| node.name == name).ok_or_else(unknown)
}

fn set_replicas(topology: &mut Topology, prefix: Option<&str>, replicas: Option<usize>) {
    match (prefix, replicas) {
        (None, Some(replicas)) => topology.replicas = replicas,
        (None, None) => {}
        (Some(prefix), replicas) => {
            topology.overrides.retain(|known| known.prefix != prefix);
            topology.overrides.extend(replicas.map(|replicas| Override {
                prefix: prefix.into(),
                replicas,
            }));
        }
    }
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
