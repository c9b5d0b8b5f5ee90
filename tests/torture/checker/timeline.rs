//! Indexes the history by call, key, worker and node.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::checker::Rules;
use crate::checker::entities::{Answer, Call, Extension, InjectedFault, Names, Worker};
use crate::checker::spans::Spans;
use crate::history::{Action, CallId, Fault, Record, Time};

/// How long a request may take to arrive where nothing delays it; also an
/// allowance for the observer and the machine.
pub(super) const MARGIN: Time = 250 * crate::history::MS;

/// The indexed history. Nodes, keys and views are numbered.
pub(super) struct Timeline<'a> {
    pub(super) rules: &'a Rules,
    pub(super) order: Vec<&'a Record>,
    pub(super) calls: Vec<Call>,
    places: HashMap<CallId, u32>,
    /// The calls for a key, in the order in which they began.
    pub(super) by_key: Vec<Vec<u32>>,
    pub(super) keys: Names<'a>,
    pub(super) nodes: Names<'a>,
    pub(super) views: Names<'a>,
    /// Replica sets, their nodes in order of number.
    pub(super) sets: Vec<Vec<u32>>,
    /// Views with two topologies: some key has more nodes than replicas there.
    pub(super) joint: BTreeSet<u32>,
    /// Which set a view gives a key.
    pub(super) placed: HashMap<(u32, u32), u32>,
    pub(super) workers: BTreeMap<u32, Worker>,
    /// The periods in which a process stalled without being paused. The servers may have stalled too.
    pub(super) stalls: Spans,
    pub(super) injected_faults: Vec<InjectedFault<'a>>,
    /// For each node, the periods in which requests to it may be delayed in transit.
    pub(super) held: Vec<Spans>,
    /// For each node, the periods in which its entries' TTLs are unreliable.
    pub(super) stepped: Vec<Spans>,
    /// Calls that have records, but no start record.
    pub(super) strays: BTreeSet<CallId>,
    pub(super) horizon: Time,
}

/// State that is only needed while reading.
#[derive(Default)]
struct Reading<'a> {
    sets: HashMap<&'a [String], u32>,
    sorted: HashMap<Vec<u32>, u32>,
    away: BTreeMap<u32, Vec<(Time, Time)>>,
    cpu_waits: BTreeMap<u32, Vec<(Time, Time)>>,
    /// Each stall, with its process.
    stalls: Vec<(u32, (Time, Time))>,
    /// For each node, when it was last inspected, and the gaps.
    observed_at: HashMap<&'a str, Time>,
    blind: Vec<(&'a str, (Time, Time))>,
    injected_faults: HashMap<u64, usize>,
}

impl<'a> Timeline<'a> {
    pub(super) fn read(records: &'a [Record], rules: &'a Rules) -> Self {
        let mut order: Vec<&Record> = records.iter().collect();
        // Records of one process stay in their order.
        order.sort_by_key(|record| record.at);
        let mut timeline = Self {
            rules,
            horizon: order.last().map_or(0, |record| record.at),
            order: Vec::new(),
            calls: Vec::new(),
            places: HashMap::new(),
            by_key: Vec::new(),
            keys: Names::default(),
            nodes: Names::default(),
            views: Names::default(),
            sets: vec![Vec::new()],
            joint: BTreeSet::new(),
            placed: HashMap::new(),
            workers: BTreeMap::new(),
            stalls: Spans::default(),
            injected_faults: Vec::new(),
            held: Vec::new(),
            stepped: Vec::new(),
            strays: BTreeSet::new(),
        };
        for node in &rules.nodes {
            timeline.nodes.id(node);
        }
        let mut reading = Reading::default();
        for &record in &order {
            timeline.workers.entry(record.by).or_default().last = record.at;
            timeline.take(&mut reading, record);
        }
        timeline.order = order;
        timeline.finish(reading);
        timeline
    }

    pub(super) fn place(&self, call_id: CallId) -> Option<usize> {
        self.places.get(&call_id).map(|&place| place as usize)
    }

