//! The report's tables and their text rendering.

use comfy_table::CellAlignment;
use comfy_table::presets::NOTHING;

use super::comparison::Comparison;
use super::{HandOff, Report, Timeline, short, span};
use crate::control::Control;
use crate::rounds::Measurement;

/// A table, independent of the output format.
#[derive(Debug)]
pub struct Table {
    pub(super) title: String,
    /// Names of the columns, separated by commas.
    pub(super) header: &'static str,
    /// The number of columns with text; numbers follow them.
    pub(super) left: usize,
    pub(super) rows: Vec<Row>,
}

impl Table {
    /// Creates a table with these column names, separated by commas. Only the first column has text.
    pub fn new(title: impl Into<String>, header: &'static str) -> Self {
        Self {
            title: title.into(),
            header,
            left: 1,
            rows: Vec::new(),
        }
    }

    /// Adds a row.
    pub fn add(&mut self, cells: impl Into<Vec<String>>) {
        self.rows.push(Row::new(cells));
    }
}

#[derive(Debug)]
pub(super) struct Row {
    pub(super) cells: Vec<String>,
    /// The number of failed calls and the first error.
    pub(super) failure: Option<String>,
    /// Additional detail, shown only in HTML.
    pub(super) note: String,
}

impl Row {
    pub(super) fn new(cells: impl Into<Vec<String>>) -> Self {
        Self {
            cells: cells.into(),
            failure: None,
            note: String::new(),
        }
    }

    pub(super) fn failing(self, failures: u64, first: Option<&String>) -> Self {
        let failure = first.map(|first| format!("{failures} failed; first error: {first}"));
        Self { failure, ..self }
    }
}

impl std::fmt::Display for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.rows.is_empty() {
            return Ok(());
        }
        let mut table = comfy_table::Table::new();
        let header = self.header.split(", ");
        table.load_style(NOTHING).set_header(header);
        for column in table.column_iter_mut().skip(self.left) {
            column.set_cell_alignment(CellAlignment::Right);
        }
        table.add_rows(self.rows.iter().map(|row| &row.cells));
        writeln!(f, "\n{}\n{table}", self.title)?;
        for row in &self.rows {
            if let Some(failure) = &row.failure {
                let second = self.header.split(", ").nth(1).unwrap_or_default();
                let [name, figure, ..] = &row.cells[..] else {
                    continue;
                };
                writeln!(f, "{name}, {figure} {second}: {failure}")?;
            }
        }
        Ok(())
    }
}

/// Returns the non-empty detail tables.
pub(super) fn details(report: &Report) -> Vec<Table> {
    let mut scenes: Vec<&str> = Vec::new();
    for measurement in &report.measurements {
        if !scenes.contains(&measurement.about.scene) {
            scenes.push(measurement.about.scene);
        }
    }
    let measured = scenes.into_iter().map(|scene| measurements(report, scene));
    let others = [
        hand_offs(report),
        timelines(report),
        restarts(report),
        controls(report),
    ];
    let others = others.into_iter().filter(|table| !table.rows.is_empty());
    measured.chain(others).collect()
}

fn measurements(report: &Report, scene: &str) -> Table {
    let of_scene = report.measurements.iter();
    let of_scene = of_scene.filter(|measurement| measurement.about.scene == scene);
    let row = |m: &Measurement| {
        let cells = [
            report.label(&m.about.contender),
            m.tasks.to_string(),
            m.about.nodes.to_string(),
            m.load.clone(),
            short(m.pairs_per_s),
            span(m.acquire_p50_us),
            span(m.acquire_p99_us),
            span(m.acquire_p999_us),
            maybe(m.commands_per_pair, short),
            maybe(m.bytes_per_pair, short),
            span(m.client_us_per_pair),
            maybe(m.server_us_per_pair, span),
            m.failures.to_string(),
        ];
        Row::new(cells).failing(m.failures, m.first_failure.as_ref())
    };
    Table {
        title: capitalized(scene),
        header: "contender, tasks, nodes, load, locks/s, p50, p99, p99.9, commands, bytes, client CPU, server CPU, failed",
        left: 1,
        rows: of_scene.map(row).collect(),
    }
}

