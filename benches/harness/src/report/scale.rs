//! Results of the `scale` scene, and the rules for which of them count.

mod plot;

use serde::Serialize;

use super::comparison::Comparison;
use super::short;
use super::table::{Row, Table, maybe};
use crate::statistics::{median, ratios};

/// The busiest server must run out of quota in at least this share of scheduler periods. The
/// margin allows for the start and the end of a turn.
const MIN_THROTTLED_SHARE: f64 = 0.75;

/// Lifting the CPU limit must raise throughput by at least this factor.
const MIN_UNLIMITED_GAIN: f64 = 1.2;

/// How far the busiest server may be from its quota, and a speedup above its bound.
const TOLERANCE: f64 = 0.05;

const ABOVE_BOUND: &str = "above its bound";

/// Throughput by cluster size and mode.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Scale {
    pub(crate) method: Method,
    /// Each server's share of one core.
    pub(crate) server_cpu: f64,
    /// Sorted by replicas, then by nodes. The first point is the baseline of one node.
    pub(crate) points: Vec<Point>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Method {
    /// Measured on servers that cgroups limit.
    Measured,
    /// Computed from the CPU time of unlimited servers.
    Derived,
}

/// One mode at one cluster size.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Point {
    pub(crate) nodes: usize,
    pub(crate) replicas: usize,
    /// The largest share of the keys that one node serves. Its inverse bounds the speedup.
    pub(crate) busiest_share: f64,
    /// The median of `rounds`: the speedup within each turn, times the rate of one node.
    pub(crate) pairs_per_s: f64,
    pub(crate) rounds: Vec<f64>,
    pub(crate) failures: u64,
    /// `None` for a derived point.
    pub(crate) bottleneck: Option<Bottleneck>,
}

/// Evidence of whether the servers' CPU limited throughput.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Bottleneck {
    throttled_share: f64,
    quota_used: f64,
    unlimited_gain: f64,
    /// Like `quota_used`, for the one-node clusters that the point is compared with.
    reference_quota_used: Option<f64>,
    is_server_bound: bool,
}

impl Bottleneck {
    pub(crate) fn new(throttled_share: f64, quota_used: f64, unlimited_gain: f64) -> Self {
        Self {
            throttled_share,
            quota_used,
            unlimited_gain,
            reference_quota_used: None,
            is_server_bound: throttled_share >= MIN_THROTTLED_SHARE
                && (quota_used - 1.0).abs() <= TOLERANCE
                && unlimited_gain >= MIN_UNLIMITED_GAIN,
        }
    }

    /// Adds how busy the reference was. An idle one would inflate the speedup.
    pub(crate) fn with_reference(mut self, quota_used: f64) -> Self {
        self.reference_quota_used = Some(quota_used);
        self.is_server_bound &= (quota_used - 1.0).abs() <= TOLERANCE;
        self
    }
}

impl Point {
    /// Returns the reason why this point does not show the servers' capacity, if there is one.
    fn defect(&self) -> Option<&'static str> {
        if self.failures > 0 {
            Some("calls failed")
        } else if self.pairs_per_s == 0.0 {
            Some("no data")
        } else if self.bottleneck.is_some_and(|check| !check.is_server_bound) {
            Some("the servers were not the bottleneck")
        } else {
            None
        }
    }

    fn mode(&self) -> String {
        match self.replicas {
            1 => "sharded".into(),
            replicas => format!("quorum of {replicas}"),
        }
    }
}