    fn take(&mut self, reading: &mut Reading<'a>, record: &'a Record) {
        let at = record.at;
        match &record.action {
            Action::Requested {
                call_id,
                key,
                ttl,
                wait,
            } => self.asked(record, *call_id, key, (*ttl, *wait)),
            Action::Granted {
                call_id,
                decided_after,
                fence,
                until,
                view,
                replicas,
            } => {
                let (fence, until) = (*fence, *until);
                if let Some(call) = self.answered(*call_id, at, Answer::Granted) {
                    (call.fence, call.until, call.last_until) = (fence, until, until);
                    call.granted_after = at.min(*decided_after);
                    self.went_by(reading, *call_id, view, replicas);
                }
            }
            Action::Refused {
                call_id,
                refusal,
                view,
                replicas,
                error,
            } => {
                if let Some(call) = self.answered(*call_id, at, Answer::Refused(*refusal)) {
                    call.met_a_hold = error.contains("wall clock was stepped");
                    self.went_by(reading, *call_id, view, replicas);
                }
            }
            Action::IsOneOfMany { call_id, attempts } => self.allow_attempts(*call_id, *attempts),
            Action::Abandoned { call_id } => {
                self.answered(*call_id, at, Answer::Abandoned);
            }
            Action::Kept { .. }
            | Action::Extended { .. }
            | Action::Lost { .. }
            | Action::Ended { .. } => self.lease_event(at, &record.action),
            Action::Stalled { from } => {
                let away = reading.away.entry(record.by).or_default();
                away.push((*from, at));
                reading.stalls.push((record.by, (*from, at)));
            }
            Action::WaitedForCpu { from } => {
                let waits = reading.cpu_waits.entry(record.by).or_default();
                waits.push((*from, at));
            }
            Action::Observed { node, .. } => {
                // A node that does not answer the observer delays other requests
                // as well, whatever the reason.
                let last = reading.observed_at.insert(node, at).unwrap_or(at);
                if at > last + MARGIN {
                    reading.blind.push((node, (last, at)));
                }
                self.named(&record.action);
            }
            action => self.befell(reading, at, action),
        }
    }

    /// Faults of nodes and workers, and keys that are named.
    fn befell(&mut self, reading: &mut Reading<'a>, at: Time, action: &'a Action) {
        match action {
            Action::FaultStarted { id, fault } => self.injected(reading, at, *id, fault),
            Action::FaultEnded { id } => {
                if let Some(&place) = reading.injected_faults.get(id) {
                    self.injected_faults[place].repaired = at;
                }
            }
            Action::FinalAcquire { key, .. } => {
                self.key(key);
            }
            _ => {}
        }
    }

    fn key(&mut self, key: &'a str) -> u32 {
        let id = self.keys.id(key);
        if self.by_key.len() < self.keys.len() {
            self.by_key.push(Vec::new());
        }
        id
    }

    fn asked(&mut self, record: &Record, call_id: CallId, key: &'a str, (ttl, wait): (Time, Time)) {
        let key = self.key(key);
        let place = self.calls.len() as u32;
        self.places.insert(call_id, place);
        self.by_key[key as usize].push(place);
        self.calls.push(Call {
            call_id,
            by: record.by,
            key,
            asked: record.at,
            ttl,
            wait,
            full_attempts: 0,
            answer: Answer::None,
            met_a_hold: false,
            done: Time::MAX,
            fence: 0,
            until: 0,
            view: 0,
            set: 0,
            last_until: 0,
            moves: Vec::new(),
            ended: None,
            lost: None,
            lost_after: None,
            granted_after: 0,
            killed_at: None,
        });
    }

    fn allow_attempts(&mut self, call_id: CallId, attempts: u64) {
        if let Some(call) = self.call(call_id) {
            call.full_attempts = attempts;
        }
    }

    fn call(&mut self, call_id: CallId) -> Option<&mut Call> {
        let Some(place) = self.place(call_id) else {
            self.strays.insert(call_id);
            return None;
        };
        self.calls.get_mut(place)
    }

    fn answered(&mut self, call_id: CallId, at: Time, answer: Answer) -> Option<&mut Call> {
        let call = self.call(call_id)?;
        (call.answer, call.done) = (answer, at);
        Some(call)
    }

