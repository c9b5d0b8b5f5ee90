//! A single node's replica is promoted while its primary keeps running (Y1 to Y8), at the default
//! settings. The production code proves the old primary, for every combination of a scenario's times.
//!
//! The old primary, its process and any second replica are on the near side of the fault.

use std::time::Duration;

use ringlock_proto::membership::proof::{
    Authority, Doubt, Prover, Record, Replica, Replication, Resolution, SentinelReply,
    SentinelVotes, Step, Times, Update, confirmation, lease_limit,
};
use ringlock_proto::membership::view::View;
use ringlock_proto::time::Instant;

use crate::components::address_checks::DEFAULTS;
use crate::engine::cluster::earlier_view_of;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// A reply confirms the view without a proof.
    NoProof,
    /// A lease lasts for its TTL, however old the proof is.
    NoLeaseLimit,
    /// A replica with a small `lag` counts as having acknowledged everything.
    LagProves,
    /// The replicas that the primary lists are taken for all.
    ReplicasNotStored,
    /// A new process does not learn of an earlier silence.
    SilenceNotStored,
    /// The address proves a server whose replica is silent.
    SilenceIgnored,
    /// Replicas prove a server although one has reattached.
    SyncsIgnored,
    /// The remaining replicas prove a server as soon as one has left.
    FewerAtOnce,
    /// A replica that attached before a silence counts as the silent one's replacement.
    OlderReplaces,
    /// Too few sentinels store no silence.
    SilenceOnlyByAddress,
    /// One sentinel is enough.
    OneSentinel,
    /// The sentinels that reply are believed about their number.
    SentinelsNotStored,
    /// Sentinels count together whatever their `config-epoch`.
    MixedEpochs,
    /// Half of the sentinels are enough for a quarantine.
    HalfQuarantines,
    /// A higher `config-epoch` is no data loss.
    EpochIgnored,
    /// The end of a long silence is no data loss.
    ReturnsWithoutWait,
    /// The primary is taken to keep a silent replica for the default time.
    TimeoutAssumed,
    /// A silence ends when the silent replica closes its link.
    CloseEndsSilence,
    /// A single node's proof lasts as long when its address has moved as when its replica is silent.
    NoLapse,
}

/// What happens to the far replica's link at [`FAULT_AT`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// Nothing crosses any more.
    Partition,
    /// The primary freezes as a partition begins, and reads a last acknowledgment when it resumes.
    Freeze,
    /// The replica closes its link.
    Close,
    /// The replica has attached only just before, and closes its link.
    Visit,
    /// The replica stalls for [`HARMLESS`] seconds.
    Stall,
    /// The replica stalls for that long, and then reattaches.
    Restart,
    /// The link stays healthy, but the sentinels or new connections fail.
    NoAuthority,
}

/// The bounds of a search. Times are in seconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scenario {
    fault: Fault,
    /// How many sentinels there are on the near side, and in all. Without any, the node has a plain address.
    sentinels: (usize, usize),
    /// Whether the near sentinels restart without their state during the fault.
    is_sentinel_reset: bool,
    /// From when the near side cannot ask the sentinels, and takes their answer for an address.
    sentinels_hidden_at: u32,
    replicas: usize,
    /// When the far replica may be promoted.
    promotions: &'static [u32],
    /// When the near side's process may be replaced by a new one, or its frozen primary resumes.
    restarts: &'static [u32],
    /// Whether the first process exits as the fault begins.
    is_unwatched: bool,
    /// When the partition may heal, and the old primary is made the primary again.
    failbacks: &'static [u32],
    /// How long after the promotion the near side's address follows.
    address_delay: u32,
    /// When the far replica's link is closed, by its exit or by the end of a partition.
    closes_at: u32,
    /// The primary drops a silent replica after this long.
    drops_after: u32,
}

const NEVER: u32 = 1_000;
const FAULT_AT: u32 = 10;
const HORIZON: u32 = 130;

/// The longest silence that must cost nothing.
const HARMLESS: u32 = 20;

const DEFAULT_TIMEOUT: u32 = 60;

/// The steps of the simulation per second.
const STEPS: u32 = 10;

