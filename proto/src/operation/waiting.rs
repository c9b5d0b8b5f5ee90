//! Decides when a process that waits for a busy key makes its next attempt (U1 to U10).
//!
//! A [`Waiter`] takes events, through its `on_` methods, and returns [`Action`]s from
//! [`Waiter::step`]. It decides when to attempt, never who gets the key, so no safety rule depends
//! on it.
//!
//! # States
//!
//! - **Due**: an attempt is due or in flight. A refusal leads to one of the other states.
//! - **Asking**: the waiter has asked for its position in the key's queue, and awaits the answer.
//! - **Behind**: other waiters are ahead. [`behind`] decides what to do about a stalled one.
//! - **Watching**: the waiter is the head or has no position, and awaits a release of the key.
//! - **Sleeping**: it polls, backs off, or leaves the key to others for a moment.
//!
//! Every state but the first has a timer, so a lost notification or answer only costs time.

pub mod behind;
mod pacing;

use std::collections::VecDeque;
use std::mem::{replace, take};
use std::time::Duration;

use self::behind::{CallTimes, WaitPolicy, WaitStep};
use self::pacing::Pacer;
pub use self::pacing::{MAX_FREE_READS, Obstacle};
use crate::node::wait_queue::{
    HEAD_ROUND_TRIPS, HEAD_TIMEOUT, Join, PermitDemand, Position, QueueStatus, WaiterId,
    WaiterProfile, WatchEvent, head_timeout,
};
use crate::operation::passing::{Claim, Drain};
use crate::time::Instant;

/// How soon a waiter that could not queue tries again. Others may have formed a queue by then,
/// whose head would always be faster.
const REJOIN_INTERVAL: Duration = Duration::from_secs(1);

/// A new head waits for a release for this many average turns, before it attempts without one.
const TURNS_TO_WATCH: u32 = 4;

/// The least [`collection_time`] of a lock for a caller that is a task of its own. A busy runtime delays all tasks alike, so
/// passing one would gain nothing (U2).
pub const TASK_COLLECTION_TIME: Duration = Duration::from_secs(1);

/// How many turns a caller that is polled late may lose to punctual ones.
const MAX_MISSES: u8 = 2;

/// Returns true if punctual callers may cut the [`collection_time`] of a caller short (U2). It has had that many `misses`, was
/// `late` the last time, and has `left` of its wait. Otherwise they wait for it, or it would starve.
pub fn may_be_passed(misses: u8, late: Duration, left: Duration) -> bool {
    misses < MAX_MISSES && left > late.saturating_mul(2)
}

/// Returns how long a grant is kept for a caller that is not polled (U2). A caller that has been `late`
/// before gets more time, so that one in a slow loop or on a busy runtime is served too.
pub fn collection_time(late: Duration) -> Duration {
    late.saturating_mul(4).max(2 * HEAD_TIMEOUT)
}

/// How a call waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// It takes a place in the key's queue, and watches the key.
    Queued,
    /// It only watches the key, as a single attempt does after it has recalled an idle lease (I4).
    Watched,
    /// It sleeps for random times: up to this delay if the caller has set one.
    Polled(Option<Duration>),
}

/// What a waiter watches. It has at most one watch of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Watch {
    /// The nodes that refused the last attempt. The lease that they named is then recalled (I4).
    Refusers,
    /// All nodes, until enough keys are free for this waiter.
    Release,
    /// All nodes, until enough keys are free for the head of the queue.
    Head,
    /// All permits, until enough of them have been free or released, each at least once (U10).
    Turnover,
}

impl Watch {
    /// Every kind, in the order of their numbers.
    pub const ALL: [Self; 4] = [Self::Refusers, Self::Release, Self::Head, Self::Turnover];
}

/// What the driver of a waiter must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Attempt, and report a grant or a refusal.
    Attempt,
    /// Join the queue, or read the position again, and report the answer.
    Join(Join),
    /// Take a place with the current profile instead of the present one, and report the answer.
    Replace(Option<Join>),
    /// Leave the queue.
    Leave,
    /// Remove this other waiter from the queue.
    Evict(WaiterId),
    /// Watch for this many free keys, and report the event: [`WatchEvent::Lost`] if that fails.
    Watch(Watch, u16),
    /// End this watch.
    Unwatch(Watch),
    /// Write waiter hints and recall idle leases, so that holders learn of a waiter that polls (O10).
    Announce,
    /// Report the next event, or step again at this time.
    WakeAt(Instant),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Due,
    Asking { until: Instant, then: Then },
    Behind(Behind),
    Watching { until: Instant, not_before: Instant },
    Sleeping { until: Instant },
}

