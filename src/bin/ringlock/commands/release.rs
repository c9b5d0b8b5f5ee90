//! `ringlock release`: forcibly releases a lock.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;

use clap::Args;
use ringlock::rebalancer::View;
use ringlock::unstable::node::crowd::MAX_LISTED;
use ringlock::unstable::node::redis::inspect::Entry;
use ringlock::{Config, Key, NodeError};
use ringlock_proto::lease::Permit;
use ringlock_proto::node::message::Reply;
use serde::Serialize;

use super::locks;
use crate::cluster::{Cluster, ClusterSnapshot, Inspection};
use crate::connection::connect;
use crate::key_text::KeyText;
use crate::lease_row::{self, Lock};
use crate::locks_view::{LockView, Skipped};
use crate::output::{Exit, Failure, Output, or_dash, printable};
use crate::progress::ProgressReporter;
use crate::table::table;

/// Forcibly release another client's lock.
///
/// The holder relies on its lease until it next tries to extend it: within a third of the TTL with
/// automatic renewal, otherwise at most until the TTL expires. Until then, only resources that
/// check fencing tokens are protected. The holder then finds that its entry is gone and cannot
/// recreate it: a forcibly released lease stays lost. A lease that was granted after this command
/// inspected the nodes is not affected. While an automatic failover moves the key, the command waits.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The lock key.
    key: OsString,

    /// The permit number to release, if the key is a semaphore.
    #[arg(long, value_name = "N")]
    slot: Option<u16>,

    /// Release the lock. Without this flag a held key is an error.
    #[arg(long)]
    force: bool,

    /// Also release another lock library's entry under a custom key_prefix. It cannot be told from
    /// application data, so this deletes any short string at the key.
    #[arg(long)]
    foreign: bool,

    /// Release only the holders with this label, if several share the key. It is not an error if
    /// none has the label; the output names the holders that remain.
    #[arg(long, value_name = "LABEL")]
    holder: Option<String>,
}

/// The maximum number of rechecks. Another round is needed only if a holder extended its lease
/// between the requests to two nodes.
const MAX_RECHECKS: u32 = 5;

/// Why a lock that was deleted from a sealed node does not count as released.
const SEALED: &str = "the node is sealed, and may restart from a snapshot that contains the lock";

#[derive(Serialize)]
struct Released {
    #[serde(flatten)]
    key: KeyText,
    /// The locks that were held.
    held: Vec<Lock>,
    nodes: Vec<Node>,
    /// The holders that `--holder` did not match, and that keep the key.
    other_holders: Vec<String>,
    /// Whether the selected locks are gone from enough nodes.
    is_released: bool,
}

#[derive(Serialize)]
struct Node {
    node: String,
    outcome: Outcome,
    reason: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Outcome {
    /// The entry was deleted.
    Released,
    /// The node had no entry.
    Free,
    /// The entry expired or was released in the meantime.
    Gone,
    /// Another client acquired the key in between and still holds it.
    Newer,
    /// The key holds data other than a lock, which is left untouched.
    #[serde(rename = "no lock")]
    NoLock,
    /// The node was unreachable or rejected the request.
    Failed,
}

impl Outcome {
    fn as_str(self) -> &'static str {
        match self {
            Self::Released => "released",
            Self::Free => "free",
            Self::Gone => "gone",
            Self::Newer => "newer",
            Self::NoLock => "no lock",
            Self::Failed => "failed",
        }
    }
}

pub(crate) async fn run(
    options: &Options,
    config: &Config,
    output: Output,
) -> Result<ExitCode, Failure> {
    let key = Key::new(options.key.as_bytes()).map_err(ringlock::Error::from)?;
    let permit = options.slot.map(|it| key.permit(Permit::Number(it)));
    let key = permit.unwrap_or(key);
    let cluster = Cluster::new(config)?;
    let inspect =
        async || snapshot_at_rest(&cluster, config, options.force.then_some(&key), output).await;
    let mut snapshot = inspect().await?;
    output.notes(locks::other_cluster_warning(&snapshot));
    snapshot.remove_retired();
    output.notes(locks::lost_entry_warnings(&snapshot, None));
    if options.foreign {
        let inspections = snapshot
            .server_reports
            .iter_mut()
            .flat_map(|it| &mut it.seen);
        inspections.for_each(|it| it.inspector.include_foreign_locks());
    }
    let mut found = snapshot.find_everywhere(&key).await;
    let other_holders = retain_holder(&mut found.all, options.holder.as_deref());
    let entries = entries(&snapshot, &found.all);
    let held = lease_row::describe(&mut snapshot, &found).await;
    if !options.force && !held.is_empty() {
        return Err(refusal(&key, &held));
    }
    let mut nodes = delete_entries(&mut snapshot, &key, &entries, &found.skipped).await;
    correct(&mut nodes, &snapshot, &found.no_locks);
    let mut is_held_again = delete_recreated(&mut snapshot, &key, &found.all).await;
    // K11: a failover that began meanwhile may have carried the lease to another node.
    let mut was_carried = false;
    if snapshot
        .view
        .as_ref()
        .is_some_and(|it| it.topology().failover())
        && !held.is_empty()
    {
        let mut later = inspect().await?;
        was_carried = later.view != snapshot.view
            && !delete_recreated(&mut later, &key, &found.all)
                .await
                .is_empty();
    }
    // An entry whose deletion failed does not count as recreated.
    is_held_again.retain(|&index| nodes[index].outcome != Outcome::Failed);
    let is_done = |index: usize| {
        let is_in_the_way = matches!(nodes[index].outcome, Outcome::Failed | Outcome::NoLock);
        !is_in_the_way && !is_held_again.contains(&index)
    };
    let is_free = !was_carried
        && match snapshot.place(&key) {
            Some(place) => place.placement.has_quorum(place.voters(is_done)),
            None => (0..nodes.len()).all(is_done),
        };
    let is_released = is_free && found.crowded.is_none();
    let released = Released {
        key: KeyText::new(key.as_bytes()),
        held,
        nodes,
        other_holders,
        is_released,
    };
    output.report(&released, human)?;
    if is_released {
        return Ok(ExitCode::SUCCESS);
    }
    Err(failure(
        &released,
        is_free,
        was_carried || !is_held_again.is_empty(),
    ))
}

