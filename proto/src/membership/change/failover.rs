//! The rules of automatic failover: which members a router wants *out*, without a share of the ring
//! (K3 to K8).
//!
//! [`Transition`](super::transition::Transition) moves the keys through an ordinary joint phase, which is
//! safe for any choice. So these rules affect only availability.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::membership::configuration::view::{Names, View};
use crate::membership::planned_restart::seal::has_all_entries;
use crate::node::message::{NodeError, NodeErrorKind, NodeStatus};
use crate::time::Instant;

/// False alarms are forgotten once the member has served for this long without a break.
const ALARM_MEMORY: Duration = Duration::from_secs(3600);

/// How often a router rolls a failing return back in time to save its leases. Afterward it gives the others
/// time to complete one, because its own link may be at fault.
const PROMPT_ROLLBACKS: u32 = 3;

/// What one poll shows about a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Contact {
    /// It serves as that member.
    Serving,
    /// It does not answer.
    Silent,
    /// It is out of service for a planned restart, and has its data.
    Sealed,
    /// It has lost its data.
    Empty,
    /// It answers with an error, or another server answers.
    #[default]
    Unusable,
}

impl Contact {
    /// Classifies the answer to STATUS of the member that has the nonce `listed`.
    pub fn new(answer: Result<&NodeStatus, &NodeError>, listed: &str) -> Self {
        match answer.map(|it| (it.served(), it.nonce.as_deref())) {
            Ok((Some(_), nonce)) if nonce == Some(listed) => Self::Serving,
            Ok((None, Some(nonce))) if nonce != listed && has_all_entries(nonce, listed) => {
                Self::Sealed
            }
            Ok((None, _)) => Self::Empty,
            Err(error) if is_silence(error) => Self::Silent,
            _ => Self::Unusable,
        }
    }
}

/// Returns true if `error` shows no sign of life. Requests to a frozen server fill their queue.
pub fn is_silence(error: &NodeError) -> bool {
    match error.kind() {
        NodeErrorKind::Unreachable | NodeErrorKind::Timeout => true,
        NodeErrorKind::Overloaded => error.is_unsent(),
        _ => false,
    }
}

/// Returns how often a router polls while a member is suspected or its keys are moving.
pub fn poll_interval(view: &View) -> Duration {
    view.view_lease() / 10
}

/// The result of the rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The members that should be out, or `None` to leave the view as it is.
    pub out: Option<Names>,
    /// When the verdict changes if the members stay as they are.
    pub changes_at: Option<Instant>,
}

/// What one router has observed of the members.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Detector {
    view: Arc<View>,
    /// The first poll with the view's placement of keys.
    placement_seen_at: Instant,
    members: BTreeMap<String, History>,
    reaches_majority: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct History {
    contact: Contact,
    /// Since when every poll has had that result.
    since: Instant,
    /// When the member's last automatic change ended.
    changed_at: Option<Instant>,
    /// Whether the last poll has missed it, or any poll since its change began.
    was_missed: bool,
    was_ever_reached: bool,
    is_sealed: bool,
    false_alarms: u32,
}

impl Detector {
    /// Creates a detector that has observed nothing.
    pub fn new(view: Arc<View>) -> Self {
        Self {
            view,
            placement_seen_at: Instant::default(),
            members: BTreeMap::new(),
            reaches_majority: false,
        }
    }

    /// Records that the member `name` has answered some request that was sent `at` that time.
    pub fn on_reply(&mut self, name: &str, at: Instant) {
        let member = self.members.entry(name.into()).or_default();
        member.was_ever_reached = true;
        if member.contact == Contact::Silent {
            member.since = member.since.max(at);
        }
    }

    /// Records a poll that began `at` that time. `contacts` are in the order of the members of `view`.
    pub fn on_poll(&mut self, view: &Arc<View>, at: Instant, contacts: &[Contact]) {
        let reaches_majority = view.has_majority(|node| contacts[node.get()] == Contact::Serving);
        // K3: otherwise this router may be the one that is cut off.
        let does_time_count = std::mem::replace(&mut self.reaches_majority, reaches_majority);
        self.members.retain(|name, _| view.index_of(name).is_some());
        for (node, &contact) in view.members().zip(contacts) {
            self.members
                .entry(node.name.clone())
                .or_default()
                .record(contact, at, does_time_count);
        }
        let before = std::mem::replace(&mut self.view, Arc::clone(view));
        if before.since() != view.since() {
            self.placement_seen_at = at;
        }
        let rolled_back = self.rolled_back(&before);
        for (name, member) in &mut self.members {
            if rolled_back.contains(name)
                || before.out().contains(name) != view.out().contains(name)
            {
                member.changed_at = Some(at);
            }
            if rolled_back.contains(name) && member.was_missed {
                member.false_alarms = member.caution().saturating_add(1);
            }
            // The alarm was true. Earlier ones must not delay the return.
            if view.out().contains(name) && !before.out().contains(name) {
                member.false_alarms = 0;
            }
            member.was_missed = match member.contact {
                Contact::Silent | Contact::Unusable => true,
                // A planned restart explains the silence.
                Contact::Sealed => false,
                Contact::Serving | Contact::Empty => member.was_missed && view.is_moving(name),
            };
        }
    }

