//! Ready-to-run commands that repair a cluster.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ringlock::{Config, Error, Init, NodeErrorKind};
use ringlock_proto::escape::shell_quote;
use ringlock_proto::membership::decision::{Decision, Refusal};
use ringlock_proto::membership::identity::{follows_failovers, identifies};
use ringlock_proto::membership::missed_change::may_have_joined;
use ringlock_proto::membership::quarantine_record::QuarantineRecord;
use ringlock_proto::membership::raise::ahead_of_clock_until;
use ringlock_proto::membership::topology::{Node, Topology};
use ringlock_proto::membership::view::View;
use serde::Serialize;

use crate::cluster::{ClusterSnapshot, Inspection, SPLIT_ADVICE, State, conflict};
use crate::init_policy;
use crate::output::{Exit, Failure, printable};

const ABORT: &str = "ringlock abort";
const READMIT: &str = "ringlock readmit --wait";
const READMITS: &str =
    "waits until the nodes serve again, which a running router also brings about";
const BOOTSTRAPS: &str = "bootstraps the cluster; list all its nodes, because bootstrapping only some creates a second cluster";

/// The repair steps for an operator.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Advice {
    /// The commands to run now, in this order.
    pub(crate) next: Vec<String>,
    /// A description of each command in `next`.
    #[serde(skip)]
    effects: Vec<&'static str>,
    /// The commands to run if the unreachable nodes never return.
    pub(crate) if_lost: Vec<String>,
    /// The edits to make in every configuration file before running `if_lost`.
    if_lost_edits: Vec<String>,
    /// The `plan` command that replaces the unreachable nodes. It may have placeholders.
    replacement: Option<String>,
    /// The unreachable nodes.
    #[serde(skip)]
    lost: Vec<String>,
    /// The unreachable configured nodes that may have joined after the known view.
    #[serde(skip)]
    pub(crate) possible_members: Vec<String>,
    /// The members of the stored view that the configuration lacks, if no view is served.
    #[serde(skip)]
    unlisted: Vec<Node>,
    /// The nodes that Sentinel or a Redis Cluster fails over.
    #[serde(skip)]
    managed: Vec<String>,
    /// Whether routers make or keep all keys available by themselves.
    #[serde(skip)]
    is_automatic: bool,
    /// Whether a `force` has begun and not finished.
    #[serde(skip)]
    is_forcing: bool,
    /// How to resolve a conflict between views, which must come before any other step.
    #[serde(skip)]
    conflict: Option<String>,
    /// A description of each view on the servers, if they conflict or none is served.
    #[serde(skip)]
    pub(crate) views: Vec<String>,
}

impl Advice {
    fn run(&mut self, command: impl Into<String>, effect: &'static str) {
        self.next.push(command.into());
        self.effects.push(effect);
    }

    pub(crate) fn commands_mut(&mut self) -> impl Iterator<Item = &mut String> {
        self.next
            .iter_mut()
            .chain(&mut self.if_lost)
            .chain(&mut self.replacement)
    }

    /// Returns one line per step.
    pub(crate) fn lines(&self) -> Vec<String> {
        if let Some(conflict) = &self.conflict {
            return vec![format!("next: {conflict}")];
        }
        let steps = self.next.iter().zip(&self.effects);
        let steps = steps.map(|(command, effect)| format!("next: `{command}` {effect}"));
        let unlisted = self.unlisted.iter().map(|Node { name, address, .. }| {
            let [name, address] = [name, address].map(|text| printable(text.as_bytes()));
            format!(
                "next: check the configuration first: the stored view also has {name} at {address}"
            )
        });
        let mut lines: Vec<String> = unlisted.chain(steps).collect();
        if self.is_automatic {
            lines.push(
                "the keys need no action: any process that uses the cluster takes the next step"
                    .into(),
            );
        }
        if !self.possible_members.is_empty() {
            lines.push(format!(
                "next: before anything else, make {} reachable from here: the nodes that reply may have missed a membership change, and the cluster may be running there; but if a force has abandoned a node, keep it stopped; remove a node from the configuration only if you know that it has left the cluster",
                self.possible_members.join(", ")
            ));
        }
        if !self.is_forcing {
            lines.extend(self.how_to_restore());
        }
        if !self.if_lost.is_empty() {
            let edits = self.if_lost_edits.iter();
            let edits = edits.map(|edit| format!("{edit} in every configuration file, then "));
            let first = if self.is_forcing {
                "a force has begun: keep the abandoned nodes down, and bring back any others; if the command is no longer running, repeat it; only if every unreachable node is permanently lost"
            } else if self.if_lost == [ABORT] {
                "or roll the change back"
            } else if let Some(replacement) = &self.replacement {
                lines.push(format!(
                    "next: or move to a new server with `{replacement}`"
                ));
                "or continue with fewer nodes"
            } else {
                "only if the servers never return with their data"
            };
            lines.push(format!(
                "next: {first}: {}`{}`",
                edits.collect::<String>(),
                self.if_lost.join("`, then `")
            ));
        }
        lines
    }

