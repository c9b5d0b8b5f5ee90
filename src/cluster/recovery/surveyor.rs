//! Answers the queries of the recovery [decision](crate::proto::membership::decision) from the servers.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;

use crate::clock;
use crate::cluster::control::fan_out::await_usual_handshakes;
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::nodes::{NodeHandle, ViewNodes};
use crate::cluster::recovery::silences;
use crate::cluster::registry::NodeRegistry;
use crate::error::Error;
use crate::proto::membership::decision::{
    Caller, Decision, Group, Knowledge, Query, Start, Survey, decide,
};
use crate::proto::membership::identity::is_listed;
use crate::proto::membership::missed_change::is_non_member;
use crate::proto::membership::view::View;
use crate::proto::node::message::NodeState;

/// Conducts one survey.
pub(crate) struct Surveyor<'a> {
    pub(crate) survey: Survey,
    registry: &'a NodeRegistry,
    /// The nodes of a router that has connected.
    connected: Option<Arc<ViewNodes>>,
    snapshots: BTreeMap<Group, ClusterSnapshot>,
    has_reconnected: bool,
}

impl<'a> Surveyor<'a> {
    pub(crate) fn new(registry: &'a NodeRegistry, connected: Option<Arc<ViewNodes>>) -> Self {
        Self {
            survey: Survey::default(),
            registry,
            connected,
            snapshots: BTreeMap::new(),
            has_reconnected: false,
        }
    }

    /// Returns the first decision that needs nothing more from the servers.
    pub(crate) async fn decide(
        &mut self,
        known: &Knowledge,
        caller: &Caller,
    ) -> Result<Decision, Error> {
        loop {
            match (decide(&self.survey, known, caller), &known.latest) {
                (Decision::Ask(Query::Status(group)), _) => {
                    let snapshot = self.poll(group, known, caller).await?;
                    self.survey.add(group, Arc::clone(&snapshot.poll));
                    self.snapshots.insert(group, snapshot);
                }
                (Decision::Ask(Query::Documents(group, mut indexes)), _) => {
                    let snapshot = self.snapshot(group);
                    if group == Group::Seeds {
                        // The decision asks for these next, which would take another round trip.
                        indexes.extend(snapshot.unread_stored_views());
                        indexes.sort_unstable();
                        indexes.dedup();
                    }
                    snapshot.read_documents(&indexes).await
                }
                (Decision::Ask(Query::Aliases(group)), Some(view)) => {
                    self.verify_aliases(group, view, caller).await?
                }
                (Decision::Ask(Query::Uptimes), _) => {
                    let restarted = self
                        .snapshot(Group::Members)
                        .answers()
                        .filter(|(_, it)| it.serving.is_some() && it.served().is_none());
                    let uptimes =
                        join_all(restarted.map(|(it, _)| it.node.uptime_if_durable())).await;
                    self.survey.durable_uptimes = Some(uptimes.into_iter().flatten().collect());
                }
                (decision, _) => return Ok(decision),
            }
        }
    }

    /// Returns a poll that the decision has asked for.
    pub(crate) fn snapshot(&self, group: Group) -> &ClusterSnapshot {
        &self.snapshots[&group]
    }

    /// Returns the nodes of `start`.
    pub(crate) fn handles(&self, start: &Start) -> Vec<NodeHandle> {
        // Since their poll, the seeds may have learned their sentinels from the view (Y6).
        let seeds = self.registry.seeds();
        let later = self.snapshots.range(Group::Members..).rev();
        let polled = later.flat_map(|(_, it)| &it.handles).chain(&seeds);
        start
            .servers
            .iter()
            .filter_map(|(name, _)| polled.clone().find(|it| it.name == *name).cloned())
            .collect()
    }

