//! The comparison of sharded and quorum mode on unlimited servers.

use super::comparison::Comparison;
use super::overview::FULL_SPEED;
use super::table::{Row, Table};
use super::{Report, short, span};
use crate::rounds::Measurement;
use crate::run::mode_name;
use crate::statistics::ratios;

/// The task count used for the summary: enough to keep the nodes busy.
const USUAL_TASKS: usize = 256;

/// Both modes on the largest cluster on which both were measured.
pub(super) struct Modes {
    pub(super) replicas: usize,
    /// The trade-off of a quorum, in one sentence.
    pub(super) answer: String,
    /// Locks per second: sharded, and by quorum.
    pub(super) figures: [String; 2],
    pub(super) table: Table,
}

/// `None` if only one mode was measured.
pub(super) fn compared(report: &Report) -> Option<Modes> {
    let of_scene = || {
        let measurements = report.measurements.iter();
        measurements.filter(|it| {
            it.about.scene == FULL_SPEED && it.about.contender == mode_name(it.about.replicas)
        })
    };
    let quorums = of_scene().filter(|it| it.about.replicas > 1);
    let (nodes, replicas) = quorums
        .map(|it| (it.about.nodes, it.about.replicas))
        .max()?;
    let find = |replicas: usize, tasks: usize| {
        let wanted = (nodes, replicas, tasks);
        of_scene().find(|it| (it.about.nodes, it.about.replicas, it.tasks) == wanted)
    };
    let sharded = of_scene().filter(|it| (it.about.nodes, it.about.replicas) == (nodes, 1));
    let pairs: Vec<_> = sharded
        .filter_map(|sharded| Some((sharded, find(replicas, sharded.tasks)?)))
        .collect();
    let distance = |(sharded, _): &&(&Measurement, _)| sharded.tasks.abs_diff(USUAL_TASKS);
    let &(sharded, quorum) = pairs.iter().min_by_key(distance)?;
    let figures = [sharded, quorum].map(|it| short(it.pairs_per_s));
    let answer = format!(
        "Sharded mode has {} times the throughput of a quorum of {replicas}, but a node's keys stop \
         with it, until it returns or they fail over.\nChoose the quorum if every key must stay available: it tolerates the loss of {} \
         of its nodes.",
        ratio(sharded, quorum).figure_text(),
        (replicas - 1) / 2,
    );
    let table = Table {
        title: format!("Sharded mode and a quorum of {replicas}, on the same {nodes} nodes"),
        header: "tasks, sharded locks/s, quorum locks/s, ratio (above 1: sharded is faster), interval, sharded p50, quorum p50, sharded p99, quorum p99",
        left: 0,
        rows: pairs.iter().map(|(one, other)| row(one, other)).collect(),
    };
    Some(Modes {
        replicas,
        answer,
        figures,
        table,
    })
}

fn ratio(sharded: &Measurement, quorum: &Measurement) -> Comparison {
    Comparison::higher_is_better("", ratios(&sharded.throughput(), &quorum.throughput()), "")
        .with_figure(sharded.pairs_per_s / quorum.pairs_per_s)
}

fn row(sharded: &Measurement, quorum: &Measurement) -> Row {
    let ratio = ratio(sharded, quorum);
    Row::new([
        sharded.tasks.to_string(),
        short(sharded.pairs_per_s),
        short(quorum.pairs_per_s),
        ratio.figure_text(),
        ratio.interval_text(),
        span(sharded.acquire_p50_us),
        span(quorum.acquire_p50_us),
        span(sharded.acquire_p99_us),
        span(quorum.acquire_p99_us),
    ])
}