    /// Returns how to bring the lost nodes back. A replica copies whatever starts at its primary's address,
    /// so a restart can erase the last copy of an application's data.
    fn how_to_restore(&self) -> impl Iterator<Item = String> {
        let names = |is_managed| {
            let lost = self
                .lost
                .iter()
                .filter(|it| self.managed.contains(it) == is_managed);
            Some(lost.cloned().collect::<Vec<_>>().join(", ")).filter(|it| !it.is_empty())
        };
        let managed = names(true).map(|names| format!(
            "next: wait for the promotion of a replica of {names}, and until then do not restart a primary that has a replica, which would overwrite the replica's data; if none comes, check the sentinels or Redis Cluster servers in the urls first: a primary that they do not report may still be granting locks; start a stopped primary that has no replica with whatever data is left"
        ));
        let others = names(false).map(|names| format!(
            "next: unless it has a replica, start {names} with whatever data is left; with a replica, promote that instead (see \"Changed addresses\" in the guide's Operations page), because a restart would overwrite the replica's data; if it is running, see `ringlock doctor`"
        ));
        managed.into_iter().chain(others)
    }
}

impl ClusterSnapshot<'_> {
    /// Returns the repair steps for a cluster whose processes use `config`.
    pub(crate) fn advice(&self, config: &Config) -> Advice {
        let init = config.router.init;
        let init = init_policy::resolve(init, false).unwrap_or(init);
        let stored = self.stored_view();
        let mut advice = Advice::default();
        // The configuration must be corrected first.
        let mut reports = self.server_reports.iter();
        if self.served_elsewhere().is_some()
            || reports.any(|it| it.second_address_of(self).is_some())
        {
            return advice;
        }
        advice.is_forcing = self.is_forcing();
        if self.view.is_none() && !advice.is_forcing {
            advice.unlisted = self.unlisted_members();
        }
        let known = self.view.as_ref().or(stored.as_ref());
        advice.managed = self.managed_nodes(known);
        let decision = self.decision(config);
        let bootstraps = matches!(decision, Decision::Bootstrap(_));
        advice.conflict = match decision {
            Decision::Refuse(Refusal::Conflict(conflict)) => {
                Some(format!("resolve the conflicting views: {conflict}"))
            }
            _ if conflict::is_split(self) => Some(SPLIT_ADVICE.into()),
            Decision::Refuse(refusal @ (Refusal::Diverges(_) | Refusal::Topology(_))) => {
                Some(printable(Error::from(refusal).to_string().as_bytes()))
            }
            _ => None,
        };
        if advice.conflict.is_some() || self.view.is_none() {
            advice.views = conflict::describe_views(&self.server_reports);
        }
        if advice.conflict.is_some() {
            return advice;
        }
        advice.possible_members = known
            .map(|it| self.silent_possible_members(it))
            .unwrap_or_default();
        if bootstraps {
            if init == Init::Never || stored.is_none() {
                advice.run("ringlock init", BOOTSTRAPS);
            } else {
                advice.run(READMIT, READMITS);
            }
        }
        self.add_diagnosis(&mut advice);
        let Some(view) = known else {
            let configured = config.layout();
            advice.lost = lost_among(self, &configured.nodes);
            advice.add_force([&configured]);
            return advice;
        };
        advice.lost = lost_among(self, view.members());
        if self.view.is_some() && self.poll().can_vote(view) {
            advice.is_automatic = self.health(config, config).needs_no_action;
            self.add_repairs(view, &mut advice);
            advice.add_removal(view);
            advice.replacement = replacement(self, view, &advice.lost);
        } else {
            advice.lost.extend(advice.possible_members.clone());
            // If only joining nodes are lost, `force` can keep the replicas by rolling back.
            let is_old_intact = without(view.topology(), &advice.lost) == *view.topology();
            let next = view.next().filter(|next| {
                !is_old_intact
                    || fewer_replicas(&without(next, &advice.lost), next.replicas).is_none()
            });
            let topologies = next.into_iter().chain([view.topology()]);
            advice.add_force(topologies);
        }
        advice
    }

    /// Points to `doctor` if a server's own settings are at fault.
    fn add_diagnosis(&self, advice: &mut Advice) {
        let needs_diagnosis = |it: &(State, _)| {
            matches!(
                it.0,
                State::Unproven | State::Refusing | State::Denied | State::Unsuitable
            )
        };
        if self.states().iter().any(needs_diagnosis) {
            advice.run(
                "ringlock doctor",
                "shows what is wrong with each server, and how to correct it",
            );
        }
    }

    /// Returns the nodes that have a Sentinel or Redis Cluster address, here or in the `known` view.
    fn managed_nodes(&self, known: Option<&View>) -> Vec<String> {
        let configured = self
            .server_reports
            .iter()
            .map(|it| (it.name.clone(), it.node.server.address()));
        let members = known
            .into_iter()
            .flat_map(View::members)
            .map(|it| (it.name.clone(), it.address.clone()));
        configured
            .chain(members)
            .filter(|it| follows_failovers(&it.1))
            .map(|it| it.0)
            .collect()
    }

    /// Returns true if a `force` has begun and not finished.
    pub(crate) fn is_forcing(&self) -> bool {
        let mut records = (self.server_reports.iter())
            .filter_map(|it| QuarantineRecord::from_status(self.status(&it.name)?));
        // A remaining node serves the old view until the force has quarantined it.
        let is_pending = |epoch| {
            (self.view.as_ref())
                .is_none_or(|view| view.id().epoch <= epoch && !self.poll().can_vote(view))
        };
        records.any(|it| it.requirements.is_forced && is_pending(it.requirements.epoch))
    }

    /// Returns the configured nodes that do not answer, and may have joined after `view` (T10).
    pub(super) fn silent_possible_members(&self, view: &View) -> Vec<String> {
        let silent = self.server_reports.iter().filter(|it| {
            let node = (&*it.name, &*it.node.server.address());
            it.node.is_configured
                && !it.answers()
                && may_have_joined(view, node, |name| self.status(name))
        });
        silent.map(|it| it.name.clone()).collect()
    }

    /// Adds the commands for a cluster that can vote.
    fn add_repairs(&self, view: &View, advice: &mut Advice) {
        let mut returning = Vec::new();
        for (report, (state, _)) in self.server_reports.iter().zip(self.states()) {
            let (Ok(seen), Some(node)) = (&report.seen, view.index_of(&report.name)) else {
                continue;
            };
            let name = shell_quote(&report.name);
            let is_expired =
                |seen: &Inspection<'_>| seen.quarantined_for > Some(view.longest_ttl());
            match state {
                _ if self.address_in_view(report).is_some() => {}
                State::Sealed if is_expired(seen) => {
                    let effect = "cancels a seal that no router has canceled";
                    advice.run(format!("ringlock seal --undo {name}"), effect);
                }
                State::Quarantined | State::Absent | State::Behind => returning.push(name),
                State::Foreign if identifies(view, node, &seen.status) => returning.push(name),
                _ => {}
            }
        }
        if !returning.is_empty() && advice.lost.is_empty() {
            advice.run(READMIT, READMITS);
        } else if !returning.is_empty() {
            // Without names, the command would also wait for the nodes that do not answer.
            let names = returning.join(" ");
            advice.run(format!("ringlock readmit {names} --wait"), READMITS);
        }
        if view.topology().failover() && view.planned_next().is_none() && returning.is_empty() {
            self.add_failover(view, advice);
        }
        if view.planned_next().is_some() && can_finish(view, &advice.lost) {
            let effect = "finishes the change, unless its apply is still running, which needs no help; `ringlock abort` rolls it back";
            advice.run("ringlock resume", effect);
        }
    }

    /// Adds what an operator must do so that keys move away from a failed node, or back to a recovered one.
    fn add_failover(&self, view: &View, advice: &mut Advice) {
        for (report, (state, _)) in self.server_reports.iter().zip(self.states()) {
            let has_recovered = state.serves() && view.target_out().contains(&report.name);
            if has_recovered && self.other_address(report).is_some() {
                let [name, url] =
                    [&report.name, &report.node.server.address()].map(|it| shell_quote(it));
                let effect = "records the move, if the node has left the cluster's address; its keys return only to that address";
                return advice.run(
                    format!("ringlock plan move {name} --url {url} --out plan.json"),
                    effect,
                );
            }
        }
    }

    /// Fails if no server could be queried.
    pub(crate) fn check_any(&self) -> Result<(), Failure> {
        if self
            .server_reports
            .iter()
            .any(|server_report| server_report.seen.is_ok())
        {
            return Ok(());
        }
        let errors = self.server_reports.iter().filter_map(|server_report| {
            let error = server_report.seen.as_ref().err()?;
            Some(format!("node {}: {error}", server_report.name))
        });
        let message = errors.collect::<Vec<_>>().join("; ");
        Err(Failure::new(Exit::Failed, message).next("check each node with `ringlock doctor`"))
    }

    /// Fails if no view is known and a server denies the user access to its status.
    pub(crate) fn check_allowed(&self) -> Result<(), Failure> {
        let mut errors = self.server_reports.iter().filter_map(|report| {
            let error = report.error()?;
            (error.kind() == NodeErrorKind::Denied).then_some((&report.name, error))
        });
        match errors.next() {
            Some((name, error)) if self.view.is_none() => {
                let message =
                    format!("cannot determine whether node {name} serves a view: {error}");
                Err(Failure::new(Exit::Failed, message)
                    .next("check each node with `ringlock doctor`"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the time, in RFC 3339, from which a new cluster would start above the newest view's
    /// fences. Returns `None` if there is no view, or if that time has passed on this machine's
    /// clock and on every server's.
    pub(crate) fn epoch_ahead_until(&self) -> Option<String> {
        let fences = self.view.as_ref()?.fences();
        let reports = self.server_reports.iter();
        let seen = reports.filter_map(|report| report.seen.as_ref().ok());
        let slowest_us = seen.fold(0, |slowest, seen| seen.facts.clock_ahead_us().min(slowest));
        let now = SystemTime::now().duration_since(UNIX_EPOCH).ok()?;
        let now = now.saturating_sub(Duration::from_micros(slowest_us.unsigned_abs()));
        let until = ahead_of_clock_until(fences, now)?;
        Some(humantime::format_rfc3339_seconds(UNIX_EPOCH + until).to_string())
    }
}

/// Returns true if the change of `view` can end without the `lost` nodes (B7).
fn can_finish(view: &View, lost: &[String]) -> bool {
    let is_old = |name: &String| view.topology().nodes.iter().any(|it| it.name == *name);
    lost.iter().all(is_old) && view.has_majority(|node| !lost.contains(&view.member(node).name))
}

impl Advice {
    /// Adds the commands that take the lost nodes out of a cluster that can vote.
    fn add_removal(&mut self, view: &View) {
        if self.lost.is_empty() || view.planned_next().is_some() && can_finish(view, &self.lost) {
            return;
        }
        if view.planned_next().is_some() {
            return self.if_lost.push(ABORT.into());
        }
        let rest = without(view.topology(), &self.lost);
        let names = self.lost.iter().map(|name| shell_quote(name));
        let mut changes: Vec<String> = names.map(|name| format!("remove {name}")).collect();
        for (prefix, count) in self.lower_replicas(&rest, |count| count) {
            let prefix = prefix.map(|it| format!(" {}", shell_quote(&format!("--prefix={it}"))));
            changes.push(format!("replicas {count}{}", prefix.unwrap_or_default()));
        }
        self.if_lost = match (&self.lost[..], changes.len()) {
            ([name], 1) => vec![format!("ringlock drain {}", shell_quote(name))],
            _ => vec![
                format!("ringlock plan --out plan.json {}", changes.join(" --and ")),
                "ringlock apply plan.json".into(),
            ],
        };
    }

    /// Adds the command that continues without the lost nodes, with the first of `topologies` that
    /// has other nodes.
    fn add_force<'t>(&mut self, topologies: impl IntoIterator<Item = &'t Topology>) {
        let mut remainders = topologies.into_iter().map(|it| without(it, &self.lost));
        let Some(rest) = remainders.find(|rest| !self.lost.is_empty() && !rest.nodes.is_empty())
        else {
            return;
        };
        let abandoned = self
            .lost
            .iter()
            .map(|it| format!(" --abandon {}", shell_quote(it)));
        let mut command = format!("ringlock force{}", abandoned.collect::<String>());
        // `force` gives the default number to the overrides that no longer fit.
        let default = fewer_replicas(&rest, rest.replicas).unwrap_or(rest.replicas);
        if !self.lower_replicas(&rest, |_| default).is_empty() {
            command = format!("{command} --replicas {default}");
        }
        self.if_lost
            .push(command + " --i-promise-they-never-return");
    }

    /// Returns a lower replica count for each prefix whose replicas `rest` cannot place. `choose`
    /// derives the new count from the maximum that fits. Also records the configuration edits,
    /// because a router that asks for more replicas than the cluster has cannot connect.
    fn lower_replicas<'t>(
        &mut self,
        rest: &'t Topology,
        choose: impl Fn(usize) -> usize,
    ) -> Vec<(Option<&'t str>, usize)> {
        let overrides = rest
            .overrides
            .iter()
            .map(|it| (Some(&*it.prefix), it.replicas));
        let all = [(None, rest.replicas)].into_iter().chain(overrides);
        let lowered =
            all.filter_map(|(prefix, count)| Some((prefix, choose(fewer_replicas(rest, count)?))));
        let lowered: Vec<_> = lowered.collect();
        if rest.failover() && rest.max_out() == 0 {
            self.if_lost_edits
                .push("remove the setting failover".into());
        }
        self.if_lost_edits
            .extend(lowered.iter().map(|(prefix, count)| {
                let keys = prefix.map_or_else(String::new, |prefix| format!(" for {prefix:?}"));
                format!("set replicas = {count}{keys}")
            }));
        lowered
    }
}

fn without(topology: &Topology, lost: &[String]) -> Topology {
    let mut rest = topology.clone();
    rest.nodes.retain(|node| !lost.contains(&node.name));
    rest
}

/// Returns the maximum number of replicas that `topology` can place, if it cannot place `replicas`.
fn fewer_replicas(topology: &Topology, replicas: usize) -> Option<usize> {
    let mut counts = (1..=replicas).rev().step_by(2);
    let max = counts.find(|&count| topology.replica_sets(count).is_ok())?;
    (max < replicas).then_some(max)
}

/// Returns the command that replaces the `lost` nodes, by the servers that the file has in their place.
fn replacement(snapshot: &ClusterSnapshot<'_>, view: &View, lost: &[String]) -> Option<String> {
    let change = |name: &String| {
        let successor = snapshot
            .server_reports
            .iter()
            .find(|it| it.name == *name && snapshot.address_in_view(it).is_some());
        let url = successor.map_or("NEW_URL".into(), |it| it.node.server.address());
        // A name with a port is the address of the lost server.
        let new = if name.contains(':') {
            "NEW_HOST:PORT".into()
        } else {
            format!("{name}-new")
        };
        let [old, new, url] = [name, &new, &url].map(|it| shell_quote(it));
        format!("replace {old} --by {new} --url {url}")
    };
    let changes: Vec<_> = lost.iter().map(change).collect();
    (view.planned_next().is_none() && !lost.is_empty())
        .then(|| format!("ringlock plan {} --out plan.json", changes.join(" --and ")))
}

/// Returns the `members` that do not answer.
fn lost_among<'n>(
    snapshot: &ClusterSnapshot<'_>,
    members: impl IntoIterator<Item = &'n Node>,
) -> Vec<String> {
    let lost = members.into_iter().filter(|member| {
        let mut reports = snapshot.server_reports.iter();
        let has_answered = reports.any(|it| it.matches_member(member) && it.answers());
        (!has_answered || snapshot.is_misaddressed(&member.name))
            && !snapshot.answers_elsewhere(&member.name)
    });
    lost.map(|member| member.name.clone()).collect()
}
