//! Draws the events of a deployment and the configurations of its jobs.
//!
//! Kinds are dealt from shuffled decks, so that even a short run has all of them.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{SliceRandom, index};
use rand::{RngExt, SeedableRng};
use ringlock_test_support::name;

use crate::history::{AfterSeal, Restart, Setup};
use crate::layout::Layout;
use crate::settings::{HOT_KEYS, KEYS, Preset, Settings, WORKERS, key};

/// The sentinels of a cluster that is partitioned. One of them stays on the old side.
pub(super) const SENTINELS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EventKind {
    Failover,
    /// One primary is cut off with some holders, and replaced.
    Partition,
    /// Both primaries of two nodes are.
    DoublePartition,
    SealAndRestart,
    SealAndFailover,
    /// Some servers restart from snapshots while no router runs.
    PartialRestore,
    /// All servers restart from snapshots while no router runs.
    TotalRestore,
    /// All servers restart empty while no router runs.
    ForgottenLoss,
    /// All servers restart empty while routers are running.
    WitnessedLoss,
    /// A node gets another weight.
    Change,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SetupKind {
    Current,
    OldAddress,
    ShortMaxTtl,
    NoKeyPrefix,
    FewerNodes,
    Urls,
}

/// Returns the deck of events of a preset.
pub(super) fn event_kinds(preset: Preset, layout: &Layout) -> Vec<EventKind> {
    use EventKind::{
        Change, DoublePartition, Failover, ForgottenLoss, PartialRestore, Partition,
        SealAndFailover, SealAndRestart, TotalRestore, WitnessedLoss,
    };
    match preset {
        // A seal needs a majority of other nodes. Without one, a primary that is cut off also
        // confirms the view alone.
        Preset::Failover | Preset::Sentinel if layout.members == 1 => vec![Failover, Partition],
        Preset::Failover | Preset::Sentinel if layout.members == 2 => {
            vec![Failover, Partition, DoublePartition]
        }
        Preset::Failover | Preset::Sentinel => {
            vec![Failover, Failover, SealAndRestart, SealAndFailover]
        }
        Preset::Stale => vec![WitnessedLoss, SealAndRestart],
        Preset::Partial => vec![PartialRestore, TotalRestore],
        Preset::Blackout if layout.continues => vec![Change, ForgottenLoss],
        Preset::Blackout => vec![Change, Failover, ForgottenLoss, TotalRestore, WitnessedLoss],
        other => unreachable!("{other:?} has no deployment events"),
    }
}

/// Returns the deck of job configurations of a preset.
pub(super) fn setup_kinds(preset: Preset, layout: &Layout) -> Vec<SetupKind> {
    use SetupKind::{Current, FewerNodes, NoKeyPrefix, OldAddress, ShortMaxTtl, Urls};
    match preset {
        Preset::Stale if layout.has_key_prefix => {
            vec![Current, OldAddress, ShortMaxTtl, NoKeyPrefix, Urls]
        }
        Preset::Stale => vec![Current, OldAddress, ShortMaxTtl],
        Preset::Partial => vec![Current, FewerNodes, Urls],
        Preset::Blackout if !layout.continues => vec![Current, ShortMaxTtl, Urls],
        _ => vec![Current],
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Event {
    Failover(NodeEvent),
    Seal(NodeEvent, AfterSeal),
    Outage(Outage),
    Partition(Partition),
    Change,
}

/// The parameters of a failover or a restart of one node.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct NodeEvent {
    pub(super) node: String,
    /// How far the replica lags, or how long the server is down.
    pub(super) lag: Duration,
    /// How long the old primary keeps running. Behind Sentinel, Sentinel decides.
    pub(super) overlap: Duration,
    /// A worker that restarts after the failover, and so connects to the new primary.
    pub(super) redeployed: Option<u32>,
}

/// Primaries are cut off with some holders, and their replicas are promoted.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Partition {
    pub(super) nodes: Vec<String>,
    /// Which sentinel is on the old side, if there are any.
    pub(super) sentinel: usize,
    /// How long the holders have their keys before, so that it begins anywhere between renewals.
    pub(super) lead: Duration,
    /// When the replicas are promoted. Behind Sentinel, Sentinel decides.
    pub(super) promotion_delay: Duration,
    /// How long it goes on after the new side's first grants.
    pub(super) stay: Duration,
}

/// Several servers restart together.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Outage {
    pub(super) nodes: Vec<String>,
    pub(super) restart: Restart,
    pub(super) has_routers: bool,
    /// The age of the snapshots.
    pub(super) lag: Duration,
    /// The configuration of the jobs that run first afterward.
    pub(super) first: Setup,
    /// How long all kinds of jobs then run before the routers return.
    pub(super) jobs_only: Duration,
}

/// One run of `ringlock exec`.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) key: String,
    pub(super) wait: Duration,
    pub(super) hold: Duration,
}

/// One stream of random choices.
pub(super) struct Schedule {
    preset: Preset,
    layout: Layout,
    /// The node that has changed its address; the same in all streams.
    moved: String,
    random: StdRng,
    events: Vec<EventKind>,
    events_drawn: usize,
    setups: Vec<SetupKind>,
}

