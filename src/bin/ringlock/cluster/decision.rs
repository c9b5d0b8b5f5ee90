//! Applies the routers' recovery decision to the inspected servers, without executing it.

use std::sync::Arc;

use ringlock::unstable::connect_error;
use ringlock::{Config, Error};
use ringlock_proto::membership::decision::{
    Caller, Decision, Document, Group, Observation, Poll, conclude,
};
use ringlock_proto::membership::identity::{identify, is_listed};
use ringlock_proto::membership::shortfall::Shortfall;
use ringlock_proto::membership::view::View;

use crate::cluster::{ClusterSnapshot, ServerReport, key_prefix};
use crate::init_policy;

impl ServerReport<'_> {
    /// Returns what a router would find at this server.
    pub(super) fn observation(&self) -> Observation {
        let seen = self.seen.as_ref();
        Observation {
            name: self.name.as_str().into(),
            address: self.node.server.address(),
            status: seen
                .map_err(Clone::clone)
                .and_then(|it| it.facts.check().map(|()| it.status.clone())),
            document: seen
                .map_or(Document::Missing, |it| it.document.clone())
                .into(),
        }
    }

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
    pub(crate) fn poll(&self) -> Poll {
        poll(&self.server_reports)
    }

    /// Returns what a new process with `config` would do if it may bootstrap.
    pub(crate) fn decision(&self, config: &Config) -> Decision {
        let observed = |is_configured| {
            self.server_reports
                .iter()
                .filter(move |it| it.node.is_configured == is_configured)
                .map(ServerReport::observation)
        };
        let configured: Vec<_> = observed(true).collect();
        let others: Vec<_> = self
            .elsewhere
            .iter()
            .cloned()
            .chain(observed(false))
            .collect();
        let mut known = self.with_cluster_names(config).knowledge(|node| {
            configured
                .iter()
                .find(|it| *it.name == node.name)
                .map_or_else(String::new, |it| it.address.clone())
        });
        known.may_bootstrap = true;
        conclude(configured, &others, &mut known, &Caller::Connecting).0
    }

    /// Returns why a new process cannot connect with the configuration that the user has `given`. `config` is its
    /// completed form, from which this snapshot was taken.
    pub(super) fn connect_error(&self, config: &Config, given: &Config) -> Option<Error> {
        let mut others: Vec<_> = self.server_reports.iter().collect();
        let seeds = given.nodes.iter().filter_map(|node| {
            let has_url = |it: &&ServerReport<'_>| {
                (config.nodes.iter()).any(|own| own.name == it.node.name && own.url == node.url)
            };
            let mut seed = others
                .remove(others.iter().position(has_url)?)
                .observation();
            seed.name = node.name.as_str().into();
            Some(seed)
        });
        let seeds = seeds.collect();
        let others = others.into_iter().map(ServerReport::observation);
        let others: Vec<_> = self.elsewhere.iter().cloned().chain(others).collect();
        let mut given = given.clone();
        let init = &mut given.router.init;
        *init = init_policy::resolve(*init, false).unwrap_or(*init);
        connect_error(&given, seeds, &others)
    }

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

pub(super) fn poll(reports: &[ServerReport<'_>]) -> Poll {
    Poll {
        group: Group::Seeds,
        servers: reports.iter().map(ServerReport::observation).collect(),
    }
}

/// Returns the newest served view, or a later stored one that the serving nodes have missed (T10).
pub(crate) fn newest(reports: &[ServerReport<'_>]) -> Option<View> {
    let poll = poll(reports);
    let served = poll.current_views().ok()?.into_iter().next()?;
    let stored = poll.later_stored_view(&served, &poll).unwrap_or_default();
    Some(Arc::unwrap_or_clone(stored.unwrap_or(served)))
}

/// Renames each server to its name in the cluster, as a router does. A cluster created from URLs
/// uses the addresses as names, and a file written later may use different ones.
pub(super) fn adopt_cluster_names(view: &View, server_reports: &mut [ServerReport<'_>]) {
    for (own, served) in crate::cluster::decision::poll(server_reports).renamed_members(view) {
        if let Some(report) = server_reports.iter_mut().find(|it| it.name == *own) {
            report.name = served;
        }
    }
}
