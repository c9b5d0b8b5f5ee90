//! The list of scenes.

mod affine;
mod delay;
mod exclusion;
mod fleet;
mod foreign;
mod hot;
mod limits;
mod lone;
mod loss;
mod matrix;
mod overview;
mod processes;
mod restarts;
mod round_trips;
mod scale;
mod scope;
mod shared;
mod skew;
mod starvation;
mod throughput;
mod transactions;
mod upserts;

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
const SCENES: [Scene; 27] = [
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
        name: "scale",
        help: "Sharded and quorum throughput on 1 to 10 CPU-limited nodes",
        is_default: true,
        play: |run| Box::pin(scale::scale(run)),
    },
    Scene {
        name: "one-node",
        help: "Many keys on one node, compared with its ceiling and with peers",
        is_default: true,
        play: |run| Box::pin(throughput::one_node(run)),
    },
    Scene {
        name: "lone",
        help: "One caller at a round trip of 0.5 ms, with and without ringlock's threads, beside rslock",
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
        name: "five-nodes",
        help: "Many keys sharded over five nodes, compared with the bare crate",
        is_default: true,
        play: |run| Box::pin(throughput::five_nodes(run)),
    },
    Scene {
        name: "quorum",
        help: "A quorum of five, compared with peers",
        is_default: true,
        play: |run| Box::pin(throughput::quorum(run)),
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
        name: "delay",
        help: "A quorum with two slow nodes",
        is_default: true,
        play: |run| Box::pin(delay::delay(run)),
    },
    Scene {
        name: "hot",
        help: "One hot key in one process",
        is_default: true,
        play: |run| Box::pin(hot::hot(run)),
    },
    Scene {
        name: "processes",
        help: "One hot key in several processes",
        is_default: true,
        play: |run| Box::pin(processes::processes(run)),
    },
    Scene {
        name: "modes",
        help: "Sharded and quorum mode by nodes and tasks",
        is_default: true,
        play: |run| Box::pin(matrix::modes(run)),
    },
    Scene {
        name: "open",
        help: "Latency of both modes at fixed arrival rates",
        is_default: true,
        play: |run| Box::pin(matrix::open(run)),
    },
    Scene {
        name: "hot-share",
        help: "A hot key among many",
        is_default: true,
        play: |run| Box::pin(matrix::hot_share(run)),
    },
    Scene {
        name: "skew",
        help: "Many keys drawn by Zipf's law",
        is_default: true,
        play: |run| Box::pin(skew::skew(run)),
    },
    Scene {
        name: "upserts",
        help: "Workers that read and write entities, some of which are hot",
        is_default: true,
        play: |run| Box::pin(upserts::upserts(run)),
    },
    Scene {
        name: "transactions",
        help: "The locks of the transactions of TATP and TPC-C",
        is_default: true,
        play: |run| Box::pin(transactions::transactions(run)),
    },
    Scene {
        name: "affine",
        help: "Lease retention, with keys that are mostly locked by one router",
        is_default: true,
        play: |run| Box::pin(affine::affine(run)),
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
    Scene {
        name: "foreign",
        help: "Lock libraries of other languages on one node; with --foreign",
        is_default: false,
        play: |run| Box::pin(foreign::foreign(run)),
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
