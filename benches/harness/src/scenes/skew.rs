//! Zipf-distributed keys: a few are hot, and many are used once. All results include waiting,
//! because contenders that do not wait are retried until they get the lock.

use std::sync::Arc;

use super::throughput::ceiling_entry;
use crate::Fault;
use crate::contenders::bare::Bare;
use crate::contenders::retrying::Retrying;
use crate::load::{Checked, Contender};
use crate::peers::Site;
use crate::report::comparison::Comparison;
use crate::resources::memory;
use crate::rounds::{Entry, MeasurementId, best, tasks_of};
use crate::run::{Run, mode_name};
use crate::statistics::{median, ratios};

const SKEW: &str = "skew";

const EXPONENT: f64 = 0.99;

/// Numbers of concurrent tasks. Only a full run uses all of them.
const TASKS: [usize; 2] = [64, 1024];

/// A contender and its name.
type Named = (String, Arc<dyn Contender>);

pub(crate) async fn skew(run: &mut Run<'_>) -> Result<(), Fault> {
    if run.stage.is_in_memory() {
        return Ok(());
    }
    let (tasks, sizes) = if run.is_full {
        (&TASKS[..], &[1, 5][..])
    } else {
        (&TASKS[..1], &[1][..])
    };
    let most = run.stage.nodes.len();
    for &nodes in sizes.iter().filter(|&&nodes| nodes <= most) {
        // Dropped after the last turn on these nodes, to free the memory of a million keys.
        let contenders = contenders(run, nodes).await?;
        for &tasks in tasks {
            compare(run, &contenders, nodes, tasks).await?;
        }
        run.note(format!(
            "{SKEW}, {}: {} keys by Zipf's law with exponent {EXPONENT}; the benchmark has {} MiB in use",
            count_of(nodes),
            run.stage.keys,
            memory() >> 20
        ));
    }
    Ok(())
}

/// Connects all contenders, ringlock first.
async fn contenders(run: &mut Run<'_>, nodes: usize) -> Result<Vec<Named>, Fault> {
    let keys = run.stage.skewed_key_space("skew", EXPONENT);
    let (routed, _) = run.stage.routed(nodes, 1).await?;
    let own = Checked::new(routed.with_keys(&keys), keys);
    let mut all: Vec<Named> = vec![(mode_name(1), Arc::new(own))];
    let owners = match nodes {
        1 => None,
        nodes => Some(run.stage.owners(nodes).await?),
    };
    let keys = run.stage.skewed_key_space("skew-bare", EXPONENT);
    let deployment = run.stage.deployment(nodes);
    let bare = Bare::connect(&deployment, owners.clone(), Arc::clone(&keys)).await?;
    let bare = Checked::new(Retrying(bare), keys);
    all.push(("bare redis crate".into(), Arc::new(bare)));
    // A quick run has no time for more.
    for peer in run.peers.iter().filter(|_| run.is_full) {
        let keys = run
            .stage
            .skewed_key_space(&format!("skew-{}", peer.name), EXPONENT);
        let site = match owners.clone() {
            None => Site::together(deployment.clone(), keys),
            Some(owners) => Site::sharded(deployment.clone(), owners, keys),
        };
        all.push((peer.name.into(), (peer.make)(site).await?));
    }
    Ok(all)
}

async fn compare(
    run: &mut Run<'_>,
    contenders: &[Named],
    nodes: usize,
    tasks: usize,
) -> Result<(), Fault> {
    let mut entries = Vec::new();
    for (name, contender) in contenders {
        let about = MeasurementId::new(SKEW, name.clone(), nodes, 1);
        entries.push(run.entry(about, run.load(tasks), Arc::clone(contender))?);
    }
    let lockers = entries.len();
    entries.extend(ceiling_entry(run, SKEW, nodes, tasks)?);
    run.compete(run.plan, &mut entries).await?;
    let (lockers, ceiling) = entries.split_at(lockers);
    let [own, others @ ..] = lockers else {
        return Ok(());
    };
    let what = format!("Zipf {EXPONENT}, {}, {}", count_of(nodes), tasks_of(tasks));
    let throughput = Entry::throughput;
    if let Some(other) = best(others.iter()) {
        run.compare(
            Comparison::higher_is_better(
                format!("{what}: goodput against the best of the others"),
                ratios(&throughput(own), &throughput(other)),
                format_medians(others, |entry| ratios(&throughput(own), &throughput(entry))),
            )
            .between("ringlock", &other.about.contender),
        );
    }
    if let Some(ceiling) = ceiling.first() {
        let share = |entry: &Entry| ratios(&throughput(entry), &throughput(ceiling));
        run.compare(Comparison::higher_is_better(
            format!("{what}: goodput against the ceiling, which draws evenly"),
            share(own),
            format_medians(others, share),
        ));
    }
    let spread = |entry: &Entry| entry.series(|round| round.acquire_p99_us / round.acquire_p50_us);
    run.compare(Comparison::lower_is_better(
        format!("{what}: p99 / p50 of an acquire"),
        spread(own),
        format_medians(others, spread),
    ));
    Ok(())
}

fn count_of(nodes: usize) -> String {
    match nodes {
        1 => "one node".into(),
        nodes => format!("{nodes} nodes"),
    }
}

/// Formats each entry's median.
pub(super) fn format_medians(entries: &[Entry], figures: impl Fn(&Entry) -> Vec<f64>) -> String {
    let each = entries
        .iter()
        .map(|entry| format!("{}: {:.2}", entry.about.contender, median(&figures(entry))));
    each.collect::<Vec<_>>().join("; ")
}