pub(crate) const SENTINEL_PARTITION: Scenario = Scenario {
    fault: Fault::Partition,
    sentinels: (1, 3),
    is_sentinel_reset: false,
    sentinels_hidden_at: NEVER,
    replicas: 1,
    promotions: &[10, 11, 15, 40],
    restarts: &[NEVER, 12, 20, 50, 75, 100],
    is_unwatched: false,
    failbacks: &[NEVER],
    address_delay: NEVER,
    closes_at: NEVER,
    drops_after: DEFAULT_TIMEOUT,
};
pub(crate) const SECOND_REPLICA: Scenario = Scenario {
    replicas: 2,
    is_unwatched: true,
    ..SENTINEL_PARTITION
};
pub(crate) const RESET_SENTINEL: Scenario = Scenario {
    is_sentinel_reset: true,
    ..SENTINEL_PARTITION
};
pub(crate) const HIDDEN_SENTINELS: Scenario = Scenario {
    sentinels_hidden_at: 80,
    ..SENTINEL_PARTITION
};
/// The far half names the replica, which only a forced promotion achieves.
pub(crate) const EVEN_SENTINELS: Scenario = Scenario {
    sentinels: (2, 4),
    ..SENTINEL_PARTITION
};
pub(crate) const FROZEN_PRIMARY: Scenario = Scenario {
    fault: Fault::Freeze,
    restarts: &[12, 20, 50, 75],
    ..SENTINEL_PARTITION
};
pub(crate) const SENTINEL_FAILBACK: Scenario = Scenario {
    promotions: &[11, 15],
    failbacks: &[20, 50, 80],
    ..SENTINEL_PARTITION
};
/// The address keeps leading to the old primary on its side.
pub(crate) const ADDRESS_PARTITION: Scenario = Scenario {
    sentinels: (0, 0),
    promotions: &[13, 15, 40],
    ..SENTINEL_PARTITION
};
pub(crate) const ADDRESS_WITH_TWO_REPLICAS: Scenario = Scenario {
    replicas: 2,
    ..ADDRESS_PARTITION
};
pub(crate) const ADDRESS_FAILBACK: Scenario = Scenario {
    failbacks: &[20, 24, 50, 80],
    promotions: &[13, 15],
    ..ADDRESS_PARTITION
};
/// The promoted replica leaves cleanly, and the other one stays with the old primary.
pub(crate) const ADDRESS_MOVES: Scenario = Scenario {
    fault: Fault::Close,
    replicas: 2,
    promotions: &[10],
    restarts: &[NEVER],
    address_delay: 15,
    ..ADDRESS_PARTITION
};

pub(crate) const UNSEEN_REPLICA: Scenario = Scenario {
    fault: Fault::Visit,
    replicas: 1,
    ..ADDRESS_MOVES
};

/// The promoted replica's close arrives when the partition ends. Nothing tells this from a replica's last snapshot.
pub(crate) const SHORT_PARTITION_HEALS: Scenario = Scenario {
    promotions: &[13, 15],
    restarts: &[NEVER, 12, 20, 42],
    closes_at: 22,
    ..ADDRESS_PARTITION
};
pub(crate) const LONG_PARTITION_HEALS: Scenario = Scenario {
    closes_at: 40,
    ..SHORT_PARTITION_HEALS
};
pub(crate) const SHORT_TIMEOUT: Scenario = Scenario {
    restarts: &[NEVER, 20, 50],
    drops_after: 7,
    ..ADDRESS_PARTITION
};

fn at(step: u32) -> Instant {
    Instant::default() + Duration::from_secs(1_000) + step * Duration::from_secs(1) / STEPS
}

/// A replica's link, as the old primary sees it.
struct Link {
    is_far: bool,
    offset: u64,
    heard_at: u32,
}

/// One combination of a scenario's times, in steps.
struct Run {
    scenario: Scenario,
    mutant: Option<Mutant>,
    view: View,
    promotion: u32,
    restart: u32,
    failback: u32,
    /// When within a second the replicas acknowledge.
    phase: u32,
    now: u32,
    offset: u64,
    syncs: u64,
    links: Vec<Link>,
    record: Option<Record>,
    is_serving: bool,
    prover: Prover,
    check_at: Instant,
}

impl Run {
    fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn has_fault(&self) -> bool {
        (FAULT_AT * STEPS..self.failback).contains(&self.now)
    }

    fn is_frozen(&self) -> bool {
        self.scenario.fault == Fault::Freeze && self.has_fault() && self.now < self.restart
    }