/// What follows a question for the position, unless other waiters are ahead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Then {
    Attempt,
    /// An attempt, after this pause if there is no queue (U3).
    Yield(Duration),
    Compete,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Behind {
    position: Position,
    since: Instant,
    /// When to start [`Watch::Head`], unless that has been done.
    checks_head_at: Option<Instant>,
    /// What that watch has reported, if it only remains to read the key once more.
    seen: WatchEvent,
    /// Whether [`Watch::Release`] has been started.
    has_raced: bool,
}

/// One process that waits for one key or semaphore.
#[derive(Clone, Debug)]
pub struct Waiter {
    pace: Pace,
    state: State,
    actions: VecDeque<Action>,
    is_watching: [bool; Watch::ALL.len()],
    policy: WaitPolicy,
    pacer: Pacer,
    /// Whether the last answer gave the waiter a place.
    is_ordered: bool,
    /// Whether it has been behind since its last attempt.
    has_waited: bool,
    /// Whether it has become the head since its last refusal.
    is_new_head: bool,
    /// Whether its attempt races the head, which is then not to blame for losing.
    is_racing: bool,
    sets_intent: bool,
    claim: Claim,
    /// When the last [`Watch::Turnover`] began.
    turnover_since: Instant,
    /// Whether enough permits have changed hands since then.
    has_seen_turnover: bool,
}

impl Waiter {
    /// Creates a waiter whose attempt is due. `seed` determines its random pauses.
    pub fn new(pace: Pace, profile: WaiterProfile, call: CallTimes, seed: u64) -> Self {
        Self {
            pace,
            state: State::Due,
            actions: VecDeque::new(),
            is_watching: Default::default(),
            policy: WaitPolicy::new(profile, call),
            pacer: Pacer::new(seed),
            is_ordered: false,
            has_waited: false,
            is_new_head: false,
            is_racing: false,
            sets_intent: false,
            claim: Claim::default(),
            turnover_since: Instant::default(),
            has_seen_turnover: false,
        }
    }

    /// Returns what other waiters must know about this one.
    pub fn profile(&self) -> WaiterProfile {
        let mut profile = self.policy.own;
        if let Some(demand) = &mut profile.permits {
            demand.claim = (demand.weight > 1).then_some(self.claim.time);
        }
        profile
    }

    /// Returns the last known position, unless the waiter is the head or has no place.
    pub fn position(&self) -> Option<Position> {
        self.policy.position()
    }

    /// Returns true if the last answer gave the waiter a place in a queue.
    pub fn is_ordered(&self) -> bool {
        self.is_ordered
    }

    /// Returns true if the waiter follows its caller's own schedule, so that no event brings an attempt forward.
    pub fn polls(&self) -> bool {
        matches!(self.pace, Pace::Polled(_))
    }

    /// Returns true if the waiter is a writer that has met readers, and so keeps new ones out (W2).
    pub fn sets_intent(&self) -> bool {
        self.sets_intent
    }

    /// Records that the waiter now acts for a call with these times.
    pub fn on_call(&mut self, call: CallTimes, now: Instant) {
        self.policy.set_call(call, now);
    }

    /// Records that the next caller has taken over from one that has given up. It inherits the place (U2).
    pub fn on_next_caller(&mut self, pace: Pace, is_reader: bool) {
        (self.pace, self.policy.own.is_reader) = (pace, is_reader);
        self.pacer.reset();
        self.policy.on_next_caller();
        if pace != Pace::Queued {
            self.leave();
        }
        if pace != Pace::Queued || !matches!(self.state, State::Asking { .. } | State::Behind(_)) {
            self.enter(State::Due);
        }
    }

    /// Records how many permits the first caller needs, and how many exist. The waiter keeps its place,
    /// and its claim as long as the weight is the same.
    pub fn on_demand(&mut self, weight: u16, limit: u16, now: Instant) {
        if self.policy.own.weight() != weight {
            self.claim = Claim::default();
        }
        let demand = Some(PermitDemand {
            weight,
            limit,
            claim: None,
        });
        if replace(&mut self.policy.own.permits, demand) != demand {
            self.forget_turnover();
            if self.is_ordered || matches!(self.state, State::Asking { .. }) {
                self.ask(Action::Replace(None), Then::Attempt, now);
            } else {
                self.enter(State::Due);
            }
        }
    }

