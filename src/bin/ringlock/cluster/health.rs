//! The one assessment of a cluster's health, which `status`, `top` and the status page all show.

use std::collections::BTreeSet;
use std::time::Duration;

use ringlock::{Config, Error};
use ringlock_proto::membership::view::View;
use ringlock_proto::quorum::majority;
use ringlock_proto::time::certainly_passed;

use super::availability::Availability;
use super::lockability::{Obstacle, Unavailable};
use super::{ClusterSnapshot, ServerReport, State, ViewState, is_split};
use crate::output::printable;

/// What one snapshot says about a cluster as a whole.
pub(crate) struct Health {
    /// Which keys can be locked.
    pub(crate) availability: Availability,
    /// The risks that the summary does not show.
    pub(crate) warnings: Vec<String>,
    /// Whether keys are affected or moving, and routers take care of all of that.
    pub(crate) needs_no_action: bool,
    /// Whether `status` fails.
    pub(crate) is_degraded: bool,
    /// Why a new process with this configuration cannot connect.
    pub(crate) connect_error: Option<String>,
    /// What keeps such a process from every key.
    pub(crate) obstacle: Option<Obstacle>,
    pub(crate) unavailable: Unavailable,
}

impl Health {
    /// Returns true if some key cannot be locked.
    pub(crate) fn is_blocked(&self) -> bool {
        self.obstacle.is_some() || self.availability.outages.iter().any(|it| it.blocked > 0.0)
    }

    /// Returns about how long it takes until all keys can be locked again, if that is known.
    pub(crate) fn ready_in(&self) -> Option<Duration> {
        if let Some(obstacle) = &self.obstacle {
            return obstacle.ends_in.filter(|it| !it.is_zero());
        }
        let waits: Option<Vec<_>> = self.unavailable.values().map(|it| it.ends_in).collect();
        waits?
            .into_iter()
            .max()
            .filter(|it| self.is_blocked() && !it.is_zero())
    }
}