    fn replicate(&mut self) {
        let (now, fault, has_fault) = (self.now, self.scenario.fault, self.has_fault());
        let is_silent = match fault {
            Fault::Stall | Fault::Restart => has_fault && now < (FAULT_AT + HARMLESS) * STEPS,
            _ => has_fault && fault != Fault::NoAuthority,
        };
        for link in &mut self.links {
            if !(link.is_far && is_silent) && now % STEPS == self.phase {
                (link.offset, link.heard_at) = (self.offset, now);
            } else if fault == Fault::Freeze && now == self.restart {
                link.heard_at = now;
            }
        }
        let is_back =
            now == self.failback || fault == Fault::Restart && now == (FAULT_AT + HARMLESS) * STEPS;
        let is_closed = has_fault && matches!(fault, Fault::Close | Fault::Visit)
            || is_back
            || now == self.scenario.closes_at * STEPS;
        let timeout = self.scenario.drops_after * STEPS;
        let is_gone = |it: &Link| is_closed || now > it.heard_at + timeout;
        self.links.retain(|it| !(it.is_far && is_gone(it)));
        if is_back {
            self.attach(true);
        }
    }

    fn attach(&mut self, is_far: bool) {
        self.syncs += 1;
        self.links.push(Link {
            is_far,
            offset: 0,
            heard_at: self.now,
        });
    }

    /// Returns what the sentinels on one side say about the server there.
    fn ask_sentinels(&self, is_far: bool) -> Authority {
        let (near, all) = self.scenario.sentinels;
        let is_cut = matches!(self.scenario.fault, Fault::Partition | Fault::Freeze);
        let recorded = self.record.as_ref().map_or(0, |it| it.sentinels);
        let has_minimum =
            !(is_far || self.is(Mutant::OneSentinel) || self.is(Mutant::SentinelsNotStored));
        let mut votes = SentinelVotes::new(recorded * usize::from(has_minimum));
        for index in 0..all {
            // The far sentinels learn of a promotion a second apart. Of a failback, the first learns at
            // once and the others much later, so only the near ones and that one name the old primary.
            let order = index.checked_sub(near).map(|it| it as u32);
            let config_epoch = match order {
                _ if self.now >= self.failback + 20 * STEPS => 2,
                Some(0) if self.now >= self.failback + 5 * STEPS => 2,
                Some(order) if self.now >= self.promotion + order * STEPS => 1,
                _ => 0,
            };
            let is_heard = !(is_cut && self.has_fault()) || order.is_some() == is_far;
            let has_restarted = self.scenario.is_sentinel_reset && self.has_fault() && !is_far;
            let is_alone = has_restarted || self.is(Mutant::OneSentinel);
            if is_heard && (is_far || config_epoch != 1 || self.now < self.failback) {
                votes.add(SentinelReply {
                    id: index.to_string(),
                    names_server: (config_epoch == 1) == is_far,
                    config_epoch: config_epoch * u64::from(!self.is(Mutant::MixedEpochs)),
                    sentinels: if is_alone { 1 } else { all },
                    replicas: self.scenario.replicas,
                });
            }
        }
        votes.authority(!is_far || self.is(Mutant::HalfQuarantines))
    }

    fn authority(&self) -> Authority {
        let has_followed = self.now >= self.promotion + self.scenario.address_delay * STEPS;
        match (
            self.scenario.fault == Fault::NoAuthority && self.has_fault(),
            self.scenario.sentinels.1,
        ) {
            (true, 0) => Authority::NoAnswer,
            (true, _) => Authority::TooFewSentinels,
            (false, 0) if has_followed => Authority::Replaced,
            (false, 0) => Authority::Address,
            (false, _) if self.now >= self.scenario.sentinels_hidden_at * STEPS => {
                Authority::Address
            }
            (false, _) => self.ask_sentinels(false),
        }
    }