/// Inspects the cluster, after waiting for any automatic change that moves `key` (K11).
async fn snapshot_at_rest<'c>(
    cluster: &'c Cluster,
    config: &Config,
    key: Option<&Key>,
    output: Output,
) -> Result<ClusterSnapshot<'c>, Failure> {
    let is_moving = |(view, key): (&View, &Key)| {
        view.is_automatic_change() && view.place(key).nodes().len() > view.replicas(key)
    };
    loop {
        let snapshot = cluster.snapshot().await?;
        snapshot.check_any()?;
        if !snapshot.view.as_ref().zip(key).is_some_and(is_moving) {
            return Ok(snapshot);
        }
        let (router, mut reporter) = (
            connect(config.clone()).await?,
            ProgressReporter::new(output),
        );
        router
            .rebalancer()
            .await_automatic_change(|progress| reporter.change(progress))
            .await?;
    }
}

/// Explains why the key may still be locked.
fn failure(released: &Released, is_free: bool, is_recreated: bool) -> Failure {
    if is_free {
        let message = format!(
            "{}: {MAX_LISTED} readers were released, and there may be more",
            released.key
        );
        return Failure::new(Exit::Failed, message).next("repeat the command");
    }
    if is_recreated {
        let message = format!("{}: its holder recreates it each time", released.key);
        return Failure::new(Exit::Failed, message).next("try again, or stop the holder");
    }
    if released
        .nodes
        .iter()
        .any(|it| it.outcome == Outcome::NoLock)
    {
        let message = format!(
            "{} holds something other than a lock of ringlock on so many nodes that it cannot be locked",
            released.key
        );
        return Failure::new(Exit::Failed, message).next(locks::NO_LOCK);
    }
    no_quorum_failure(released)
}

/// Keeps only the locks with `label`, if one is given. Returns the labels of the others.
fn retain_holder(locks: &mut Vec<LockView>, label: Option<&str>) -> Vec<String> {
    let is_other = |lock: &mut LockView| label.is_some() && lock.entry.holder().label() != label;
    let others = locks.extract_if(.., is_other);
    others
        .map(|lock| {
            lock.entry
                .holder()
                .label()
                .unwrap_or("an unlabeled holder")
                .to_owned()
        })
        .collect()
}

/// Corrects the outcomes that the reply alone does not determine.
fn correct(nodes: &mut [Node], snapshot: &ClusterSnapshot<'_>, no_locks: &[(Key, usize)]) {
    for (node, report) in nodes.iter_mut().zip(&snapshot.server_reports) {
        let is_sealed = report.seen.as_ref().is_ok_and(Inspection::is_sealed);
        if is_sealed && node.outcome == Outcome::Released {
            node.outcome = Outcome::Failed;
            node.reason = Some(SEALED.into());
        }
    }
    for &(_, index) in no_locks {
        nodes[index].outcome = Outcome::NoLock;
        nodes[index].reason = Some(locks::NO_LOCK.into());
    }
}

/// Returns the failure for too few reachable nodes, with one failed node and its error.
fn no_quorum_failure(released: &Released) -> Failure {
    let mut message = format!("{}: too few of its nodes could be queried", released.key);
    let failed = released
        .nodes
        .iter()
        .find(|node| node.outcome == Outcome::Failed);
    if let Some((node, reason)) = failed.and_then(|it| Some((&it.node, it.reason.as_ref()?))) {
        message += &format!("; {node}: {reason}");
    }
    Failure::new(Exit::Failed, message)
        .next("try again once they answer; the entries there expire with their ttl")
}

