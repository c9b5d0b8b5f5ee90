//! When each member's keys move, and what is recorded about it (K3 to K8).

use std::time::Duration;

use super::history::History;
use super::record::{FAILURES, Kind, Record};
use super::{Contact, Delay, Move, failure_timeout};
use crate::membership::change::timers::{Timers, joint_timer};
use crate::membership::configuration::view::{Names, View};
use crate::node::timer_table::TimerUpdate;
use crate::time::{Instant, with_drift_margin, with_slew_margin};

/// From this many recent servers, a member is in a crash loop.
const CRASH_LOOP_INCARNATIONS: usize = 3;

/// How many times longer a member in a crash loop is held down.
const CRASH_LOOP_FACTOR: u32 = 10;

/// How many recent changes a member may have without a delay of its return: two failovers and their
/// returns.
const FREE_CHANGES: usize = 4;

/// How long a member with more changes stays out, because each of its failures pauses its keys.
const FLAPPING_HOLD_DOWN: Duration = Duration::from_secs(1200);

/// Where a member's keys are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    In,
    Leaving,
    Out,
    Returning,
}

/// When a change begins or is rolled back, and why not sooner.
type Due = (Instant, Option<Delay>);

pub(super) struct Rules<'a> {
    pub(super) view: &'a View,
    pub(super) history: &'a History,
    pub(super) timers: &'a Timers,
    pub(super) timers_read_at: Instant,
}