    async fn poll(
        &mut self,
        group: Group,
        known: &Knowledge,
        caller: &Caller,
    ) -> Result<ClusterSnapshot, Error> {
        let mut handles = self.registry.seeds();
        match (group, &known.latest) {
            (Group::Seeds, _) => self.snapshots.clear(),
            (Group::SeedsAgain, _) | (_, None) => {}
            (Group::Members | Group::MembersAgain, Some(view)) => {
                #[cfg(feature = "redis")]
                if let (Caller::Connecting, Some(seeds)) =
                    (caller, self.snapshots.get(&Group::Seeds))
                {
                    Box::pin(self.registry.check_for_copies(view, seeds)).await?;
                }
                handles = self.members(view)?;
            }
            (Group::NonMembers, Some(view)) => {
                handles.retain(|it| is_non_member(view, (&it.name, &it.node.address())))
            }
            (Group::OtherAddresses, Some(view)) => {
                handles.retain(|it| view.index_of(&it.name).is_none());
                handles.extend(self.registry.unused_urls(view));
            }
        }
        // Usually the seeds are the members, and their poll is the only one so far.
        if let (Group::Members, Some((Group::Seeds, seeds))) =
            (group, self.snapshots.last_key_value())
            && handles.len() == seeds.handles.len()
            && handles.iter().all(|it| {
                seeds
                    .handles
                    .iter()
                    .any(|seed| Arc::ptr_eq(&seed.node, &it.node))
            })
        {
            return Ok(seeds.clone());
        }
        let is_hurried = match caller {
            Caller::Connecting => !known.awaits_slow_nodes,
            Caller::Running { .. } => true,
            Caller::Force(_) => false,
        };
        let mut snapshot = match (group, &known.latest) {
            (Group::Seeds, _) if is_hurried => ClusterSnapshot::poll_seeds(&handles).await,
            (Group::Members | Group::OtherAddresses, Some(view)) if is_hurried => {
                ClusterSnapshot::poll_for_successor(&handles, view).await
            }
            _ => ClusterSnapshot::poll_all(&handles).await,
        };
        Arc::make_mut(&mut snapshot.poll).group = group;
        Ok(snapshot)
    }

    /// Returns the members of `view`. A connect also gives the registry their addresses and settings.
    fn members(&self, view: &View) -> Result<Vec<NodeHandle>, Error> {
        if let Some(nodes) = &self.connected {
            return Ok(nodes.handles().to_vec());
        }
        let handles = self.registry.members_to_ask(view)?;
        for handle in &handles {
            // A2: the cluster's setting applies from now on, also to a bootstrap.
            handle.node.set_on_data_loss(view.on_data_loss());
        }
        Ok(handles)
    }

    async fn verify_aliases(
        &mut self,
        group: Group,
        view: &View,
        caller: &Caller,
    ) -> Result<(), Error> {
        let names = self.members(view)?.into_iter().map(|it| it.name);
        let has_reconnected = matches!(caller, Caller::Running { .. })
            && !std::mem::replace(&mut self.has_reconnected, true)
            && self.reconnect_unlisted(view).await;
        if has_reconnected
            || self
                .registry
                .verify_aliases(view, self.snapshot(group))
                .await?
            || silences::end(view, self.snapshot(group)).await
        {
            self.survey.discard(group);
        } else {
            self.survey
                .set_verified(group, names.filter(|it| self.registry.has_two_routes(it)));
        }
        Ok(())
    }

    /// Reconnects to each member whose server is not the one that the view lists. After a promotion, an
    /// open connection stays with the old primary, and this router would compete with the others to admit
    /// that server. Returns true if any connection was replaced.
    async fn reconnect_unlisted(&self, view: &View) -> bool {
        // A name lookup may go on returning the old address for a while, so this is repeated.
        let time = self
            .connected
            .iter()
            .map(|it| it.created_at)
            .fold(clock::now() - view.view_lease(), Ord::max);
        let mut replaced = Vec::new();
        for (handle, status) in self.snapshot(Group::Members).answers() {
            let is_unlisted = view
                .index_of(&handle.name)
                .is_some_and(|node| !is_listed(view, node, status));
            if is_unlisted
                && status.standing() != NodeState::Absent
                && handle.node.reconnect_if_older(time)
            {
                replaced.push(handle.clone());
            }
        }
        await_usual_handshakes(&replaced).await;
        !replaced.is_empty()
    }
}
