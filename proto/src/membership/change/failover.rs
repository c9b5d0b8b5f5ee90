//! The rules of automatic failover: which members a router wants *out*, without a share of the ring
//! (K3 to K8).
//!
//! [`Transition`](super::transition::Transition) moves the keys through an ordinary joint phase, which is
//! safe for any choice. So these rules affect only availability. A router knows its own polls, and the
//! record that all processes keep in the members' timers.

mod contact;
mod record;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

pub use self::contact::{Contact, MemberPoll, is_silence, may_fail_over};
use self::record::{FAILURE_MEMORY, Kind, Record};
use crate::membership::change::timers::{Timers, joint_timer};
use crate::membership::configuration::view::{Names, View};
use crate::node::timer_table::TimerUpdate;
use crate::time::{Instant, with_drift_margin};

/// From this many servers in an hour, a member is in a crash loop.
const CRASH_LOOP_LIVES: usize = 3;

/// How many returns a router rolls back in time to save its leases. Afterward it gives the others time to
/// complete one, because its own link may be at fault.
const PROMPT_ROLLBACKS: usize = 3;

/// How much longer each further failure makes a wait.
const BACKOFF_FACTOR: u32 = 10;

/// Returns how often a router polls while a member is suspected or its keys are moving.
pub fn poll_interval(view: &View) -> Duration {
    view.view_lease() / 10
}

/// Returns how long a member must fail before a router acts.
pub fn patience(view: &View) -> Duration {
    view.view_lease() / 3
}

/// Returns the change that drops the failures of these members from the record, once an operator has
/// repaired them.
pub fn forget_failures<'a>(names: impl IntoIterator<Item = &'a String>) -> TimerUpdate {
    let prefixes =
        |name: &String| [Kind::Alarm, Kind::Return, Kind::Life].map(|it| it.prefix(name));
    TimerUpdate {
        start: Vec::new(),
        stop: names.into_iter().flat_map(prefixes).collect(),
    }
}

/// The result of the rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The members that should be out, or `None` to leave the view as it is.
    pub out: Option<Names>,
    /// When the verdict changes if the members stay as they are.
    pub changes_at: Option<Instant>,
}

/// A member whose keys will move away or back, if the members stay as they are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The member's name.
    pub name: String,
    /// When the joint phase begins, at the earliest now.
    pub starts_at: Instant,
    /// When the keys have moved.
    pub ends_at: Instant,
}

impl Move {
    /// Returns true if the member's keys are about to leave it. A failover that K7 has put off does not
    /// count, because it may well be rolled back again.
    pub fn is_near_failover(&self, view: &View, now: Instant) -> bool {
        !view.out().contains(&self.name) && self.starts_at <= now + patience(view)
    }
}

/// What one router knows about the members.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Detector {
    view: Arc<View>,
    /// The first poll with the view's placement of keys.
    placement_seen_at: Instant,
    members: BTreeMap<String, History>,
    reaches_majority: bool,
    timers: Timers,
    timers_read_at: Instant,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct History {
    poll: MemberPoll,
    /// Since when it has either failed in every poll, or in none.
    since: Instant,
    /// When the latest request that it has answered was sent.
    replied_at: Instant,
    /// The last period in which it did not fail, once that has ended. It is empty if the first poll failed.
    worked: Option<Range<Instant>>,
    /// How often this router has recently seen it return after a failure that outlasted the patience.
    outages: u32,
}

impl Detector {
    /// Creates a detector that has observed nothing.
    pub fn new(view: Arc<View>) -> Self {
        Self {
            view,
            placement_seen_at: Instant::default(),
            members: BTreeMap::new(),
            reaches_majority: false,
            timers: Timers::default(),
            timers_read_at: Instant::default(),
        }
    }

    /// Records that the member `name` has answered some request that was sent `at` that time. If the next
    /// poll misses the member, its silence counts from then.
    pub fn on_reply(&mut self, name: &str, at: Instant) {
        if let Some(member) = self.members.get_mut(name) {
            member.replied_at = at;
        }
    }

    /// Records a poll that began `at` that time. `polls` are in the order of the members of `view`.
    pub fn on_poll(&mut self, view: &Arc<View>, at: Instant, polls: &[MemberPoll]) {
        let reaches_majority = view.has_majority(|node| polls[node.get()].contact.votes());
        // K3: otherwise this router may be the one that is cut off.
        let does_time_count = std::mem::replace(&mut self.reaches_majority, reaches_majority);
        self.members.retain(|name, _| view.index_of(name).is_some());
        for (node, &poll) in view.members().zip(polls) {
            let member = self.members.entry(node.name.clone()).or_insert(History {
                poll,
                since: at,
                replied_at: Instant::default(),
                worked: poll.contact.fails().then_some(at..at),
                outages: 0,
            });
            if !does_time_count && member.poll.contact.fails() {
                member.since = at;
            }
            member.record(poll, at, patience(view));
        }
        if std::mem::replace(&mut self.view, Arc::clone(view)).since() != view.since() {
            self.placement_seen_at = at;
        }
    }