    /// Makes a caller of permits take its place in the queue before its next attempt (U8).
    pub fn queue(&mut self, join: Join, now: Instant) {
        self.ask(Action::Join(join), Then::Attempt, now);
    }

    /// Lets other processes go first, because this one has just held the key (U3): in their queue if
    /// it `may_exist`, and otherwise for `pause`.
    pub fn give_way(&mut self, may_exist: bool, pause: Duration, now: Instant) {
        if may_exist && let Some(until) = self.policy.start_yielding(now) {
            let then = Then::Yield(pause);
            self.enter(State::Asking { until, then });
            self.actions.push_back(Action::Join(Join::IfNotEmpty));
        } else {
            self.proceed(Then::Yield(pause), now);
        }
    }

    /// Records a refused attempt, which took `rtt`.
    pub fn on_refused(&mut self, obstacle: Obstacle, rtt: Duration, now: Instant) {
        (self.pacer.obstacle, self.policy.own.rtt) = (obstacle, rtt);
        self.is_racing = false;
        let (own, is_new_head) = (self.profile(), take(&mut self.is_new_head));
        // W2: new readers could starve a writer until it has set its intent. A single attempt does
        // not wait for readers.
        let is_writer = !own.is_reader && self.pace != Pace::Watched;
        if obstacle.are_readers && is_writer && !replace(&mut self.sets_intent, true) {
            return;
        }
        if self.pace != Pace::Queued || !obstacle.is_contention {
            return self.compete(now);
        }
        if own.permits.is_none() {
            // The waiter competes until it hears otherwise, so a slow queue delays nobody.
            if !is_new_head {
                self.actions.push_back(Action::Join(Join::Always));
            }
            self.compete(now);
        } else if take(&mut self.has_seen_turnover)
            && self.claim.on_passed(self.turnover_since, now, own)
        {
            self.ask(Action::Replace(Some(Join::AT_FRONT)), Then::Attempt, now);
        } else {
            // Watching a semaphore takes many reads, which only its head needs.
            self.ask(Action::Join(Join::Always), Then::Compete, now);
        }
    }

    /// Leaves the queue. After a grant out of turn, also evicts the head that did not take the key
    /// (U5): calls that are shorter than [`head_timeout`] would otherwise never remove a dead one.
    pub fn on_granted(&mut self, rtt: Duration) {
        // A larger call keeps its place, because it can be passed there.
        let is_to_blame = !take(&mut self.is_racing) && !self.policy.is_behind_larger_call();
        if let Some(position) = self.position().filter(|_| is_to_blame) {
            self.actions.push_back(Action::Evict(position.head));
        }
        self.leave();
        self.forget_turnover();
        self.pacer.reset();
        (self.claim, self.policy.own.rtt) = (Claim::default(), rtt);
    }

    /// Records a newer view. It calls for an attempt (U5), and costs the waiter nothing unless its key
    /// `has_moved` to other nodes.
    pub fn on_view(&mut self, has_moved: bool) {
        if has_moved {
            self.forget_turnover();
        }
        self.enter(State::Due);
    }

    /// Records the answer to a join, or a promotion. `drain` tells how to wait for a larger call (U9).
    pub fn on_status(
        &mut self,
        status: QueueStatus,
        drain: impl FnOnce(WaiterId) -> Drain,
        now: Instant,
    ) {
        let position = status.position();
        self.is_ordered = position.is_some() || status == QueueStatus::Head;
        self.policy.on_position(position);
        if let Some(position) = position.filter(|_| self.policy.is_behind_larger_call()) {
            self.policy.on_larger_head(drain(position.head));
        }
        // U7: a writer must renew its intent, and a reader at the head may be blocked by the intent
        // of a writer behind it.
        let competes = self.policy.may_pass(now) || self.pacer.obstacle.are_readers;
        match (self.state, position.filter(|_| !competes)) {
            (State::Due, _) => {}
            (_, Some(position)) => self.fall_behind(position, now),
            (State::Behind(behind), None) if status == QueueStatus::Head => {
                self.take_the_lead(behind, now);
            }
            (State::Behind(_), None) => self.enter(State::Due),
            (State::Asking { then, .. }, None) => {
                self.proceed(then, now);
                self.rejoin_soon(status, now);
            }
            (State::Watching { .. } | State::Sleeping { .. }, None) => {
                self.rejoin_soon(status, now);
            }
        }
    }

