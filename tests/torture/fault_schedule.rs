//! The faults of a run, drawn before it begins.

use std::fmt;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{SliceRandom, index};
use rand::{RngExt, SeedableRng};

use crate::checker::resumption_bound;
use crate::history::{Fault, RestoredData, Time};
use crate::layout::Layout;
use crate::settings::{FAULTS_STOPPED, MAX_TTL, MEMBERS, Preset, Settings, VIEW_LEASE, WORKERS};

/// The shortest time in which a node that lost its data is readmitted.
pub(crate) const MIN_READMISSION_DELAY: Duration =
    Duration::from_secs(5).saturating_add(VIEW_LEASE);

/// One fault of the plan.
#[derive(Clone, Debug)]
pub(crate) struct Planned {
    /// The start time, relative to the start of the workers.
    pub(crate) at: Duration,
    pub(crate) fault: Fault,
    /// How long the fault lasts.
    pub(crate) span: Duration,
    /// Randomness for every other choice.
    pub(crate) chance: u64,
    /// Whether the fault is one of several that together silence a majority.
    pub(crate) is_majority_fault: bool,
}

impl fmt::Display for Planned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (at, span) = (self.at.as_millis(), self.span.as_millis());
        write!(f, "{at:>7} ms, for {span:>4} ms: {:?}", self.fault)
    }
}

/// Kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Kill,
    Freeze,
    Stall,
    Cut,
    Deaf,
    Slow,
    Flush,
    Scripts,
    Disconnect,
    Promote,
    Step,
    Fill,
    FillDisk,
    Pause,
    KillWorker,
}

const ALL: [Kind; 15] = [
    Kind::Kill,
    Kind::Freeze,
    Kind::Stall,
    Kind::Cut,
    Kind::Deaf,
    Kind::Slow,
    Kind::Flush,
    Kind::Scripts,
    Kind::Disconnect,
    Kind::Promote,
    Kind::Step,
    Kind::Fill,
    Kind::FillDisk,
    Kind::Pause,
    Kind::KillWorker,
];

/// The kinds that impair any server for as long as they last.
const LASTING: [Kind; 7] = [
    Kind::Kill,
    Kind::Freeze,
    Kind::Stall,
    Kind::Cut,
    Kind::Deaf,
    Kind::Slow,
    Kind::Fill,
];

/// The kinds that require a shim.
const SHIMMED: [Kind; 2] = [Kind::Step, Kind::FillDisk];

fn kinds(settings: &Settings) -> &'static [Kind] {
    match settings.preset {
        Preset::Ci | Preset::All | Preset::Single => &ALL,
        Preset::Kills => &[
            Kind::Kill,
            Kind::Kill,
            Kind::Kill,
            Kind::Freeze,
            Kind::Flush,
            Kind::Promote,
            Kind::Pause,
            Kind::KillWorker,
        ],
        Preset::Network => &[
            Kind::Freeze,
            Kind::Stall,
            Kind::Cut,
            Kind::Deaf,
            Kind::Slow,
            Kind::Disconnect,
        ],
        Preset::Clocks => &[Kind::Step, Kind::Step, Kind::Pause, Kind::Freeze],
        Preset::Memory => &[
            Kind::Fill,
            Kind::FillDisk,
            Kind::Flush,
            Kind::Scripts,
            Kind::Kill,
        ],
        Preset::Changes => &[
            Kind::Kill,
            Kind::KillWorker,
            Kind::Stall,
            Kind::Cut,
            Kind::Pause,
        ],
        Preset::Rolling => &[Kind::Kill],
        Preset::Service | Preset::Shards | Preset::Work | Preset::Renewals => &[],
        Preset::Majority => &[Kind::Stall, Kind::Cut, Kind::Freeze, Kind::Deaf],
        Preset::Blackout if settings.layout().continues => &[
            Kind::Freeze,
            Kind::Stall,
            Kind::Cut,
            Kind::Pause,
            Kind::KillWorker,
        ],
        Preset::Failover
        | Preset::Sentinel
        | Preset::Stale
        | Preset::Partial
        | Preset::Blackout => &[
            Kind::Kill,
            Kind::Freeze,
            Kind::Stall,
            Kind::Cut,
            Kind::Deaf,
            Kind::Slow,
            Kind::Flush,
            Kind::Disconnect,
            Kind::Pause,
            Kind::KillWorker,
        ],
    }
}

