//! The part of a router's configuration that controls connecting and bootstrapping.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::nodes::ViewNodes;
use crate::cluster::progress::Listener;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::config::{Init, OnMismatch};
use crate::proto::membership::bootstrap::Goal;
use crate::proto::membership::identity::identify;
use crate::proto::membership::topology::Topology;
use crate::proto::membership::view::View;

/// The settings with which a router connects.
#[derive(Clone, Debug)]
pub(crate) struct ConnectOptions {
    pub(crate) topology: Topology,
    pub(crate) init: Init,
    /// `None` if the configured nodes are only seed addresses, and any topology is accepted.
    pub(crate) on_mismatch: Option<OnMismatch>,
    /// How long to wait for nodes that do not answer.
    pub(crate) connect_timeout: Duration,
    /// Receives progress reports while connecting.
    pub(crate) listener: Listener,
    /// Whether the cluster's key prefix replaces the configured one.
    pub(crate) adopts_key_prefix: bool,
    /// How many of the listed servers were found to have left the cluster.
    pub(crate) retired_seeds: usize,
    /// The latest view that an unfinished connect has read.
    pub(crate) remembered: Option<View>,
    /// The latest view under each cluster name that an unfinished connect has found on a member.
    pub(crate) member_views: BTreeMap<String, View>,
    /// Whether the connect gives every node the full timeout to reply.
    pub(crate) awaits_slow_nodes: bool,
    /// Whether the router connects for a `force`: it accepts a view that is only stored, and treats
    /// a first start as forced.
    pub(crate) is_for_force: bool,
}

impl ConnectOptions {
    /// Returns the goal of bootstrapping the cluster of `view`. A list of URLs says nothing about
    /// the cluster, so its default times count only if the view may be from an old snapshot.
    pub(crate) fn restart_goal(&self, view: &View, may_be_outdated: bool) -> Goal {
        let is_waiting = self.on_mismatch.is_some() || may_be_outdated;
        let min_wait = is_waiting.then(|| Goal::wait_after(view, &self.topology));
        let mut goal = Goal::restart(view, min_wait.unwrap_or_default());
        goal.keep_waiting(&self.topology);
        goal
    }

    /// Returns the goal of bootstrapping the view of a connected router. If the view was never
    /// confirmed, its source may have missed a change (T10).
    pub(crate) fn goal_after_loss(&self, nodes: &ViewNodes) -> Goal {
        let mut goal = self.restart_goal(&nodes.view, false);
        if !nodes.confirmations.was_ever_confirmed(&nodes.view) {
            goal.cover_missed_change(&self.topology);
        }
        goal
    }

    /// Remembers `view` for later bootstraps of this connect, if one of its `members` has kept its
    /// identity. A view that only a retired node has may be long outdated (T11).
    pub(crate) fn remember_member_view(&mut self, view: &View, members: &ClusterSnapshot<'_>) {
        if members
            .answers()
            .any(|(_, it)| identify(view, it).is_some())
        {
            self.member_views
                .insert(view.cluster().into(), view.clone());
        }
    }

    /// Renames nodes: `names` are pairs of the configured name and the cluster's.
    pub(crate) fn rename(&mut self, names: &[(Arc<str>, String)]) {
        for node in &mut self.topology.nodes {
            if let Some((_, served)) = names.iter().find(|(own, _)| **own == *node.name) {
                node.name.clone_from(served);
            }
        }
        self.topology = self.topology.clone().canonical();
    }
}