    /// Records the `event` that has ended a watch.
    pub fn on_watch(&mut self, watch: Watch, event: WatchEvent, now: Instant) {
        if !take(&mut self.is_watching[watch as usize]) {
            return;
        }
        let is_lost = event == WatchEvent::Lost;
        self.has_seen_turnover |= watch == Watch::Turnover && !is_lost;
        match (watch, &mut self.state) {
            (Watch::Refusers, State::Watching { .. }) if is_lost => self.poll(now),
            (Watch::Turnover, State::Watching { .. }) if is_lost => {
                let until = now + self.pacer.polling_pause(None);
                self.enter(State::Sleeping { until });
            }
            (Watch::Refusers | Watch::Turnover, &mut State::Watching { until, not_before }) => {
                if self.pacer.must_read_again(event) {
                    self.watch(watch);
                } else {
                    let until = until.min(not_before);
                    self.enter(State::Sleeping { until });
                }
            }
            (Watch::Turnover, State::Asking { then, .. }) if !is_lost => *then = Then::Attempt,
            (Watch::Release, State::Watching { .. }) => self.enter(State::Due),
            (Watch::Release, State::Behind(_)) if event == WatchEvent::Changed => {
                self.policy.on_race();
                self.is_racing = true;
                self.enter(State::Due);
            }
            (Watch::Head, State::Behind(behind)) => match replace(&mut behind.seen, event) {
                // The head has probably taken the key by now.
                _ if event == WatchEvent::Changed => self.watch(watch),
                _ if is_lost && self.policy.is_behind_larger_call() => {}
                before => (self.policy).on_free_for_head(now, before == WatchEvent::Changed),
            },
            _ => {}
        }
    }

    /// Returns the next action.
    pub fn step(&mut self, now: Instant) -> Action {
        loop {
            if let Some(action) = self.actions.pop_front() {
                return action;
            }
            match self.state {
                State::Due => return Action::Attempt,
                State::Behind(behind) => {
                    let until = self.wait_behind(behind, now);
                    if let Some(until) = until.filter(|_| self.actions.is_empty()) {
                        return Action::WakeAt(until);
                    }
                }
                State::Asking { until, .. }
                | State::Watching { until, .. }
                | State::Sleeping { until }
                    if now < until =>
                {
                    return Action::WakeAt(until);
                }
                State::Asking { then, .. } => self.proceed(then, now),
                // The head may have made a claim since the position was read.
                _ if self.policy.may_pass(now) && self.pacer.obstacle.is_contention => {
                    self.ask(Action::Join(Join::Always), Then::Attempt, now);
                }
                _ => self.enter(State::Due),
            }
        }
    }

    /// Follows the policy. Returns until when to wait, unless the state has changed.
    fn wait_behind(&mut self, mut behind: Behind, now: Instant) -> Option<Instant> {
        let step = self.policy.step(now);
        match step {
            WaitStep::WaitUntil(until) | WaitStep::RaceUntil(until) => {
                if behind.checks_head_at.take_if(|at| *at <= now).is_some() {
                    self.watch(Watch::Head);
                }
                match matches!(step, WaitStep::RaceUntil(_)) {
                    true if !replace(&mut behind.has_raced, true) => self.watch(Watch::Release),
                    true => {}
                    false => self.unwatch(Watch::Release),
                }
                self.state = State::Behind(behind);
                return Some(behind.checks_head_at.map_or(until, |at| at.min(until)));
            }
            WaitStep::Attempt => self.enter(State::Due),
            // Without a watch, a stalled head cannot be recognized.
            WaitStep::Evict(_) if behind.seen == WatchEvent::Lost => self.enter(State::Due),
            WaitStep::Evict(head) => {
                // If the queue has moved since the position was read, this evicts nobody.
                self.actions.push_back(Action::Evict(head));
                self.ask(Action::Join(Join::Always), Then::Attempt, now);
            }
            WaitStep::Refresh => self.ask(Action::Join(Join::Always), Then::Attempt, now),
        }
        None
    }