/// The whole plan of a run.
pub(crate) fn plan(settings: &Settings, has_shim: bool) -> Vec<Planned> {
    let mut random = StdRng::seed_from_u64(settings.seed);
    let layout = settings.layout();
    let end = settings.length.saturating_sub(FAULTS_STOPPED);
    let kinds = kinds(settings).iter().copied();
    let kinds: Vec<_> = kinds
        .filter(|kind| has_shim || !SHIMMED.contains(kind))
        .collect();
    if settings.preset == Preset::Majority {
        return crowds(&kinds, &layout, end, &mut random);
    }
    if settings.preset == Preset::Rolling {
        return rounds(end, &mut random);
    }
    let gap = if settings.preset == Preset::Ci || settings.preset.is_deployment() {
        1_500
    } else {
        900
    };
    let mut planned: Vec<Planned> = Vec::new();
    let mut at = Duration::from_secs(1);
    // A stepped clock diverges from the others; only one at a time.
    let mut steps_from = Duration::ZERO;
    while at < end {
        let kind = kinds[random.random_range(0..kinds.len())];
        if kind != Kind::Step || at >= steps_from {
            let one = draw(kind, at, &layout, &mut random);
            if kind == Kind::Step {
                steps_from = at + one.span + MIN_READMISSION_DELAY;
            }
            planned.push(one);
        }
        at += Duration::from_millis(random.random_range(gap / 3..gap * 2));
    }
    keep_workers_through_steps(&mut planned);
    planned
}

/// Plans faults of the preset's own kinds for the cluster that has healed, one at a time: another kind for each minute of
/// the run. Availability is not judged around a change of the view or without a majority, and the faults of
/// [`plan`] follow each other too closely to leave any such time.
pub(crate) fn single_faults(settings: &Settings, members: &[String]) -> Vec<Planned> {
    let mut random = StdRng::seed_from_u64(settings.seed);
    let mut lasting = Vec::from(LASTING);
    lasting.retain(|kind| kinds(settings).contains(kind));
    lasting.shuffle(&mut random);
    lasting.truncate(settings.length.as_secs().div_ceil(60) as usize);
    let single = |kind| {
        let node = members[random.random_range(0..members.len())].clone();
        Planned {
            // The checker allows the routers 3 s to reconnect.
            at: Duration::from_secs(4),
            fault: fault(kind, node, &settings.layout(), &mut random),
            span: Duration::from_secs(10),
            chance: random.random(),
            is_majority_fault: false,
        }
    };
    lasting.into_iter().map(single).collect()
}

/// Replaces no worker while a clock is stepped. A process cannot detect a step from before its
/// first reading of that clock, so the protocol does not promise exclusion then (D1).
fn keep_workers_through_steps(planned: &mut Vec<Planned>) {
    const WORKER_STARTUP: Duration = Duration::from_secs(1);
    let steps: Vec<_> = planned
        .iter()
        .filter(|one| matches!(one.fault, Fault::Stepped { .. }))
        .map(|step| step.at.saturating_sub(WORKER_STARTUP)..step.at + step.span)
        .collect();
    planned.retain(|one| {
        !matches!(one.fault, Fault::WorkerKilled { .. })
            || !steps.iter().any(|step| step.contains(&one.at))
    });
}

