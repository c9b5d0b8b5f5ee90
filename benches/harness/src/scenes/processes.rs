//! One hot key, waiters in several processes that run the same program. Each
//! process records when its waiters held the key, by a clock that all processes
//! share. The parent checks all records together.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use crate::Fault;
use crate::checker::Grant;
use crate::contenders::routed::Routed;
use crate::control::{Control, Wiring};
use crate::keys::KeySpace;
use crate::load::{Locker, ReleaseOutcome};
use crate::monitor::Monitor;
use crate::report::HandOff;
use crate::report::comparison::Comparison;
use crate::resources::{nanos, now};
use crate::run::Run;
use crate::statistics::{median, ratios};
use crate::waiter_group::{Commands, WaiterStats};
use crate::worker::{Protocol, Task, Worker};

const PROCESSES: usize = 4;
const WAITERS: usize = 8;

/// The time between the order and the start of a turn.
const START_DELAY: Duration = Duration::from_millis(5);

pub(crate) async fn processes(run: &mut Run<'_>) -> Result<(), Fault> {
    if run.stage.is_in_memory() {
        run.note("processes: skipped, because processes cannot share in-memory nodes");
        return Ok(());
    }
    run.progress.inc_length(run.plan.rounds as u64 + 1);
    run.progress.set_message("hot key, several processes");
    // Initialize the cluster before the workers connect.
    let keys = Arc::new(KeySpace::new("hot:", 1, 0.0));
    let namespace = run.stage.namespace("hot");
    let parent = Routed::connect(&run.stage.deployment(1), 1, &namespace, &keys).await?;
    let mut own = start(run, Protocol::Ringlock, Wiring::Shared)?;
    let mut list = start(run, Protocol::SignalList, Wiring::Shared)?;
    let (mut owns, mut lists) = (Vec::new(), Vec::new());
    for _ in 0..run.plan.rounds {
        owns.push(turn(run, &mut own)?);
        lists.push(turn(run, &mut list)?);
        run.progress.inc(1);
    }
    record(run, "ringlock", PROCESSES, WAITERS, &owns);
    record(run, "BLPOP port", PROCESSES, WAITERS, &lists);
    let changes = |turns: &[WaiterStats]| -> Vec<f64> {
        turns.iter().map(|turn| turn.changes_per_s).collect()
    };
    run.compare(Comparison::higher_is_better(
        format!(
            "hot key, {PROCESSES} processes x {WAITERS} waiters: holder changes/s, against a BLPOP port"
        ),
        ratios(&changes(&owns), &changes(&lists)),
        "python-redis-lock's protocol, ported to the redis crate",
    ).between("ringlock", "BLPOP"));
    fairness(run, &owns, &lists);
    polls(run, &parent, &mut own).await?;
    control(run).await?;
    run.progress.inc(1);
    Ok(())
}

/// Runs the same waiters with each process in a cluster of its own.
async fn control(run: &mut Run<'_>) -> Result<(), Fault> {
    if run.hot_hold.is_zero() {
        run.note("holds of no duration cannot overlap: set --hot-hold to test mutual exclusion");
        return Ok(());
    }
    let mut workers = start(run, Protocol::Ringlock, Wiring::Isolated)?;
    let turn = async || {
        let begin = now() + nanos(START_DELAY);
        let end = begin + nanos(run.plan.warm_up + run.plan.span * 2);
        for worker in &mut workers {
            worker.order(begin, end)?;
        }
        let mut history = histories(&mut workers)?;
        let stats = WaiterStats::new(&mut history, begin, end);
        Ok((history.len() as u64, stats.faults.overlaps))
    };
    let control = Control::run("processes", "ringlock".into(), turn).await?;
    run.report.controls.push(control);
    Ok(())
}

fn start(run: &Run<'_>, protocol: Protocol, wiring: Wiring) -> Result<Vec<Worker>, Fault> {
    let deployment = run.stage.deployment(1);
    let url = deployment.urls()?.remove(0);
    Worker::start_all((0..PROCESSES).map(|process| Task {
        protocol,
        url: url.clone(),
        tls: deployment.config.tls.clone(),
        namespace: match wiring {
            Wiring::Shared => run.stage.namespace("hot"),
            Wiring::Isolated => run.stage.own_namespace("hot"),
        },
        first: process * WAITERS,
        waiters: WAITERS,
        hold_us: nanos(run.hot_hold) / 1000,
    }))
}

/// Runs all processes at once, from the same instant on.
fn turn(run: &mut Run<'_>, workers: &mut [Worker]) -> Result<WaiterStats, Fault> {
    let begin = now() + nanos(START_DELAY);
    let counted = begin + nanos(run.plan.warm_up);
    let end = counted + nanos(run.plan.span * 2);
    let probe = Arc::clone(&run.stage.probes(1)[0]);
    let before = probe.info()?.all_calls();
    for worker in workers.iter_mut() {
        worker.order(begin, end)?;
    }
    let mut history = histories(workers)?;
    let after = probe.info()?.all_calls();
    let stats = WaiterStats::new(&mut history, counted, end);
    run.report.faults.add(&stats.faults);
    Ok(stats.with_commands(&history, &before, after))
}

