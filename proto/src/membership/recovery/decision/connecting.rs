//! The decision of a router that connects: select the view, check for obstacles, build the goal.

use std::sync::Arc;
use std::time::Duration;

use super::knowledge::Knowledge;
use super::outcome::{Blocker, Decision, Group, Query, Refusal, Start, Update, follow};
use super::poll::Poll;
use super::restart;
use super::survey::Survey;
use crate::membership::configuration::topology::Topology;
use crate::membership::configuration::view::View;
use crate::membership::recovery::bootstrap::{Goal, diverges};
use crate::membership::recovery::loss_waits::waits_after_loss;
use crate::membership::recovery::missed_change::latest_known;
use crate::membership::recovery::quarantine_record::remain_after_force;
use crate::membership::servers::identity::{keeps_address, vouches_for};
use crate::node::message::ViewId;

/// Covers the reconnect of a router, and the rounding of a server's uptime to whole seconds.
const RESTAMP_MARGIN: Duration = Duration::from_secs(2);

pub(super) fn decide(survey: &Survey, known: &Knowledge) -> Result<Decision, Decision> {
    let seeds = survey.poll(Group::Seeds)?;
    let Some((view, first)) = known.latest.as_ref().zip(survey.first_view) else {
        return first_view(seeds, known);
    };
    let connect = Connect {
        survey,
        known,
        view,
        seeds,
    };
    if view.id() == first {
        connect.check_seeds()?;
    }
    let members = survey.poll(Group::Members)?;
    connect.find_later_view(members)?;
    connect.check_obstacles(members)?;
    connect.join_or_bootstrap(members)
}

/// Learns the view that the seeds lead to, or starts a new cluster on them.
fn first_view(seeds: &Poll, known: &Knowledge) -> Result<Decision, Decision> {
    let is_served = seeds.newest().is_some();
    let found = if is_served {
        seeds.newest_view()?
    } else {
        seeds.check(|_| known.is_for_force)?;
        seeds.stored_view(|_| true)?
    };
    follow(latest_known(
        found,
        seeds.answers().map(|(_, it)| it),
        known.latest.clone(),
    ))?;
    if is_served {
        // The view has changed between its status and its document.
        return Ok(seeds.wait_for(seeds.failures()));
    }
    let (servers, topology) = (seeds.all()?, known.configured.clone());
    check_may_start(known, Refusal::NoState)?;
    known.check_new_setup().map_err(Refusal::Setup)?;
    let goal = if known.is_for_force {
        Goal::force_without_view(topology, known.is_file())
    } else {
        Goal::first(topology, known.is_file(), known.is_unused)
    };
    Ok(Decision::Bootstrap(Box::new(Start {
        goal,
        servers,
        overrides_view: false,
    })))
}

/// Refuses unless the configured nodes may become a cluster.
fn check_may_start(known: &Knowledge, if_forbidden: Refusal) -> Result<(), Refusal> {
    if !known.may_bootstrap {
        return Err(if_forbidden);
    }
    known.configured.check_new().map_err(Refusal::Topology)
}

/// A connect that has found a view.
struct Connect<'a> {
    survey: &'a Survey,
    known: &'a Knowledge,
    view: &'a Arc<View>,
    seeds: &'a Poll,
}

