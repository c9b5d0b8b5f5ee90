//! The results of a run and their output formats.

pub(crate) mod comparison;
mod html;
pub(crate) mod machine;
pub(crate) mod modes;
pub(crate) mod overview;
mod plots;
pub(crate) mod scale;
pub(crate) mod table;

use std::fmt::Write as _;
use std::path::Path;

use serde::Serialize;

use super::checker::Faults;
use super::contenders::POLICY;
use super::control::Control;
use super::rounds::{Measurement, Plan};
use crate::Fault;
use comparison::Comparison;
use machine::Machine;
use scale::Scale;
use table::Table;

/// The report warns if other programs use more than this share of the CPUs.
const BUSY: f64 = 0.05;

/// The whole report, as it is written to `report.json`.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) machine: Machine,
    pub(crate) plan: Plan,
    /// The workload of the scene `overview`, in words.
    pub(crate) workload: Option<String>,
    pub(crate) scale: Option<Scale>,
    pub(crate) comparisons: Vec<Comparison>,
    pub(crate) faults: Faults,
    pub(crate) controls: Vec<Control>,
    /// Context needed to interpret the results.
    pub(crate) notes: Vec<String>,
    pub(crate) measurements: Vec<Measurement>,
    pub(crate) hand_offs: Vec<HandOff>,
    pub(crate) timelines: Vec<Timeline>,
    pub(crate) restarts: Vec<Restart>,
    /// Contenders that renew the locks that they hold in the background.
    #[serde(skip)]
    pub(crate) renewing: Vec<&'static str>,
}

/// Handoff statistics of a hot key.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct HandOff {
    pub(crate) contender: String,
    pub(crate) processes: usize,
    /// Per process.
    pub(crate) waiters: usize,
    pub(crate) changes_per_s: f64,
    pub(crate) wait_p50_ms: f64,
    pub(crate) wait_p99_ms: f64,
    pub(crate) hold_ms: f64,
    /// Jain's index of the waiters' grants.
    pub(crate) jain: f64,
    /// The most grants to others while one waits.
    pub(crate) bypasses: f64,
    /// Commands that the server executed, including those in scripts.
    pub(crate) commands_per_change: Option<f64>,
    /// Changes per second, round by round.
    pub(crate) rounds: Vec<f64>,
}

/// Grants over time while a node dies.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Timeline {
    pub(crate) name: String,
    /// The pairs per second that the holds allow.
    pub(crate) rate: f64,
    pub(crate) dies_s: f64,
    pub(crate) before_per_s: f64,
    pub(crate) after_per_s: f64,
    /// The longest time in which no key at all was released.
    pub(crate) longest_gap_ms: f64,
    /// The share of the keys that paused, from 0 to 1.
    pub(crate) paused_share: f64,
    pub(crate) longest_pause_s: f64,
    /// Whether every pause ended before the run did.
    pub(crate) has_recovered: bool,
    pub(crate) failures: u64,
    pub(crate) first_failure: Option<String>,
    /// Seconds, and pairs per second.
    pub(crate) points: Vec<(f64, f64)>,
    /// Seconds, and the share of the keys that were not paused.
    pub(crate) available: Vec<(f64, f64)>,
}

/// A contender's results while servers restarted without their data.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Restart {
    pub(crate) contender: String,
    /// The kind of lock.
    pub(crate) lock: &'static str,
    pub(crate) nodes: usize,
    pub(crate) restarted: usize,
    /// Completed pairs of acquire and release.
    pub(crate) pairs: u64,
    /// Grants that conflicted with a current holder.
    pub(crate) overlaps: u64,
    /// Overlaps in the control run, which only ringlock has.
    pub(crate) control_overlaps: Option<u64>,
    /// Fences that were not higher than an earlier one of their key.
    pub(crate) reversals: u64,
    /// The longest time without a release.
    pub(crate) longest_gap_s: f64,
    pub(crate) failures: u64,
    pub(crate) first_failure: Option<String>,
}

