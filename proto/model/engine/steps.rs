//! The effect of each step.

use ringlock_proto::lease::Token;
use ringlock_proto::membership::data_loss::OnDataLoss;
use ringlock_proto::node::lock_table::LockTable;
use ringlock_proto::node::message::Reply;

use crate::engine::client::{Client, Op};
use crate::engine::cluster::earlier_view;
use crate::engine::cluster::{SECOND_NONCE, key};
use crate::engine::cow::Shared;
use crate::engine::faults;
use crate::engine::network::{Address, Body, Kind, Message};
use crate::engine::outcomes::Context;
use crate::engine::pipeline::{self, Advance};
use crate::engine::properties::{Claim, Seen, are_apart};
use crate::engine::scenario::{Change, Loss, Mutant, Scenario, at};
use crate::engine::transfer::Transfer;
use crate::engine::world::{Act, Entries, Explored, World};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Answering {
    AtOnce,
    Later,
}

impl Act {
    /// Whether nodes or coordinators take the step, and no client.
    fn is_of_nodes(&self) -> bool {
        matches!(
            self,
            Act::Spread(..)
                | Act::Obey(_)
                | Act::Observe(_)
                | Act::Proceed(_)
                | Act::Lose(..)
                | Act::Restamp(_)
                | Act::Seal(_)
                | Act::Start(_)
                | Act::Follow(..)
        )
    }
}

impl Explored {
    /// `None` if the step has no effect.
    pub(crate) fn step(&self, world: &mut World, act: Act) -> Option<()> {
        let is_of_nodes = act.is_of_nodes();
        match act {
            Act::Tick => self.tick(world),
            Act::Acquire(who) => {
                self.turn(world, who, Client::acquire);
                world.note_intent(who);
            }
            Act::Extend(who, ticks) => {
                world.note_renewal(&self.scenario, who);
                self.turn(world, who, |client, context| client.extend(context, ticks));
            }
            Act::Release(who) => self.turn(world, who, Client::leave),
            Act::Rest(who) => self.turn(world, who, Client::rest_lease),
            Act::Reuse(who) => self.turn(world, who, Client::reuse),
            Act::Recall(who) => self.turn(world, who, Client::recall),
            Act::Downgrade(who) => self.turn(world, who, Client::downgrade),
            Act::HandOver(who) => {
                world.handed = Transfer::from_client(&world.clients[who]);
                self.turn(world, who, Client::hand_over);
            }
            Act::TakeUp(who) => self.turn(world, who, Client::adopt),
            Act::Die(who) => self.turn(world, who, Client::die),
            Act::Abandon(who) => self.turn(world, who, Client::abandon),
            Act::GiveUp(who) => self.turn(world, who, Client::give_up),
            Act::Learn(who, epoch) => {
                let served = world
                    .nodes
                    .iter()
                    .find_map(|table| faults::served(table).filter(|served| served.epoch == epoch));
                let view = self.library.find(served?);
                self.turn(world, who, |client, context| client.learn(context, &view));
            }
            Act::Deliver(address) => self.deliver(world, address, Answering::AtOnce),
            Act::Defer(address) => self.deliver(world, address, Answering::Later),
            Act::Drop(address) => {
                world.drops += 1;
                world.post.retain(|message| message.address != address);
            }
            Act::Linger(address) => {
                if let Some(index) = position(world, address) {
                    world.post[index].update(|message| message.is_late = true);
                }
            }
            Act::Repeat(address) => repeat(world, address),
            Act::Lose(to, entries) => self.lose(world, to, entries),
            Act::Restamp(to) => self.restamp(world, to),
            Act::Seal(to) => self.seal(world, to),
            Act::Quarantine => self.quarantine(world),
            Act::Adopt(to) => {
                let view = self.second.as_ref()?;
                world.nodes[to].update(|table| faults::adopt(table, view, to));
            }
            Act::Spread(epoch, to) => self.spread(world, epoch, to),
            Act::Observe(who) => {
                self.read_nodes(world, who);
                if self.scenario.is_eager {
                    // Even if nothing follows, the observation counts.
                    let _ = self.act(world, who);
                }
            }
            Act::Proceed(who) => self.act(world, who)?,
            Act::Obey(order) => self.obey(world, &order),
            Act::Quit(who) => self.quit(world, who),
            Act::Start(who) => self.start(world, who),
            Act::Follow(who, to) => self.follow(world, who, to),
        }
        self.settle(world, is_of_nodes);
        Some(())
    }