impl Schedule {
    /// Creates stream number `stream` of the run's seed.
    pub(super) fn new(settings: &Settings, stream: u64) -> Self {
        let layout = settings.layout();
        Self {
            preset: settings.preset,
            layout,
            moved: name(StdRng::seed_from_u64(settings.seed).random_range(0..layout.members)),
            random: StdRng::seed_from_u64(settings.seed ^ ((stream + 1) << 56)),
            events: Vec::new(),
            events_drawn: 0,
            setups: Vec::new(),
        }
    }

    pub(super) fn has_drawn_every_event(&self) -> bool {
        self.events_drawn >= event_kinds(self.preset, &self.layout).len()
    }

    /// Draws the time before the next event.
    pub(super) fn pause(&mut self) -> Duration {
        match self.preset {
            // A stale address matters while the cluster is healthy.
            Preset::Stale => self.millis(8_000..16_000),
            _ => self.millis(2_000..7_000),
        }
    }

    pub(super) fn event(&mut self) -> Event {
        if self.events.is_empty() {
            self.events = event_kinds(self.preset, &self.layout);
            self.events.shuffle(&mut self.random);
        }
        self.events_drawn += 1;
        match self.events.pop().expect("a deck is not empty") {
            EventKind::Failover => Event::Failover(self.node_event()),
            EventKind::SealAndFailover => Event::Seal(self.node_event(), AfterSeal::Failover),
            EventKind::SealAndRestart => {
                let is_empty = self.random.random_bool(0.25);
                let restart = if is_empty {
                    Restart::Empty
                } else {
                    Restart::Snapshot
                };
                Event::Seal(self.node_event(), AfterSeal::Restart(restart))
            }
            EventKind::Partition => Event::Partition(self.partition(1)),
            EventKind::DoublePartition => Event::Partition(self.partition(2)),
            EventKind::Change => Event::Change,
            kind => Event::Outage(self.outage(kind)),
        }
    }

    fn node_event(&mut self) -> NodeEvent {
        let candidates = match self.layout.sentinels {
            0 => self.layout.members,
            sentinels => sentinels,
        };
        let worker = self.random.random_range(0..WORKERS as u32);
        NodeEvent {
            node: name(self.random.random_range(0..candidates)),
            lag: self.millis(0..600),
            overlap: self.millis(3_000..12_000),
            redeployed: self.random.random_bool(0.75).then_some(worker),
        }
    }

    fn partition(&mut self, primaries: usize) -> Partition {
        Partition {
            nodes: self.nodes(primaries),
            sentinel: self.random.random_range(0..SENTINELS),
            lead: self.millis(0..2_000),
            // Any sooner, and the old side could not yet tell that its replica is silent.
            promotion_delay: self.millis(4_000..7_000),
            stay: self.millis(2_000..6_000),
        }
    }

    fn outage(&mut self, kind: EventKind) -> Outage {
        let (restart, first) = match kind {
            // Nothing can tell this process the real `max_ttl`, so its file must.
            EventKind::ForgottenLoss => (Restart::Empty, Setup::Current),
            EventKind::WitnessedLoss => (Restart::Empty, Setup::ShortMaxTtl),
            _ => (Restart::Snapshot, self.setup()),
        };
        Outage {
            nodes: match kind {
                EventKind::PartialRestore => self.some_nodes(),
                _ => self.layout.names(),
            },
            restart,
            has_routers: kind == EventKind::WitnessedLoss,
            lag: self.millis(0..1_500),
            first,
            jobs_only: self.millis(0..5_000),
        }
    }

    pub(super) fn setup(&mut self) -> Setup {
        if self.setups.is_empty() {
            self.setups = setup_kinds(self.preset, &self.layout);
            self.setups.shuffle(&mut self.random);
        }
        match self.setups.pop().expect("a deck is not empty") {
            SetupKind::Current => Setup::Current,
            SetupKind::OldAddress => Setup::OldAddress(self.moved.clone()),
            SetupKind::ShortMaxTtl => Setup::ShortMaxTtl,
            SetupKind::NoKeyPrefix => Setup::NoKeyPrefix,
            SetupKind::FewerNodes => Setup::FewerNodes(self.some_nodes()),
            SetupKind::Urls => Setup::Urls(self.some_nodes()),
        }
    }

    pub(super) fn request(&mut self) -> Request {
        // A hot key nearly always has a holder with whom a wrong grant would overlap.
        let keys = if self.random.random_bool(0.4) {
            HOT_KEYS
        } else {
            KEYS
        };
        Request {
            key: key(self.random.random_range(0..keys)),
            wait: self.millis(0..8_000),
            hold: self.millis(50..2_000),
        }
    }

    /// Draws at least one node, but not all.
    fn some_nodes(&mut self) -> Vec<String> {
        let count = self.random.random_range(1..self.layout.members);
        self.nodes(count)
    }

    fn nodes(&mut self, count: usize) -> Vec<String> {
        let mut nodes = index::sample(&mut self.random, self.layout.members, count).into_vec();
        nodes.sort_unstable();
        nodes.into_iter().map(name).collect()
    }

    fn millis(&mut self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.random.random_range(range))
    }
}
