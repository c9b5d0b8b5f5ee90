//! What follows from one poll of the members. Running routers, connecting routers, `status` and the
//! model all use this.

use std::sync::Arc;

use ringlock_ring::NodeIndex;

use super::history::History;
use super::rules::Rules;
use super::{Contact, MemberPoll, Move, failure_timeout, poll_interval};
use crate::membership::change::timers::Timers;
use crate::membership::change::transition::{Goal, Transition};
use crate::membership::configuration::view::View;
use crate::node::timer_table::{TimerReport, TimerUpdate};
use crate::time::Instant;

/// A process's state between two polls. Each round has three phases:
///
/// 1. **Ask.** [`begin`](Self::begin) takes the poll, and returns at most one TIMERS request.
/// 2. **Decide.** [`finish`](Self::finish) takes the replies, and applies the rules.
/// 3. **Act.** The caller takes the [next step](Transition::next) of the transition.
#[derive(Clone, Debug)]
pub struct Round {
    /// Holds the view, and the only copy of the timers.
    pub transition: Transition,
    history: History,
    polled_at: Instant,
    polls: Vec<MemberPoll>,
    request: Option<TimerUpdate>,
    /// The members that refused writes in the last round, if that has asked.
    refusing: Option<Vec<NodeIndex>>,
}

/// What a round has found, apart from the transition's next step.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The members whose keys are moving, or will.
    pub moves: Vec<Move>,
    /// The members that cannot grant, each with whether a quorum should do without it (K9).
    pub failing: Vec<(NodeIndex, bool)>,
    /// Keys are affected or moving, and they all become available without an operator.
    pub will_heal: bool,
    /// The record must be updated before the rules act, so the next round is due at once.
    pub has_more: bool,
    /// When the rules need the next round.
    pub next_poll: Option<Instant>,
}

impl Round {
    /// Creates the state of a process that has observed nothing.
    pub fn new(view: Arc<View>) -> Self {
        Self {
            transition: Transition::new(Goal::Keep, view),
            history: History::default(),
            polled_at: Instant::default(),
            polls: Vec::new(),
            request: None,
            refusing: None,
        }
    }

    /// Takes a poll that began `at` that time, in the order of the view. The transition must have
    /// its statuses. Returns the TIMERS to send to each member that has answered.
    pub fn begin(
        &mut self,
        at: Instant,
        now: Instant,
        polls: Vec<MemberPoll>,
    ) -> Option<TimerUpdate> {
        (self.polled_at, self.polls) = (at, polls);
        self.request = if self.has_work(now) {
            let mut update = self.transition.all_timers();
            // STATUS does not show a refusal of writes, so the first round records nothing.
            if let Some(refusing) = &self.refusing {
                let expected = self.history_with(refusing);
                self.rules(&expected).update_record(now, &mut update);
            }
            Some(update)
        } else {
            self.transition.timer_update(now)
        };
        self.request.clone()
    }

    /// Takes the replies to that request, and tells the transition which members should be out.
    pub fn finish(&mut self, now: Instant, reports: &[(NodeIndex, TimerReport)]) -> Outcome {
        let (view, sent) = (Arc::clone(self.transition.view()), self.request.take());
        let has_steady_clock = |node: NodeIndex| !self.polls[node.get()].was_clock_stepped;
        if let Some(timers) = Timers::from_reports(&view, reports, has_steady_clock) {
            self.transition.on_timers(now, timers);
        }
        if !view.topology().failover() {
            (self.history, self.refusing) = Default::default();
            return Outcome::default();
        }
        let refusing = reports.iter().filter(|(_, it)| !it.accepts_writes);
        let refusing: Vec<_> = refusing.map(|it| it.0).collect();
        self.history = self.history_with(&refusing);
        self.refusing = sent.is_some().then_some(refusing);

        let (rules, mut needed) = (self.rules(&self.history), TimerUpdate::default());
        rules.update_record(now, &mut needed);
        needed.start.retain(|it| rules.timers.age(it).is_none());
        let has_more = sent.is_some_and(|it| !it.includes(&needed));
        let moves = rules.moves(now);
        let mut outcome = Outcome {
            will_heal: rules.will_heal(&moves),
            moves,
            failing: self.failing(now),
            has_more,
            next_poll: self
                .next_poll(now)
                .filter(|_| !has_more)
                .or(has_more.then_some(now)),
        };
        let wanted_out = rules.wanted_out(now).filter(|_| !has_more);
        self.transition.set_wanted_out(wanted_out);
        if let Some(end) = self.transition.joint_phase_end() {
            outcome.moves.iter_mut().for_each(|it| it.ends_at = end);
        }
        outcome
    }

    /// Returns true if the rules have something to decide. A healthy cluster gets no further request.
    fn has_work(&self, now: Instant) -> bool {
        let view = self.transition.view();
        let mut members = view.members().zip(&self.polls);
        view.topology().failover()
            && (self.vouches(now) || members.any(|(it, poll)| poll.needs_timers(view, &it.name)))
    }

    fn vouches(&self, now: Instant) -> bool {
        let rules = self.rules(&self.history);
        (self.history.members.keys()).any(|it| rules.vouches_for(it, now))
    }

    /// Returns the history with this round's poll, if these members refuse writes.
    fn history_with(&self, refusing: &[NodeIndex]) -> History {
        let (view, mut polls) = (self.transition.view(), self.polls.clone());
        for (node, poll) in view.indices().zip(&mut polls) {
            // K6: other routers may not know the address at which this one reaches the member.
            let is_out = view.next().is_none() && view.out().contains(&view.member(node).name);
            if refusing.contains(&node) || is_out && poll.has_moved {
                poll.refuse_writes();
            }
        }
        let mut history = self.history.clone();
        history.record(view, self.polled_at, &polls);
        history
    }

    fn rules<'a>(&'a self, history: &'a History) -> Rules<'a> {
        let (timers, timers_read_at) = self.transition.timers();
        Rules {
            view: self.transition.view(),
            history,
            timers,
            timers_read_at,
        }
    }

    fn failing(&self, now: Instant) -> Vec<(NodeIndex, bool)> {
        let view = self.transition.view();
        let failing = view.indices().filter_map(|node| {
            let member = &self.history.members[&view.member(node).name];
            let is_dead = member.poll.contact == Contact::Silent
                && self.history.reaches_majority
                && now >= member.since + poll_interval(view);
            member.poll.contact.fails().then_some((node, is_dead))
        });
        failing.collect()
    }

    fn next_poll(&self, now: Instant) -> Option<Instant> {
        let (view, rules) = (self.transition.view(), self.rules(&self.history));
        let mut members = self.history.members.iter();
        let is_watching = view.is_automatic_change()
            || members.any(|(name, it)| it.poll.contact.fails() && !view.out().contains(name));
        let due = rules.schedule().iter().map(|it| it.0).find(|&at| now < at);
        let watch = is_watching.then(|| now + poll_interval(view));
        let vouch = self.vouches(now).then(|| now + failure_timeout(view));
        [due, watch, vouch].into_iter().flatten().min()
    }
}