    /// Records the members' timers, as read `at` that time.
    pub fn on_timers(&mut self, at: Instant, timers: Timers) {
        (self.timers, self.timers_read_at) = (timers, at);
    }

    fn record<'a>(&'a self, name: &'a str) -> Record<'a> {
        Record::new(&self.timers, name)
    }

    /// Returns when a timer that had this `age` reaches `wait`.
    fn reached_at(&self, age: Duration, wait: Duration) -> Instant {
        self.timers_read_at + wait - age
    }

    /// Returns what must be added to the record, or dropped from it, before the verdict is carried out.
    pub fn timer_update(&self, now: Instant) -> Option<TimerUpdate> {
        let (view, mut update) = (&self.view, TimerUpdate::default());
        let wanted = self.verdict(now).out.filter(|_| view.next().is_none());
        for (name, member) in self.members.iter().filter(|_| self.applies()) {
            let (record, contact) = (self.record(name), member.poll.contact);
            let (is_out, is_moving) = (view.out().contains(name), view.is_moving(name));
            if wanted
                .as_ref()
                .is_some_and(|it| it.contains(name) != is_out)
            {
                let kind = if is_out { Kind::Return } else { Kind::Alarm };
                record.start(&mut update, kind, view.id().epoch.into());
            }
            let is_involved = is_out || is_moving || contact == Contact::Empty;
            let life = member.poll.life.filter(|_| is_involved);
            if contact == Contact::Sealed {
                // The operator explains the restarts.
                record.stop_all(&mut update, Kind::Life);
            } else if let Some(life) = life {
                record.start(&mut update, Kind::Life, life);
            }
            if is_moving && (is_out || contact.fails()) {
                record.stop_all(&mut update, Kind::Rest);
            } else if let Some(life) = life.filter(|_| (is_out || is_moving) && !contact.fails()) {
                record.start(&mut update, Kind::Rest, life);
            }
            if is_moving && !is_out && self.vetoes(name, member) && self.confirms(name, member) {
                record.stop(&mut update, Kind::Alarm, (view.since() - 1).into());
            }
        }
        Some(update).filter(|it| *it != TimerUpdate::default())
    }

    /// Returns true if a quorum should do without the member, which has missed more than one poll (K9).
    pub fn is_presumed_dead(&self, name: &str, now: Instant) -> bool {
        let is_dead = |it: &History| {
            it.poll.contact == Contact::Silent && now >= it.since + poll_interval(&self.view)
        };
        self.reaches_majority && self.members.get(name).is_some_and(is_dead)
    }

    fn applies(&self) -> bool {
        self.view.topology().failover()
            && self.reaches_majority
            && self.view.planned_next().is_none()
    }

    /// Applies the rules.
    pub fn verdict(&self, now: Instant) -> Verdict {
        if !self.applies() {
            Verdict::default()
        } else if self.view.is_automatic_change() {
            self.finish_or_roll_back(now)
        } else {
            self.next_change(now)
        }
    }

    /// Returns the members whose keys are moving, or will.
    pub fn outlook(&self, now: Instant) -> Vec<Move> {
        let view = &self.view;
        let Some(out) = self.verdict(Instant::MAX).out else {
            return Vec::new();
        };
        let expect = |name: &String| {
            let is_out = view.out().contains(name);
            // P4: a member that returns takes part, so nobody can rely on the earlier view.
            let wait = with_drift_margin(view.max_ttl() + view.view_lease() * u32::from(!is_out));
            let starts_at = match view.next() {
                None => now.max(self.due(name, &self.members[name])?),
                Some(_) => now,
            };
            let age = self.timers.age(&joint_timer(view));
            Some(Move {
                name: name.clone(),
                starts_at,
                ends_at: age.map_or(starts_at + wait, |it| self.reached_at(it, wait)),
            })
        };
        let moving = out.symmetric_difference(view.out());
        moving.filter_map(expect).collect()
    }

    /// K4: a member that keeps failing is better out, even while it serves.
    fn vetoes(&self, name: &str, member: &History) -> bool {
        member.poll.contact == Contact::Serving && member.outages <= 1 && !self.is_crashing(name)
    }

    /// K7: returns true if this router has missed the member too, so that the alarm was true. If another
    /// router has rolled a change back during that outage, it was one of this router's link.
    fn confirms(&self, name: &str, member: &History) -> bool {
        let earlier = self.record(name).rollbacks(self.view.since() - 1);
        let is_uncontested = |worked: &Range<Instant>| {
            earlier.is_none_or(|(_, age)| self.timers_read_at - age < worked.end)
        };
        member.since >= self.placement_seen_at && member.worked.as_ref().is_some_and(is_uncontested)
    }

    fn is_crashing(&self, name: &str) -> bool {
        self.record(name).recent_lives() >= CRASH_LOOP_LIVES
    }

