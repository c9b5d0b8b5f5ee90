//! Members whose server was restarted or replaced (PROTOCOL §8).
//!
//! Behind DNS or a virtual IP, a failover looks like a restart, and the previous server may
//! still be granting locks. So a node returns in two views. The first *excludes* the node by
//! listing a placeholder for it. The second admits the new server, once no lease from the
//! previous server can be valid. Only a sealed node skips the first view, because its previous
//! server grants nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ringlock_ring::NodeIndex;
use xxhash_rust::xxh3::xxh3_128;

use crate::membership::change::requests::{quarantine, quarantine_with_view};
use crate::membership::change::timers::end_of_wait;
use crate::membership::change::transition::Transition;
use crate::membership::planned_restart::seal::{has_all_entries, is_sealed, unsealed};
use crate::membership::recovery::foreign_views::ForeignViews;
use crate::membership::recovery::loss_waits::{exclusion_wait, expiry_wait};
use crate::membership::recovery::quarantine_record::{
    QuarantineRecord, Requirements, is_joining, is_outdated, joining_nonce, skipped_time,
};
use crate::membership::servers::identity::is_replaced;
use crate::membership::servers::placeholder::{excluded_at, min_record_epoch, placeholder};
use crate::node::message::{NodeState, NodeStatus, Nonce, Reply, Request};
use crate::time::{Instant, with_drift_margin};

/// The next step for a member whose server is quarantined under an unlisted nonce.
enum ReadmissionStep {
    /// The view must list a placeholder for the node.
    Exclude,
    /// The server may be admitted at this time; `None` until the wait has begun.
    Admit(Option<Instant>),
}

impl Transition {
    /// Records since when this process has monitored the node's clock, across all incarnations,
    /// without seeing a forward step. `None` means that the clock was not monitored.
    ///
    /// A forward step during a sealed restart expires entries early. No valid lease is affected if
    /// the clock has been monitored since before the seal, or for the longest TTL (M9).
    pub fn set_clock_monitored_since(&mut self, name: &str, since: Option<Instant>) {
        if let Some(observation) = self.observations.get_mut(name) {
            observation.watched_since = since;
        }
    }

    /// Records that the member `name` answered a request under this view, sent at `at`.
    pub fn served_at(&mut self, name: &str, at: Instant) {
        let served_at = &mut self.observations.entry(name.into()).or_default().served_at;
        *served_at = Some(at).max(*served_at);
    }

    /// Records that the [watch](Self::set_clock_monitored_since) of a node's clock began with a step.
    pub fn on_clock_step(&mut self, name: &str) {
        self.observations
            .entry(name.into())
            .or_default()
            .was_stepped = true;
    }

    /// Records the views with other cluster names, whose requirements a quarantine must preserve.
    pub fn set_foreign_views(&mut self, views: ForeignViews) {
        self.foreign_views = views;
    }

    /// Cancels the seals of these members at once, instead of after `max_ttl` (M10). With a nonce,
    /// cancels only that seal: another caller may rely on a later one (M12).
    #[must_use]
    pub fn with_unsealed(
        mut self,
        seals: impl IntoIterator<Item = (String, Option<Nonce>)>,
    ) -> Self {
        self.unsealed.extend(seals);
        self
    }

    /// Returns true if the member was sealed when it last replied.
    pub fn is_sealed(&self, name: &str) -> bool {
        self.quarantine_nonce(name).is_some_and(is_sealed)
    }

    /// Returns true if a member waits for its readmission with all its entries, before or after a
    /// sealed restart.
    pub fn keeps_entries(&self, name: &str) -> bool {
        let listed = self.view.index_of(name).map(|node| self.view.nonce(node));
        let nonces = self.quarantine_nonce(name).zip(listed);
        nonces.is_some_and(|(nonce, listed)| has_all_entries(nonce, listed))
    }

    fn quarantine_nonce(&self, name: &str) -> Option<&str> {
        let (nonce, _) = self.observations.get(name)?.quarantined.as_ref()?;
        Some(nonce)
    }

    /// Returns the members that lost their data or are sealed, each with the earliest time of
    /// its readmission.
    pub fn pending_readmissions(&self) -> impl Iterator<Item = (&str, Instant)> {
        self.view.indices().filter_map(|node| {
            let name = self.view.member(node).name.as_str();
            let (_, since) = self.observations.get(name)?.quarantined.as_ref()?;
            match self.next_return_step(node)? {
                ReadmissionStep::Admit(Some(due)) => Some((name, due)),
                ReadmissionStep::Exclude | ReadmissionStep::Admit(None) => {
                    Some((name, after(*since, exclusion_wait(&self.view))))
                }
            }
        })
    }

