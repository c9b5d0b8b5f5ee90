//! States of the world, and the steps that each allows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use ringlock_proto::membership::view::View;
use ringlock_proto::node::lock_table::LockTable;
use ringlock_proto::node::message::Request;
use ringlock_proto::operation::running::Running;
use ringlock_proto::quorum::Placement;
use stateright::{Model, Property};

use crate::engine::bootstrap::Starter;
use crate::engine::client::{Client, is_confirmed_by_votes};
use crate::engine::cluster::nth_epoch;
use crate::engine::cluster::{Library, given, home, key};
use crate::engine::coordinator::{Coordinator, Order};
use crate::engine::cow::Shared;
use crate::engine::data_age::Memory;
use crate::engine::faults;
use crate::engine::fences::Fences;
use crate::engine::network::{Address, Kind, Message};
use crate::engine::properties::Claim;
use crate::engine::scenario::{Aim, Change, Loss, Mutant, Scenario, at, span, ttl};
use crate::engine::spare_servers::awaiting_first_start;
use crate::engine::transfer::Transfer;

/// A scenario under the checker.
#[derive(Debug)]
pub(crate) struct Explored {
    pub(crate) scenario: Scenario,
    /// The view of epoch 1.
    pub(crate) first: Arc<View>,
    /// The view of epoch 2, where the scenario defines it.
    pub(crate) second: Option<Arc<View>>,
    pub(crate) library: Library,
    /// Caches, per cluster state, whether a coordinator can reach a stable state.
    pub(crate) rescued: Mutex<BTreeMap<u64, bool>>,
    /// The coverage reached. Stored outside the states, so that it does not double their number.
    pub(crate) seen: AtomicU64,
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub(crate) struct World {
    pub(crate) tick: u8,
    pub(crate) nodes: Vec<Shared<LockTable>>,
    pub(crate) clients: [Shared<Client>; 2],
    pub(crate) coordinators: Vec<Shared<Coordinator>>,
    pub(crate) starters: Vec<Shared<Starter>>,
    /// Coordinators' messages in flight.
    pub(crate) orders: Vec<(Order, Request)>,
    /// Views that were decided.
    pub(crate) decided: Vec<Arc<View>>,
    /// For each decided view, the last tick at which a majority was seen to serve it. Tracked only
    /// if the key's replicas are not enough for that.
    pub(crate) confirmed_ticks: Vec<Option<u8>>,
    /// Messages in flight, by address.
    pub(crate) post: Vec<Shared<Message>>,
    pub(crate) fences: Fences,
    /// The lease that was handed over.
    pub(crate) handed: Option<Transfer>,
    pub(crate) repeats: u8,
    pub(crate) drops: u8,
    pub(crate) losses: u8,
    /// The snapshot of each node from when it was sealed, in scenarios with seals.
    pub(crate) copies: Vec<Option<Shared<LockTable>>>,
    /// The owner's previous server, which still runs, and the tick of the failover.
    pub(crate) replaced: Option<(Shared<LockTable>, u8)>,
    /// Each node's history, in scenarios where starters read data ages.
    pub(crate) memories: Vec<Memory>,
    /// Nodes where client 0's lease was released by force, as a bit mask.
    pub(crate) forced: u8,
    /// Extends of client 0 since the last node came back, where the operator waits for them.
    pub(crate) renewals: u8,
    /// When the operator quarantined the nodes.
    pub(crate) quarantined_at: Option<u8>,
    /// A claim that the last step broke.
    pub(crate) broken: Option<Claim>,
}

/// One step.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Act {
    /// Time passes.
    Tick,
    /// A client starts an attempt.
    Acquire(usize),
    /// A client extends its lease with a TTL of this many ticks.
    Extend(usize, u8),
    /// A client releases its lease.
    Release(usize),
    /// A caller finishes, and its process retains the lease.
    Rest(usize),
    /// The next caller in the process reuses the idle lease.
    Reuse(usize),
    /// A recall arrives, be it late, repeated or meant for an earlier lease. One that is
    /// lost never arrives.
    Recall(usize),
    /// A writer downgrades to a reader.
    Downgrade(usize),
    /// A client hands its lease over.
    HandOver(usize),
    /// A client starts to adopt the handed-over lease.
    TakeUp(usize),
    /// The process dies.
    Die(usize),
    /// A client abandons its attempt.
    Abandon(usize),
    /// A client stops waiting for replies.
    GiveUp(usize),
    /// A client learns of a newer epoch.
    Learn(usize, u32),
    /// A message is delivered, and its reply arrives immediately.
    Deliver(Address),
    /// A message arrives; the answer is late, or lost.
    Defer(Address),
    /// A message is lost.
    Drop(Address),
    /// A message stays in flight although no client needs it.
    Linger(Address),
    /// A request will arrive twice.
    Repeat(Address),
    /// A node loses all its data, or all but its entries.
    Lose(usize, Entries),
    /// A process re-stamps a durable node.
    Restamp(usize),
    /// The operator seals a node.
    Seal(usize),
    /// The operator quarantines the reachable nodes.
    Quarantine,
    /// A node adopts epoch 2, as the operator requests.
    Adopt(usize),
    /// A node adopts the decided view of this epoch.
    Spread(u32, usize),
    /// A coordinator observes every node.
    Observe(usize),
    /// A coordinator acts on its last observation.
    Proceed(usize),
    /// A coordinator's message arrives.
    Obey(Order),
    /// A coordinator stops waiting for votes.
    Quit(usize),
    /// A starter takes a step.
    Start(usize),
    /// A node adopts what a starter has written.
    Follow(usize, usize),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Entries {
    Kept,
    Gone,
}

impl Model for Explored {
    type State = World;
    type Action = Act;

