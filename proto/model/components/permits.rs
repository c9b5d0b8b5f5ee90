//! Semaphores: callers acquire and release permits while the limit is fixed or changing.
//!
//! This is a separate model. Once granted, a permit is an ordinary lock, which the main model
//! covers. This model checks which permit is granted.

use ringlock_proto::membership::data_loss::OnDataLoss;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant as Clock;

use ringlock_proto::lease::{Permit, Token};
use ringlock_proto::membership::topology::PermitLimit;
use ringlock_proto::membership::view::View;
use ringlock_proto::node::lock_table::LockTable;
use ringlock_proto::node::message::{Reply, Request};
use ringlock_proto::operation::acquire::AcquireParams;
use ringlock_proto::operation::machine::{Effects, Event, Machine, Step};
use ringlock_proto::operation::permits::{PermitAttempt, PermitChoice, PermitGrant, PermitsDenied};
use ringlock_proto::time::Instant;
use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::engine::cluster::{FIRST_NONCE, Plan, home, key, member};
use crate::engine::faults::{adopt, quarantine, serves};
use crate::engine::scenario::{at, span, ttl};

/// A bounded scenario.
#[derive(Clone, Debug)]
pub(crate) struct PermitScenario {
    pub(crate) name: &'static str,
    /// Nodes, all of which must be asked: 1 or 3.
    pub(crate) nodes: usize,
    /// How many permits each client takes at once.
    pub(crate) weights: &'static [u16],
    /// The maximum number of attempts per client.
    pub(crate) attempts: u8,
    /// The number of permits.
    pub(crate) limit: u16,
    /// The limit in a newer view, which each node may adopt at any time.
    pub(crate) next_limit: Option<u16>,
    /// Whether a request is delivered immediately once its caller no longer needs it.
    pub(crate) is_prompt: bool,
    /// The last tick. A permit lasts one tick.
    pub(crate) horizon: u8,
    pub(crate) coverage: &'static [Coverage],
    pub(crate) mutant: Option<PermitMutant>,
}

/// A removed safeguard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PermitMutant {
    /// Each of several nodes chooses a permit itself, and the grants are counted together.
    ChosenApart,
    /// A caller uses the previous view's limit.
    LimitOfBefore,
    /// A node grants the free permits even if they are fewer than requested.
    GrantedInPart,
    /// An abandoned call releases its preferred permit instead of the one that the node chose.
    ReleaseOfFirst,
    /// An abandoned call looks for its permits among one fewer than it has asked for.
    ReleaseOfFewer,
    /// The pipeline resends a request that the node has executed.
    SentTwice,
}