impl ClusterSnapshot<'_> {
    /// Assesses the cluster for processes that use the `given` configuration, whose completed form is `config`.
    pub(crate) fn health(&self, config: &Config, given: &Config) -> Health {
        let error = self.connect_error(config, given);
        let connect_error = (error.as_ref()).map(|it| printable(format!("{it:#}").as_bytes()));
        let caveat = self.caveat(config, error.as_ref());
        let Some(view) = &self.view else {
            return self.health_without_view(connect_error, caveat);
        };
        let (outlook, mut waits) = (self.failover_outlook(), Unavailable::new());
        let (mut unavailable, mut silent) = (BTreeSet::new(), BTreeSet::new());
        for (report, (state, reason)) in self.server_reports.iter().zip(self.states()) {
            let name = &*report.name;
            if state.is_unavailable() && !self.serves_elsewhere(name) && self.is_member(name) {
                unavailable.insert(name);
                let mut obstacle = self.node_obstacle(report, state, reason);
                obstacle.ends_in = obstacle
                    .ends_in
                    .into_iter()
                    .chain(outlook.time_left(name).filter(|it| !it.is_zero()))
                    .min();
                waits.insert(name.into(), obstacle);
                // A server that refuses writes still confirms the view that it has.
                let has_view = report
                    .seen
                    .as_ref()
                    .is_ok_and(|it| it.serving() == Some(view.id()));
                silent.extend((state != State::Refusing || !has_view).then_some(name));
            }
        }
        let mut availability = Availability::new(view, &unavailable, &silent);
        let mut warnings = self.unrecorded_moves();
        let refusal = connect_error.as_ref().filter(|_| caveat.is_none());
        let is_up = |node| !silent.contains(&*view.member(node).name);
        let obstacle = if view.is_confirmed_by(is_up) {
            connect_error.as_ref().map(|error| Obstacle {
                reason: format!("a new process cannot connect: {error}"),
                ends_in: None,
            })
        } else {
            Some(lost_majority(view, &waits, &silent))
        };
        if !availability.is_stopped() && refusal.is_none() {
            warnings.extend(last_margin(view, unavailable.len(), silent.len()));
        }
        if config.router.failover && !view.target().failover() {
            warnings.push("warning: the configuration has failover = true, but the cluster has it off: apply `ringlock plan failover on`".into());
        }
        let needs_no_action =
            outlook.will_heal && refusal.is_none() && caveat.is_none() && self.elsewhere.is_empty();
        let is_degraded = self.states().iter().any(|it| it.0.is_degraded())
            || !self.unconfigured().is_empty()
            || refusal.is_some()
            || caveat.is_some()
            || view.next().is_some()
            || !view.out().is_empty();
        if let Some(refusal) = refusal.filter(|_| !availability.is_stopped()) {
            availability.summary =
                format!("no key can be locked by a new process with this configuration: {refusal}");
        }
        if obstacle.is_none() && !waits.is_empty() && waits.values().all(Obstacle::is_due) {
            availability.summary += "; the next process that connects repairs the cluster";
        }
        availability.summary.extend(caveat);
        Health {
            availability,
            warnings,
            needs_no_action,
            is_degraded,
            connect_error,
            obstacle,
            unavailable: waits,
        }
    }

    fn node_obstacle(
        &self,
        report: &ServerReport<'_>,
        state: State,
        reason: Option<String>,
    ) -> Obstacle {
        let is_readmissible = state == State::Quarantined
            && report.seen.as_ref().is_ok_and(|it| it.refusal.is_none());
        // The other reasons only say at length how long the wait is.
        let reason = reason.filter(|_| {
            matches!(
                state,
                State::Refusing | State::Denied | State::Unsuitable | State::Foreign
            )
        });
        let reason = reason.map(|it| format!(" ({it})")).unwrap_or_default();
        Obstacle {
            reason: format!("node {} is {}{reason}", report.name, state.as_str()),
            ends_in: self.ready_in(report).or_else(|| {
                self.wait_left(report, certainly_passed)
                    .filter(|_| is_readmissible)
            }),
        }
    }

    fn health_without_view(&self, connect_error: Option<String>, caveat: Option<&str>) -> Health {
        let mut availability = Availability::unknown(self.summary_without_view());
        availability.summary.extend(caveat);
        let for_new_process = || {
            self.bootstrap_left(certainly_passed)
                .filter(|_| connect_error.is_none())
        };
        let ends_in = self.bootstrap_ends_in().or_else(for_new_process);
        Health {
            availability,
            warnings: Vec::new(),
            needs_no_action: false,
            is_degraded: true,
            connect_error,
            obstacle: Some(Obstacle {
                reason: "no node is known to serve a view".into(),
                ends_in,
            }),
            unavailable: Unavailable::new(),
        }
    }

    /// Warns if the view's range of fencing tokens is running out, and the cluster cannot vote for a new one (B16).
    pub(crate) async fn range_warning(&mut self) -> Option<String> {
        let view = self.view.clone().filter(|it| !self.poll().can_vote(it))?;
        let pulses = self.query_all(async |report| {
            report
                .seen
                .as_mut()
                .ok()?
                .inspector
                .pulse(view.id())
                .await
                .ok()?
                .counters
        });
        let left = pulses
            .await
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|(slot, counter)| {
                let counting = view.counting(slot);
                let used = counter.wrapping_sub(counting.base);
                counting
                    .needs_renewal(counter)
                    .then(|| counting.range.size.saturating_sub(used))
            });
        Some(format!(
            "warning: the range of fencing tokens cannot be renewed, and some keys can be granted only {} more times: bring back a majority of the nodes",
            left.min()?.saturating_sub(1)
        ))
    }

    /// Returns a problem that other lines of `status` explain, to be appended to the summary.
    fn caveat(&self, config: &Config, error: Option<&Error>) -> Option<&'static str> {
        if is_split(self) {
            return Some(match error {
                Some(_) => {
                    "; the servers belong to more than one cluster, so a key can have two holders, and a router with this configuration cannot connect"
                }
                None => {
                    "; the servers belong to more than one cluster, so a key can have two holders"
                }
            });
        }
        let shortfall = self
            .shortfall(config)
            .filter(|_| matches!(error, Some(Error::LessSafe { .. })));
        shortfall.map(|_| "; a router with this configuration cannot connect")
    }

    /// Explains why no view is known, and whether keys can be locked.
    fn summary_without_view(&self) -> String {
        self.served_elsewhere().unwrap_or_else(|| match self.view_state() {
            ViewState::None if self.is_forcing() => {
                "no key can be locked yet, because a force has not finished".into()
            }
            ViewState::Unreadable { views } => format!(
                "it is unknown whether keys can be locked: view {} is served, but this program cannot read its format version, or its servers are unsuitable for locks: see `ringlock doctor`",
                views.join(", ")
            ),
            ViewState::Unknown { silent } => format!(
                "it is unknown whether keys can be locked, because no view is known: {} could not be queried, and no other node serves one",
                silent.join(", ")
            ),
            ViewState::Served | ViewState::None => {
                "no key can be locked yet, because no node is serving: the cluster is new, or its servers restarted, or may have lost locks or been replaced by replicas; a router without init = \"never\" bootstraps it, unless `ringlock doctor` reports a problem"
                    .into()
            }
        })
    }
}

/// Warns if no further member may fail. The `silent` ones among the `unavailable` do not confirm the view.
fn last_margin(view: &View, unavailable: usize, silent: usize) -> Option<String> {
    let (all, topology) = (view.len(), view.topology());
    let overrides = topology.overrides.iter().map(|it| it.replicas);
    let fewest_replicas = overrides.fold(topology.replicas, usize::min);
    let (left, what) = if all - silent <= view.confirming() {
        (all - silent, "are up")
    } else if all - unavailable <= majority(fewest_replicas) {
        (all - unavailable, "can grant locks")
    } else {
        return None;
    };
    (left < all).then(|| {
        format!("warning: only {left} of {all} nodes {what}, so one more failure or restart would stop every key")
    })
}

/// Describes a cluster whose `silent` nodes leave too few to confirm the view.
fn lost_majority(view: &View, unavailable: &Unavailable, silent: &BTreeSet<&str>) -> Obstacle {
    let times: Option<Vec<_>> = silent
        .iter()
        .map(|&name| unavailable[name].ends_in)
        .collect();
    Obstacle {
        reason: format!(
            "{} of {} nodes are unavailable",
            unavailable.len(),
            view.len()
        ),
        ends_in: times.and_then(|it| it.into_iter().max()),
    }
}