    fn init_states(&self) -> Vec<World> {
        let scenario = &self.scenario;
        let mut decided = vec![Arc::clone(&self.first)];
        decided.extend(self.second.clone().filter(|_| scenario.joint.is_some()));
        let views: Vec<&View> = decided.iter().map(|view| &**view).collect();
        let table = |home: usize| {
            let is_member =
                home < scenario.nodes || scenario.joint.is_some() && !scenario.has_retired;
            if is_member || scenario.is_prepared {
                let views = if is_member { &views[..] } else { &[] };
                let count = scenario.counts.get(home).copied().unwrap_or(0);
                faults::first(scenario, views, home, count)
            } else if scenario.has_retired {
                faults::retired(views.last().unwrap())
            } else if scenario.has_refusing_spares {
                awaiting_first_start()
            } else {
                LockTable::new("run-1")
            }
        };
        let nodes = (0..scenario.nodes + scenario.spares).map(|home| Shared::new(table(home)));
        let client = Shared::new(Client::new(Arc::clone(decided.last().unwrap())));
        let mut world = World {
            tick: 0,
            nodes: nodes.collect(),
            clients: [client.clone(), client],
            coordinators: Vec::new(),
            starters: (scenario.starters.iter())
                .map(|_| Shared::new(Starter::new()))
                .collect(),
            orders: Vec::new(),
            confirmed_ticks: vec![
                None;
                if scenario.is_standing_tracked() {
                    decided.len()
                } else {
                    0
                }
            ],
            decided,
            post: Vec::new(),
            fences: Fences::default(),
            handed: None,
            repeats: 0,
            drops: 0,
            losses: 0,
            copies: match scenario.loss {
                Some(Loss::Planned | Loss::Stepped) => vec![None; scenario.nodes + scenario.spares],
                _ => Vec::new(),
            },
            memories: if scenario.has_data_ages {
                vec![Memory::default(); scenario.nodes + scenario.spares]
            } else {
                Vec::new()
            },
            replaced: None,
            forced: 0,
            renewals: 0,
            quarantined_at: None,
            broken: None,
        };
        if scenario.is_confirmed {
            world.clients[0].update(Client::confirm_view);
        }
        let coordinators = 0..scenario.coordinators.len();
        let coordinators = coordinators.map(|who| Shared::new(Coordinator::new(self, who, &world)));
        world.coordinators = coordinators.collect();
        vec![world]
    }

