//! Maps configured node names to the cluster's. A cluster created from URLs uses the addresses as
//! names, and a file written later may use different ones.

use ringlock::Config;
use ringlock::proto::membership::identity::{identify, member_at};
use ringlock::proto::membership::shortfall::Shortfall;
use ringlock::proto::membership::view::View;

use super::{ClusterSnapshot, ServerReport, key_prefix};

/// Renames each server to its name in the cluster, identifying it by its nonce, or else by its address.
pub(super) fn adopt_cluster_names(view: &View, server_reports: &mut [ServerReport<'_>]) {
    let is_stranger = |report: &&mut ServerReport<'_>| view.index_of(&report.name).is_none();
    for report in server_reports.iter_mut().filter(is_stranger) {
        let seen = report.seen.as_ref().ok();
        let nonce = seen.and_then(|seen| seen.status.nonce.as_ref());
        if let Some(node) = view.indices().find(|&node| Some(view.nonce(node)) == nonce) {
            report.name.clone_from(&view.member(node).name);
        }
    }
    let mut taken: Vec<_> = server_reports
        .iter()
        .filter_map(|it| view.index_of(&it.name))
        .collect();
    for report in server_reports.iter_mut().filter(is_stranger) {
        let identified = report
            .seen
            .as_ref()
            .ok()
            .and_then(|it| identify(view, &it.status));
        if let Some(node) = identified.or_else(|| member_at(view, &report.node.server.address()))
            && !taken.contains(&node)
        {
            taken.push(node);
            report.name.clone_from(&view.member(node).name);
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