    /// Checks the old primary, whose offset that advances.
    fn read(&mut self) -> Replication {
        let has_closed = self.now >= self.scenario.closes_at * STEPS;
        if let (Some(record), Some(Mutant::CloseEndsSilence)) = (&mut self.record, self.mutant) {
            record.silence.take_if(|_| has_closed);
        }
        let replica = |link: &Link| {
            let lag = u64::from((self.now - link.heard_at) / STEPS);
            let is_believed = self.is(Mutant::LagProves) && lag <= 2;
            Replica {
                address: "replica".into(),
                offset: if is_believed { u64::MAX } else { link.offset },
                lag: lag * u64::from(!self.is(Mutant::SilenceIgnored)),
            }
        };
        let timeout = match self.mutant {
            Some(Mutant::TimeoutAssumed) => DEFAULT_TIMEOUT,
            _ => self.scenario.drops_after,
        };
        let mut seen = Replication {
            timeout: Some(Duration::from_secs(timeout.into())),
            asked_at: at(self.now),
            server_time: (self.now * 1_000 / STEPS).into(),
            is_serving: self.is_serving,
            offset: self.offset,
            syncs: self.syncs * u64::from(!self.is(Mutant::SyncsIgnored)),
            replicas: self.links.iter().map(replica).collect(),
            link_ages: self.is(Mutant::OlderReplaces).then(Vec::new),
            record: self.record.clone(),
        };
        if let Some(record) = &mut seen.record
            && (self.is(Mutant::ReplicasNotStored)
                || self.is(Mutant::FewerAtOnce) && record.left_at.is_some())
        {
            (record.replicas, record.left_at) = (self.links.len(), None);
        }
        self.offset += 1;
        seen
    }

    fn store(&mut self, seen: &mut Replication, update: Update) {
        let is_ignored = self.is(Mutant::EpochIgnored) || self.is(Mutant::ReturnsWithoutWait);
        self.is_serving &= !update.is_data_loss || is_ignored;
        self.record = Some(update.record);
        seen.record.clone_from(&self.record);
    }

    fn check(&mut self) {
        let (times, mut seen) = (Times::from_view(&self.view), self.read());
        match self.prover.on_check(&seen, times) {
            Step::Wait => {}
            Step::Store(update) => return self.store(&mut seen, update),
            Step::AskAuthority => {
                let authority = self.authority();
                let is_skipped = self.is(Mutant::SilenceOnlyByAddress)
                    && authority == Authority::TooFewSentinels;
                let update = self.prover.on_authority(&seen, times, authority);
                if let Some(update) = update.filter(|_| !is_skipped) {
                    self.store(&mut seen, update);
                    self.prover.on_authority(&seen, times, authority);
                }
                let polled = Resolution::Polled {
                    max_ttl: self.view.max_ttl(),
                    is_confirmed: false,
                };
                if seen.doubt(authority, times) == Some(Doubt::ReplicaReturned) {
                    let update = seen.resolve(polled).unwrap();
                    self.store(&mut seen, update);
                }
            }
        }
        self.check_at = self.prover.next_check(seen.asked_at, times);
    }

    /// Returns until when the old primary would grant a lease now.
    fn grant(&self) -> Option<Instant> {
        let now = at(self.now);
        let proof = match self.mutant {
            Some(Mutant::NoProof) => Instant::MAX,
            _ => self.prover.proven_at(),
        };
        let has_lapsed = now >= self.prover.lapses_at(Times::from_view(&self.view))
            && !(self.is(Mutant::NoProof) || self.is(Mutant::NoLapse));
        let proof = confirmation(
            &self.view,
            if has_lapsed {
                Instant::default()
            } else {
                proof
            },
        );
        // D14: an address that lags needs a shorter TTL.
        let lag = Some(self.scenario.address_delay).filter(|it| *it != NEVER);
        let end = now + (self.view.max_ttl() - lag.map_or(0, |it| it + 9) * Duration::from_secs(1));
        let limit = lease_limit(&self.view, proof);
        let limit = if self.is(Mutant::NoLeaseLimit) {
            end
        } else {
            limit
        };
        (self.is_serving && now < proof + self.view.view_lease()).then_some(end.min(limit))
    }