    /// Returns the pending nonce changes by member, each with the earliest time at which it may be
    /// proposed. The time is `None` until the wait has begun.
    pub(super) fn nonce_changes(&self) -> BTreeMap<String, (Nonce, Option<Instant>)> {
        let change = |node: NodeIndex| {
            let name = &self.view.member(node).name;
            let nonce = self.status(name)?.nonce.as_ref()?;
            let change = match self.next_return_step(node)? {
                ReadmissionStep::Exclude => {
                    let epoch = self.view.id().epoch + 1;
                    let placeholder = placeholder(self.view.nonce(node), epoch);
                    (placeholder, Some(Instant::default()))
                }
                ReadmissionStep::Admit(due) => (Arc::clone(nonce), due),
            };
            Some((name.clone(), change))
        };
        self.view.indices().filter_map(change).collect()
    }

    fn next_return_step(&self, node: NodeIndex) -> Option<ReadmissionStep> {
        let observation = self.observations.get(&self.view.member(node).name)?;
        let (nonce, since) = observation.quarantined.as_ref()?;
        let listed = self.view.nonce(node);
        if nonce == listed {
            return None;
        }
        if excluded_at(listed).is_some() {
            let excluded = observation.excluded.as_ref();
            let excluded = excluded.filter(|(placeholder, _)| placeholder == listed);
            // M3: a server that keeps restarting is not admitted, and uses up no epochs.
            let stable_at = after(*since, expiry_wait(&self.view));
            let due = excluded.map(|(_, at)| after(*at, exclusion_wait(&self.view)).max(stable_at));
            let credited = self.credited_readmission(node, exclusion_wait(&self.view));
            return Some(ReadmissionStep::Admit(due.map(|due| due.min(credited))));
        }
        // M2: without a seal, the previous server may still be granting locks. A wait would prove
        // nothing until that server is excluded.
        if !has_all_entries(nonce, listed) {
            return Some(ReadmissionStep::Exclude);
        }
        // M8, M9: a sealed server that is back has lost no entry, unless its clock was stepped.
        if !is_sealed(nonce) && observation.rules_out_clock_step() {
            return Some(ReadmissionStep::Admit(Some(*since)));
        }
        let (start, wait) = if is_sealed(nonce) {
            // M10: the server has not restarted, and its seal expires.
            (*since, self.view.longest_ttl())
        } else {
            let watched = observation.watched_since.unwrap_or(*since);
            (watched.min(*since), expiry_wait(&self.view))
        };
        let credited = self.credited_readmission(node, wait);
        Some(ReadmissionStep::Admit(Some(
            after(start, wait).min(credited),
        )))
    }

    /// Returns the name of the timer for the wait of `node`, under its listed nonce and its new one (M13).
    fn readmission_timer(&self, node: NodeIndex) -> Option<String> {
        let nonce = self.quarantine_nonce(&self.view.member(node).name)?;
        let nonces = format!("{} {nonce}", self.view.nonce(node));
        Some(format!("readmission:{:x}", xxh3_128(nonces.as_bytes())))
    }

    /// Returns when `wait` has passed both by that timer and on the clock of the node's own server.
    fn credited_readmission(&self, node: NodeIndex, wait: Duration) -> Instant {
        let own = self.observations[&self.view.member(node).name].quarantined_for;
        let timer = self.readmission_timer(node);
        own.zip(timer).map_or(Instant::MAX, |((at, age), timer)| {
            self.credited_end(&timer, wait)
                .max(end_of_wait(wait, age, at))
        })
    }

    /// Returns the members whose readmission waits are running.
    fn running_readmissions(&self, now: Instant) -> impl Iterator<Item = String> {
        // An excluded node has a due time only once a majority was seen to serve its placeholder.
        let changes = self.nonce_changes().into_iter();
        let running = changes.filter(move |(_, (_, due))| due.is_some_and(|due| now < due));
        running.map(|(name, _)| name)
    }

    pub(super) fn readmission_timers(&self, now: Instant) -> impl Iterator<Item = String> {
        let running = self.running_readmissions(now);
        running.filter_map(|name| self.readmission_timer(self.view.index_of(&name)?))
    }