    /// Does the bookkeeping that follows every step.
    fn settle(&self, world: &mut World, is_of_nodes: bool) {
        world.forget();
        world.post.sort_unstable_by_key(|message| message.address);
        world.orders.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        world.watch(self);
        world.check_freed(self);
        world.forget_intents();
        if self.scenario.reads != [false; 2] && world.is_held_by_both() {
            self.see(Seen::ReadTogether);
        }
        if self.scenario.on_data_loss == OnDataLoss::Continue && !are_apart(world) {
            self.see(Seen::TwoHolders);
        }
        if is_of_nodes && self.scenario.claims.contains(&Claim::NeverStuck) && self.is_stuck(world)
        {
            world.broken = world.broken.or(Some(Claim::NeverStuck));
        }
    }

    fn tick(&self, world: &mut World) {
        world.tick += 1;
        let now = at(world.tick);
        for table in &mut world.nodes {
            if table.live(at(world.tick - 1)).count() > table.live(now).count() {
                table.update(|table| table.sweep(now));
            }
        }
        let replaced = world.replaced.iter_mut().map(|(table, _)| table);
        for table in world.copies.iter_mut().flatten().chain(replaced) {
            table.update(|table| table.sweep(now));
        }
        for who in 0..world.clients.len() {
            self.turn(world, who, Client::read_clock);
        }
    }