impl Connect<'_> {
    /// Takes the steps that must come before any member is asked.
    fn check_seeds(&self) -> Result<(), Decision> {
        let &Self {
            survey,
            known,
            view,
            seeds,
        } = self;
        let names = seeds.renamed_members(view);
        if !names.is_empty() {
            return Err(Decision::Learn(Update::Names(names)));
        }
        // F2: only a file can finish a force, because the stored view still names the abandoned nodes.
        let statuses: Vec<_> = seeds.answers().map(|(_, it)| it.clone()).collect();
        if known.is_file() && statuses.len() == seeds.servers.len() && remain_after_force(&statuses)
        {
            known.adopt_key_prefix(view)?;
            survey.verify_aliases(Group::Seeds)?;
            known.remember(view, seeds)?;
            check_may_start(known, Refusal::UnfinishedForce)?;
            let goal = Goal::finish_force(view, self.with_stored_addresses(seeds));
            return Err(self.override_view(goal, seeds)?);
        }
        if seeds.newest().is_some() {
            seeds.check_one_cluster(view)?;
        }
        Ok(())
    }

    /// Learns a later view if there is one. The seeds may have been retired since theirs.
    fn find_later_view(&self, members: &Poll) -> Result<(), Decision> {
        let &Self {
            survey,
            known,
            view,
            seeds,
        } = self;
        // C11: an outdated address may lead to a server that must not be used, such as a replica.
        if members.check(|_| false).is_err() {
            survey.verify_aliases(Group::Members)?;
        }
        // A demoted primary counts as unreachable while the other members can serve without it.
        members.check(|error| {
            known.is_for_force || error.is_replica() && !members.may_be_outdated(view)
        })?;
        follow(members.later_view(view, members)?)?;
        let has_twin = |it: ViewId| it.epoch == view.id().epoch && it != view.id();
        if seeds.newest().is_none()
            || members.has_lost_majority(view)
            || members.newest().is_some_and(has_twin)
        {
            // The view of a stopped or retired server is of a cluster that has been recreated since.
            follow(members.recreated_view(view)?)?;
        }
        members.check_format(view.id().epoch)?;
        members.check_identities(view)?;
        survey.verify_aliases(Group::Members)?;
        follow(members.later_stored_view(view, seeds)?)
    }

    fn check_obstacles(&self, members: &Poll) -> Result<(), Decision> {
        let &Self {
            known, view, seeds, ..
        } = self;
        known.adopt_key_prefix(view)?;
        // A stored view is compared once it is served: only then can a plan change it.
        if [members.newest(), seeds.newest()].contains(&Some(view.id())) {
            known.check_settings(view)?;
        }
        if !members.can_vote(view) {
            known.remember(view, members)?;
            restart::refuse_moved_members(view, members, seeds)?;
            // A bootstrap may be possible once the most distant members have replied.
            self.await_slow_nodes(
                known.may_bootstrap && members.newest().is_some() && members.all().is_err(),
            )?;
        }
        let may_be_outdated = members.may_be_outdated(view);
        if may_be_outdated || members.has_lost_majority(view) || known.is_for_force {
            self.await_slow_nodes(
                seeds
                    .servers
                    .iter()
                    .any(|it| it.status.is_err() && it.is_outside(view)),
            )?;
            let blocking = restart::blocking_non_members(view, seeds, may_be_outdated);
            // A force makes this check later, when it knows which nodes are abandoned.
            if !blocking.is_empty() && !known.is_for_force {
                return Err(seeds.wait_for(members.failures().chain(blocking)));
            }
        }
        Ok(())
    }

    fn await_slow_nodes(&self, is_needed: bool) -> Result<(), Decision> {
        if is_needed && !self.known.awaits_slow_nodes {
            return Err(Decision::Learn(Update::SlowNodes));
        }
        Ok(())
    }

    fn join_or_bootstrap(&self, members: &Poll) -> Result<Decision, Decision> {
        let &Self {
            survey,
            known,
            view,
            seeds,
        } = self;
        let must_restart = members.has_lost_majority(view);
        // A retired node serves the view that it left in, which may be long outdated.
        let is_served = members.newest().is_some() || seeds.newest().is_some() && !must_restart;
        if !is_served && !known.is_for_force {
            // A node that does not answer may serve a later view.
            members.all()?;
            seeds.all()?;
            if !known.may_bootstrap {
                return Err(Refusal::MajorityLost.into());
            }
            // T5: a file may be newer than a stored view, unless it names a retired node.
            if must_restart
                && known.is_file()
                && seeds.newest().is_none()
                && seeds.retired(view) == 0
                && let Some(goal) = Goal::configured(view, self.with_stored_addresses(members))
            {
                let again = survey.poll(Group::SeedsAgain)?;
                again.check(|_| false)?;
                if again.newest().is_some()
                    || again.later_view(view, again)?.is_some()
                    || again.all().is_err()
                {
                    return Ok(Decision::Wait(Blocker::Changed));
                }
                return self.override_view(goal, again);
            }
        }
        if must_restart && known.may_bootstrap {
            return self.restart(members);
        }
        // T11: a router cannot leave this view for one with a lower epoch, so it must not connect.
        if !known.is_for_force && (must_restart || members.may_be_outdated(view)) {
            members
                .foreign_views(view, Some(seeds))?
                .check(view.members())?;
        }
        Ok(Decision::Join(Arc::clone(view)))
    }

    /// Bootstraps the cluster with the topology of its view.
    fn restart(&self, members: &Poll) -> Result<Decision, Decision> {
        let &Self {
            survey,
            known,
            view,
            seeds,
        } = self;
        let may_be_snapshot = !members.answers().any(|(_, it)| vouches_for(it, view));
        let configured: Vec<_> = seeds
            .servers
            .iter()
            .map(|it| (&*it.name, &*it.address))
            .collect();
        if may_be_snapshot && diverges(view, &configured) {
            return Err(Refusal::Diverges(Arc::clone(view)).into());
        }
        let mut goal = restart::goal(known, view, may_be_snapshot);
        goal.cover(&members.foreign_views(view, Some(seeds))?, &[])?;
        known.cover_remembered(&mut goal);
        // C9: URLs cannot say whether a node is durable, and a quarantine would end the leases of a
        // router that knows. If that router is idle, it polls every half `view_lease`.
        if !known.is_file() && waits_after_loss(view) {
            let uptimes = survey
                .durable_uptimes
                .as_ref()
                .ok_or(Decision::Ask(Query::Uptimes))?;
            let window = view.view_lease() / 2 + RESTAMP_MARGIN;
            if let Some(&uptime) = uptimes.iter().min().filter(|&&it| it < window) {
                return Ok(Decision::Wait(Blocker::Restamp(
                    window - uptime + goal.requirements.wait,
                )));
            }
        }
        // Even a member that still serves may have missed a change.
        goal.cover_missed_change(&known.configured);
        restart::start(survey, view, goal, Some(seeds))
    }

    /// Bootstraps the configured nodes, `seeds`, with a `goal` whose topology may differ from the view's.
    fn override_view(&self, mut goal: Goal, seeds: &Poll) -> Result<Decision, Decision> {
        goal.cover(&seeds.foreign_views(self.view, None)?, &[])?;
        self.known.cover_remembered(&mut goal);
        Ok(Decision::Bootstrap(Box::new(Start {
            goal,
            servers: seeds.all()?,
            overrides_view: true,
        })))
    }

    /// Returns the configured topology, but with no address that is outdated or hides failovers (C11).
    /// `servers` has the addresses in use.
    fn with_stored_addresses(&self, servers: &Poll) -> Topology {
        let mut topology = self.known.configured.clone();
        for node in &mut topology.nodes {
            if let Some(member) = self.view.members().find(|it| it.name == node.name)
                && let Some(server) = servers.servers.iter().find(|it| *it.name == node.name)
                && keeps_address(
                    &member.address,
                    &server.address,
                    self.survey.has_two_routes.contains(&server.name),
                )
            {
                node.address.clone_from(&member.address);
            }
        }
        topology
    }
}
