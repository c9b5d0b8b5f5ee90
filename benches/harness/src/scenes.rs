//! The list of scenes.

mod batches;
mod exclusion;
mod fleet;
mod limits;
mod lone;
mod loss;
mod overview;
mod processes;
mod restarts;
mod round_trips;
mod scale;
mod scope;
mod shared;
mod starvation;

use std::pin::Pin;

use clap::ValueEnum;
use clap::builder::PossibleValue;

use crate::Fault;
use crate::run::Run;

/// A comparison that can be chosen on the command line.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scene {
    pub(crate) name: &'static str,
    help: &'static str,
    /// Whether the scene runs without `--only` and `--quick`.
    pub(crate) is_default: bool,
    pub(crate) play: for<'r> fn(&'r mut Run<'_>) -> SceneFuture<'r>,
}

/// A running scene.
pub(crate) type SceneFuture<'r> = Pin<Box<dyn Future<Output = Result<(), Fault>> + 'r>>;

/// All scenes, in execution order.
const SCENES: [Scene; 15] = [
    Scene {
        name: "overview",
        help: "Your workload in sharded and quorum mode, beside rslock",
        is_default: true,
        play: |run| Box::pin(overview::overview(run)),
    },
    Scene {
        name: "rate",
        help: "Like overview, but never faster than --rate; runs only when named",
        is_default: false,
        play: |run| Box::pin(overview::rate(run)),
    },
    Scene {
        name: "batches",
        help: "Workers that lock, write and release batches of keys, beside rslock",
        is_default: true,
        play: |run| Box::pin(batches::batches(run)),
    },
    Scene {
        name: "scale",
        help: "Sharded and quorum throughput on 1 to 10 CPU-limited nodes",
        is_default: true,
        play: |run| Box::pin(scale::scale(run)),
    },
    Scene {
        name: "lone",
        help: "One caller, with and without ringlock's threads, beside rslock",
        is_default: true,
        play: |run| Box::pin(lone::lone(run)),
    },
    Scene {
        name: "scope",
        help: "Client CPU time of scope against acquire",
        is_default: true,
        play: |run| Box::pin(scope::scope(run)),
    },
    Scene {
        name: "fleet",
        help: "Server CPU time and bytes per lock with 200 routers",
        is_default: true,
        play: |run| Box::pin(fleet::fleet(run)),
    },
    Scene {
        name: "server-cost",
        help: "Server CPU time and bytes per lock with one router",
        is_default: true,
        play: |run| Box::pin(fleet::server_cost(run)),
    },
    Scene {
        name: "round-trips",
        help: "Round trips of connecting and of acquire_all",
        is_default: true,
        play: |run| Box::pin(round_trips::round_trips(run)),
    },
    Scene {
        name: "shared",
        help: "Server CPU time of a shared lease against an exclusive one",
        is_default: true,
        play: |run| Box::pin(shared::shared(run)),
    },
    Scene {
        name: "processes",
        help: "One hot key in several processes",
        is_default: true,
        play: |run| Box::pin(processes::processes(run)),
    },
    Scene {
        name: "loss",
        help: "The loss of a node",
        is_default: true,
        play: |run| Box::pin(loss::loss(run)),
    },
    Scene {
        name: "starvation",
        help: "Longest wait and timeouts of 8 processes on one key; runs only when named",
        is_default: false,
        play: |run| Box::pin(starvation::starvation(run)),
    },
    Scene {
        name: "restarts",
        help: "Servers that come back without their data while locks are held, compared with other libraries; runs only when named",
        is_default: false,
        play: |run| Box::pin(restarts::restarts(run)),
    },
    Scene {
        name: "limits",
        help: "Like restarts, with semaphores and read-write locks; runs only when named",
        is_default: false,
        play: |run| Box::pin(limits::limits(run)),
    },
];

impl ValueEnum for Scene {
    fn value_variants<'a>() -> &'a [Self] {
        &SCENES
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(PossibleValue::new(self.name).help(self.help))
    }
}