    fn turn(&self, world: &mut World, who: usize, act: impl FnOnce(&mut Client, &mut Context<'_>)) {
        let mut context = Context {
            model: self,
            who,
            tick: world.tick,
            fences: &mut world.fences,
            handed: world.handed.as_ref(),
            outbox: Vec::new(),
            broken: None,
        };
        let before = world.clients[who].token.clone();
        let was_behind = world.clients[who].is_behind_intent();
        world.clients[who].update(|client| act(client, &mut context));
        let Context { outbox, broken, .. } = context;
        world.post.extend(outbox.into_iter().map(Shared::new));
        world.broken = world.broken.or(broken);
        if was_behind && world.clients[who].lease.is_some() && world.is_reserved() {
            world.record_violation(Claim::NotPassed, &self.scenario);
        }
        // The entries of a dead client or a handed-over lease are not released.
        let is_dead = world.clients[who].is_dead();
        let handed = world.handed.as_ref().map(|handed| &handed.token);
        if let Some(token) = before
            && !is_dead
            && handed != Some(&token)
            && !world.clients[who].uses(&token)
        {
            let mut nodes = 0..world.nodes.len();
            if nodes.any(|node| world.is_left_on(node, &token)) {
                world.record_violation(Claim::NoOrphan, &self.scenario);
            }
        }
    }

    fn deliver(&self, world: &mut World, address: Address, answering: Answering) {
        let Some(index) = position(world, address) else {
            return;
        };
        let message = world.post.remove(index);
        if let Body::Send(reply) = &message.body {
            self.turn(world, address.client, |client, context| {
                client.hear(context, address, reply);
            });
            return;
        }
        if self.scenario.is_ordered && !self.scenario.is(Mutant::ReleaseOvertakes) {
            let lost = |other: &Shared<Message>| other.address.precedes(&address);
            world.post.retain(|other| !lost(other));
        }
        if let Some(token) = message.token()
            && message.releases(token, address.node)
            && world.is_coming(address.node, token)
            && !world.is_released_again(&address)
        {
            world.record_violation(Claim::NoOrphan, &self.scenario);
        }
        let others = world.others(&self.scenario, &message);
        let advance = pipeline::advance(&self.scenario, world, &message);
        let reply = match advance {
            Advance::Whole => self.carry_out(world, &message),
            Advance::Done(reply) => Some(reply),
            Advance::Part(progress) => {
                let mut rest = (*message).clone();
                rest.progress = Some(progress);
                world.post.push(Shared::new(rest));
                return;
            }
        };
        let Some(reply) = reply else {
            return;
        };
        if let Some(token) = message.token()
            && message.releases(token, address.node)
            && matches!(reply, Reply::Stale(_))
            && world.is_entry(address.node, token)
        {
            world.record_violation(Claim::NoOrphan, &self.scenario);
        }
        if !others
            .iter()
            .all(|other| world.is_entry(address.node, other))
        {
            world.record_violation(Claim::NotTaken, &self.scenario);
        }
        if matches!(reply, Reply::Made { .. }) {
            self.see(Seen::Healed);
        }
        let address = Address {
            is_reply: true,
            ..address
        };
        if address.is_echo || !world.clients[address.client].reads(&address) {
            return;
        }
        match answering {
            Answering::AtOnce => self.turn(world, address.client, |client, context| {
                client.hear(context, address, &reply);
            }),
            Answering::Later => world.post.push(Shared::new(Message {
                address,
                is_late: false,
                progress: None,
                body: Body::Send(reply),
            })),
        }
    }

    /// Delivers a request to the server that its client is connected to.
    fn carry_out(&self, world: &mut World, message: &Message) -> Option<Reply> {
        let is_replaced = world.swap_replaced(&message.address);
        let reply = faults::carry_out(&self.scenario, world, message);
        world.swap_replaced(&message.address);
        if is_replaced && matches!(reply, Some(Reply::Granted { .. })) {
            self.see(Seen::GrantedByReplaced);
        }
        reply
    }

    fn lose(&self, world: &mut World, to: usize, entries: Entries) {
        self.check_restart(world, to);
        world.losses += 1;
        if let (Some(memory), Some(loss)) = (world.memories.get_mut(to), self.scenario.loss) {
            memory.lose(loss, world.tick);
        }
        match self.scenario.loss {
            Some(Loss::Wipe) => world.nodes[to] = faults::wiped(self, to),
            Some(Loss::Flush | Loss::Promote) => {
                world.nodes[to] = Shared::new(LockTable::new("run-1"));
            }
            Some(Loss::Failover) => world.fail_over(to),
            Some(Loss::QuarantinedSpare | Loss::OutdatedSpare) => world.nodes[to] = self.spare(to),
            Some(Loss::Failback) => world.fail_over_or_back(),
            Some(Loss::Replacement) => {
                world.fail_over(to);
                world.nodes[to] = Shared::new(LockTable::new("run-2"));
            }
            Some(Loss::Durable) => world.nodes[to].update(|table| {
                table.restart("run-2");
                if self.scenario.is(Mutant::RestampAfterLoss) {
                    table.delete(&key());
                }
            }),
            Some(Loss::EarlierCluster) => {
                world.nodes[to] = faults::restored(&earlier_view(self.source(0)));
            }
            Some(Loss::Resync) => world.nodes[to] = faults::resynced(self, to),
            Some(Loss::Evict) => world.nodes[to].update(|table| {
                table.delete(&key());
                table.restart("run-2");
            }),
            Some(Loss::Restart) => world.nodes[to].update(|table| {
                if entries == Entries::Gone {
                    table.delete(&key());
                }
                if !self.scenario.is(Mutant::StampSurvives) {
                    table.restart("run-2");
                }
            }),
            Some(Loss::Planned | Loss::Stepped) => self.restart(world, to, entries),
            Some(Loss::Vanish) => {
                world.losses -= 1;
                world.nodes[to].update(|table| table.delete(&key()));
            }
            Some(Loss::Forced) => {
                world.losses -= 1;
                world.forced |= 1 << to;
                world.nodes[to].update(|table| table.delete(&key()));
            }
            None => {}
        }
    }

    fn quarantine(&self, world: &mut World) {
        world.quarantined_at = Some(world.tick);
        let now = at(world.tick);
        let is_force = matches!(self.scenario.change, Change::Force { .. });
        for table in world.nodes.iter_mut().skip(usize::from(is_force)) {
            if !is_force {
                *table = Shared::new(LockTable::new("run-2"));
            }
            table.update(|table| faults::quarantine(table, now, SECOND_NONCE));
        }
    }
}

/// A request will arrive a second time.
fn repeat(world: &mut World, address: Address) {
    world.repeats += 1;
    if let Some(index) = position(world, address) {
        let mut message = (*world.post[index]).clone();
        message.address.is_echo = true;
        world.post.push(Shared::new(message));
    }
}

fn position(world: &World, address: Address) -> Option<usize> {
    let mut requests = world.post.iter();
    requests.position(|message| message.address == address)
}

impl World {
    pub(crate) fn record_violation(&mut self, claim: Claim, scenario: &Scenario) {
        if scenario.claims.contains(&claim) {
            self.broken = self.broken.or(Some(claim));
        }
    }

