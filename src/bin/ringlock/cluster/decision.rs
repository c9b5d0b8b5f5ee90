//! Applies the routers' recovery decision to the inspected servers, without executing it.

use std::sync::Arc;

use ringlock::Config;
use ringlock::proto::membership::decision::{
    Caller, Decision, Document, Group, Observation, Poll, conclude,
};
use ringlock::proto::membership::view::View;

use super::{ClusterSnapshot, ServerReport};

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
        conclude(configured, &others, known, &Caller::Connecting)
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