    /// Returns the members because of which an automatic change was rolled back since the view `before`.
    fn rolled_back(&self, before: &View) -> Names {
        let (view, epoch) = (&self.view, before.id().epoch);
        let is_same_placement =
            view.since() > epoch && view.plans_since() <= epoch && view.out() == before.out();
        // A false alarm can come and go between two polls. If that did not count, each router behind one
        // broken link would raise its own.
        let is_unseen = view.since() > epoch + 1 && view.nonces() == before.nonces();
        let was_moving = |(name, member): &(&String, &History)| {
            before.is_moving(name) || is_unseen && member.was_missed && !view.out().contains(*name)
        };
        let all = self
            .members
            .iter()
            .filter(|it| is_same_placement && was_moving(it));
        // A member that is still dead need not wait because another one has recovered.
        let is_cause = |(name, member): &(&String, &History)| {
            view.out().contains(*name) != (member.contact == Contact::Serving)
        };
        let has_cause = all.clone().any(|it| is_cause(&it));
        all.filter(|it| !has_cause || is_cause(it))
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Returns true if a quorum should do without the member, which has missed more than one poll (K9).
    pub fn is_presumed_dead(&self, name: &str, now: Instant) -> bool {
        let is_dead = |it: &History| {
            it.contact == Contact::Silent && now >= it.since + poll_interval(&self.view)
        };
        self.reaches_majority && self.members.get(name).is_some_and(is_dead)
    }

    /// Applies the rules.
    pub fn verdict(&self, now: Instant) -> Verdict {
        if !self.view.topology().failover()
            || !self.reaches_majority
            || self.view.planned_next().is_some()
        {
            Verdict::default()
        } else if self.view.is_automatic_change() {
            self.finish_or_roll_back(now)
        } else {
            self.next_change(now)
        }
    }

    fn finish_or_roll_back(&self, now: Instant) -> Verdict {
        let view = &self.view;
        let moving = self.members.iter().filter(|(name, _)| view.is_moving(name));
        let rollbacks =
            moving.filter_map(
                |(name, member)| match (view.out().contains(name), member.contact) {
                    // K4, K6: the member that goes out is alive, or the one that returns has lost its data.
                    (false, Contact::Serving) | (true, Contact::Empty) => Some(now),
                    (false, _) | (true, Contact::Serving) => None,
                    (true, _) if member.false_alarms < PROMPT_ROLLBACKS => {
                        Some(member.since + first_patience(view))
                    }
                    (true, _) => {
                        let since = member.since.max(self.placement_seen_at);
                        Some(since + view.max_ttl() + view.view_lease())
                    }
                },
            );
        match rollbacks.min() {
            Some(at) if now < at => Verdict {
                out: None,
                changes_at: Some(at),
            },
            Some(_) => Verdict {
                out: Some(view.out().clone()),
                changes_at: None,
            },
            None => Verdict {
                out: Some(view.target_out().clone()),
                changes_at: None,
            },
        }
    }

    fn next_change(&self, now: Instant) -> Verdict {
        let view = &self.view;
        let due = self.members.iter().filter_map(|(name, member)| {
            Some((member.due(view, view.out().contains(name))?, name))
        });
        let mut due: Vec<_> = due.collect();
        due.sort_unstable();
        let mut out = view.out().clone();
        out.retain(|name| !due.iter().any(|&(at, other)| other == name && at <= now));
        let mut limit = now;
        for &(at, name) in due.iter().filter(|(_, name)| !view.out().contains(*name)) {
            if at <= limit && out.len() < view.topology().max_out() {
                out.insert(name.clone());
                // K3: members that have failed together go out together.
                limit = now + first_patience(view);
            }
        }
        Verdict {
            out: Some(out).filter(|it| it != view.out()),
            changes_at: due.iter().map(|it| it.0).find(|&at| now < at),
        }
    }
}

fn first_patience(view: &View) -> Duration {
    view.view_lease() / 3
}

impl History {
    fn record(&mut self, contact: Contact, at: Instant, does_time_count: bool) {
        // A busy router skips its polls, so this cannot wait for one that succeeds.
        if self.contact == Contact::Serving && at >= self.since + ALARM_MEMORY {
            self.false_alarms = 0;
        }
        if contact != self.contact || contact != Contact::Serving && !does_time_count {
            (self.contact, self.since) = (contact, at);
        }
        if contact != Contact::Silent {
            (self.was_ever_reached, self.is_sealed) = (true, contact == Contact::Sealed);
        }
    }

    /// Returns the step of K7 that applies.
    fn caution(&self) -> u32 {
        self.false_alarms
            .max(u32::from(self.is_sealed || !self.was_ever_reached))
    }

    fn patience(&self, view: &View) -> Duration {
        match self.caution().checked_sub(1) {
            None => first_patience(view),
            Some(step) => {
                (view.max_ttl() + view.view_lease()).saturating_mul(10_u32.saturating_pow(step))
            }
        }
    }

    /// Returns when the member should go out (K3) or return (K6).
    fn due(&self, view: &View, is_out: bool) -> Option<Instant> {
        // By then, the entries of late requests and of the last change have expired. They would keep
        // leases from moving.
        let rest = view.max_ttl() * 11 / 10;
        let wait = match (is_out, self.contact) {
            (false, Contact::Silent) => self.patience(view),
            (true, Contact::Serving) => rest.max(self.patience(view)),
            _ => return None,
        };
        Some(self.since + wait).max(self.changed_at.map(|at| at + wait.max(rest)))
    }
}