    fn went_by(
        &mut self,
        reading: &mut Reading<'a>,
        call_id: CallId,
        view: &'a str,
        set: &'a [String],
    ) {
        let view = self.views.id(view);
        if set.len() > self.rules.replicas {
            self.joint.insert(view);
        }
        let known = reading.sets.get(set).copied();
        let set = known.unwrap_or_else(|| {
            let mut sorted: Vec<u32> = set.iter().map(|node| self.nodes.id(node)).collect();
            sorted.sort_unstable();
            let id = *reading.sorted.entry(sorted.clone()).or_insert_with(|| {
                self.sets.push(sorted);
                (self.sets.len() - 1) as u32
            });
            reading.sets.insert(set, id);
            id
        });
        if let Some(call) = self.call(call_id) {
            (call.view, call.set) = (view, set);
            let key = call.key;
            self.placed.insert((key, view), set);
        }
    }

    fn lease_event(&mut self, at: Time, action: &Action) {
        match *action {
            Action::Kept {
                call_id,
                decided_after,
                until,
            } => self.moved(call_id, decided_after, at, until),
            // The `Kept` before it has told when this was decided.
            Action::Extended {
                call_id,
                until: Some(until),
            } => self.moved(call_id, 0, at, until),
            Action::Lost {
                call_id,
                decided_after,
            } => {
                if let Some(call) = self.call(call_id).filter(|it| it.lost.is_none()) {
                    (call.lost, call.lost_after) = (Some(at), decided_after);
                }
            }
            Action::Ended { call_id } => {
                if let Some(call) = self.call(call_id) {
                    call.ended.get_or_insert(at);
                }
            }
            _ => {}
        }
    }

    fn moved(&mut self, call_id: CallId, after: Time, at: Time, until: Time) {
        if let Some(call) = self.call(call_id) {
            call.moves.push(Extension { after, at, until });
            call.last_until = call.last_until.max(until);
        }
    }

    fn named(&mut self, action: &'a Action) {
        let Action::Observed {
            node,
            serves,
            entries,
            ..
        } = action
        else {
            return;
        };
        self.nodes.id(node);
        if let Some(view) = serves {
            self.views.id(view);
        }
        for (key, ..) in entries {
            self.key(key);
        }
    }

    fn injected(&mut self, reading: &mut Reading<'a>, at: Time, id: u64, fault: &'a Fault) {
        if let Some(node) = fault.node() {
            self.nodes.id(node);
        }
        let is_momentary = matches!(
            fault,
            Fault::Flushed { .. } | Fault::ScriptsFlushed { .. } | Fault::Disconnected { .. }
        );
        reading
            .injected_faults
            .insert(id, self.injected_faults.len());
        self.injected_faults.push(InjectedFault {
            fault,
            injected: at,
            repaired: if is_momentary { at } else { Time::MAX },
        });
    }

    /// Returns the stalls that no injected pause explains. A CPU that stops delays the threads of any
    /// process, including ringlock's, while that process's detectors may be on another CPU.
    fn machine_stalls(&self, stalls: &[(u32, (Time, Time))]) -> Spans {
        let is_pause = |by: u32, (from, to): (Time, Time)| {
            self.injected_faults.iter().any(|it| {
                matches!(*it.fault, Fault::Paused { worker } if worker == by)
                    && it.injected <= to
                    && from <= it.repaired
            })
        };
        let unexplained = stalls.iter().filter(|&&(by, span)| !is_pause(by, span));
        unexplained.map(|&(_, span)| span).collect()
    }