impl Scale {
    /// Returns why `point` does not count, by itself or beside the baseline.
    fn defect(&self, point: &Point) -> Option<&'static str> {
        let baseline = &self.points[0];
        let speedup = median(&ratios(&point.rounds, &baseline.rounds));
        let is_impossible = self.method == Method::Measured
            && baseline.defect().is_none()
            && speedup * point.busiest_share > 1.0 + TOLERANCE;
        point.defect().or(is_impossible.then_some(ABOVE_BOUND))
    }

    /// Returns the points of each mode.
    fn series(&self) -> impl Iterator<Item = &[Point]> {
        self.points.chunk_by(|a, b| a.replicas == b.replicas)
    }

    /// Compares `point` with one node. There is no figure unless both points are valid.
    fn speedup(&self, point: &Point) -> Comparison {
        let baseline = &self.points[0];
        let label = match self.method {
            Method::Measured => "CPU-limited nodes",
            Method::Derived => "nodes (derived)",
        };
        let what = format!(
            "{} on {} {label}, against one node",
            point.mode(),
            point.nodes
        );
        match self.defect(point).or(baseline.defect()) {
            None => Comparison::higher_is_better(
                what,
                ratios(&point.rounds, &baseline.rounds),
                format!(
                    "{} rounds; the spread of the keys allows {:.2}, and a result may exceed that by {}%",
                    point.rounds.len(),
                    point.busiest_share.recip(),
                    TOLERANCE * 100.0
                ),
            ).with_figure(point.pairs_per_s / baseline.pairs_per_s).between(format!("the cluster of {}", point.nodes), "one node"),
            Some(defect) => Comparison::higher_is_better(what, Vec::new(), defect),
        }
    }

    /// Returns the speedup of each mode on the largest cluster.
    pub(crate) fn comparisons(&self) -> impl Iterator<Item = Comparison> {
        let largest = self.series().filter_map(<[Point]>::last);
        largest
            .filter(|point| point.nodes > 1)
            .map(|point| self.speedup(point))
    }

    fn title(&self) -> &'static str {
        match self.method {
            Method::Measured => "Locks per second by cluster size",
            Method::Derived => "Locks per second by cluster size (derived)",
        }
    }

    /// Describes the method in one sentence.
    pub(super) fn caption(&self) -> String {
        let percent = (self.server_cpu * 1e4).round() / 1e2;
        match self.method {
            Method::Measured => {
                format!(
                    "Each server has {percent}% of a CPU core. Rates are corrected for changes in the machine's speed."
                )
            }
            Method::Derived => format!(
                "Derived from server CPU time per lock and the key distribution, for servers with {percent}% of a core."
            ),
        }
    }

    /// Returns a warning if any point failed its check.
    pub(super) fn warning(&self) -> Option<String> {
        let defects: Vec<_> = self
            .points
            .iter()
            .filter_map(|point| self.defect(point))
            .collect();
        let first = *defects.first()?;
        let advice = match self.method {
            Method::Measured if first == ABOVE_BOUND => {
                "Repeat the run on an idle machine, or with more --rounds."
            }
            Method::Measured => "Use a release build on an idle machine, or lower --server-cpu.",
            Method::Derived => "Calls failed, or the servers report no CPU time.",
        };
        Some(format!(
            "{} of {} scale points are invalid and have no ratio (the first: {first}). {advice}",
            defects.len(),
            self.points.len()
        ))
    }

    pub(super) fn table(&self) -> Table {
        let row = |point: &Point| {
            let (speedup, check) = (self.speedup(point), point.bottleneck);
            let valid = check.map_or("derived", |_| "valid");
            Row::new([
                point.mode(),
                point.nodes.to_string(),
                short(point.pairs_per_s),
                speedup.figure_text(),
                speedup.interval_text(),
                format!("{:.2}", point.busiest_share.recip()),
                maybe(check.map(|check| check.quota_used), |share| {
                    format!("{:.0}%", share * 100.0)
                }),
                maybe(check.map(|check| check.unlimited_gain), |gain| {
                    format!("{gain:.1}×")
                }),
                self.defect(point).unwrap_or(valid).to_owned(),
            ])
        };
        Table {
            title: self.title().into(),
            header: "mode, nodes, locks/s, against one node (higher is better), interval, at most, CPU quota used, without the quota, check",
            left: 1,
            rows: self.points.iter().map(row).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns valid results in which ten nodes are 9.5 times as fast as one.
    fn measured() -> Scale {
        let point = |nodes, pairs_per_s| Point {
            nodes,
            replicas: 1,
            pairs_per_s,
            busiest_share: 1.0 / nodes as f64,
            rounds: vec![pairs_per_s],
            failures: 0,
            bottleneck: Some(Bottleneck::new(0.95, 1.0, 3.0)),
        };
        Scale {
            method: Method::Measured,
            server_cpu: 0.05,
            points: vec![point(1, 1000.0), point(10, 9500.0)],
        }
    }

    #[test]
    fn valid_points_have_a_speedup() {
        let scale = measured();
        assert_eq!(scale.comparisons().next().unwrap().figure, Some(9.5));
        assert_eq!(scale.warning(), None);
        let svg = scale.svg().unwrap();
        assert!(svg.contains("9.5×") && !svg.contains("invalid") && !svg.contains("derived"));
    }

    #[test]
    fn an_invalid_point_or_baseline_has_no_speedup() {
        let defects: [fn(&mut Point); 6] = [
            |point| point.bottleneck = Some(Bottleneck::new(0.95, 1.0, 3.0).with_reference(0.8)),
            |point| point.bottleneck = Some(Bottleneck::new(0.5, 1.0, 3.0)),
            |point| point.bottleneck = Some(Bottleneck::new(0.95, 1.5, 3.0)),
            |point| point.bottleneck = Some(Bottleneck::new(0.95, 1.0, 1.05)),
            |point| point.failures = 1,
            |point| point.pairs_per_s = 0.0,
        ];
        for spoil in defects {
            for index in 0..2 {
                let mut scale = measured();
                spoil(&mut scale.points[index]);
                assert_eq!(scale.comparisons().next().unwrap().figure, None);
                assert!(scale.warning().unwrap().starts_with("1 of 2"));
                let svg = scale.svg().unwrap();
                assert!(svg.contains("invalid") && !svg.contains('×'));
            }
        }
    }

    #[test]
    fn a_speedup_above_the_bound_is_invalid() {
        let mut scale = measured();
        scale.points[1].rounds = vec![11_200.0];
        assert_eq!(scale.comparisons().next().unwrap().figure, None);
        assert!(scale.table().to_string().contains("above its bound"));
    }

    #[test]
    fn derived_results_are_labeled_in_every_format() {
        let scale = Scale {
            method: Method::Derived,
            ..measured()
        };
        for text in [
            scale.svg().unwrap(),
            scale.table().to_string(),
            scale.comparisons().next().unwrap().what,
            serde_json::to_string(&scale).unwrap(),
        ] {
            assert!(text.contains("derived"), "{text}");
        }
    }
}
