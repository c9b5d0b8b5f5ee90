//! The tables of the scenes `overview` and `batches`, which fit into a narrow terminal.

use super::table::{Row, Table, maybe};
use super::{Report, short, span};
use crate::rounds::{Measurement, tasks_of};
use crate::run::mode_name;

/// The names under which the scene records its measurements.
pub(crate) const FULL_SPEED: &str = "full speed";
pub(crate) const STREAM: &str = "stream";
pub(crate) const FIXED_RATE: &str = "fixed rate";

/// Returns one table for each load.
pub(super) fn tables(report: &Report) -> Vec<Table> {
    let is_same_load = |a: &Measurement, b: &Measurement| {
        (a.about.scene, a.tasks, &a.load) == (b.about.scene, b.tasks, &b.load)
    };
    report
        .measurements
        .chunk_by(is_same_load)
        .filter_map(table)
        .collect()
}

/// Says of each mode at each fixed rate whether it keeps up, and at what cost.
pub(super) fn verdicts(report: &Report) -> Vec<String> {
    let own = report.measurements.iter().filter(|it| {
        it.about.scene == FIXED_RATE && it.about.contender == mode_name(it.about.replicas)
    });
    let nodes = own.clone().map(|it| it.about.nodes).max();
    own.filter(|it| Some(it.about.nodes) == nodes)
        .filter_map(verdict)
        .collect()
}

fn verdict(measured: &Measurement) -> Option<String> {
    let (rate, mode) = (measured.rate?, &measured.about.contender);
    if let Some(doubt) = &measured.doubt {
        return Some(format!(
            "At {rate} locks/s, {mode} does not keep up: it {doubt}."
        ));
    }
    let [median, p99] = [measured.acquire_p50_us, measured.acquire_p99_us].map(span);
    let cost = measured
        .server_us_per_pair
        .map_or_else(String::new, |micros| {
            format!(
                ", and the servers use {}% of a core in all",
                short(micros * rate / 1e4)
            )
        });
    Some(format!(
        "At {rate} locks/s, {mode} keeps up: calls wait {median} (p99 {p99}){cost}."
    ))
}

fn table(measurements: &[Measurement]) -> Option<Table> {
    let first = measurements.first()?;
    let is_batch = first.about.scene.starts_with("batches ");
    let title = match first.about.scene {
        step if is_batch => format!("In {step}, with {}", tasks_of(first.tasks)),
        FULL_SPEED if first.tasks == 1 => "At full speed, with one task".to_owned(),
        FULL_SPEED => format!("At full speed, with {} tasks", first.tasks),
        STREAM => format!("At full speed, with {} calls in one stream", first.tasks),
        FIXED_RATE => format!("At {} locks per second", first.rate?),
        _ => return None,
    };
    let row = |measured: &Measurement| {
        Row::new([
            measured.about.contender.clone(),
            measured.about.nodes.to_string(),
            short(measured.pairs_per_s),
            span(measured.acquire_p50_us),
            span(measured.acquire_p99_us),
            maybe(measured.server_us_per_pair, span),
            span(measured.client_us_per_pair),
        ])
        .failing(measured.failures, measured.first_failure.as_ref())
    };
    let (unit, header) = if is_batch {
        (
            "key",
            "contender, nodes, keys/s, wait p50, wait p99, server CPU, client CPU",
        )
    } else {
        (
            "lock",
            "contender, nodes, locks/s, wait p50, wait p99, server CPU, client CPU",
        )
    };
    Some(Table {
        title: format!("{title} (CPU times are per {unit})"),
        header,
        left: 1,
        rows: measurements.iter().map(row).collect(),
    })
}
