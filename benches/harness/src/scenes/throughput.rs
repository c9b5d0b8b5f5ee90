//! Many keys: pairs per second compared with the server's ceiling, the bare
//! redis crate and other libraries.

use std::sync::Arc;

use crate::Fault;
use crate::contenders::ceiling::Ceiling;
use crate::contenders::one_thread::OneThread;
use crate::contenders::routed::Routed;
use crate::load::{Checked, Contender};
use crate::peers::{Kind, Peer, Site};
use crate::report::comparison::Comparison;
use crate::rounds::{Entry, MeasurementId, best, tasks_of};
use crate::run::Run;
use crate::statistics::ratios;

const ONE_NODE: &str = "one node";
const FIVE_SHARDED: &str = "five nodes sharded";
const FIVE_QUORUM: &str = "five-node quorum";

pub(crate) async fn one_node(run: &mut Run<'_>) -> Result<(), Fault> {
    let mut own = Vec::new();
    for tasks in run.tasks.clone() {
        let load = run.load(tasks);
        own.push(run.ringlock(ONE_NODE, 1, 1, load).await?);
    }
    let (owned, mut bare, mut ceiling) = (own.len(), 0, 0);
    let mut entries = own;
    if !run.stage.is_in_memory() {
        for tasks in run.tasks.clone() {
            entries.push(bare_entry(run, ONE_NODE, 1, tasks).await?);
        }
        bare = entries.len() - owned;
        let tasks = run.tasks.last().copied().unwrap_or(1);
        if let Some(entry) = ceiling_entry(run, ONE_NODE, 1, tasks)? {
            entries.extend([entry, one_thread_entry(run, ONE_NODE, tasks).await?]);
            ceiling = 2;
        }
        entries.extend(peer_entries(run, ONE_NODE, 1).await?);
    }
    run.compete(run.plan, &mut entries).await?;
    let (own, rest) = entries.split_at(owned);
    let (bare, rest) = rest.split_at(bare);
    let (ceiling, peers) = rest.split_at(ceiling);
    if let (Some(own), [ceiling, one_thread]) = (own.last(), ceiling) {
        for (own, runtime) in [(own, ""), (one_thread, " on one thread")] {
            run.compare(Comparison::higher_is_better(
                format!(
                    "one node, {}{runtime}, against the server's own ceiling",
                    tasks_of(own.load.tasks)
                ),
                ratios(&own.throughput(), &ceiling.throughput()),
                "raw pipelines of the same commands, one blocking thread",
            ));
        }
    }
    for (own, bare) in own.iter().zip(bare) {
        run.compare(
            Comparison::higher_is_better(
                format!(
                    "one node, {}, against the bare redis crate",
                    tasks_of(own.load.tasks)
                ),
                ratios(&own.throughput(), &bare.throughput()),
                "SET NX PX + EVALSHA on one multiplexed connection",
            )
            .between("ringlock", "the bare crate"),
        );
    }
    for peer in run.peers {
        best_against_best(run, "one node", own, peers, peer.name);
    }
    Ok(())
}

pub(crate) async fn five_nodes(run: &mut Run<'_>) -> Result<(), Fault> {
    let nodes = run.stage.nodes.len().min(5);
    if nodes < 2 || run.stage.is_in_memory() {
        return Ok(());
    }
    let tasks = run.tasks.last().copied().unwrap_or(1);
    let load = run.load(tasks);
    let own = run.ringlock(FIVE_SHARDED, nodes, 1, load).await?;
    let bare = bare_entry(run, FIVE_SHARDED, nodes, tasks).await?;
    let mut entries = [own, bare];
    run.compete(run.plan, &mut entries).await?;
    run.compare(
        Comparison::higher_is_better(
            format!(
                "{nodes} nodes sharded, {}, against the bare redis crate with the same owners",
                tasks_of(tasks)
            ),
            ratios(&entries[0].throughput(), &entries[1].throughput()),
            "",
        )
        .between("ringlock", "the bare crate"),
    );
    Ok(())
}