impl Report {
    pub(crate) fn new(machine: Machine, plan: Plan) -> Self {
        Self {
            machine,
            plan,
            workload: None,
            scale: None,
            comparisons: Vec::new(),
            faults: Faults::default(),
            controls: Vec::new(),
            notes: Vec::new(),
            measurements: Vec::new(),
            hand_offs: Vec::new(),
            timelines: Vec::new(),
            restarts: Vec::new(),
            renewing: Vec::new(),
        }
    }

    /// Returns true if every scene was skipped.
    pub(crate) fn is_empty(&self) -> bool {
        self.measurements.is_empty()
            && self.comparisons.is_empty()
            && self.timelines.is_empty()
            && self.restarts.is_empty()
    }

    /// Returns a warning if other programs were using the machine during the run.
    fn disturbance(&self) -> Option<String> {
        let rounds = self.measurements.iter().flat_map(|it| &it.rounds);
        let others: Vec<f64> = rounds.filter_map(|round| round.others).collect();
        let mean = others.iter().sum::<f64>() / others.len() as f64;
        (mean > BUSY).then(|| {
            format!(
                "The machine was busy: other programs used {:.0}% of its CPU time during the \
                 run. Throughput is understated, and ratios are less reliable.",
                mean * 100.0
            )
        })
    }

    /// Returns the contender's name, marked if the contender renews its locks.
    fn label(&self, contender: &str) -> String {
        if self.renewing.contains(&contender) {
            format!("{contender}, renews")
        } else {
            contender.to_owned()
        }
    }

    /// Returns the reasons to distrust some of the results.
    fn warnings(&self) -> Vec<String> {
        let doubts = self.measurements.iter().filter_map(|measured| {
            let about = &measured.about;
            Some(format!(
                "{}: {} (nodes: {}, tasks: {}) {}",
                about.scene,
                about.contender,
                about.nodes,
                measured.tasks,
                measured.doubt.as_ref()?
            ))
        });
        let wide = self
            .comparisons
            .iter()
            .any(|comparison| comparison.is_too_wide)
            .then(|| comparison::TOO_WIDE.to_owned());
        let scale = self.scale.as_ref().and_then(Scale::warning);
        let overloaded = self
            .timelines
            .iter()
            .filter(|timeline| timeline.before_per_s < timeline.rate / 2.0)
            .map(|timeline| {
                format!(
                    "loss: {} was overloaded before the node was killed, so its row is invalid",
                    timeline.name
                )
            });
        doubts
            .chain(overloaded)
            .chain(wide)
            .chain(scale)
            .chain(self.disturbance())
            .collect()
    }

    /// Returns the report as text. The brief form leaves the details to the files.
    pub(crate) fn text(&self, is_brief: bool) -> String {
        let Machine {
            cores,
            processor,
            servers,
            runtime,
            ..
        } = &self.machine;
        let mut text = format!("\n{cores} cores ({processor}), {servers}, {runtime}\n");
        text.extend(self.workload.iter().map(|workload| format!("{workload}\n")));
        text.extend(overview::tables(self).iter().map(Table::to_string));
        let modes = modes::compared(self);
        if is_brief {
            text += &table::timelines(self).to_string();
        } else {
            text.extend(
                self.scale
                    .iter()
                    .map(|scale| format!("{}{}\n", scale.table(), scale.caption())),
            );
            text.extend(modes.iter().map(|modes| modes.table.to_string()));
            text.extend(table::details(self).iter().map(Table::to_string));
        }
        text.extend(table::comparisons(self).iter().map(Table::to_string));
        text.extend(modes.iter().map(|modes| format!("\n{}\n", modes.answer)));
        text.extend(
            overview::verdicts(self)
                .iter()
                .map(|verdict| format!("{verdict}\n")),
        );
        let notes = self
            .notes
            .iter()
            .filter(|note| !is_brief || *note != POLICY);
        text.extend(notes.map(|note| format!("note: {note}\n")));
        text.extend(
            self.warnings()
                .iter()
                .map(|warning| format!("warning: {warning}\n")),
        );
        text
    }