    fn fall_behind(&mut self, position: Position, now: Instant) {
        if !replace(&mut self.has_waited, true) {
            self.policy.start_waiting(now, self.pacer.retry_interval());
        }
        self.forget_turnover();
        // At a hot key, the waiter's turn usually comes before these reads are needed.
        let delay = head_timeout(self.policy.own);
        self.enter(State::Behind(Behind {
            position,
            since: now,
            checks_head_at: Some(now + delay),
            seen: WatchEvent::Free,
            has_raced: false,
        }));
    }

    /// The waiter ahead has left, most likely with the key. So if a turn has lately outlasted the
    /// round trips of a handoff, an attempt would fail, and the new head awaits the release first.
    fn take_the_lead(&mut self, behind: Behind, now: Instant) {
        let own = self.policy.own;
        let ahead = u32::try_from(behind.position.ahead).unwrap_or(u32::MAX);
        let turn = now.saturating_since(behind.since) / ahead.max(1);
        // A reader may share the key, and has been removed from the queue for that (U2).
        self.is_new_head = !own.is_reader && own.permits.is_none();
        if !self.is_new_head || turn <= HEAD_ROUND_TRIPS * own.rtt {
            return self.enter(State::Due);
        }
        // Only an attempt tells of readers, of an idle lease, and of when a dead holder's entry expires.
        let until = (now + TURNS_TO_WATCH * turn).min(self.policy.answer_by(now));
        let not_before = now;
        self.enter(State::Watching { until, not_before });
        self.watch(Watch::Release);
    }

    fn ask(&mut self, request: Action, then: Then, now: Instant) {
        let until = self.policy.answer_by(now);
        self.enter(State::Asking { until, then });
        self.actions.push_back(request);
    }

    fn proceed(&mut self, then: Then, now: Instant) {
        match then {
            Then::Compete => self.compete(now),
            Then::Yield(pause) if !self.is_ordered && self.policy.has_time_until(now + pause) => {
                self.enter(State::Sleeping { until: now + pause });
            }
            Then::Yield(_) | Then::Attempt => self.enter(State::Due),
        }
    }

    /// Waits for the holder that refused the last attempt.
    fn compete(&mut self, now: Instant) {
        if self.polls() || !self.pacer.obstacle.is_contention {
            return self.poll(now);
        }
        let is_head = self.is_ordered && !self.policy.may_pass(now);
        let is_single = self.policy.own.weight() == 1;
        let (until, not_before) = self.pacer.start_watching(is_single && !is_head, now);
        self.enter(State::Watching { until, not_before });
        if is_single {
            self.watch(Watch::Refusers);
        } else if !self.is_watching[Watch::Turnover as usize] {
            self.turnover_since = now;
            self.watch(Watch::Turnover);
        }
    }

    fn poll(&mut self, now: Instant) {
        let delay = match self.pace {
            Pace::Polled(delay) => delay,
            Pace::Queued | Pace::Watched => None,
        };
        let until = now + self.pacer.polling_pause(delay);
        self.enter(State::Sleeping { until });
        self.actions.push_back(Action::Announce);
    }

    fn rejoin_soon(&mut self, status: QueueStatus, now: Instant) {
        if let State::Watching { until, .. } | State::Sleeping { until } = &mut self.state
            && status == QueueStatus::Unused
        {
            *until = (now + REJOIN_INTERVAL).min(*until);
        }
    }

    fn leave(&mut self) {
        self.actions.push_back(Action::Leave);
        self.policy.on_position(None);
        (self.is_ordered, self.is_new_head) = (false, false);
    }

    /// Changes the state, and ends the watches of the old one. A turnover spans many attempts.
    fn enter(&mut self, state: State) {
        self.state = state;
        self.has_waited &= state != State::Due;
        for watch in [Watch::Refusers, Watch::Release, Watch::Head] {
            self.unwatch(watch);
        }
    }

    fn forget_turnover(&mut self) {
        self.unwatch(Watch::Turnover);
        self.has_seen_turnover = false;
    }

    fn watch(&mut self, watch: Watch) {
        let waiter = match watch {
            Watch::Head => self.policy.head(),
            _ => self.policy.own,
        };
        self.is_watching[watch as usize] = true;
        (self.actions).push_back(Action::Watch(watch, waiter.weight()));
    }

    fn unwatch(&mut self, watch: Watch) {
        if take(&mut self.is_watching[watch as usize]) {
            self.actions.push_back(Action::Unwatch(watch));
        }
    }
}
