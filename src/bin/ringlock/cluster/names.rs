//! Maps configured node names to the cluster's. A cluster created from URLs uses the addresses as
//! names, and a file written later may use different ones.

use ringlock::Config;
use ringlock::proto::membership::identity::{identify, is_listed};

use ringlock::proto::membership::shortfall::Shortfall;
use ringlock::proto::membership::view::View;

use super::{ClusterSnapshot, ServerReport, key_prefix};

/// Renames each server to its name in the cluster, as a router does.
pub(super) fn adopt_cluster_names(view: &View, server_reports: &mut [ServerReport<'_>]) {
    for (own, served) in super::decision::poll(server_reports).renamed_members(view) {
        if let Some(report) = server_reports.iter_mut().find(|it| it.name == *own) {
            report.name = served;
        }
    }
}

impl ServerReport<'_> {
    /// Returns the member that this server may be, although another address has that member's name.
    /// A mere copy of a member that is intact does not count.
    pub(crate) fn second_address_of<'s>(
        &self,
        snapshot: &'s ClusterSnapshot<'_>,
    ) -> Option<&'s str> {
        let (view, status) = (snapshot.view.as_ref()?, &self.seen.as_ref().ok()?.status);
        let node = identify(view, status).filter(|_| view.index_of(&self.name).is_none())?;
        let name = &*view.member(node).name;
        let is_intact = |status| is_listed(view, node, status);
        (is_intact(status) || !snapshot.status(name).is_some_and(is_intact)).then_some(name)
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
        let found = Shortfall::between(view.target(), &configured)?;
        Some(found.with_unreachable(|name| self.status(name).is_none()))
    }
}
