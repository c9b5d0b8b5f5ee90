//! Draws the cluster, the faults and the operator's habits from a seed.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use ringlock_test_support::{ms, name};
use rustix::process::Signal;

#[derive(Debug)]
pub(super) struct Scenario {
    pub(super) layout: Layout,
    /// Each fault, and the pause before it.
    pub(super) faults: Vec<(Duration, Fault)>,
    /// In a seed that loses servers permanently, a node that is neither lost nor removed.
    pub(super) survivor: Option<String>,
    /// Whether announced waits are compared with the real ones.
    pub(super) checks_waits: bool,
    /// Whether the operator leaves announced waits to the router, and runs no command meanwhile.
    pub(super) trusts_router: bool,
    /// Whether the operator runs `if_lost` although `next` has commands too.
    pub(super) gives_up_early: bool,
    /// How the operator interrupts the first printed commands.
    pub(super) interruptions: Vec<Interruption>,
}

/// The cluster before the faults.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout {
    pub(super) nodes: usize,
    pub(super) replicas: usize,
    pub(super) is_durable: bool,
    pub(super) has_router: bool,
    pub(super) max_ttl: Duration,
    pub(super) view_lease: Duration,
}

impl Layout {
    /// Returns `max_ttl + view_lease`, the unit of the protocol's waits.
    pub(super) fn period(&self) -> Duration {
        self.max_ttl + self.view_lease
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Restart(Targets, Data),
    Flush(Targets),
    /// Seals a node, and then restarts its server or abandons the seal.
    Seal(Sealing, Targets, Option<Data>),
    Change(Change, Targets, ChangeEnd),
    /// Starts this command line and interrupts it.
    Interrupt(&'static str, Interruption),
    /// Kills servers permanently. With an interruption, also starts a `force` that abandons them.
    Lose(Targets, Option<Interruption>),
    /// Replaces the snapshots that were taken at the start.
    Snapshot,
    /// Checks the exit codes of `status` and `doctor` between two faults.
    Poll,
}

/// Selects nodes once the fault is due, because earlier faults may change the membership.
#[derive(Clone, Copy, Debug)]
pub(super) struct Targets {
    pub(super) share: Share,
    /// The position of the first node, modulo the number of candidates.
    pub(super) offset: usize,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Share {
    One,
    Most,
    All,
}

/// The data with which a server restarts.
#[derive(Clone, Copy, Debug)]
pub(super) enum Data {
    Empty,
    Kept,
    Snapshot,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Sealing {
    Once,
    Twice,
    /// One `seal` for each target, all at the same time.
    Parallel,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Add,
    Remove,
    Reweight,
    Replace,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum ChangeEnd {
    Completed,
    /// `apply` is killed this long after its start, at about the time of the first vote.
    KilledEarly(Duration),
    /// `apply` is killed this long after the joint view appears.
    Killed(Duration),
    /// Servers restart this long after the joint view appears, while `apply` runs.
    Hit(Duration, Targets, Data),
}

/// A signal, and its delay after the start of a command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interruption {
    pub(super) delay: Duration,
    pub(super) signal: Signal,
}

impl Scenario {
    pub(super) fn from_seed(seed: u64) -> Self {
        let mut generator = Generator(StdRng::seed_from_u64(seed));
        let checks_waits = seed % 4 == 3;
        let layout = generator.layout(checks_waits);
        let mut scenario = Self {
            layout,
            faults: Vec::new(),
            survivor: None,
            checks_waits,
            trusts_router: checks_waits || (layout.has_router && generator.chance(0.5)),
            gives_up_early: generator.chance(0.5),
            interruptions: Vec::new(),
        };
        if checks_waits {
            // With a single fault, the operator observes every wait from its beginning.
            scenario
                .faults
                .push((Duration::ZERO, generator.fault(&layout)));
            return scenario;
        }
        for _ in 0..generator.pick(&[1, 2, 2, 3]) {
            scenario
                .faults
                .push((generator.pause(), generator.fault(&layout)));
            if generator.chance(0.5) {
                scenario
                    .faults
                    .push((generator.pause(), generator.interlude()));
            }
        }
        if layout.nodes > 1 && generator.chance(0.3) {
            scenario.survivor = Some(name(generator.0.random_range(0..layout.nodes)));
            let position = generator.0.random_range(0..=scenario.faults.len());
            scenario
                .faults
                .insert(position, (generator.pause(), generator.loss()));
        }
        let interruptions = 0..generator.pick(&[0, 0, 1, 2]);
        scenario.interruptions = interruptions.map(|_| generator.interruption()).collect();
        scenario
    }
}

struct Generator(StdRng);

impl Generator {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.0).expect("a choice")
    }

    fn chance(&mut self, probability: f64) -> bool {
        self.0.random_bool(probability)
    }

    fn up_to(&mut self, millis: u64) -> Duration {
        ms(self.0.random_range(0..millis))
    }

    fn pause(&mut self) -> Duration {
        let limit = self.pick(&[1, 100, 800]);
        self.up_to(limit)
    }

    fn layout(&mut self, checks_waits: bool) -> Layout {
        let nodes = self.pick(&[1, 2, 3, 3, 3, 5, 5]);
        let (max_ttl, view_lease) = if checks_waits {
            (3000, 1000)
        } else {
            (1000, 500)
        };
        Layout {
            nodes,
            replicas: match nodes {
                3 => self.pick(&[1, 3]),
                5 => self.pick(&[1, 1, 3, 5]),
                _ => 1,
            },
            is_durable: self.chance(0.25),
            // An announced wait assumes a running router.
            has_router: checks_waits || self.chance(0.4),
            max_ttl: ms(max_ttl),
            view_lease: ms(view_lease),
        }
    }

    fn targets(&mut self, shares: &[Share]) -> Targets {
        Targets {
            share: self.pick(shares),
            offset: self.0.random_range(0..60),
        }
    }

    fn data(&mut self, layout: &Layout) -> Data {
        if layout.is_durable {
            // `durable = true` is the promise that a server never returns with older data.
            self.pick(&[Data::Empty, Data::Kept])
        } else {
            self.pick(&[Data::Empty, Data::Kept, Data::Snapshot])
        }
    }

    fn interruption(&mut self) -> Interruption {
        let limit = self.pick(&[60, 1200, 1200]);
        Interruption {
            delay: self.up_to(limit),
            signal: self.pick(&[Signal::TERM, Signal::KILL]),
        }
    }

    fn fault(&mut self, layout: &Layout) -> Fault {
        let any = self.targets(&[Share::One, Share::Most, Share::All]);
        match self.0.random_range(0..10) {
            0..3 => Fault::Restart(any, self.data(layout)),
            3 => Fault::Flush(any),
            // Below three nodes `seal` refuses.
            4..7 if layout.nodes >= 3 => self.seal(layout),
            4 => Fault::Restart(any, self.data(layout)),
            _ => self.change(layout),
        }
    }

    fn seal(&mut self, layout: &Layout) -> Fault {
        let sealing = self.pick(&[Sealing::Once, Sealing::Twice, Sealing::Parallel]);
        let targets = match sealing {
            Sealing::Parallel => self.targets(&[Share::Most, Share::All]),
            Sealing::Once | Sealing::Twice => self.targets(&[Share::One]),
        };
        Fault::Seal(
            sealing,
            targets,
            self.chance(0.6).then(|| self.data(layout)),
        )
    }

    fn change(&mut self, layout: &Layout) -> Fault {
        let mut changes = vec![Change::Add, Change::Reweight, Change::Replace];
        if layout.nodes > layout.replicas {
            changes.push(Change::Remove);
        }
        let end = match self.0.random_range(0..8) {
            0 => ChangeEnd::Completed,
            1 => ChangeEnd::KilledEarly(self.up_to(60)),
            2..4 => ChangeEnd::Killed(self.up_to(1000)),
            _ => {
                let targets = self.targets(&[Share::One, Share::Most, Share::Most, Share::All]);
                ChangeEnd::Hit(self.up_to(1000), targets, self.data(layout))
            }
        };
        Fault::Change(self.pick(&changes), self.targets(&[Share::One]), end)
    }

    /// Draws a step that is harmless on a healthy cluster, and so follows a fault.
    fn interlude(&mut self) -> Fault {
        match self.0.random_range(0..6) {
            0..2 => Fault::Interrupt("ringlock readmit --wait", self.interruption()),
            2..4 => Fault::Interrupt("ringlock init", self.interruption()),
            4 => Fault::Snapshot,
            _ => Fault::Poll,
        }
    }

    fn loss(&mut self) -> Fault {
        let targets = self.targets(&[Share::One, Share::Most]);
        let has_force = matches!(targets.share, Share::Most) && self.chance(0.5);
        Fault::Lose(targets, has_force.then(|| self.interruption()))
    }
}