    pub(crate) fn is_entry(&self, node: usize, token: &Token) -> bool {
        let replaced = self.replaced.iter().filter(|_| node == 0);
        let tables = replaced.map(|(table, _)| table).chain([&self.nodes[node]]);
        let mut live = tables.flat_map(|table| table.live(at(self.tick)));
        live.any(|(_, holder, _)| holder.is_of_holder(token))
    }

    /// Whether a request is in flight that would create an entry.
    fn is_coming(&self, node: usize, token: &Token) -> bool {
        let mut requests = self.post.iter();
        requests.any(|message| message.address.node == node && message.makes(token))
    }

    /// Whether an entry that an extend creates after the release at `address` will be cleaned up:
    /// the extend is still running, or has sent its own release.
    fn is_released_again(&self, address: &Address) -> bool {
        let mut later = self.post.iter().map(|message| &message.address);
        let op = self.clients[address.client].op.as_ref();
        op.is_some_and(Op::is_left_over)
            || later.any(|other| other.kind == Kind::LateRelease && address.precedes(other))
    }

    /// Whether a node has or may get an entry that no request will delete.
    fn is_left_on(&self, node: usize, token: &Token) -> bool {
        let mut requests = self.post.iter();
        (self.is_entry(node, token) || self.is_coming(node, token))
            && !requests.any(|message| message.releases(token, node))
    }

    /// Drops state that can no longer have an effect, so that equivalent states are merged.
    fn forget(&mut self) {
        let clients = &self.clients;
        self.post.retain(|message| {
            let address = &message.address;
            let is_wanted = address.is_reply || address.kind == Kind::Probe;
            !is_wanted || clients[address.client].reads(address)
        });
        // Of a token that no client uses, only requests that create, raise or delete
        // an entry matter.
        let is_inert = |message: &Shared<Message>| {
            let Address { client, node, .. } = message.address;
            message.token().is_some_and(|token| {
                !self.clients[client].uses(token)
                    && !self.is_entry(node, token)
                    && !self.is_coming(node, token)
                    && !self.clients[client].reads(&message.address)
            })
        };
        let inert: Vec<bool> = self.post.iter().map(is_inert).collect();
        let mut inert = inert.into_iter();
        self.post.retain(|_| inert.next() != Some(true));
        let Self { clients, post, .. } = self;
        for (who, client) in clients.iter_mut().enumerate() {
            let is_awaited = |serial| {
                post.iter().any(|message| {
                    let Address {
                        client,
                        serial: own,
                        kind,
                        ..
                    } = message.address;
                    (client, own) == (who, serial) && matches!(kind, Kind::Main | Kind::Heal)
                })
            };
            if client.is_resting_late() {
                client.update(Client::rest);
            }
            if client.tail().is_some_and(|serial| !is_awaited(serial)) {
                client.update(Client::cut_tail);
            }
        }
    }
}