    /// Returns whether no lease of the old primary outlasts its successor's quarantine, and whether it
    /// could grant at every step.
    fn explore(mut self) -> (bool, bool) {
        let (mut last_lease, mut quarantined_at, mut never_stops) = (at(0), None, true);
        for now in 0..HORIZON * STEPS {
            self.now = now;
            let is_visit = self.scenario.fault == Fault::Visit;
            if now == FAULT_AT * STEPS * u32::from(is_visit) {
                (0..self.scenario.replicas).for_each(|index| self.attach(index == 0));
            }
            let may_quarantine = self.scenario.sentinels.1 == 0
                || matches!(self.ask_sentinels(true), Authority::Sentinels { .. });
            if (self.promotion..self.failback).contains(&now) && may_quarantine {
                quarantined_at.get_or_insert(at(now));
            }
            if self.is_frozen() {
                continue;
            }
            self.replicate();
            if now == self.restart {
                (self.prover, self.check_at) = (Prover::default(), at(now));
                if let (Some(record), Some(Mutant::SilenceNotStored)) =
                    (&mut self.record, self.mutant)
                {
                    record.silence = None;
                }
            }
            let has_exited = self.scenario.is_unwatched && self.has_fault() && now < self.restart;
            if at(now) >= self.check_at && !has_exited {
                self.check();
            }
            never_stops &= self.grant().is_some();
            last_lease = last_lease.max(self.grant().unwrap_or(last_lease));
        }
        let grants_at = quarantined_at.map(|it| it + self.view.max_ttl());
        let grants_at = grants_at.filter(|it| *it < at(self.failback));
        (grants_at.is_none_or(|it| last_lease <= it), never_stops)
    }
}

/// Returns the result of [`Run::explore`] for every combination of the scenario's times.
fn explore(scenario: Scenario, mutant: Option<Mutant>) -> Vec<(bool, bool)> {
    let mut results = Vec::new();
    for &promotion in scenario.promotions {
        for &restart in scenario.restarts {
            for &failback in scenario.failbacks {
                let run = |phase| Run {
                    scenario,
                    mutant,
                    view: earlier_view_of(DEFAULTS),
                    promotion: promotion * STEPS,
                    restart: restart * STEPS,
                    failback: failback * STEPS,
                    phase,
                    now: 0,
                    offset: 0,
                    syncs: 0,
                    links: Vec::new(),
                    record: None,
                    is_serving: true,
                    prover: Prover::default(),
                    check_at: at(0),
                };
                results.extend((0..STEPS).map(|phase| run(phase).explore()));
            }
        }
    }
    results
}

fn is_safe(scenario: Scenario, mutant: Option<Mutant>) -> bool {
    explore(scenario, mutant)
        .iter()
        .all(|(is_safe, _)| *is_safe)
}

pub(crate) fn is_caught(mutant: Mutant, scenario: Scenario) {
    assert!(!is_safe(scenario, Some(mutant)), "{mutant:?} survives");
}

#[test]
fn no_lease_of_an_old_primary_outlasts_the_quarantine_of_its_successor() {
    for scenario in [
        SENTINEL_PARTITION,
        SECOND_REPLICA,
        RESET_SENTINEL,
        HIDDEN_SENTINELS,
        ADDRESS_WITH_TWO_REPLICAS,
        EVEN_SENTINELS,
        FROZEN_PRIMARY,
        SENTINEL_FAILBACK,
        ADDRESS_PARTITION,
        ADDRESS_FAILBACK,
        ADDRESS_MOVES,
        UNSEEN_REPLICA,
        LONG_PARTITION_HEALS,
        SHORT_PARTITION_HEALS,
        SHORT_TIMEOUT,
    ] {
        assert!(is_safe(scenario, None), "{scenario:?}");
    }
}

#[test]
fn a_primary_that_is_not_replaced_goes_on_granting() {
    let faults = [
        Fault::Close,
        Fault::Stall,
        Fault::Restart,
        Fault::NoAuthority,
    ];
    let silent_beside_majority = (Fault::Partition, (2, 3));
    let harmless = faults
        .into_iter()
        .flat_map(|it| [(it, (0, 0)), (it, (1, 3))]);
    for (fault, sentinels) in harmless.chain([silent_beside_majority]) {
        for replicas in [1, 2] {
            let scenario = Scenario {
                fault,
                sentinels,
                replicas,
                promotions: &[NEVER],
                // A new process needs an authority, or a healthy replica.
                restarts: if fault == Fault::NoAuthority {
                    &[NEVER]
                } else {
                    &[NEVER, 15, 25]
                },
                ..SENTINEL_PARTITION
            };
            let results = explore(scenario, None);
            assert!(results.iter().all(|it| it.1), "{scenario:?}");
        }
    }
}