    pub(crate) fn json(&self) -> Result<String, Fault> {
        Ok(serde_json::to_string_pretty(self)?)
    }

    /// Writes `report.json`, `report.csv`, `report.html` and, if that scene ran, `scale.svg`.
    pub(crate) fn write(&self, directory: &Path) -> Result<(), Fault> {
        std::fs::create_dir_all(directory)?;
        let file = |name: &str| directory.join(name);
        std::fs::write(file("report.json"), self.json()?)?;
        std::fs::write(file("report.csv"), self.csv())?;
        std::fs::write(file("report.html"), html::render(self)?)?;
        if let Some(scale) = &self.scale {
            std::fs::write(file("scale.svg"), scale.svg()?)?;
        }
        Ok(())
    }

    /// One line per measurement.
    fn csv(&self) -> String {
        let mut csv = String::from(
            "scene,contender,nodes,replicas,tasks,load,pairs_per_s,acquire_p50_us,acquire_p99_us,\
             acquire_p999_us,commands_per_pair,bytes_per_pair,client_us_per_pair,\
             server_us_per_pair,failures\n",
        );
        for m in &self.measurements {
            let maybe = |value: Option<f64>| value.map_or_else(String::new, |v| format!("{v:.3}"));
            let words = [m.about.scene, &m.about.contender, &m.load].map(quoted);
            let [scene, contender, load] = words;
            // Writing to a string cannot fail.
            let _ = writeln!(
                csv,
                "{scene},{contender},{},{},{},{load},{:.1},{:.1},{:.1},{:.1},{},{},{:.3},{},{}",
                m.about.nodes,
                m.about.replicas,
                m.tasks,
                m.pairs_per_s,
                m.acquire_p50_us,
                m.acquire_p99_us,
                m.acquire_p999_us,
                maybe(m.commands_per_pair),
                maybe(m.bytes_per_pair),
                m.client_us_per_pair,
                maybe(m.server_us_per_pair),
                m.failures,
            );
        }
        csv
    }
}

fn quoted(field: &str) -> String {
    if field.contains([',', '"', '\n']) {
        format!("\"{}\"", field.replace('"', "\"\""))
    } else {
        field.to_owned()
    }
}

/// A number in short form: 1234567 is 1.23M.
fn short(number: f64) -> String {
    match number.abs() {
        n if n >= 1e6 => format!("{:.2}M", number / 1e6),
        n if n >= 1e4 => format!("{:.0}k", number / 1e3),
        n if n >= 1e3 => format!("{:.1}k", number / 1e3),
        n if n >= 100.0 || n.fract() == 0.0 => format!("{number:.0}"),
        n if n >= 10.0 => format!("{number:.1}"),
        _ => format!("{number:.2}"),
    }
}

/// Formats microseconds with a suitable unit.
fn span(micros: f64) -> String {
    match micros {
        long if long >= 1e6 => format!("{} s", short(long / 1e6)),
        long if long >= 1e3 => format!("{} ms", short(long / 1e3)),
        _ => format!("{} µs", short(micros)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_the_unit_that_fits() {
        let spans = [7.25, 850.0, 1_500.0, 99_500.0, 2_345_000.0].map(span);
        assert_eq!(spans, ["7.25 µs", "850 µs", "1.50 ms", "99.5 ms", "2.35 s"]);
    }

    #[test]
    fn fields_with_commas_are_quoted() {
        assert_eq!(quoted("plain"), "plain");
        assert_eq!(quoted("a,\"b\""), "\"a,\"\"b\"\"\"");
    }

    #[test]
    fn numbers_are_short() {
        let numbers = [0.0, 1.0, 1.234, 12.34, 123.4, 1234.0, 12_345.0, 1_234_567.0];
        let short: Vec<String> = numbers.into_iter().map(short).collect();
        assert_eq!(
            short,
            ["0", "1", "1.23", "12.3", "123", "1.2k", "12k", "1.23M"]
        );
    }
}
