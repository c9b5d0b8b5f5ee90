//! The locks of the transactions of TATP and TPC-C (`workloads`): each transaction locks all
//! of its rows at once, works for a moment, and releases them. Rows that it only reads are
//! shared; the same runs with exclusive locks only. The workers are spread over several routers.

use std::sync::Arc;
use std::time::Duration;

use ringlock::GuardSet;

use super::skew::format_medians;
use crate::Fault;
use crate::contenders::fleet::Fleet;
use crate::contenders::routed::{Routed, outcome};
use crate::control::Wiring;
use crate::keys::KeySpace;
use crate::load::{Checked, Contender, Load, Locker, ReleaseOutcome};
use crate::monitor::Monitor;
use crate::occupancy::{Counted, Occupancy};
use crate::report::comparison::Comparison;
use crate::rounds::{Entry, Figure, MeasurementId};
use crate::run::{Run, mode_name};
use crate::workloads::{ALL, Rows, Workload};

const WORKERS: usize = 64;

/// How long a transaction takes without its locks.
const WORK: Duration = Duration::from_millis(1);

/// The lease retention time, in the modes that retain.
const RETAIN: Duration = Duration::from_secs(1);

/// How transactions lock.
#[derive(Clone, Copy)]
struct Mode {
    replicas: usize,
    retain: Duration,
    /// Whether rows that are only read get shared leases.
    is_shared: bool,
}

const SHARED: Mode = Mode {
    replicas: 1,
    retain: Duration::ZERO,
    is_shared: true,
};

/// Only a full run uses all modes.
const MODES: [Mode; 5] = [
    SHARED,
    Mode {
        is_shared: false,
        ..SHARED
    },
    Mode {
        retain: RETAIN,
        ..SHARED
    },
    Mode {
        replicas: 5,
        ..SHARED
    },
    Mode {
        replicas: 5,
        is_shared: false,
        ..SHARED
    },
];

pub(crate) async fn transactions(run: &mut Run<'_>) -> Result<(), Fault> {
    let mut modes = if run.is_full { &MODES[..] } else { &MODES[..2] }.to_vec();
    modes.retain(|mode| mode.replicas <= run.stage.nodes.len());
    for workload in ALL {
        run.progress.set_message(workload.name);
        let mut entries = Vec::new();
        for &mode in &modes {
            entries.push(entry(run, workload, mode, Wiring::Shared).await?);
        }
        // Runs first, so that violations in these turns are counted too.
        requests(run, workload, &entries).await?;
        run.compete(run.plan, &mut entries).await?;
        for (&mode, measured) in modes.iter().zip(&entries) {
            let control = async |run: &Run<'_>| entry(run, workload, mode, Wiring::Isolated).await;
            run.control(measured, control).await?;
        }
        compare(run, workload, &entries);
    }
    Ok(())
}

async fn entry(
    run: &Run<'_>,

    workload: Workload,
    mode: Mode,
    wiring: Wiring,
) -> Result<Entry, Fault> {
    let nodes = run.stage.nodes.len();
    let mut name = mode_name(mode.replicas);
    if !mode.retain.is_zero() {
        name += ", retained";
    }
    if !mode.is_shared {
        name += ", exclusive only";
    }
    // The usual checker sees a key of its own for each worker.
    let workers = Arc::new(KeySpace::new("worker:", WORKERS, 0.0));
    let deployment = run.stage.deployment(nodes);
    let namespaces = run.stage.fleet_namespaces(workload.name, wiring);
    let fleet = Fleet::connect(&deployment, &namespaces, &workers, |config| {
        config.router.replicas = mode.replicas;
        config.router.retain = mode.retain;
        config.router.shared_leases = true;
    });
    let occupancy = Arc::new(Occupancy::new(workload.rows as usize, WORKERS as u32));
    let locker = fleet.await?.map(|routed| Transactions {
        routed,
        workload,
        is_shared: mode.is_shared,
        occupancy: Arc::clone(&occupancy),
    });
    let contender: Arc<dyn Contender> = Arc::new(Counted {
        contender: Checked::new(locker, workers),
        occupancy,
    });
    let about = MeasurementId::new(workload.name, name, nodes, mode.replicas);
    let load = Load {
        hold: WORK,

        ..run.load(WORKERS)
    };
    run.entry(about, load, contender)
}