fn hand_offs(report: &Report) -> Table {
    let row = |it: &HandOff| {
        Row::new([
            it.contender.clone(),
            it.processes.to_string(),
            it.waiters.to_string(),
            short(it.changes_per_s),
            span(it.wait_p50_ms * 1e3),
            span(it.wait_p99_ms * 1e3),
            span(it.hold_ms * 1e3),
            format!("{:.3}", it.jain),
            short(it.bypasses),
            maybe(it.commands_per_change, short),
        ])
    };
    Table {
        title: "One hot key".into(),
        header: "contender, processes, waiters each, changes/s, wait p50, wait p99, hold, Jain, bypasses, commands/change",
        left: 1,
        rows: report.hand_offs.iter().map(row).collect(),
    }
}

pub(super) fn timelines(report: &Report) -> Table {
    let row = |it: &Timeline| {
        let cells = [
            it.name.clone(),
            format!("{:.0}%", 100.0 * it.paused_share),
            match it.longest_pause_s {
                _ if !it.has_recovered => "to the end".into(),
                0.0 => "–".into(),
                pause => span(pause * 1e6),
            },
            it.failures.to_string(),
        ];
        // Failures are expected here.
        Row {
            note: it.first_failure.clone().unwrap_or_default(),
            ..Row::new(cells)
        }
    };
    Table {
        title: "One of five local nodes dies (max_ttl 10s, view_lease 3s; at the defaults a failover takes 45 s)".into(),
        header: "mode, keys that paused, longest pause, failed calls",
        left: 1,
        rows: report.timelines.iter().map(row).collect(),
    }
}

fn restarts(report: &Report) -> Table {
    let row = |it: &super::Restart| {
        let cells = [
            report.label(&it.contender),
            it.lock.to_owned(),
            it.nodes.to_string(),
            it.restarted.to_string(),
            it.pairs.to_string(),
            it.overlaps.to_string(),
            maybe(it.control_overlaps.map(|count| count as f64), short),
            it.reversals.to_string(),
            span(it.longest_gap_s * 1e6),
            it.failures.to_string(),
        ];
        Row::new(cells).failing(it.failures, it.first_failure.as_ref())
    };
    Table {
        title: "Local servers restart without their data while locks are held".into(),
        header: "contender, lock, nodes, restarted, locks, overlaps, control overlaps, tokens out of order, longest gap, failed",
        left: 2,
        rows: report.restarts.iter().map(row).collect(),
    }
}

fn controls(report: &Report) -> Table {
    let row = |control: &Control| {
        Row::new([
            control.scene.to_owned(),
            control.contender.clone(),
            control.pairs.to_string(),
            control.overlaps.to_string(),
        ])
    };
    Table {
        title: "Control runs: exclusion is broken on purpose, and each must find overlaps".into(),
        header: "benchmark, contender, locks, overlaps",
        left: 2,
        rows: report.controls.iter().map(row).collect(),
    }
}

/// Returns the table of comparisons, or `None` if the run has none.
pub(super) fn comparisons(report: &Report) -> Option<Table> {
    let row = |it: &Comparison| Row {
        note: it.note.clone(),
        ..Row::new([
            it.what.clone(),
            it.figure_text(),
            it.interval_text(),
            it.reading(),
        ])
    };
    let rows: Vec<Row> = report.comparisons.iter().map(row).collect();
    (!rows.is_empty()).then(|| Table {
        title: "Comparisons".into(),
        header: "measure, result, interval, meaning",
        left: 1,
        rows,
    })
}

pub(super) fn maybe(figure: Option<f64>, text: impl FnOnce(f64) -> String) -> String {
    figure.map_or_else(|| "–".into(), text)
}

fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(letters).collect()
}
