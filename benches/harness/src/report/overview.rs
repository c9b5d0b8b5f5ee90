//! The tables of the scene `overview`, which fit into a narrow terminal.

use super::table::{Row, Table, maybe};
use super::{Report, short, span};
use crate::rounds::Measurement;

/// The names under which the scene records its measurements.
pub(crate) const FULL_SPEED: &str = "full speed";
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

fn table(measurements: &[Measurement]) -> Option<Table> {
    let first = measurements.first()?;
    let title = match first.about.scene {
        FULL_SPEED if first.tasks == 1 => "At full speed, with one task".to_owned(),
        FULL_SPEED => format!("At full speed, with {} tasks", first.tasks),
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
    Some(Table {
        title: format!("{title} (CPU times are per lock)"),
        header: "contender, nodes, locks/s, wait p50, wait p99, server CPU, client CPU",
        left: 1,
        rows: measurements.iter().map(row).collect(),
    })
}