impl Rules<'_> {
    /// Returns the members whose rules apply: none without a majority, or during an operator's change (K5).
    fn members(&self) -> impl Iterator<Item = &String> {
        let applies = self.history.reaches_majority && self.view.planned_next().is_none();
        self.history.members.keys().filter(move |_| applies)
    }

    fn phase(&self, name: &str) -> Phase {
        match (self.view.out().contains(name), self.view.is_moving(name)) {
            (false, false) => Phase::In,
            (false, true) => Phase::Leaving,
            (true, false) => Phase::Out,
            (true, true) => Phase::Returning,
        }
    }

    fn record<'a>(&'a self, member: &'a str) -> Record<'a> {
        let timers = self.timers;
        Record { timers, member }
    }

    /// Returns when a timer that had this `age` reaches `wait`.
    fn end_of(&self, age: Duration, wait: Duration) -> Instant {
        self.timers_read_at + wait - age
    }

    /// Returns when the member's next change begins or, if its keys are moving, when that is rolled back.
    fn due(&self, name: &str) -> Option<Due> {
        let member = &self.history.members[name];
        let at_once = Some((member.since, None));
        match (self.phase(name), member.poll.contact) {
            // K3: its keys would be no better off on other full servers.
            (Phase::In, Contact::Refusing) if !self.does_majority_grant() => None,
            (Phase::In, contact) if contact.fails() => Some((self.failed_at(name), None)),
            // K3: one data loss needs only a readmission.
            (Phase::In, Contact::Empty) if self.is_crashing(name) => at_once,
            // K4: a member that keeps failing is better out, even while it serves.
            (Phase::Leaving, Contact::Serving)
                if member.outages <= 1 && !self.is_crashing(name) =>
            {
                at_once
            }
            (Phase::Out, Contact::Serving) => Some(self.returns_at(name)),
            // K6: it has failed again.
            (Phase::Returning, Contact::Empty) => at_once,
            (Phase::Returning, contact) if contact.fails() => Some((self.failed_at(name), None)),
            _ => None,
        }
    }

    /// Returns when a failing member has timed out (K3), and no other process reaches it either (K7).
    fn failed_at(&self, name: &str) -> Instant {
        let (member, record) = (&self.history.members[name], self.record(name));
        let (kinds, wait) = match (self.phase(name), member.poll.contact) {
            // It still renews leases, which the entries of the last change could block.
            (Phase::In, Contact::Refusing) => {
                ([Kind::Rollback, Kind::Return], self.entry_lifetime())
            }
            _ => ([Kind::Rollback, Kind::Reached], self.view.view_lease()),
        };
        let ages = kinds.into_iter().filter_map(|it| record.youngest(it));
        let ends = ages.map(|age| self.end_of(age, wait));
        ends.fold(member.since + failure_timeout(self.view), Instant::max)
    }

    /// K7: returns true if this router keeps telling the others that it reaches the member.
    pub(super) fn vouches_for(&self, name: &str, now: Instant) -> bool {
        now < self.history.members[name].disagrees_until
            && self.record(name).is_disputed(self.view.id().epoch)
    }

    /// K6: returns when the hold-down of a member that is out ends.
    fn returns_at(&self, name: &str) -> Due {
        let member = &self.history.members[name];
        let record = self.record(name);
        let age = (member.poll.incarnation).and_then(|it| record.age(Kind::HoldDown, it));
        let after = |wait| {
            let recorded = age.map_or(member.first_seen_at + wait, |it| self.end_of(it, wait));
            // The record does not show a freeze.
            recorded.max(member.disturbed_at.map_or(recorded, |it| it + wait))
        };
        let usual = (after(self.entry_lifetime()), None);
        let crash_loop = self.is_crashing(name).then(|| {
            let wait = self.entry_lifetime() * CRASH_LOOP_FACTOR;
            (after(wait), Some(Delay::CrashLoop))
        });
        // K8: if another member needs its place, both move in one change.
        let is_in = |other: &&String| self.phase(other) == Phase::In && !self.has_room();
        let needed = self.members().filter(is_in).filter_map(|it| self.due(it));
        let end = needed.min().or(crash_loop.max(self.rate_limit(name)));
        usual.max(end.unwrap_or(usual))
    }

    /// K7: returns when a member with many recent changes may return.
    fn rate_limit(&self, name: &str) -> Option<Due> {
        let changes = self.record(name).changes(self.view.id().epoch);
        let &(age, _) = changes.first().filter(|_| changes.len() >= FREE_CHANGES)?;
        Some((self.end_of(age, FLAPPING_HOLD_DOWN), Some(Delay::RateLimit)))
    }

    /// After this time, the entries of late requests and of the last change have expired.
    fn entry_lifetime(&self) -> Duration {
        with_slew_margin(self.view.max_ttl())
    }

    fn is_crashing(&self, name: &str) -> bool {
        self.record(name).incarnations().len() >= CRASH_LOOP_INCARNATIONS
    }

    fn has_room(&self) -> bool {
        self.view.out().len() < self.view.topology().max_out()
    }

    fn does_majority_grant(&self) -> bool {
        let poll = |node| self.history.members[&self.view.member(node).name].poll;
        (self.view).has_majority(|it| poll(it).contact == Contact::Serving)
    }

    /// Returns the times of the changes that may begin, or of the rollbacks of the one in progress.
    pub(super) fn schedule(&self) -> Vec<(Instant, &String)> {
        let may_change = |name: &&String| self.view.next().is_none() || self.view.is_moving(name);
        let members = self.members().filter(may_change);
        let mut all: Vec<_> = members
            .filter_map(|it| Some((self.due(it)?.0, it)))
            .collect();
        all.sort_unstable();
        all
    }

    /// Returns the members that should be out, or `None` to leave the view as it is.
    pub(super) fn wanted_out(&self, now: Instant) -> Option<Names> {
        let (view, schedule) = (self.view, self.schedule());
        self.members().next()?;
        if view.is_automatic_change() {
            return match schedule.first() {
                None => Some(view.target_out().clone()),
                Some(&(rollback, _)) => (rollback <= now).then(|| view.out().clone()),
            };
        }
        let mut out = view.out().clone();
        out.retain(|name| !schedule.iter().any(|it| it.1 == name && it.0 <= now));
        let mut limit = now;
        for &(at, name) in schedule.iter().filter(|it| !view.out().contains(it.1)) {
            if at <= limit && out.len() < view.topology().max_out() {
                out.insert(name.clone());
                // K3: members that have failed together go out together.
                limit = now + failure_timeout(view);
            }
        }
        Some(out).filter(|it| it != view.out())
    }

    /// Adds what the record must hold before the verdict of `now` is carried out.
    pub(super) fn update_record(&self, now: Instant, update: &mut TimerUpdate) {
        let (wanted, epoch) = (self.wanted_out(now), self.view.id().epoch.into());
        for name in self.members() {
            let (member, record) = (&self.history.members[name], self.record(name));
            let (phase, contact) = (self.phase(name), member.poll.contact);
            match (phase, wanted.as_ref().map(|it| it.contains(name))) {
                (Phase::In, Some(true)) => record.restart(update, Kind::Failover, epoch),
                (Phase::Out, Some(false)) => record.restart(update, Kind::Return, epoch),
                (Phase::Leaving, Some(false)) => record.restart(update, Kind::Rollback, 0),
                _ => {}
            }
            if contact == Contact::Serving && self.vouches_for(name, now) {
                record.restart(update, Kind::Reached, 0);
            }
            if phase == Phase::Returning {
                record.restart(update, Kind::Return, (self.view.since() - 1).into());
            }
            match (phase, contact, member.poll.incarnation) {
                // The operator explains the restarts, and the failovers that they begin.
                (_, Contact::Sealed, _) => {
                    FAILURES.iter().for_each(|&it| record.stop_all(update, it))
                }
                (Phase::In, contact, _) if contact != Contact::Empty => {}
                (_, _, id) => id
                    .into_iter()
                    .for_each(|it| record.start(update, Kind::Incarnation, it)),
            }
            // The hold-down runs while the server answers and takes no entries.
            match (phase, contact, member.poll.incarnation) {
                (Phase::Out, Contact::Serving, Some(id))
                | (Phase::Out | Phase::Leaving, Contact::Empty | Contact::Sealed, Some(id)) => {
                    record.start(update, Kind::HoldDown, id);
                }
                (Phase::Leaving | Phase::Returning, ..) => record.stop_all(update, Kind::HoldDown),
                _ => {}
            }
        }
    }

    /// Returns true if something is amiss, and each member that fails is out or about to be.
    pub(super) fn will_heal(&self, moves: &[Move]) -> bool {
        let contact = |name: &String| self.history.members[name].poll.contact;
        let is_handled = |name: &String| {
            let will_move = moves
                .iter()
                .any(|it| it.name == *name && it.delay.is_none());
            !contact(name).fails() || will_move || self.view.out().contains(name)
        };
        let is_amiss = |name: &String| {
            contact(name) != Contact::Serving || self.view.is_moving(name) || !moves.is_empty()
        };
        self.members().any(is_amiss) && self.members().all(is_handled) && self.does_majority_grant()
    }

    /// Returns the members whose keys are moving, or will.
    pub(super) fn moves(&self, now: Instant) -> Vec<Move> {
        let view = self.view;
        let out = self.wanted_out(Instant::MAX);
        let moving = || {
            out.iter()
                .flat_map(|it| it.symmetric_difference(view.out()))
        };
        let returns = moving().filter(|it| self.phase(it) == Phase::Out && !self.has_room());
        let room = returns.filter_map(|it| self.due(it)).min();
        let expect = |name: &String| {
            let (starts_at, delay) = self.due(name).max(room).unwrap_or((now, None));
            let (starts_at, is_out) = (starts_at.max(now), view.out().contains(name));
            // P4: a member that returns takes part, so nobody can rely on the earlier view.
            let wait = with_drift_margin(view.max_ttl() + view.view_lease() * u32::from(!is_out));
            let age = self.timers.age(&joint_timer(view));
            let few_writers = (!self.does_majority_grant()).then_some(Delay::FewWriters);
            let begins_in = view.since() - u32::from(view.next().is_some());
            let refuses = self.history.members[name].poll.contact == Contact::Refusing;
            let is_disputed = !is_out && !refuses && self.record(name).is_disputed(begins_in);
            let delay = delay.filter(|_| now < starts_at).or(few_writers);
            Move {
                name: name.clone(),
                starts_at,
                ends_at: age.map_or(starts_at + wait, |it| self.end_of(it, wait)),
                delay: delay.or(is_disputed.then_some(Delay::Disputed)),
            }
        };
        moving().map(expect).collect()
    }
}
