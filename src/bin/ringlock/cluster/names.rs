//! Maps configured node names to the cluster's. A cluster created from URLs uses the addresses as
//! names, and a file written later may use different ones.

use ringlock::Config;
use ringlock::proto::membership::shortfall::Shortfall;
use ringlock::proto::membership::view::View;

use super::{ClusterSnapshot, ServerReport, key_prefix};

/// Renames each server to its name in the cluster, identifying it by its nonce.
pub(super) fn adopt_cluster_names(view: &View, server_reports: &mut [ServerReport<'_>]) {
    for report in server_reports {
        let Some(nonce) = report
            .seen
            .as_ref()
            .ok()
            .and_then(|seen| seen.status.nonce.as_ref())
        else {
            continue;
        };
        let is_same = |name: &&str| {
            view.index_of(name)
                .is_some_and(|node| view.nonce(node) == nonce)
        };
        if view.index_of(&report.name).is_none()
            && let Some(name) = view.members().map(|node| &*node.name).find(is_same)
        {
            report.name = name.into();
        }
    }
}

/// Renames each server whose name is unknown to `view` to that of the member at its address.
pub(super) fn adopt_names_by_address(view: &View, server_reports: &mut [ServerReport<'_>]) {
    for report in server_reports {
        if view.index_of(&report.name).is_none()
            && let Some(member) = view.members().find(|it| report.matches_member(it))
        {
            report.name.clone_from(&member.name);
        }
    }
}

impl ClusterSnapshot<'_> {
    /// Returns the configuration with the cluster's node names and the adopted key prefix.
    pub(crate) fn with_cluster_names(&self, config: &Config) -> Config {
        let mut config = match &self.view {
            Some(view) => key_prefix::adopted(config, view.topology()),
            None => config.clone(),
        };
        for node in &mut config.nodes {
            let mut reports = self.server_reports.iter();
            if let Some(report) = reports.find(|report| report.node.name == node.name) {
                node.name.clone_from(&report.name);
            }
        }
        config
    }

    /// Returns the ways in which the cluster is less safe than configured.
    pub(crate) fn shortfall(&self, config: &Config) -> Option<Shortfall> {
        let view = self.view.as_ref()?;
        let mut configured = self.with_cluster_names(config).layout();
        for node in &mut configured.nodes {
            let mut reports = self.server_reports.iter();
            if let Some(report) = reports.find(|report| report.name == node.name) {
                node.address = report.node.server.address();
            }
        }
        let found = Shortfall::between(view.next().unwrap_or(view.topology()), &configured)?;
        Some(found.with_unreachable(|name| self.status(name).is_none()))
    }
}