    /// Returns the members to send PAST, because they wait and have not reported for how long (M13).
    pub fn unknown_quarantine_ages(&self, now: Instant) -> Vec<String> {
        let is_unknown = |name: &String| self.observations[name].quarantined_for.is_none();
        self.running_readmissions(now).filter(is_unknown).collect()
    }

    /// Records a member's answer to PAST, before any other observation.
    pub fn on_quarantine_age(&mut self, now: Instant, name: &str, reply: &Reply) {
        if let (Some(observation), Reply::PriorState(prior)) =
            (self.observations.get_mut(name), reply)
        {
            observation.quarantined_for = prior.quarantined_for.map(|age| (now, age));
        }
    }

    /// Starts the wait of each excluded node whose placeholder a majority now serves.
    pub(super) fn record_exclusions(&mut self, now: Instant) {
        for node in self.view.indices() {
            let listed = self.view.nonce(node);
            if excluded_at(listed).is_some_and(|epoch| self.has_majority_reached(epoch)) {
                let name = self.view.member(node).name.clone();
                let observation = self.observations.entry(name).or_default();
                if observation
                    .excluded
                    .as_ref()
                    .is_none_or(|(known, _)| known != listed)
                {
                    observation.excluded = Some((Arc::clone(listed), now));
                }
            }
        }
    }

    /// Returns true if the server of the node `name` must be quarantined under a new nonce.
    pub(super) fn needs_quarantine(&self, name: &str, status: &NodeStatus) -> bool {
        let member = self.view.index_of(name);
        let listed = member.map(|node| self.view.nonce(node));
        match (status.standing(), listed.zip(status.nonce.as_ref())) {
            (NodeState::Absent, _) => true,
            (NodeState::Quarantined, Some((listed, nonce))) => {
                let is_meant = |seal: &Option<Nonce>| seal.as_ref().is_none_or(|it| it == nonce);
                let is_canceled = self.unsealed.get(name).is_some_and(is_meant) && is_sealed(nonce);
                nonce != listed
                    && (is_canceled
                        || is_joining(status)
                        || is_outdated(status, min_record_epoch(&self.view, listed)))
            }
            (NodeState::Quarantined, None) => is_outdated(status, self.view.id().epoch),
            // The node's address leads back to the server that was excluded.
            (NodeState::Serving(_), Some(_)) => {
                member.is_some_and(|it| is_replaced(&self.view, it, status))
            }
            (NodeState::Serving(view), None) => self.retired.get(name) == Some(&view),
        }
    }

    /// Returns the QUARANTINE request for a node.
    ///
    /// If the server was sealed as the listed member, its new nonce preserves that proof (M8). Any
    /// other member stores the view and the requirements that a bootstrap must respect (T2).
    pub(super) fn quarantine(&self, name: &str, status: &NodeStatus, fresh: Nonce) -> Request {
        let Some(node) = self.view.index_of(name) else {
            // P10: even if the change never begins, files that name this server lead to the cluster.
            return quarantine_with_view(
                status,
                joining_nonce(&fresh, self.view.id().epoch),
                &self.view,
            );
        };
        match &status.nonce {
            Some(own)
                if status.serving.is_none() && has_all_entries(own, self.view.nonce(node)) =>
            {
                quarantine(status, unsealed(own, &fresh))
            }
            _ => {
                let mut own = Requirements::from_view(&self.view);
                own.wait = own.wait.max(self.foreign_views.wait());
                let recorded = QuarantineRecord::from_status(status);
                let required = recorded.map_or(own, |record| record.requirements.merge(own));
                let mut record = QuarantineRecord::new(name, required);
                record.skipped = skipped_time(status);
                let nonce = record.to_nonce(&fresh);
                // T2, T11: only the server's own view tells later processes that it was retired, or
                // about a conflict or stricter settings.
                let has_later_view = status
                    .serving
                    .is_some_and(|it| it.epoch > self.view.id().epoch);
                if has_later_view || self.foreign_views.must_keep(&self.view).contains(name) {
                    return quarantine(status, nonce);
                }
                quarantine_with_view(status, nonce, &self.view)
            }
        }
    }
}

/// Returns the time at which `wait` has certainly passed since `start`. A zero wait needs no drift
/// margin.
fn after(start: Instant, wait: Duration) -> Instant {
    if wait.is_zero() {
        start
    } else {
        start + with_drift_margin(wait)
    }
}