    fn finish_or_roll_back(&self, now: Instant) -> Verdict {
        let view = &self.view;
        let rollback = |(name, member): (&String, &History)| match member.poll.contact {
            _ if !view.out().contains(name) => self.vetoes(name, member).then_some(now),
            // K6: the member that returns has failed again.
            Contact::Serving | Contact::Sealed => None,
            Contact::Empty => Some(now),
            _ if self.record(name).returns() <= PROMPT_ROLLBACKS => {
                Some(member.since + patience(view))
            }
            _ => Some(member.since.max(self.placement_seen_at) + self.quarantine()),
        };
        let moving = self.members.iter().filter(|(name, _)| view.is_moving(name));
        let changes_at = moving.filter_map(rollback).min();
        let out = match changes_at {
            Some(at) if now < at => None,
            Some(_) => Some(view.out().clone()),
            None => Some(view.target_out().clone()),
        };
        Verdict {
            out,
            changes_at: changes_at.filter(|&at| now < at),
        }
    }

    fn next_change(&self, now: Instant) -> Verdict {
        let view = &self.view;
        let members = self.members.iter();
        let due = members.filter_map(|(name, member)| Some((self.due(name, member)?, name)));
        let mut due: Vec<_> = due.collect();
        due.sort_unstable();
        let mut out = view.out().clone();
        out.retain(|name| !due.iter().any(|&(at, other)| other == name && at <= now));
        let mut limit = now;
        for &(at, name) in due.iter().filter(|(_, name)| !view.out().contains(*name)) {
            if at <= limit && out.len() < view.topology().max_out() {
                out.insert(name.clone());
                // K3: members that have failed together go out together.
                limit = now + patience(view);
            }
        }
        Verdict {
            out: Some(out).filter(|it| it != view.out()),
            changes_at: due.iter().map(|it| it.0).find(|&at| now < at),
        }
    }

    /// Returns when the member should go out (K3) or return (K6).
    fn due(&self, name: &str, member: &History) -> Option<Instant> {
        match (self.view.out().contains(name), member.poll.contact) {
            (true, Contact::Serving) => Some(self.rested_at(name, member)),
            (false, Contact::Empty) => self.is_crashing(name).then_some(member.since),
            // Its keys would be no better off on other full servers.
            (false, Contact::Refusing) if !self.does_majority_grant() => None,
            (false, contact) if contact.fails() => {
                let due = member.since + patience(&self.view);
                Some(due).max(self.backoff_end(name, member))
            }
            _ => None,
        }
    }

    fn does_majority_grant(&self) -> bool {
        let contact = |node| self.members[&self.view.member(node).name].poll.contact;
        self.view.has_majority(|it| contact(it) == Contact::Serving)
    }

    /// K6: by then, the entries of late requests and of the last change have expired. They would keep
    /// leases from moving.
    fn rested_at(&self, name: &str, member: &History) -> Instant {
        let mut rest = self.view.max_ttl() * 11 / 10;
        if self.is_crashing(name) {
            rest *= BACKOFF_FACTOR;
        }
        let age = member
            .poll
            .life
            .and_then(|it| self.record(name).age(Kind::Rest, it));
        let recorded = age.map(|it| self.reached_at(it, rest));
        // The record does not show a freeze.
        let has_failed = member.worked.is_some();
        let own = member.since + rest;
        recorded.map_or(own, |it| if has_failed { it.max(own) } else { it })
    }

    /// K7: returns until when this router distrusts its own link to the member.
    fn backoff_end(&self, name: &str, member: &History) -> Option<Instant> {
        let (count, age) = self.record(name).rollbacks(self.view.id().epoch)?;
        let last = self.timers_read_at - age;
        let was_in_contact = member.worked.as_ref().is_some_and(|it| it.contains(&last));
        let wait = match count {
            0 | 1 => patience(&self.view),
            _ => self
                .quarantine()
                .saturating_mul(BACKOFF_FACTOR.saturating_pow(count - 1)),
        };
        (!was_in_contact).then(|| self.reached_at(age, wait))
    }

    fn quarantine(&self) -> Duration {
        self.view.max_ttl() + self.view.view_lease()
    }
}

impl History {
    fn record(&mut self, poll: MemberPoll, at: Instant, patience: Duration) {
        let has_failed = std::mem::replace(&mut self.poll, poll).contact.fails();
        // A busy router skips its polls, so this cannot wait for one that succeeds.
        if !has_failed && at >= self.since + FAILURE_MEMORY {
            self.outages = 0;
        }
        if has_failed != poll.contact.fails() {
            if has_failed {
                self.outages += u32::from(at > self.since + patience);
            } else {
                self.worked = Some(self.since..at);
            }
            self.since = at;
        }
        match poll.contact {
            Contact::Silent => self.since = self.since.max(self.replied_at),
            Contact::Sealed => self.outages = 0,
            _ => {}
        }
    }
}
