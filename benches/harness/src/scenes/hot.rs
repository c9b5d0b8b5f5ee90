//! One hot key with many waiters in one process: handoff cost and fairness.

use std::time::Duration;

use crate::Fault;
use crate::contenders::routed::Routed;
use crate::contenders::signal::SignalList;
use crate::keys::KeySpace;
use crate::load::Locker;
use crate::monitor::Monitor;
use crate::probe::Probe;
use crate::report::HandOff;
use crate::report::comparison::Comparison;
use crate::resources::{nanos, now};
use crate::run::Run;
use crate::statistics::{median, ratios};
use crate::waiter_group::{Commands, WaiterGroup, WaiterStats, gather};

const WAITERS: usize = 32;

pub(crate) async fn hot(run: &mut Run<'_>) -> Result<(), Fault> {
    let keys = std::sync::Arc::new(KeySpace::new("hot:", 1, 0.0));
    let namespace = run.stage.namespace("hot-local");
    let own = Routed::connect(&run.stage.deployment(1), 1, &namespace, &keys).await?;

    let list = if run.stage.is_in_memory() {
        None
    } else {
        Some(SignalList::connect(&run.stage.deployment(1), &namespace, WAITERS).await?)
    };
    let (mut owns, mut lists) = (Vec::new(), Vec::new());
    run.progress.inc_length(run.plan.rounds as u64);
    run.progress.set_message("hot key, one process");
    for _ in 0..run.plan.rounds {
        owns.push(turn(run, &own).await?);
        if let Some(list) = &list {
            lists.push(turn(run, list).await?);
        }
        run.progress.inc(1);
    }
    requests(run, &own).await?;
    record(run, "ringlock", 1, WAITERS, &owns);
    record(run, "BLPOP port", 1, WAITERS, &lists);
    let of = |turns: &[WaiterStats], of: fn(&WaiterStats) -> f64| {
        turns.iter().map(of).collect::<Vec<_>>()
    };
    run.compare(Comparison::lower_is_better(
        format!("hot key, {WAITERS} waiters: p99 / p50 of the wait"),
        of(&owns, |turn| turn.p99_ms / turn.p50_ms),
        format!("p50 {:.1} ms", median(&of(&owns, |turn| turn.p50_ms))),
    ));
    let mut note = format!(
        "hold {:.2} ms, measured; a holder sleeps, then yields for the last 2 ms",
        median(&of(&owns, |turn| turn.hold_us)) / 1e3
    );
    let changes = of(&owns, |turn| turn.changes_per_s);
    if !lists.is_empty() {
        let its = of(&lists, |turn| turn.changes_per_s);
        let ratio = median(&ratios(&changes, &its));
        note += &format!("; against a BLPOP port in one process: {ratio:.2}");
    }
    run.compare(Comparison::higher_is_better(
        format!("hot key, {WAITERS} waiters: holder changes/s"),
        changes,
        note,
    ));
    Ok(())
}

async fn turn<L: Locker>(run: &mut Run<'_>, locker: &L) -> Result<WaiterStats, Fault> {
    let begin = now();
    // After each waiter's first lease, every waiter waits for all the others.
    let counted = begin + nanos(run.plan.warm_up + run.hot_hold * WAITERS as u32);
    let end = counted + nanos(run.plan.span * 2);
    let waiter_group = WaiterGroup {
        first: 0,
        waiters: WAITERS,
        hold: run.hot_hold,
        begin,
        end,
    };
    let probe = run.stage.nodes[0].probe.clone();
    let before = probe.as_deref().map(Probe::info).transpose()?;
    let mut history = gather(locker, waiter_group).await?.into_history()?;
    let after = probe.as_deref().map(Probe::info).transpose()?;
    let stats = WaiterStats::new(&mut history, counted, end);
    run.report.faults.add(&stats.faults);
    Ok(match (before, after) {
        (Some(before), Some(after)) => {
            stats.with_commands(&history, &before.all_calls(), after.all_calls())
        }
        _ => stats,
    })
}

/// Counts the requests per change of the holder, in a separate turn, because
/// MONITOR slows the server down.
async fn requests(run: &mut Run<'_>, own: &Routed) -> Result<(), Fault> {
    let Some(address) = run.stage.nodes[0].address.clone() else {
        return Ok(());
    };
    let probe = run.stage.probes(1);
    let before = probe[0].work()?;
    let monitor = Monitor::start(&address)?;
    let begin = now();
    let waiter_group = WaiterGroup {
        first: 0,
        waiters: WAITERS,
        hold: run.hot_hold,
        begin,
        end: begin + nanos(run.plan.span * 2),
    };
    let mut history = gather(own, waiter_group).await?.into_history()?;

    tokio::time::sleep(Duration::from_millis(5)).await;
    let sent = monitor.stop()?;
    let executed = probe[0].work()?.since(&before).commands;
    let stats = WaiterStats::new(&mut history, begin, u64::MAX);
    run.report.faults.add(&stats.faults);
    // The first holder has no predecessor: its grant is a change too.
    let changes = stats.changes + 1.0;
    let each = |count: u64| count as f64 / changes;
    run.compare(Comparison::lower_is_better(
        "hot key: requests per holder change (a script, an acquire by commands: one)",
        vec![each(sent.requests)],
        format!(
            "{:.1} commands sent ({}); {:.1} executed, by commandstats",
            each(sent.commands()),
            sent.breakdown(changes),
            each(executed)
        ),
    ));
    Ok(())
}

pub(crate) fn record(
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
