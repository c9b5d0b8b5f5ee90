//! The one assessment of a cluster's health, which `status`, `top` and the status page all show.

use std::collections::BTreeSet;

use ringlock::{Config, NodeErrorKind, OnDataLoss};
use ringlock_proto::membership::decision::{Decision, Refusal, UnsafeSetup};
use ringlock_proto::membership::view::View;
use ringlock_proto::quorum::majority;

use super::availability::Availability;
use super::{ClusterSnapshot, State, ViewState, is_split};
use crate::init_policy;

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
}

impl ClusterSnapshot<'_> {
    /// Assesses the cluster for processes that use `config`, and have chosen `on_data_loss`.
    pub(crate) fn health(&self, config: &Config, on_data_loss: OnDataLoss) -> Health {
        let Some(view) = &self.view else {
            let mut availability = Availability::unknown(self.summary_without_view());
            availability.summary.extend(self.caveat(config));
            return Health {
                availability,
                warnings: Vec::new(),
                needs_no_action: false,
                is_degraded: true,
            };
        };
        let (mut unavailable, mut silent) = (BTreeSet::new(), BTreeSet::new());
        for (report, (state, _)) in self.server_reports.iter().zip(self.states()) {
            let name = &*report.name;
            if state.is_unavailable() && !self.serves_elsewhere(name) && self.is_member(name) {
                unavailable.insert(name);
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
        let (refusal, caveat) = (
            self.connect_refusal(config, on_data_loss),
            self.caveat(config),
        );
        if !availability.is_stopped() && refusal.is_none() {
            warnings.extend(last_margin(view, unavailable.len(), silent.len()));
        }
        if config.router.failover && !view.target().failover() {
            warnings.push("warning: the configuration has failover = true, but the cluster has it off: apply `ringlock plan failover on`".into());
        }
        let needs_no_action = self.failover_outlook().will_heal
            && refusal.is_none()
            && caveat.is_none()
            && self.elsewhere.is_empty();
        let is_degraded = self.states().iter().any(|it| it.0.is_degraded())
            || !self.unconfigured().is_empty()
            || refusal.is_some()
            || caveat.is_some()
            || view.next().is_some()
            || !view.out().is_empty();
        if let Some(refusal) = refusal.filter(|_| !availability.is_stopped()) {
            availability.summary = refusal;
        }
        availability.summary.extend(caveat);
        Health {
            availability,
            warnings,
            needs_no_action,
            is_degraded,
        }
    }

    /// Returns the summary if a member or a setting makes every connect fail.
    fn connect_refusal(&self, config: &Config, on_data_loss: OnDataLoss) -> Option<String> {
        let refusal = match self.decision(config) {
            Decision::Refuse(refusal) => refusal,
            _ => Refusal::Setup(self.unsafe_setup(config, on_data_loss)?),
        };
        let why = match refusal {
            Refusal::Unusable((name, error)) if error.kind() == NodeErrorKind::Denied => {
                format!("node {name} denies access")
            }
            Refusal::Unusable((name, _)) => format!("node {name} is unsuitable"),
            Refusal::Mismatch(_, differences) => format!(
                "it has on_mismatch = \"refuse\", and differs from the cluster: {differences}; make the file match the cluster"
            ),
            Refusal::Setup(setup) => format!("{}; {}", setup.problem, setup.remedy),
            Refusal::Topology(error) => error.to_string(),
            // The states of the nodes or the caveat show the others.
            _ => return None,
        };
        Some(format!(
            "no key can be locked by a new process with this configuration: {why}"
        ))
    }

    /// Returns the setting for which a process is refused after it has found the view.
    fn unsafe_setup(&self, config: &Config, on_data_loss: OnDataLoss) -> Option<UnsafeSetup> {
        let view = self.view.as_ref()?;
        if !on_data_loss.accepts(view.on_data_loss()) {
            return Some(UnsafeSetup {
                problem: "on_data_loss is \"continue\" in the cluster, but not here".into(),
                remedy: "set it here too if a key may have two holders after a data loss, or else apply `ringlock plan on-data-loss wait`".into(),
            });
        }
        let served = view.target().replicas;
        let required = config.with_url_settings(view.target().clone()).replicas;
        if required > served {
            return Some(UnsafeSetup {
                problem: format!("replicas is {served} in the cluster and {required} here"),
                remedy: format!(
                    "set replicas={served} here, or change the cluster with `ringlock plan`"
                ),
            });
        }
        let mut config = self.with_cluster_names(config);
        config.router.init =
            init_policy::resolve(config.router.init, false).unwrap_or(config.router.init);
        // Without the members, a list of URLs need not be complete: one is enough to ask for the status.
        let known = config.knowledge(|_| String::new());
        known.check_setup(view, &self.poll(), None).err()
    }

    /// Returns a problem that the share of available keys does not show, to be appended to the summary.
    fn caveat(&self, config: &Config) -> Option<&'static str> {
        if is_split(self) {
            return Some(
                "; the servers belong to more than one cluster, so a key can have two holders",
            );
        }
        let shortfall = self.shortfall(config);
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