/// Reports fairness and the server's cost per holder change.
fn fairness(run: &mut Run<'_>, owns: &[WaiterStats], lists: &[WaiterStats]) {
    let what = format!("hot key, {PROCESSES} processes x {WAITERS} waiters");
    let others = PROCESSES * WAITERS - 1;
    let of = |turns: &[WaiterStats], figure: fn(&WaiterStats) -> f64| -> Vec<f64> {
        turns.iter().map(figure).collect()
    };
    let [own_p99, list_p99] = [owns, lists].map(|turns| of(turns, |turn| turn.p99_ms));
    run.compare(
        Comparison::lower_is_better(
            format!("{what}: p99 wait, against a BLPOP port"),
            ratios(&own_p99, &list_p99),
            format!(
                "{:.1} against {:.1} ms",
                median(&own_p99),
                median(&list_p99)
            ),
        )
        .between("ringlock", "BLPOP"),
    );
    type Make = fn(String, Vec<f64>, String) -> Comparison;
    let mut compare = |make: Make, text: String, figure: fn(&WaiterStats) -> f64, note: String| {
        let its = median(&of(lists, figure));
        run.compare(make(
            format!("{what}: {text}"),
            of(owns, figure),
            format!("BLPOP port {its:.2}{note}"),
        ));
    };
    compare(
        Comparison::higher_is_better,
        "Jain's index of the grants".into(),
        |turn| turn.jain,
        String::new(),
    );
    compare(
        Comparison::lower_is_better,
        "most grants to others while one waits".into(),
        |turn| turn.bypasses,
        format!("; first come, first served: {others}"),
    );
    compare(
        Comparison::higher_is_better,
        "share of the time that it is held".into(),
        |turn| turn.changes_per_s * turn.hold_us / 1e6,
        "; the upper bound is 1".into(),
    );
    let breakdown = |turns: &[WaiterStats]| {
        let commands = turns.last().and_then(|turn| turn.commands.as_ref());
        commands.map_or_else(String::new, Commands::breakdown)
    };
    compare(
        Comparison::lower_is_better,
        "commands executed per holder change, in scripts too".into(),
        |turn| {
            turn.commands
                .as_ref()
                .map_or(f64::NAN, Commands::per_change)
        },
        format!(
            " ({}); ringlock: {}; a script call counts in addition to its commands",
            breakdown(lists),
            breakdown(owns)
        ),
    );
}

fn histories(workers: &mut [Worker]) -> Result<Vec<Grant>, Fault> {
    Worker::collect(workers)?.into_history()
}

/// Counts the waiters' commands while another process holds the key.
async fn polls(run: &mut Run<'_>, parent: &Routed, workers: &mut [Worker]) -> Result<(), Fault> {
    let Some(address) = run.stage.nodes[0].address.clone() else {
        return Ok(());
    };
    let watched = (run.plan.span * 3).min(Duration::from_secs(1));
    let settled = watched / 2;
    let asked = now();
    let lease = parent.acquire(0, 0).await?;
    let from = now();
    let fence = Routed::fence(&lease).and_then(NonZeroU64::new);
    let begin = now() + nanos(START_DELAY);
    for worker in workers.iter_mut() {
        worker.order(begin, begin + nanos(settled))?;
    }
    // Let every waiter make its first attempt.
    tokio::time::sleep(START_DELAY + settled).await;
    let monitor = Monitor::start(&address)?;
    tokio::time::sleep(watched).await;
    let sent = monitor.stop()?;
    let to = now();
    let was_late = parent.release(lease).await? == ReleaseOutcome::Late;
    let done = now();
    let mut history = histories(workers)?;
    history.push(Grant {
        holder: u32::MAX,
        key: 0,
        was_late,
        fence,
        asked,
        from,
        to,
        done,
    });
    let stats = WaiterStats::new(&mut history, begin, u64::MAX);
    run.report.faults.add(&stats.faults);
    run.compare(Comparison::lower_is_better(
        "polls per process and second while another process holds the key",
        vec![sent.attempts() as f64 / PROCESSES as f64 / watched.as_secs_f64()],
        format!(
            "sent by all in {} ms: {}",
            watched.as_millis(),
            sent.breakdown(1.0)
        ),
    ));
    Ok(())
}

/// Adds the medians of `turns` to the report.
pub(super) fn record(
    run: &mut Run<'_>,
    contender: &str,
    processes: usize,
    waiters: usize,
    turns: &[WaiterStats],
) {
    if turns.is_empty() {
        return;
    }
    let of = |of: fn(&WaiterStats) -> f64| median(&turns.iter().map(of).collect::<Vec<_>>());
    let commands = turns.iter().filter_map(|turn| turn.commands.as_ref());
    let commands: Vec<f64> = commands.map(Commands::per_change).collect();
    run.report.hand_offs.push(HandOff {
        contender: contender.into(),
        processes,
        waiters,
        changes_per_s: of(|turn| turn.changes_per_s),
        wait_p50_ms: of(|turn| turn.p50_ms),
        wait_p99_ms: of(|turn| turn.p99_ms),
        hold_ms: of(|turn| turn.hold_us) / 1e3,
        jain: of(|turn| turn.jain),
        bypasses: of(|turn| turn.bypasses),
        commands_per_change: (!commands.is_empty()).then(|| median(&commands)),
        rounds: turns.iter().map(|turn| turn.changes_per_s).collect(),
    });
}