fn compare(run: &mut Run<'_>, workload: Workload, entries: &[Entry]) {
    let [first, others @ ..] = entries else {
        return;
    };
    run.compare(Comparison::higher_is_better(
        format!("{}, {WORKERS} workers: transactions/s", workload.name),
        first.throughput(),
        format_medians(others, Entry::throughput),
    ));
    let figures: [(&str, Figure); 4] = [
        ("wait for all locks, p50 in ms", |round| {
            round.acquire_p50_us / 1e3
        }),
        ("p95 in ms", |round| round.acquire_p95_us / 1e3),
        ("p99 in ms", |round| round.acquire_p99_us / 1e3),
        ("commands a transaction", |round| {
            round.commands_per_pair.unwrap_or(f64::NAN)
        }),
    ];
    for (what, figure) in figures {
        run.compare(Comparison::lower_is_better(
            format!("{}, {WORKERS} workers: {what}", workload.name),
            first.series(figure),
            format_medians(others, |entry| entry.series(figure)),
        ));
    }
}

/// Counts the requests of a transaction, in a separate turn, because MONITOR slows the
/// servers down.
async fn requests(run: &mut Run<'_>, workload: Workload, entries: &[Entry]) -> Result<(), Fault> {
    let nodes = run.stage.nodes.iter();
    let Some(addresses) = nodes
        .map(|node| node.address.clone())
        .collect::<Option<Vec<_>>>()
    else {
        return Ok(());
    };
    let mut each = Vec::new();
    for entry in entries {
        let monitors = addresses.iter().map(|address| Monitor::start(address));
        let monitors = monitors.collect::<Result<Vec<_>, _>>()?;
        let turn = entry.contender.turn(&entry.load).await?;
        let mut requests = 0;
        for monitor in monitors {
            requests += monitor.stop()?.requests;
        }
        let transactions = (turn.pairs() as f64).max(1.0);
        each.push((&entry.about.contender, requests as f64 / transactions));
    }
    let Some(((_, first), others)) = each.split_first() else {
        return Ok(());
    };
    let others = others.iter();
    let others = others.map(|(contender, requests)| format!("{contender}: {requests:.2}"));
    run.compare(Comparison::lower_is_better(
        format!("{}: requests a transaction", workload.name),
        vec![*first],
        others.collect::<Vec<_>>().join("; "),
    ));
    Ok(())
}

/// Draws a transaction for each acquire.
#[derive(Clone)]
struct Transactions {
    routed: Routed,
    workload: Workload,
    is_shared: bool,
    occupancy: Arc<Occupancy>,
}

struct Transaction {
    rows: Rows,
    leases: GuardSet,
}

impl Transactions {
    /// Returns each row of the transaction with its weight for the occupancy check.
    fn weights<'r>(&self, rows: &'r Rows) -> impl Iterator<Item = (usize, u32)> + use<'r> {
        let alone = WORKERS as u32;
        let reader = if self.is_shared { 1 } else { alone };
        let read = rows.read.iter().map(move |&row| (row as usize, reader));
        read.chain(rows.written.iter().map(move |&row| (row as usize, alone)))
    }
}

impl Locker for Transactions {
    type Lease = Transaction;

    async fn acquire(&self, _: usize, _: usize) -> Result<Transaction, Fault> {
        let rows = (self.workload.draw)(&mut rand::rng());
        let key = |row: &u32| format!("row:{row}");
        let read = rows.read.iter().map(key);
        let written = rows.written.iter().map(key);
        let router = &self.routed.router;
        let leases = if self.is_shared {
            router.acquire_all(written).reading(read).await?
        } else {
            router.acquire_all(written.chain(read)).await?
        };
        for (row, weight) in self.weights(&rows) {
            self.occupancy.enter(row, weight);
        }
        Ok(Transaction { rows, leases })
    }

    async fn release(&self, transaction: Transaction) -> Result<ReleaseOutcome, Fault> {
        for (row, weight) in self.weights(&transaction.rows) {
            self.occupancy.leave(row, weight);
        }
        outcome(transaction.leases.release().await?)
    }
}