/// A situation that a scenario must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Coverage {
    Granted,
    Refused,
    /// All permits are in use.
    Full,
    /// A refused call has acquired another permit.
    GrantedNext,
    /// Permits granted under both limits are valid at the same time.
    OfBothViews,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct World {
    tick: u8,
    nodes: Vec<LockTable>,
    callers: Vec<Caller>,
    /// Requests in flight, by caller and node; each pair has one connection.
    post: Vec<(usize, usize, Request)>,
    /// The last fence of each permit.
    fences: Vec<u64>,
    is_fence_low: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Caller {
    /// Whether the caller knows the newer view.
    is_new: bool,
    attempts: u8,
    running: Option<PermitAttempt>,
    /// The held permits, their expiry, and whether they were granted in the newer view.
    held: Option<(Vec<u16>, Instant, bool)>,
    /// The free permits, according to the last reply.
    free: Option<Vec<u16>>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Act {
    Tick,
    /// A caller requests permits, starting at this index.
    Acquire(usize, u16),
    Abandon(usize),
    Release(usize),
    Learn(usize),
    /// A request is delivered, and its reply arrives immediately.
    Deliver(usize),
    Adopt(usize),
}

impl PermitScenario {
    fn view(&self, epoch: u32) -> View {
        let plan = Plan {
            nodes: (0, self.nodes),
            replicas: self.nodes,
            max_ttl: 2,
            view_lease: 1,
            on_data_loss: OnDataLoss::Wait,
        };
        let permits = match epoch {
            1 => self.limit,
            _ => self.next_limit.unwrap_or(self.limit),
        };
        let mut topology = plan.topology();
        let prefix = "k".into();
        topology.permits.push(PermitLimit { prefix, permits });
        let nonces = plan.nonces(&plan, |_| FIRST_NONCE.into());
        View::stable(epoch, topology, &nonces).unwrap()
    }

    fn is(&self, mutant: PermitMutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn token(&self, who: usize, attempt: u8) -> Token {
        Token::new((who * 100 + usize::from(attempt)) as u128, None)
    }
}

/// A scenario and its views.
pub(crate) struct Explored {
    permit_scenario: PermitScenario,
    views: [View; 2],
    /// The coverage reached. Stored outside the states, so that it does not multiply them.
    seen: AtomicU64,
}

impl Explored {
    fn new(permit_scenario: PermitScenario) -> Self {
        let views = [permit_scenario.view(1), permit_scenario.view(2)];
        Self {
            permit_scenario,
            views,
            seen: AtomicU64::new(0),
        }
    }

    fn see(&self, case: Coverage) {
        self.seen.fetch_or(1 << case as u64, Ordering::Relaxed);
    }

    fn has_seen(&self, case: Coverage) -> bool {
        self.seen.load(Ordering::Relaxed) & 1 << case as u64 != 0
    }

    fn acquire(&self, world: &mut World, who: usize, first: u16) {
        let caller = &mut world.callers[who];
        let view = &self.views[usize::from(caller.is_new)];
        let mut limit = view.permits(&key()).unwrap();
        if self.permit_scenario.is(PermitMutant::LimitOfBefore) {
            limit = self.permit_scenario.limit;
        }
        let placement = view.place(&key());
        let permit = if self.permit_scenario.is(PermitMutant::ChosenApart) {
            Permit::Any
        } else {
            PermitAttempt::permit(&placement, first)
        };
        caller.attempts += 1;
        let params = AcquireParams {
            view: view.id(),
            counting: view.counting(placement.slot()),
            view_lease: view.view_lease(),
            key: key().permit_among(permit, limit),
            token: self.permit_scenario.token(who, caller.attempts),
            previous_token: None,
            ttl: ttl(1, span(2)),
            fences: 1,
            placement,
            t0: at(world.tick),
        };
        let choice = PermitChoice {
            limit,
            first,
            weight: self.permit_scenario.weights[who],
        };
        caller.running = Some(PermitAttempt::new(params, choice));
        self.feed(world, who, Event::Start { probes: Vec::new() });
    }

    fn feed(&self, world: &mut World, who: usize, event: Event) {
        let now = at(world.tick);
        let Some(mut attempt) = world.callers[who].running.take() else {
            return;
        };
        let is_abandoned = event == Event::Abandoned;
        let Effects {
            send,
            release,
            outcome,
            ..
        } = attempt.on(now, now, event);
        let view = &self.views[usize::from(world.callers[who].is_new)];
        let placement = *attempt.placement();
        let to = |voter| home(view, placement.node(voter));
        for (step, voter) in send
            .into_iter()
            .flat_map(|(step, voters)| voters.iter().map(move |voter| (step, voter)))
        {
            let request = attempt.request(step, voter);
            world.post.push((who, to(voter), request));
        }
        for voter in release.iter() {
            let Request::AcquireAny(any) = attempt.request(Step::Main, voter) else {
                panic!("an attempt asks for permits")
            };
            let key = if self.permit_scenario.is(PermitMutant::ReleaseOfFirst) {
                key().permit(Permit::Number(any.first))
            } else if self.permit_scenario.is(PermitMutant::ReleaseOfFewer) {
                key().permit_among(Permit::Any, any.limit - 1)
            } else {
                any.key
            };
            let token = any.token;
            let request = Request::Release { key, token };
            world.post.push((who, to(voter), request));
        }
        match outcome {
            None if is_abandoned => {}
            None => world.callers[who].running = Some(attempt),
            Some(Ok(granted)) => self.granted(world, who, &granted),
            Some(Err(PermitsDenied { free, .. })) => {
                self.see(if free.is_empty() {
                    Coverage::Full
                } else {
                    Coverage::Refused
                });
                world.callers[who].free = Some(free);
            }
        }
    }

    fn granted(&self, world: &mut World, who: usize, granted: &PermitGrant) {
        self.see(Coverage::Granted);
        let caller = &mut world.callers[who];
        if caller.free.take().is_some() {
            self.see(Coverage::GrantedNext);
        }
        let grant = &granted.grant;
        caller.held = Some((granted.numbers.to_vec(), grant.valid_until, caller.is_new));
        let fence = grant.fences.current().get();
        for &number in granted.numbers.iter() {
            let last = &mut world.fences[usize::from(number)];
            world.is_fence_low |= fence <= *last;
            *last = fence;
        }
    }

    fn release(&self, world: &mut World, who: usize) {
        let caller = &mut world.callers[who];
        let Some((numbers, ..)) = caller.held.take() else {
            return;
        };
        let token = self.permit_scenario.token(who, caller.attempts);
        for number in numbers {
            for to in 0..world.nodes.len() {
                let (key, token) = (key().permit(Permit::Number(number)), token.clone());
                world.post.push((who, to, Request::Release { key, token }));
            }
        }
    }

    fn deliver(&self, world: &mut World, index: usize) {
        let (who, to, request) = world.post.remove(index);
        let now = at(world.tick);
        let table = &mut world.nodes[to];
        let mut reply = table.apply(now, &request);
        if self.permit_scenario.is(PermitMutant::SentTwice) {
            _ = table.apply(now, &request);
        }
        if let (Request::AcquireAny(any), Reply::Full(in_use)) = (&request, &reply)
            && self.permit_scenario.is(PermitMutant::GrantedInPart)
            && !in_use.free.is_empty()
        {
            let mut part = any.clone();
            part.weight = in_use.free.len() as u16;
            reply = match table.apply(now, &Request::AcquireAny(part)) {
                Reply::Permits { counter, .. } => Reply::Permits {
                    numbers: (0..any.weight).collect(),
                    counter,
                },
                other => other,
            };
        }
        let is_awaited = |attempt: &PermitAttempt| {
            let own = attempt.placement().voters().iter().next();
            let own = own.map(|voter| attempt.request(Step::Main, voter));
            own.and_then(|own| own.acquirer().cloned()) == token(&request).cloned()
        };
        let step = match request {
            Request::AcquireAny(_) => Step::Main,
            Request::Extend { .. } => Step::WriteBack,
            _ => return,
        };
        let caller = &world.callers[who];
        if caller.running.as_ref().is_some_and(is_awaited) {
            let from = member(&self.views[usize::from(caller.is_new)], to).unwrap();
            let answer = Ok(reply);
            self.feed(world, who, Event::Answered { from, step, answer });
        }
    }

    /// The permits that a caller may ask for first.
    fn choices(&self, caller: &Caller) -> Vec<u16> {
        let view = &self.views[usize::from(caller.is_new)];
        let limit = view.permits(&key()).unwrap();
        match &caller.free {
            _ if self.permit_scenario.nodes == 1 => vec![0],
            Some(free) => free.clone(),
            None => (0..limit).collect(),
        }
    }
}

fn token(request: &Request) -> Option<&Token> {
    match request {
        Request::Release { token, .. } | Request::Extend { token, .. } => Some(token),
        other => other.acquirer(),
    }
}

impl World {
    /// Returns each caller's valid permits, and whether they were granted in the newer view.
    fn valid(&self) -> impl Iterator<Item = (&Vec<u16>, bool)> {
        let now = at(self.tick);
        let held = self
            .callers
            .iter()
            .filter_map(|caller| caller.held.as_ref());
        held.filter(move |(_, until, _)| now < *until)
            .map(|(numbers, _, is_new)| (numbers, *is_new))
    }

    /// Counts the valid permits that were granted in the views that `is_meant` selects.
    fn in_use(&self, is_meant: impl Fn(bool) -> bool) -> usize {
        let valid = self.valid().filter(|(_, is_new)| is_meant(*is_new));
        valid.map(|(numbers, _)| numbers.len()).sum()
    }

    /// Whether an unused entry remains that no request will release.
    fn has_orphan(&self, permit_scenario: &PermitScenario) -> bool {
        let is_orphan = |(to, of): (usize, &Token)| {
            let who = (of.random() / 100) as usize;
            let caller = &self.callers[who];
            let is_used = caller.running.is_some() || caller.held.is_some();
            let is_own = is_used && *of == permit_scenario.token(who, caller.attempts);
            let mut post = self.post.iter();
            !is_own
                && !post.any(|(from, node, request)| {
                    (*from, *node) == (who, to)
                        && matches!(request, Request::Release { token, .. } if token == of)
                })
        };
        let nodes = self.nodes.iter().enumerate();
        let mut entries = nodes.flat_map(|(to, table)| {
            let live = table.live(at(self.tick));
            live.map(move |(_, token, _)| (to, token))
        });
        entries.any(is_orphan)
    }

    /// The first request in flight whose caller no longer uses its token.
    fn unneeded(&self, permit_scenario: &PermitScenario) -> Option<usize> {
        let is_unneeded = |(who, _, request): &(usize, usize, Request)| {
            let caller = &self.callers[*who];
            let is_used = caller.running.is_some() || caller.held.is_some();
            !(is_used && token(request) == Some(&permit_scenario.token(*who, caller.attempts)))
        };
        self.post.iter().position(is_unneeded)
    }

    /// Drops releases that would have no effect, so that equivalent states are merged.
    fn forget(&mut self) {
        let now = at(self.tick);
        let is_idle = |index: usize| {
            let (who, to, request) = &self.post[index];
            let Request::Release { token: of, .. } = request else {
                return false;
            };
            let mut ahead = self.post[..index].iter();
            !self.nodes[*to].live(now).any(|(_, token, _)| token == of)
                && !ahead.any(|(from, node, request)| {
                    (from, node) == (who, to) && request.acquirer() == Some(of)
                })
        };
        let idle: Vec<bool> = (0..self.post.len()).map(is_idle).collect();
        let mut idle = idle.into_iter();
        self.post.retain(|_| idle.next() != Some(true));
        self.post.sort_by_key(|(who, to, _)| (*who, *to));
    }
}

impl Model for Explored {
    type State = World;
    type Action = Act;

    fn init_states(&self) -> Vec<World> {
        let table = |home| {
            let mut table = LockTable::new("run-1");
            quarantine(&mut table, at(0), FIRST_NONCE);
            adopt(&mut table, &self.views[0], home);
            table
        };
        vec![World {
            tick: 0,
            nodes: (0..self.permit_scenario.nodes).map(table).collect(),
            callers: vec![Caller::default(); self.permit_scenario.weights.len()],
            post: Vec::new(),
            fences: vec![0; 4],
            is_fence_low: false,
        }]
    }

    fn actions(&self, world: &World, acts: &mut Vec<Act>) {
        if world.tick < self.permit_scenario.horizon {
            acts.push(Act::Tick);
        }
        for (who, caller) in world.callers.iter().enumerate() {
            let has_new = world.nodes.iter().any(|table| serves(table, 2));
            // Symmetry reduction: interchangeable callers start in index order.
            let is_next = who == 0
                || world.callers[who - 1].attempts > 0
                || self.permit_scenario.weights[who] != self.permit_scenario.weights[who - 1];
            if caller.running.is_some() {
                acts.push(Act::Abandon(who));
            } else if caller.held.is_some() {
                acts.push(Act::Release(who));
            } else if caller.attempts < self.permit_scenario.attempts && is_next {
                let choices = self.choices(caller).into_iter();
                acts.extend(choices.map(|first| Act::Acquire(who, first)));
            }
            if has_new && !caller.is_new && caller.running.is_none() {
                acts.push(Act::Learn(who));
            }
        }
        let mut ways = BTreeSet::new();
        for (index, (who, to, _)) in world.post.iter().enumerate() {
            if ways.insert((*who, *to)) {
                acts.push(Act::Deliver(index));
            }
        }
        if self.permit_scenario.next_limit.is_some() {
            let old = |to: &usize| !serves(&world.nodes[*to], 2);
            acts.extend((0..world.nodes.len()).filter(old).map(Act::Adopt));
        }
    }

    fn next_state(&self, world: &World, act: Act) -> Option<World> {
        let mut next = world.clone();
        match act {
            Act::Tick => {
                next.tick += 1;
                let now = at(next.tick);
                next.nodes.iter_mut().for_each(|table| table.sweep(now));
                for who in 0..next.callers.len() {
                    let held = next.callers[who].held.as_ref();
                    if held.is_some_and(|(_, until, _)| now >= *until) {
                        self.release(&mut next, who);
                    }
                }
            }
            Act::Acquire(who, first) => self.acquire(&mut next, who, first),
            Act::Abandon(who) => self.feed(&mut next, who, Event::Abandoned),
            Act::Release(who) => self.release(&mut next, who),
            Act::Learn(who) => {
                next.callers[who].is_new = true;
                next.callers[who].free = None;
            }
            Act::Deliver(index) => self.deliver(&mut next, index),
            Act::Adopt(to) => adopt(&mut next.nodes[to], &self.views[1], to),
        }
        let is_mixed = next.in_use(|is_new| is_new) > 0 && next.in_use(|is_new| !is_new) > 0;
        if is_mixed {
            self.see(Coverage::OfBothViews);
        }
        next.forget();
        while self.permit_scenario.is_prompt
            && let Some(index) = next.unneeded(&self.permit_scenario)
        {
            self.deliver(&mut next, index);
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always("S1p at most as many", |model: &Self, world: &World| {
                let permit_scenario = &model.permit_scenario;
                let next = permit_scenario.next_limit.unwrap_or(permit_scenario.limit);
                world.in_use(|_| true) <= permit_scenario.limit.max(next).into()
                    && world.in_use(|is_new| is_new) <= next.into()
            }),
            Property::always("S1 one holder of each", |_, world: &World| {
                let mut seen = BTreeSet::new();
                let mut numbers = world.valid().flat_map(|(numbers, _)| numbers);
                numbers.all(|number| seen.insert(*number))
            }),
            Property::always("S2 fences in order", |_, world: &World| !world.is_fence_low),
            Property::always("L1 no orphans", |model: &Self, world: &World| {
                !world.has_orphan(&model.permit_scenario)
            }),
        ];
        let coverage = self.permit_scenario.coverage.iter();
        properties.extend(coverage.map(|case| match case {
            Coverage::Granted => Property::sometimes("granted", |model: &Self, _| {
                model.has_seen(Coverage::Granted)
            }),
            Coverage::Refused => Property::sometimes("refused", |model: &Self, _| {
                model.has_seen(Coverage::Refused)
            }),
            Coverage::Full => Property::sometimes("all in use", |model: &Self, _| {
                model.has_seen(Coverage::Full)
            }),
            Coverage::GrantedNext => Property::sometimes("granted next", |model: &Self, _| {
                model.has_seen(Coverage::GrantedNext)
            }),
            Coverage::OfBothViews => Property::sometimes("of both views", |model: &Self, _| {
                model.has_seen(Coverage::OfBothViews)
            }),
        }));
        properties
    }
}

/// Three callers of one node with two permits, one of whom wants both.
pub(crate) const PERMITS: PermitScenario = PermitScenario {
    name: "permits of one node",
    nodes: 1,
    weights: &[1, 1, 2],
    attempts: 1,
    limit: 2,
    next_limit: None,
    is_prompt: false,
    horizon: 1,
    coverage: &[Coverage::Granted, Coverage::Full],
    mutant: None,
};

/// Two callers who ask twice.
pub(crate) const PERMITS_AGAIN: PermitScenario = PermitScenario {
    name: "permits of one node, asked for again",
    weights: &[1, 2],
    attempts: 2,
    coverage: &[Coverage::Granted, Coverage::Refused, Coverage::GrantedNext],
    ..PERMITS
};

/// Three callers of a quorum with two permits.
pub(crate) const PERMITS_OF_THREE: PermitScenario = PermitScenario {
    name: "permits of a quorum",
    nodes: 3,
    weights: &[1, 1, 1],
    is_prompt: true,
    horizon: 0,
    coverage: &[Coverage::Granted, Coverage::Refused, Coverage::Full],
    ..PERMITS
};

/// Two callers and three replicas. Callers retry with the permits reported as free.
pub(crate) const PERMITS_AGAIN_OF_THREE: PermitScenario = PermitScenario {
    name: "permits of a quorum, asked for again",
    weights: &[1, 1],
    attempts: 2,
    coverage: &[Coverage::Granted, Coverage::Refused, Coverage::GrantedNext],
    ..PERMITS_OF_THREE
};

/// The limit is lowered from two to one.
pub(crate) const PERMITS_FEWER: PermitScenario = PermitScenario {
    name: "fewer permits of one node",
    weights: &[1, 1],
    attempts: 2,
    next_limit: Some(1),
    coverage: &[Coverage::Granted, Coverage::Full, Coverage::OfBothViews],
    ..PERMITS
};

/// The limit is raised by one.
pub(crate) const PERMITS_MORE: PermitScenario = PermitScenario {
    name: "more permits of one node",
    limit: 1,
    next_limit: Some(2),
    ..PERMITS_FEWER
};

/// The second permit is taken away in a quorum, whose nodes adopt the view one after the
/// other.
pub(crate) const PERMITS_FEWER_OF_THREE: PermitScenario = PermitScenario {
    name: "fewer permits of a quorum",
    weights: &[1, 1],
    next_limit: Some(1),
    coverage: &[Coverage::Granted],
    ..PERMITS_OF_THREE
};

fn holds(permit_scenario: PermitScenario) {
    let begun = Clock::now();
    let row = format!(
        "{:38} {} nodes, weights {:?}, {} attempts, permits {} {:?}, {} ticks",
        permit_scenario.name,
        permit_scenario.nodes,
        permit_scenario.weights,
        permit_scenario.attempts,
        permit_scenario.limit,
        permit_scenario.next_limit,
        permit_scenario.horizon,
    );
    let checker = Explored::new(permit_scenario)
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    checker.assert_properties();
    println!(
        "{row:166} {:>8} states {:>5.1} s",
        checker.unique_state_count(),
        begun.elapsed().as_secs_f64()
    );
}

/// Asserts that a claim breaks without a safeguard.
pub(crate) fn is_caught(mutant: PermitMutant, permit_scenario: PermitScenario) {
    let begun = Clock::now();
    let name = permit_scenario.name;
    let mutated = PermitScenario {
        mutant: Some(mutant),
        ..permit_scenario
    };
    let checker = Explored::new(mutated)
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_dfs()
        .join();
    let claims = checker.model().properties().into_iter();
    let broken = claims
        .filter(|claim| claim.expectation.discovery_is_failure())
        .find_map(|claim| Some((claim.name, checker.discovery(claim.name)?)));
    let Some((claim, path)) = broken else {
        panic!("{mutant:?} survives in \"{name}\"");
    };
    println!(
        "{:20} {name:40} breaks {claim:20} in {:>2} steps, {:>8} states {:>5.1} s",
        format!("{mutant:?}"),
        path.into_actions().len(),
        checker.unique_state_count(),
        begun.elapsed().as_secs_f64(),
    );
}

macro_rules! each_holds {
    ($($(#[$attribute:meta])* $test:ident: $permit_scenario:ident,)*) => {
        $(#[test]
        $(#[$attribute])*
        fn $test() {
            holds($permit_scenario);
        })*
    };
}

each_holds! {
    permits_of_one_node_break_no_claim: PERMITS,
    permits_asked_for_again_break_no_claim: PERMITS_AGAIN,
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    permits_of_three_break_no_claim: PERMITS_OF_THREE,
    #[ignore = "long: scripts/model.sh"]
    permits_of_three_asked_for_again_break_no_claim: PERMITS_AGAIN_OF_THREE,
    fewer_permits_break_no_claim: PERMITS_FEWER,
    more_permits_break_no_claim: PERMITS_MORE,
    fewer_permits_of_three_break_no_claim: PERMITS_FEWER_OF_THREE,
}