pub(crate) async fn quorum(run: &mut Run<'_>) -> Result<(), Fault> {
    if run.stage.nodes.len() < 5 || run.peers.is_empty() || run.stage.is_in_memory() {
        return Ok(());
    }
    let mut entries = Vec::new();
    for tasks in run.tasks.clone() {
        let load = run.load(tasks);
        entries.push(run.ringlock(FIVE_QUORUM, 5, 5, load).await?);
    }
    let owned = entries.len();
    entries.extend(peer_entries(run, FIVE_QUORUM, 5).await?);
    run.compete(run.plan, &mut entries).await?;
    let (own, peers) = entries.split_at(owned);
    for peer in run.peers {
        best_against_best(run, "five-node quorum", own, peers, peer.name);
    }
    Ok(())
}

/// Compares ringlock with the named peer, each at its best task count.
pub(crate) fn best_against_best(
    run: &mut Run<'_>,
    what: &str,
    own: &[Entry],
    peers: &[Entry],
    name: &str,
) {
    let its = peers.iter().filter(|entry| entry.about.contender == name);
    let (Some(own), Some(best)) = (best(own.iter()), best(its)) else {
        return;
    };
    run.compare(
        Comparison::higher_is_better(
            format!("{what}, against {name}, the best of each"),
            ratios(&own.throughput(), &best.throughput()),
            format!("{} tasks against {}", own.load.tasks, best.load.tasks),
        )
        .between("ringlock", name),
    );
}

pub(crate) async fn bare_entry(
    run: &mut Run<'_>,
    scene: &'static str,
    nodes: usize,
    tasks: usize,
) -> Result<Entry, Fault> {
    let contender = run.stage.bare(nodes).await?;
    let about = MeasurementId::new(scene, "bare redis crate", nodes, 1);
    run.entry(about, run.load(tasks), contender)
}

/// Creates the ceiling entry for the first `nodes` nodes. `tasks` only labels the result.
pub(crate) fn ceiling_entry(
    run: &mut Run<'_>,
    scene: &'static str,
    nodes: usize,
    tasks: usize,
) -> Result<Option<Entry>, Fault> {
    let addresses = run.stage.nodes.iter().map(|node| node.address.clone());
    let Some(addresses) = addresses.take(nodes).collect() else {
        run.note(format!(
            "{scene}: the ceiling needs nodes of the form redis://host:port"
        ));
        return Ok(None);
    };
    let keys = run.stage.key_space("ceiling");
    let namespace = run.stage.namespace("ceiling");
    let contender = Arc::new(Ceiling::connect(addresses, &namespace, keys)?);
    let about = MeasurementId::new(scene, "ceiling", nodes, 0);
    run.entry(about, run.load(tasks), contender).map(Some)
}

/// ringlock on the first node, in a runtime of one thread.
async fn one_thread_entry(
    run: &Run<'_>,
    scene: &'static str,
    tasks: usize,
) -> Result<Entry, Fault> {
    let (deployment, keys) = (run.stage.deployment(1), run.stage.lock_keys());
    let namespace = run.stage.namespace("one-thread");
    let contender = OneThread::start(async move {
        let routed = Routed::connect(&deployment, 1, &namespace, &keys).await?;
        Ok(Arc::new(Checked::new(routed, keys)) as Arc<dyn Contender>)
    });
    let about = MeasurementId::new(scene, "ringlock, one thread", 1, 1);
    run.entry(about, run.load(tasks), Arc::new(contender.await?))
}

/// The peers that can lock `nodes` nodes together.
pub(crate) async fn peer_entries(
    run: &Run<'_>,
    scene: &'static str,
    nodes: usize,
) -> Result<Vec<Entry>, Fault> {
    let mut entries = Vec::new();
    let fitting = |peer: &&Peer| nodes == 1 || peer.kind == Kind::Library;
    for peer in run.peers.iter().filter(fitting) {
        let keys = run.stage.key_space(&format!("{}{nodes}", peer.name));
        let site = Site::together(run.stage.deployment(nodes), keys);
        let contender = (peer.make)(site).await?;
        for &tasks in &run.tasks {
            let about = MeasurementId::new(scene, peer.name, nodes, nodes);
            entries.push(run.entry(about, run.load(tasks), Arc::clone(&contender))?);
        }
    }
    Ok(entries)
}