    fn actions(&self, world: &World, acts: &mut Vec<Act>) {
        if world.broken.is_some() {
            return;
        }
        if let Some(address) = world.undecided() {
            self.fates(world, address, acts);
            return;
        }
        if world.tick < self.scenario.horizon {
            acts.push(Act::Tick);
        }
        for who in 0..world.clients.len() {
            self.acts_of(world, who, acts);
        }
        let replies = world
            .post
            .iter()
            .filter(|message| message.address.is_reply)
            .count();
        for message in &world.post {
            let address = message.address;
            if !self.is_renaming(world, &address) {
                acts.push(Act::Deliver(address));
                if !address.is_reply && !address.is_echo && replies < self.scenario.slow {
                    acts.push(Act::Defer(address));
                }
            }
            let is_repeatable = !address.is_reply
                && !address.is_echo
                && matches!(address.kind, Kind::Main | Kind::WriteBack);
            if is_repeatable && world.repeats < self.scenario.repeats {
                acts.push(Act::Repeat(address));
            }
        }
        self.node_faults(world, acts);
        self.acts_of_operator(world, acts);
        self.acts_of_coordinators(world, acts);
        self.acts_of_starters(world, acts);
    }

    fn next_state(&self, world: &World, act: Act) -> Option<World> {
        let mut next = world.clone();
        self.step(&mut next, act)?;
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        self.all_properties()
    }
}

impl Explored {
    pub(crate) fn new(scenario: Scenario) -> Self {
        let views = given(&scenario);
        let library = Library::default();
        views.iter().for_each(|view| library.store_document(view));
        let mut views = views.into_iter();
        Self {
            scenario,
            first: views.next().unwrap(),
            second: views.next(),
            library,
            rescued: Mutex::default(),
            seen: AtomicU64::new(0),
        }
    }

    /// Whether the coordinators have reached their last aim.
    pub(crate) fn is_last(&self, view: &View) -> bool {
        let aims = self.scenario.coordinators.iter().copied().flatten();
        let mut goals = aims.filter_map(|aim| match aim {
            Aim::Reach(_, to) => Some(to.topology() == *view.topology()),
            Aim::Out(nodes) => {
                Some(view.id().epoch > nth_epoch(1) && view.out().len() == nodes.len())
            }
            Aim::Keep | Aim::KeepRetired | Aim::Abort | Aim::Outdate => None,
        });
        view.next().is_none() && goals.next_back() == Some(true)
    }

    /// The possible fates of a request that its client no longer needs.
    fn fates(&self, world: &World, address: Address, acts: &mut Vec<Act>) {
        acts.push(Act::Deliver(address));
        if world.drops < self.scenario.drops {
            acts.push(Act::Drop(address));
        }
        let late = world.post.iter().filter(|message| message.is_late);
        let mut ways: Vec<_> = late.map(|message| message.address.way()).collect();
        ways.dedup();
        if ways.contains(&address.way()) || ways.len() < self.scenario.late {
            acts.push(Act::Linger(address));
        }
    }

