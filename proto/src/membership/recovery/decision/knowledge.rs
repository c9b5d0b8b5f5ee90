//! What a process knows without asking the servers: its configuration, and what it has learned.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::outcome::{Decision, Group, Refusal, Update};
use super::poll::Poll;
use super::survey::Survey;
use crate::membership::configuration::cluster_name::DEFAULT_KEY_PREFIX;
use crate::membership::configuration::shortfall::Shortfall;
use crate::membership::configuration::topology::Topology;
use crate::membership::configuration::topology_diff::differences;
use crate::membership::configuration::view::{View, topologies};
use crate::membership::recovery::bootstrap::Goal;

/// How much a configuration says about its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// Only some addresses. Any topology is accepted.
    Urls,
    /// All nodes and settings. A cluster that differs is accepted unless it is less safe.
    File,
    /// All nodes and settings, which the cluster must match.
    StrictFile,
}

/// What a process knows about its cluster. Only [`learn`](Self::learn) changes it during a decision.
#[derive(Clone, Debug)]
pub struct Knowledge {
    /// The configured topology, with the node names and the key prefix that were learned.
    pub configured: Topology,
    /// Where that topology comes from.
    pub source: Source,
    /// Whether the process may bootstrap.
    pub may_bootstrap: bool,
    /// Whether nothing was ever locked on servers that have no state.
    pub is_unused: bool,
    /// Whether the cluster's key prefix replaces the configured one.
    pub adopts_key_prefix: bool,
    /// Whether the number of replicas is the user's choice, and not the default.
    pub has_chosen_replicas: bool,
    /// Whether the process connects for a force. It then accepts a view that is only stored, tolerates
    /// unusable servers, and treats a first start as forced.
    pub is_for_force: bool,
    /// Whether an operator runs the process to readmit nodes, so that it takes no lock.
    pub is_for_recovery: bool,
    /// Whether polls give every node the full timeout.
    pub awaits_slow_nodes: bool,
    /// The latest view, which the servers may have lost since.
    pub latest: Option<Arc<View>>,
    /// The latest view under each cluster name that was found on a member.
    member_views: BTreeMap<String, Arc<View>>,
}

impl Knowledge {
    /// Creates the knowledge of a new process that may bootstrap.
    pub fn new(configured: Topology, source: Source) -> Self {
        Self {
            configured,
            source,
            may_bootstrap: true,
            is_unused: false,
            adopts_key_prefix: false,
            has_chosen_replicas: false,
            is_for_force: false,
            is_for_recovery: false,
            awaits_slow_nodes: false,
            latest: None,
            member_views: BTreeMap::new(),
        }
    }

    /// Returns the same knowledge, in which `view` is the only view that was read.
    #[must_use]
    pub fn with_view(&self, view: Option<Arc<View>>) -> Self {
        let member_views = view
            .iter()
            .map(|it| (it.cluster().into(), Arc::clone(it)))
            .collect();
        Self {
            latest: view,
            member_views,
            ..self.clone()
        }
    }

    /// Carries out a [`Decision::Learn`], and discards the answers that it outdates.
    pub fn learn(&mut self, update: &Update, survey: &mut Survey) {
        match update {
            Update::View(view) => {
                self.latest = Some(Arc::clone(view));
                survey.first_view.get_or_insert(view.id());
                return survey.discard(Group::Members);
            }
            Update::MemberView(view) => {
                self.member_views
                    .insert(view.cluster().into(), Arc::clone(view));
                return;
            }
            Update::Names(_) => {
                for node in &mut self.configured.nodes {
                    if let Some(name) = update.new_name(&node.name) {
                        node.name = name.into();
                    }
                }
                self.configured = self.configured.clone().canonical();
            }
            Update::KeyPrefix(prefix) => {
                self.configured = self.configured.clone().with_key_prefix(prefix)
            }
            Update::SlowNodes => self.awaits_slow_nodes = true,
        }
        survey.discard(Group::Seeds);
    }

    /// Returns how a file differs from `view`, unless it matches either of its topologies.
    pub fn mismatch(&self, view: &View) -> Option<String> {
        let matches = |it: &Topology| {
            it.agrees_with(&self.configured) && differences(it, &self.configured).is_empty()
        };
        let differs = self.is_file() && !topologies(view).any(matches);
        differs.then(|| differences(view.target(), &self.configured).join("; "))
    }

    /// Refuses a view that differs from the configuration in a way that the process must not accept.
    pub fn check_settings(&self, view: &View) -> Result<(), Refusal> {
        match self.mismatch(view) {
            None => Ok(()),
            Some(differences) if self.source == Source::StrictFile => {
                Err(Refusal::Mismatch(view.id(), differences))
            }
            Some(_) => Shortfall::between(view.target(), &self.configured)
                .map_or(Ok(()), |it| Err(Refusal::LessSafe(view.id(), it.into()))),
        }
    }

    pub(super) fn is_file(&self) -> bool {
        self.source != Source::Urls
    }

    /// Learns the key prefix of `view`, whatever was adopted before (C12).
    pub(super) fn adopt_key_prefix(&self, view: &View) -> Result<(), Decision> {
        let [served, own] = [view.topology(), &self.configured]
            .map(|it| it.key_prefix().unwrap_or(DEFAULT_KEY_PREFIX));
        if served == own || !self.adopts_key_prefix || self.source == Source::StrictFile {
            return Ok(());
        }
        // A long prefix is stored only in part, and `check_setup` asks for it.
        let prefix = view.topology().decoded_key_prefix();
        let prefix = prefix.or_else(|| (served == DEFAULT_KEY_PREFIX).then(|| served.into()));
        prefix.map_or(Ok(()), |it| Err(Decision::Learn(Update::KeyPrefix(it))))
    }

    /// Learns `view` for later bootstraps, if one of the `servers` is its member. A view that only a
    /// retired node has may be long outdated (T11).
    pub(super) fn remember(&self, view: &Arc<View>, servers: &Poll) -> Result<(), Decision> {
        if self.member_views.get(view.cluster()) == Some(view) || servers.member_of(view).is_none()
        {
            return Ok(());
        }
        Err(Decision::Learn(Update::MemberView(Arc::clone(view))))
    }

    pub(super) fn cover_remembered(&self, goal: &mut Goal) {
        goal.cover_remembered(self.member_views.values().map(|it| &**it));
    }
}