/// Inspects the key again and deletes the entries of the same leases, until there are none; at most
/// [`MAX_RECHECKS`] times. Returns the indexes of the server reports that still have an entry.
///
/// The nodes are reached one after the other. A holder that extends its lease during this finds its
/// entry on a majority, and recreates it on the node that was reached first.
async fn delete_recreated(
    snapshot: &mut ClusterSnapshot<'_>,
    key: &Key,
    taken: &[LockView],
) -> Vec<usize> {
    let is_taken = |holding: &LockView| {
        let mut taken = taken.iter();
        taken.any(|known| known.entry.is_of_lease(&holding.entry))
    };
    for round in 1.. {
        let mut again = snapshot.find_everywhere(key).await.all;
        again.retain(is_taken);
        if again.is_empty() || round > MAX_RECHECKS {
            return again.into_iter().flat_map(|holding| holding.on).collect();
        }
        let entries = entries(snapshot, &again);
        let _ = delete_entries(snapshot, key, &entries, &[]).await;
    }
    Vec::new()
}

/// Returns the entries to delete for each server report. A shared lock may have several.
fn entries(snapshot: &ClusterSnapshot<'_>, held: &[LockView]) -> Vec<Vec<Entry>> {
    let of = |index: usize| {
        let here = held.iter().filter(|holding| holding.on.contains(&index));
        here.map(|holding| holding.entry.clone()).collect()
    };
    (0..snapshot.server_reports.len()).map(of).collect()
}

async fn delete_entries(
    snapshot: &mut ClusterSnapshot<'_>,
    key: &Key,
    entries: &[Vec<Entry>],
    skipped: &[Skipped],
) -> Vec<Node> {
    let names: Vec<String> = snapshot
        .server_reports
        .iter()
        .map(|server_report| server_report.name.clone())
        .collect();
    let answers = snapshot.query_all(async |server_report| {
        let index = names.iter().position(|name| *name == server_report.name)?;
        let seen = server_report.seen.as_mut().ok()?;
        let mut released = Ok(None);
        for entry in &entries[index] {
            released = seen.inspector.release(key, entry).await.map(Some);
            if released.is_err() {
                break;
            }
        }
        Some(released)
    });
    let answers = answers.await.into_iter();
    let nodes = names.iter().zip(answers).map(|(name, answer)| {
        let (outcome, reason) = outcome(answer);
        let known = skipped.iter().find(|skipped| skipped.node == *name);
        Node {
            node: name.clone(),
            outcome,
            reason: reason.or(known.map(|skipped| skipped.reason.clone())),
        }
    });
    nodes.collect()
}

fn outcome(answer: Option<Result<Option<Reply>, NodeError>>) -> (Outcome, Option<String>) {
    match answer {
        Some(Ok(Some(Reply::Released))) => (Outcome::Released, None),
        Some(Ok(Some(Reply::Foreign))) => {
            let reason = "another client acquired it in the meantime; its lease is left alone";
            (Outcome::Newer, Some(reason.into()))
        }
        Some(Ok(Some(_))) => (Outcome::Gone, None),
        Some(Ok(None)) => (Outcome::Free, None),
        Some(Err(error)) => (Outcome::Failed, Some(error.to_string())),
        None => (Outcome::Failed, None),
    }
}

fn refusal(key: &Key, held: &[Lock]) -> Failure {
    let holders = held.iter().map(|lock| {
        let (who, on) = (lock.holder_text(), lock.on.join(", "));
        format!("by {who} on {on} for up to {}", lock.remaining_text())
    });
    let fence = held
        .iter()
        .find_map(|lock| lock.fence_at_most_text.as_ref());
    let fence = fence.map_or_else(String::new, |fence| format!(" (at most {fence})"));
    let message = format!(
        "{} is held {}. The holder keeps relying on its lease, and its writes are rejected only \
         by resources that check its fencing token{fence}",
        printable(key.as_bytes()),
        holders.collect::<Vec<_>>().join(", and ")
    );
    Failure::new(Exit::Usage, message).next("stop the holder, or release the lock with --force")
}

fn human(released: &Released) -> String {
    let mut rows = table(["node", "outcome", "reason"]);
    for Node {
        node,
        outcome,
        reason,
    } in &released.nodes
    {
        rows.add_row([node, outcome.as_str(), &or_dash(reason.as_ref())]);
    }
    let (key, held) = (&released.key, lease_row::rows(&released.held));
    let others = printable(released.other_holders.join(", ").as_bytes());
    match (&released.held[..], &released.other_holders[..]) {
        ([], [])
            if released
                .nodes
                .iter()
                .any(|it| it.outcome == Outcome::NoLock) =>
        {
            format!("nothing was released\n{rows}")
        }
        ([], []) => format!("{key} was not held\n{rows}"),
        ([], _) => format!(
            "nothing was released: no holder has that label; {key} is still held by {others}"
        ),
        (_, []) => format!("{held}\n{rows}"),
        _ => format!("{held}\n{rows}\n{key} is still held by {others}"),
    }
}