    fn acts_of(&self, world: &World, who: usize, acts: &mut Vec<Act>) {
        let scenario = &self.scenario;
        let client = &world.clients[who];
        if scenario.dies && who == 0 && client.token.is_some() {
            acts.push(Act::Die(who));
        }
        let may_hand = scenario.hands && who == 0 && world.handed.is_none();
        // An ACQUIRE that arrives after the adoption leaves an entry until it expires (H1).
        let must_settle = scenario.claims.contains(&Claim::Transferred) && !world.post.is_empty();
        if may_hand && client.is_holder() && !must_settle {
            acts.push(Act::HandOver(who));
        }
        if let Some(op) = &client.op {
            if scenario.abandons && matches!(op.machine(), Some(Running::Attempt(_))) {
                acts.push(Act::Abandon(who));
            }
            if scenario.ends_mid_extend && client.is_holder() {
                acts.push(Act::Release(who));
            }
            // Within its first tick an operation has no reason to give up.
            if world.tick > op.t0 {
                acts.push(Act::GiveUp(who));
            }
            return;
        }
        let mut epochs: Vec<u32> = world.served().collect();
        epochs.sort_unstable();
        epochs.dedup();
        epochs.retain(|&epoch| epoch > client.view.id().epoch);
        acts.extend(epochs.into_iter().map(|epoch| Act::Learn(who, epoch)));
        if let Some(lease) = &client.lease {
            let is_of_use = lease.is_of_use(ttl(scenario.ttl, span(scenario.ttl)), at(world.tick));
            if !lease.is_last {
                acts.extend((scenario.retain > 0).then_some(Act::Recall(who)));
            }
            if lease.idle_since.is_some() {
                if is_of_use || scenario.is(Mutant::HandOverLate) {
                    acts.push(Act::Reuse(who));
                }
                return;
            }
            if !client.is_holder() {
                return;
            }
            acts.push(Act::Release(who));
            let is_own = !lease.token.mode().is_shared() || scenario.is(Mutant::SharedRetained);
            if is_of_use && !lease.is_last && is_own {
                acts.push(Act::Rest(who));
            }
            if client.extends < scenario.extends[who]
                && lease.is_extendable(&client.view, at(world.tick))
            {
                let ticks = scenario.extend_ttls.iter();
                acts.extend(ticks.map(|&ticks| Act::Extend(who, ticks)));
                if scenario.downgrades && !lease.token.mode().is_shared() {
                    acts.push(Act::Downgrade(who));
                }
            }
        } else {
            let is_first_named = who == 0
                || world.clients[0].attempts > 0
                || scenario.attempts[0] != scenario.attempts[1]
                || scenario.extends[0] != scenario.extends[1]
                || scenario.reads[0] != scenario.reads[1];
            if client.attempts < scenario.attempts[who] && is_first_named {
                acts.push(Act::Acquire(who));
                acts.extend(world.handed.as_ref().map(|_| Act::TakeUp(who)));
            }
        }
    }

    /// The faults that can hit the nodes.
    fn node_faults(&self, world: &World, acts: &mut Vec<Act>) {
        let scenario = &self.scenario;
        let initial_epoch = nth_epoch(if scenario.joint.is_some() { 2 } else { 1 });
        for (to, table) in world.nodes.iter().enumerate() {
            let is_losable = scenario.losable.contains(&to);
            let has_entry = table.live(at(world.tick)).next().is_some();
            match scenario.loss {
                Some(Loss::Vanish) if has_entry && is_losable => {
                    acts.push(Act::Lose(to, Entries::Gone))
                }
                Some(Loss::Wipe | Loss::Resync | Loss::Evict | Loss::Flush | Loss::Promote)
                    if world.losses < scenario.losses
                        && is_losable
                        && scenario.loss_tick.is_none_or(|tick| tick == world.tick)
                        && world.may_restart(scenario, to) =>
                {
                    acts.push(Act::Lose(to, Entries::Gone));
                }
                Some(
                    Loss::Failover
                    | Loss::Replacement
                    | Loss::QuarantinedSpare
                    | Loss::OutdatedSpare
                    | Loss::Durable
                    | Loss::EarlierCluster,
                ) if world.losses < scenario.losses
                    && is_losable
                    && faults::serves(table, initial_epoch) =>
                {
                    acts.push(Act::Lose(to, Entries::Gone));
                }
                Some(Loss::Failback)
                    if world.losses == 0 && faults::serves(table, nth_epoch(1))
                        || world.may_fail_back() =>
                {
                    acts.push(Act::Lose(to, Entries::Gone));
                }
                Some(Loss::Planned | Loss::Stepped) => world.plans(scenario, to, acts),
                Some(Loss::Restart) if world.losses < scenario.losses && is_losable => {
                    acts.push(Act::Lose(to, Entries::Gone));
                    if !scenario.is(Mutant::StampSurvives) {
                        acts.push(Act::Lose(to, Entries::Kept));
                    }
                }
                Some(Loss::Forced) if world.forced & 1 << to == 0 => {
                    let lease = world.clients[0].lease.as_ref();
                    if lease.is_some_and(|lease| world.is_entry(to, &lease.token)) {
                        acts.push(Act::Lose(to, Entries::Gone));
                    }
                }
                _ => {}
            }
            if world.may_restamp(scenario, to) {
                acts.push(Act::Restamp(to));
            }
        }
    }