    fn finish(&mut self, mut reading: Reading<'a>) {
        for injected_fault in &self.injected_faults {
            match injected_fault.fault {
                Fault::Paused { worker } => {
                    let away = reading.away.entry(*worker).or_default();
                    away.push((injected_fault.injected, injected_fault.repaired));
                }
                Fault::WorkerKilled { worker } => {
                    // A stall is recorded at its end, which the worker may not have seen.
                    let away = reading.away.entry(*worker).or_default();
                    away.push((
                        injected_fault.injected.saturating_sub(MARGIN),
                        injected_fault.injected,
                    ));
                    let worker = self.workers.entry(*worker).or_default();
                    worker.killed_at = Some(injected_fault.injected);
                }
                _ => {}
            }
        }
        for (by, away) in reading.away {
            self.workers.entry(by).or_default().away = away.into_iter().collect();
        }
        self.stalls = self.machine_stalls(&reading.stalls);
        for (by, worker) in &mut self.workers {
            let cpu_waits = reading.cpu_waits.remove(by).unwrap_or_default();
            worker.without_cpu = worker.away.iter().chain(cpu_waits).collect();
            let without_cpu = worker.without_cpu.iter();
            worker.delayed = without_cpu.chain(self.stalls.iter()).collect();
        }
        for call in &mut self.calls {
            call.killed_at = self
                .workers
                .get(&call.by)
                .and_then(|worker| worker.killed_at);
        }
        let max_ttl = self.rules.max_ttl;
        let blind = reading.blind.iter().map(|&(node, span)| (Some(node), span));
        let holding = self.injected_faults.iter().filter(|injected_fault| {
            injected_fault.fault.silences() || matches!(injected_fault.fault, Fault::Slow { .. })
        });
        let holding = holding.map(|it| (it.fault.node(), (it.injected, it.repaired)));
        let late =
            |(node, (from, to)): (_, (Time, Time))| (node, (from, to.saturating_add(MARGIN)));
        self.held = self.spread(blind.chain(holding).map(late));
        self.stepped = self.by_node(|injected_fault| {
            let Fault::Stepped { millis, .. } = injected_fault.fault else {
                return None;
            };
            // When the clock is set back again, existing entries last longer.
            let after = max_ttl + millis * crate::history::MS;
            Some((
                injected_fault.injected,
                injected_fault.repaired.saturating_add(after),
            ))
        });
    }

    /// Maps each node's faults to time spans with `span`.
    pub(super) fn by_node(
        &self,
        span: impl Fn(&InjectedFault<'_>) -> Option<(Time, Time)>,
    ) -> Vec<Spans> {
        let of = |injected_fault: &InjectedFault<'a>| {
            Some((injected_fault.fault.node(), span(injected_fault)?))
        };
        self.spread(self.injected_faults.iter().filter_map(of))
    }

    fn spread<'b>(
        &self,
        spans: impl Iterator<Item = (Option<&'b str>, (Time, Time))>,
    ) -> Vec<Spans> {
        let mut spread = vec![Vec::new(); self.nodes.len()];
        for (node, span) in spans {
            if let Some(node) = node.and_then(|node| self.nodes.find(node)) {
                spread[node as usize].push(span);
            }
        }
        spread.into_iter().map(Spans::from_iter).collect()
    }

    /// How long the worker ran from `from` to `to`.
    pub(super) fn running(&self, by: u32, from: Time, to: Time) -> Time {
        let worker = self.workers.get(&by);
        let without_cpu = worker.map_or(0, |worker| worker.without_cpu.within(from, to));
        to.saturating_sub(from).saturating_sub(without_cpu)
    }

    /// Whether the worker did not run at some moment from `from` to `to`.
    pub(super) fn was_away(&self, by: u32, from: Time, to: Time) -> bool {
        let worker = self.workers.get(&by);
        worker.is_some_and(|worker| worker.away.touch(from, to))
    }

    /// Whether a node selected by `is_meant` had its clock stepped within `max_ttl` before `at`.
    pub(super) fn was_stepped(&self, at: Time, is_meant: impl Fn(u32) -> bool) -> bool {
        let since = at.saturating_sub(self.rules.max_ttl);
        self.injected_faults.iter().any(|injected_fault| {
            let node = injected_fault
                .fault
                .node()
                .and_then(|node| self.nodes.find(node));
            matches!(injected_fault.fault, Fault::Stepped { .. })
                && node.is_some_and(&is_meant)
                && injected_fault.injected <= at
                && since <= injected_fault.repaired
        })
    }

    /// Returns the time after which a call sends no more requests.
    pub(super) fn over(&self, call: &Call) -> Time {
        // The worker may have kept running after the decision to kill it.
        let worker = self.workers.get(&call.by);
        let killed_at = call
            .killed_at
            .map(|killed_at| worker.map_or(killed_at, |w| w.last.max(killed_at)));
        match call.answer {
            Answer::None => killed_at.unwrap_or(Time::MAX),
            Answer::Granted => {
                let ends = [call.ended, call.lost, killed_at].into_iter().flatten();
                ends.fold(call.last_until, Time::min)
            }
            Answer::Refused(_) | Answer::Abandoned => call.done,
        }
    }

    /// How many of a full replica set must agree.
    pub(super) fn quorum(&self) -> usize {
        self.rules.replicas / 2 + 1
    }
}