/// Plans faults that take down three of five members together, so that no vote is possible.
fn crowds(kinds: &[Kind], layout: &Layout, end: Duration, random: &mut StdRng) -> Vec<Planned> {
    let mut planned = Vec::new();
    let mut at = Duration::from_secs(2);
    while at < end {
        let span = Duration::from_millis(random.random_range(1_500..5_000));
        for node in index::sample(random, MEMBERS, MEMBERS / 2 + 1) {
            let kind = kinds[random.random_range(0..kinds.len())];
            let fault = fault(kind, ringlock_test_support::name(node), layout, random);
            planned.push(Planned {
                at: at + Duration::from_millis(random.random_range(0..200)),
                fault,
                span,
                chance: random.random(),
                is_majority_fault: true,
            });
        }
        at += span + Duration::from_millis(random.random_range(3_000..6_000));
    }
    planned.sort_by_key(|one| one.at);
    planned
}

/// Every member loses its data in turn, all within `max_ttl`, in a random order; then nothing
/// happens for so long that grants must have resumed.
fn rounds(end: Duration, random: &mut StdRng) -> Vec<Planned> {
    let [max_ttl, view_lease] = [MAX_TTL, VIEW_LEASE].map(|span| span.as_nanos() as Time);
    let quiet = Duration::from_nanos(resumption_bound(max_ttl, view_lease));
    let mut planned = Vec::new();
    let mut at = Duration::from_secs(2);
    while at < end {
        for node in index::sample(random, MEMBERS, MEMBERS) {
            let span = Duration::from_millis(random.random_range(50..300));
            planned.push(Planned {
                at,
                fault: Fault::Killed {
                    node: ringlock_test_support::name(node),
                    back: RestoredData::Empty,
                },
                span,
                chance: random.random(),
                is_majority_fault: true,
            });
            at += span + Duration::from_millis(random.random_range(50..250));
        }
        at += quiet + Duration::from_millis(random.random_range(1_500..3_000));
    }
    planned
}

fn draw(kind: Kind, at: Duration, layout: &Layout, random: &mut StdRng) -> Planned {
    let node = ringlock_test_support::name(random.random_range(0..layout.servers));
    let span = match kind {
        Kind::Step => MAX_TTL + VIEW_LEASE,
        Kind::Kill => Duration::from_millis(random.random_range(0..1_500)),
        Kind::Pause => Duration::from_millis(random.random_range(100..5_000)),
        _ => Duration::from_millis(random.random_range(50..3_000)),
    };
    Planned {
        at,
        fault: fault(kind, node, layout, random),
        span,
        chance: random.random(),
        is_majority_fault: false,
    }
}

fn fault(kind: Kind, node: String, layout: &Layout, random: &mut StdRng) -> Fault {
    // One more than the workers: the last one is the changer.
    let worker = random.random_range(0..=WORKERS as u32);
    match kind {
        Kind::Kill => {
            let back = [
                RestoredData::Whole,
                RestoredData::Truncated,
                RestoredData::Empty,
            ];
            let back = back[random.random_range(0..back.len())];
            Fault::Killed { node, back }
        }
        // Clients connect to the address that Sentinel names, so no proxy is in between.
        Kind::Stall | Kind::Cut | Kind::Deaf | Kind::Slow if layout.has_sentinel(&node) => {
            Fault::Frozen { node }
        }
        Kind::Freeze => Fault::Frozen { node },
        Kind::Stall => Fault::Stalled { node },
        Kind::Cut => Fault::Cut { node },
        Kind::Deaf => Fault::Deaf { node },
        Kind::Slow => {
            let millis = random.random_range(5..400);
            Fault::Slow { node, millis }
        }
        Kind::Flush => Fault::Flushed { node },
        Kind::Scripts => Fault::ScriptsFlushed { node },
        Kind::Disconnect => Fault::Disconnected { node },
        // An operator promises that no replica takes a durable server's place.
        Kind::Promote if layout.is_durable(&node) => Fault::Killed {
            node,
            back: RestoredData::Whole,
        },
        Kind::Promote => Fault::Promoted { node },
        Kind::Step => {
            let millis = random.random_range(100..6_000);
            Fault::Stepped { node, millis }
        }
        Kind::Fill => Fault::Full { node },
        Kind::FillDisk => Fault::DiskFull { node },
        Kind::Pause => Fault::Paused { worker },
        Kind::KillWorker => Fault::WorkerKilled { worker },
    }
}