    /// The steps by which the scenario's [`Change`] creates epoch 2.
    fn acts_of_operator(&self, world: &World, acts: &mut Vec<Act>) {
        let scenario = &self.scenario;
        for (to, table) in world.nodes.iter().enumerate() {
            let is_due = match scenario.change {
                Change::Never => false,
                Change::Adopt => true,
                Change::Reinitialise { .. } | Change::Force { .. } => world
                    .quarantined_at
                    .is_some_and(|since| world.tick >= since + scenario.wait()),
            };
            let is_cut_off = matches!(scenario.change, Change::Force { .. }) && to == 0;
            if is_due && !is_cut_off && !faults::serves(table, nth_epoch(2)) {
                acts.push(Act::Adopt(to));
            }
        }
        let is_coming = matches!(
            scenario.change,
            Change::Reinitialise { .. } | Change::Force { .. }
        );
        if is_coming && world.quarantined_at.is_none() {
            acts.push(Act::Quarantine);
        }
    }

    fn acts_of_coordinators(&self, world: &World, acts: &mut Vec<Act>) {
        for (who, coordinator) in world.coordinators.iter().enumerate() {
            let (may_read, may_act) = coordinator.may();
            if may_read {
                acts.push(Act::Observe(who));
            }
            if may_act && !self.scenario.is_eager {
                acts.push(Act::Proceed(who));
            }
            if coordinator.is_voting() {
                acts.push(Act::Quit(who));
            }
        }
        acts.extend(
            world
                .orders
                .iter()
                .map(|(order, _)| Act::Obey(order.clone())),
        );
        let is_changing = !world.coordinators.is_empty();
        if !is_changing || !self.scenario.is_spread {
            return;
        }
        let in_reach = |(to, _): &(usize, _)| !self.scenario.hidden.contains(to);
        for (to, table) in world.nodes.iter().enumerate().filter(in_reach) {
            let status = faults::status(table);
            for view in &world.decided {
                if faults::would_adopt(&self.scenario, &status, view, to) {
                    acts.push(Act::Spread(view.id().epoch, to));
                }
            }
        }
    }

    fn acts_of_starters(&self, world: &World, acts: &mut Vec<Act>) {
        for who in 0..world.starters.len() {
            if self.may_start(world, who) {
                acts.push(Act::Start(who));
            }
            let nodes = 0..world.nodes.len();
            let followers = nodes.filter(|&to| self.would_follow(world, who, to));
            acts.extend(followers.map(|to| Act::Follow(who, to)));
        }
    }

    /// Nodes are numbered in the order in which client 0's first request reaches them;
    /// any other order is this one under other names.
    fn is_renaming(&self, world: &World, address: &Address) -> bool {
        let is_first = |address: &Address| {
            let Address {
                client,
                attempt,
                serial,
                kind,
                ..
            } = *address;
            let is_request = !address.is_reply && !address.is_echo;
            is_request && (client, attempt, serial, kind) == (0, 1, 0, Kind::Main)
        };
        self.scenario.is_symmetric()
            && is_first(address)
            && world.post.iter().any(|message| {
                let other = &message.address;
                is_first(other) && other.node < address.node
            })
    }
}

impl World {
    /// Returns the first request with a token that its client no longer uses, for which the model
    /// has not yet chosen whether it arrives now, later or never.
    fn undecided(&self) -> Option<Address> {
        let is_open = |message: &&Shared<Message>| {
            let client = &self.clients[message.address.client];
            !message.is_late && message.token().is_some_and(|token| !client.uses(token))
        };
        self.post
            .iter()
            .find(is_open)
            .map(|message| message.address)
    }

    /// The epochs that are served.
    fn served(&self) -> impl Iterator<Item = u32> {
        let served = self.nodes.iter().map(|table| faults::served(table));
        served.flatten().map(|view| view.epoch)
    }

    /// Marks leases whose entries leave others a possible quorum in some view that
    /// can still be confirmed.
    pub(crate) fn watch(&mut self, model: &Explored) {
        let scenario = &model.scenario;
        self.note_standing(scenario);
        for who in 0..self.clients.len() {
            let Some(lease) = &self.clients[who].lease else {
                continue;
            };
            let is_over = at(self.tick) >= lease.record().valid_until();
            if is_over || lease.has_gap || scenario.extends[who] == 0 {
                continue;
            }
            let is_free = |home: usize| {
                let mut live = self.nodes[home].live(at(self.tick));
                !live.any(|(_, token, _)| token.is_of_holder(&lease.token))
            };
            let second = model.second.iter();
            let views = self.decided.iter().chain(second).enumerate();
            let is_to_be_had = |(index, view): (usize, &Arc<View>)| {
                let placement = view.place(&key());
                let open = placement.voters().iter().filter(|&voter| {
                    let home = home(view, placement.node(voter));
                    is_free(home) && faults::served(&self.nodes[home]) == Some(view.id())
                });
                placement.has_quorum(open.collect()) && self.is_confirmable(index, view, &placement)
            };
            if views.into_iter().any(is_to_be_had) {
                self.clients[who].update(|client| {
                    if let Some(lease) = &mut client.lease {
                        lease.has_gap = true;
                    }
                });
            }
        }
    }

    /// Once every node was reached, a lease that was released by force must not
    /// have a quorum again.
    pub(crate) fn check_freed(&mut self, model: &Explored) {
        let all = (1 << self.nodes.len()) - 1;
        if self.forced != all || !model.scenario.claims.contains(&Claim::Freed) {
            return;
        }
        let Some(lease) = &self.clients[0].lease else {
            return;
        };
        let holds = |&to: &usize| self.is_entry(to, &lease.token);
        if 2 * (0..self.nodes.len()).filter(holds).count() > self.nodes.len() {
            self.broken = self.broken.or(Some(Claim::Freed));
        }
    }

    fn is_confirmable(&self, index: usize, view: &View, placement: &Placement) -> bool {
        let confirmed_ticks = self.confirmed_ticks.get(index).copied().flatten();
        is_confirmed_by_votes(view, placement)
            || confirmed_ticks.is_some_and(|tick| at(self.tick) < at(tick) + view.view_lease())
    }

    fn note_standing(&mut self, scenario: &Scenario) {
        if !scenario.is_standing_tracked() {
            return;
        }
        self.confirmed_ticks.resize(self.decided.len(), None);
        for (view, confirmed_ticks) in self.decided.iter().zip(&mut self.confirmed_ticks) {
            let serves = |node| faults::served(&self.nodes[home(view, node)]) == Some(view.id());
            if view.has_majority(serves) {
                *confirmed_ticks = Some(self.tick);
            }
        }
    }
}
