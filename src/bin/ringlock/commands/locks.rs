//! `ringlock locks`: which keys are locked, by which holder, and for how long.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::pin::pin;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use console::Term;
use ringlock::unstable::node::redis::inspect::{Inspector, MAX_READERS, Scan};
use ringlock::unstable::parse_duration;
use ringlock::{Config, Key, NodeError};
use ringlock_proto::membership::view::View;
use serde::Serialize;

use crate::cluster::{Cluster, ClusterSnapshot, State};
use crate::key_text::KeyText;
use crate::locks_view::{EntryCount, LockView, LocksView, Skipped};
use crate::output::{Exit, Failure, Output, or_dash, printable, span};
use crate::table::table;

/// List locked keys with their holders and remaining time.
///
/// Servers keep a key that is not released up to 10% of its TTL longer than shown.
///
/// With a custom key_prefix, other clients' locks look like application data, and are only counted.
///
/// Without --key, every node is scanned. If the list may be incomplete, the command says so and
/// exits with 8, or with 4 if a node was skipped.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Only this key.
    #[arg(long, conflicts_with_all = ["prefix", "limit"])]
    key: Option<OsString>,

    /// Only keys with this prefix.
    #[arg(long)]
    prefix: Option<OsString>,

    /// At most this many keys.
    #[arg(long, default_value = "1000", value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_LIMIT)))]
    limit: u32,

    /// The time limit for the scan. A server scans about a million keys per second, including other
    /// applications' keys in the same database, and keeps serving other clients.
    #[arg(long = "for", default_value = "1m", value_name = "DURATION", value_parser = parse_duration, conflicts_with = "key")]
    time: Duration,
}

/// The maximum value of `--limit`.
const MAX_LIMIT: u32 = 100_000;

/// The delay before a slow scan prints a notice.
const SCAN_NOTICE_DELAY: Duration = Duration::from_secs(2);

#[derive(Serialize)]
struct Locks {
    locks: Vec<Lock>,
    /// Requested keys that hold data other than a lock.
    no_locks: Vec<NoLock>,
    /// How many scanned entries of all nodes hold data or another client's lock.
    skipped_entries: usize,
    /// Some nodes have, or may have, more keys than are listed.
    is_cut_short: bool,
    /// Why the list is incomplete, and what to do about it.
    incomplete: Option<String>,
    #[serde(rename = "unasked")]
    skipped: Vec<Skipped>,
    view: Option<String>,
}

/// Unrelated data at a lock's key, which makes every acquire fail.
#[derive(Serialize)]
struct NoLock {
    #[serde(flatten)]
    key: KeyText,
    on: String,
}

/// One lease of one key.
#[derive(Serialize)]
pub(crate) struct Lock {
    #[serde(flatten)]
    pub(crate) key: KeyText,
    /// The holder's label, if it has one.
    pub(crate) holder: Option<String>,
    /// The holder's note.
    pub(crate) note: Option<String>,
    /// Whether another program holds the lock.
    pub(crate) is_foreign: bool,
    /// Whether the holding process may be retaining the lock without using it: see `router.retain`.
    pub(crate) may_be_idle: bool,
    /// Whether the holder shares the key with other readers.
    pub(crate) is_shared: bool,
    /// The remaining TTL; `null` if the lock has no expiry.
    pub(crate) remaining_ms: Option<u64>,
    /// The nodes that store the lock.
    pub(crate) on: Vec<String>,
    /// The key's replicas according to the view.
    pub(crate) replicas: Option<Vec<String>>,
    /// The number of replicas that store the lock.
    pub(crate) on_replicas: Option<usize>,
    /// The count per replica set. During a membership change there are two sets, and each needs a
    /// quorum.
    pub(crate) votes: Option<Vec<EntryCount>>,
    /// Whether the lock is stored on a quorum.
    pub(crate) is_quorum: Option<bool>,
    /// An upper bound on the fencing tokens granted for the key so far. It is a string, because many JSON
    /// parsers round such large numbers.
    pub(crate) fence_at_most_text: Option<String>,
}

pub(crate) async fn run(
    options: &Options,
    config: &Config,
    output: Output,
) -> Result<ExitCode, Failure> {
    let cluster = Cluster::new(config)?;
    let mut snapshot = cluster.snapshot().await?;
    snapshot.check_any()?;
    warn_of_other_cluster(&snapshot, output);
    snapshot.remove_retired();
    warn_of_lost_entries(&snapshot, output);
    let Scanned {
        keys,
        mut incomplete,
        mut skipped,
        skipped_entries,
    } = match &options.key {
        Some(key) => {
            let key = Key::new(key.as_bytes()).map_err(ringlock::Error::from)?;
            Scanned {
                keys: vec![key],
                ..Scanned::default()
            }
        }
        None => scan(&mut snapshot, options, output).await,
    };
    let found = snapshot.find(&keys).await;
    let locks = describe(&mut snapshot, &found).await;
    if let (None, Some(key)) = (&incomplete, &found.crowded) {
        incomplete = Some(format!(
            "incomplete, truncated at {MAX_READERS} readers of {}: there may be more",
            printable(key.as_bytes())
        ));
    }
    for missing in found.skipped {
        if !skipped.iter().any(|known| known.node == missing.node) {
            skipped.push(missing);
        }
    }
    if let Some(view) = &snapshot.view {
        let key = options.key.as_ref().and(keys.first());
        skipped.retain(|it| !has_failed_over(view, &it.node, key));
    }
    let no_locks = found.no_locks.iter().map(|(key, index)| NoLock {
        key: KeyText::new(key.as_bytes()),
        on: snapshot.server_reports[*index].name.clone(),
    });
    let locks = Locks {
        locks,
        no_locks: no_locks.collect(),
        skipped_entries,
        is_cut_short: incomplete.is_some(),
        incomplete,
        skipped,
        view: snapshot.view.as_ref().map(|view| view.id().to_string()),
    };
    output.list(&locks, names, human)?;
    if output.is_names() {
        notes(&locks).iter().for_each(|note| output.note(note));
    }
    Ok(match (locks.skipped.is_empty(), locks.is_cut_short) {
        (false, _) => Exit::Degraded.into(),
        (true, true) => Exit::Incomplete.into(),
        (true, false) => ExitCode::SUCCESS,
    })
}

/// Returns whether `key`, or else every key, is served without the node, which is out of service.
fn has_failed_over(view: &View, node: &str, key: Option<&Key>) -> bool {
    let Some(key) = key else {
        return view.has_no_keys_on(node);
    };
    let voter = view.index_of(node).and_then(|it| view.place(key).voter(it));
    view.out().contains(node) && voter.is_none()
}

/// Warns of members that may have lost the entries of leases that are still valid.
pub(crate) fn warn_of_lost_entries(snapshot: &ClusterSnapshot<'_>, output: Output) {
    for (report, (state, _)) in snapshot.server_reports.iter().zip(snapshot.states()) {
        if matches!(state, State::Absent | State::Quarantined) {
            output.note(&format!(
                "warning: node {} is not serving: after a data loss or a promotion there, a holder may still run although its lock is not shown or has been released",
                printable(report.name.as_bytes())
            ));
        }
    }
}

/// Returns the distinct keys; several readers can hold the same key.
fn names(locks: &Locks) -> Vec<&[u8]> {
    let mut names: Vec<&[u8]> = locks.locks.iter().map(|lock| lock.key.as_bytes()).collect();
    names.dedup();
    names
}

/// Warns that the command may overlook locks in a split brain.
pub(crate) fn warn_of_other_cluster(snapshot: &ClusterSnapshot<'_>, output: Output) {
    if let Some(report) = snapshot.member_of_other_cluster() {
        output.note(&format!(
            "warning: node {} is a member of another cluster, whose locks this command may miss: see `ringlock status`",
            printable(report.name.as_bytes())
        ));
    }
}

/// The advice for a key that holds data other than a lock.
pub(crate) const NO_LOCK: &str = "another program's data or lock is stored there, and ringlock leaves it alone: if it is data, lock another key; if it is a lock, release it through that program, or with `ringlock release KEY --force --foreign` if it is a short string";

/// The keys to list, and what the list leaves out. See [`Locks`].
#[derive(Default)]
struct Scanned {
    keys: Vec<Key>,
    incomplete: Option<String>,
    skipped: Vec<Skipped>,
    skipped_entries: usize,
}

async fn scan(snapshot: &mut ClusterSnapshot<'_>, options: &Options, output: Output) -> Scanned {
    let mut skipped = snapshot.remove_unsuitable();
    let prefix = options
        .prefix
        .as_deref()
        .map_or(&[][..], OsStrExt::as_bytes);
    let limit = options.limit as usize;
    let until = Instant::now() + options.time;
    let search = snapshot.query_all(async |server_report| {
        let inspector = &mut server_report.seen.as_mut().ok()?.inspector;
        let begun = inspector.scan(prefix, limit).await;
        Some(finish(inspector, begun, until).await)
    });
    let scans = with_slow_notice(search, options.time, output).await;
    if scans
        .iter()
        .flatten()
        .flatten()
        .any(|it| it.has_denied_keys)
    {
        output.note("warning: keys that this user's ACL denies were not checked");
    }
    let skipped_entries = scans
        .iter()
        .flatten()
        .flatten()
        .map(|it| it.skipped_entries)
        .sum();
    let permits = scan_permits(snapshot, prefix, limit, until).await;
    let (mut keys, mut is_cut, mut is_unfinished) = (BTreeSet::new(), false, false);
    let permits = permits.into_iter().enumerate();
    for (index, scan) in scans.into_iter().enumerate().chain(permits) {
        match scan {
            Some(Ok(scan)) => {
                is_unfinished |= scan.is_unfinished();
                is_cut |= scan.is_cut;
                keys.extend(scan.keys);
            }
            Some(Err(error)) if snapshot.server_reports[index].seen.is_ok() => {
                skipped.push(snapshot.mark_failed(index, error));
            }
            _ => {}
        }
    }
    is_cut |= keys.len() > limit;
    let incomplete = match (is_unfinished, is_cut) {
        (true, _) => Some(format!(
            "incomplete, stopped after {}: the servers have more keys to scan; scan longer with --for, or look up one key with --key",
            span(options.time)
        )),
        (false, true) => {
            let raise = match options.limit {
                MAX_LIMIT => "",
                _ => ", or raise --limit",
            };
            Some(format!(
                "incomplete, truncated at {limit} keys: there are more; filter with --prefix{raise}"
            ))
        }
        (false, false) => None,
    };
    Scanned {
        keys: keys.into_iter().take(limit).collect(),
        incomplete,
        skipped,
        skipped_entries,
    }
}

/// Runs `search`, and prints a notice on a terminal if it is slow.
async fn with_slow_notice<T>(
    search: impl Future<Output = T>,
    longest: Duration,
    output: Output,
) -> T {
    let mut search = pin!(search);
    if let Ok(found) = tokio::time::timeout(SCAN_NOTICE_DELAY, &mut search).await {
        return found;
    }
    if Term::stderr().is_term() {
        let longest = span(longest);
        output.note(&format!(
            "the servers have many keys: scanning for up to {longest}"
        ));
    }
    search.await
}

/// Continues a scan until it completes or times out.
async fn finish(
    inspector: &mut Inspector<'_>,
    begun: Result<Scan, NodeError>,
    until: Instant,
) -> Result<Scan, NodeError> {
    let mut scan = begun?;
    while scan.is_unfinished() && Instant::now() < until {
        scan = inspector.continue_scan(scan).await?;
    }
    Ok(scan)
}

/// Scans each reachable node for permits in use. The result is empty if no permits are configured.
pub(crate) async fn scan_permits(
    snapshot: &mut ClusterSnapshot<'_>,
    prefix: &[u8],
    limit: usize,
    until: Instant,
) -> Vec<Option<Result<Scan, NodeError>>> {
    let view = snapshot.view.as_ref();
    if view.is_none_or(|view| view.topology().permits.is_empty()) {
        return Vec::new();
    }
    let scans = snapshot.query_all(async |server_report| {
        let inspector = &mut server_report.seen.as_mut().ok()?.inspector;
        let begun = inspector.scan_permits(prefix, limit).await;
        Some(finish(inspector, begun, until).await)
    });
    scans.await
}

/// Converts the scanned locks to their output form.
pub(crate) async fn describe(snapshot: &mut ClusterSnapshot<'_>, found: &LocksView) -> Vec<Lock> {
    let held: Vec<Key> = found.all.iter().map(|h| h.key.clone()).collect();
    let fences = snapshot.fences_at_most(&held).await;
    let locks = found.all.iter().zip(fences);
    let locks = locks.map(|(holding, fence)| lock(snapshot, holding, fence));
    locks.collect()
}

fn lock(snapshot: &ClusterSnapshot<'_>, holding: &LockView, fence: Option<u64>) -> Lock {
    let holder = holding.entry.holder();
    let place = snapshot.place(&holding.key);
    let voters = place
        .as_ref()
        .map(|place| place.voters(|index| holding.on.contains(&index)));
    let remaining = holding.entry.remaining();
    // Other programs' locks have no fencing tokens.
    let fence = fence.filter(|_| !holder.is_foreign());
    Lock {
        key: KeyText::new(holding.key.as_bytes()),
        holder: holder.label().map(Into::into),
        note: holder.note().map(Into::into),
        is_foreign: holder.is_foreign(),
        may_be_idle: holder.may_be_idle(),
        is_shared: holding.entry.is_shared(),
        remaining_ms: remaining.map(|left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX)),
        on: holding
            .on
            .iter()
            .map(|&index| snapshot.server_reports[index].name.clone())
            .collect(),
        replicas: place.as_ref().map(|place| place.names()),
        on_replicas: voters.map(|voters| voters.len()),
        votes: voters
            .zip(place.as_ref())
            .map(|(voters, place)| place.votes(voters)),
        is_quorum: voters
            .zip(place.as_ref())
            .map(|(voters, place)| place.placement.has_quorum(voters)),
        fence_at_most_text: fence.map(|fence| fence.to_string()),
    }
}

impl Lock {
    /// Formats the holder.
    pub(crate) fn holder_text(&self) -> String {
        let who = match (&self.holder, self.is_foreign) {
            (Some(label), _) => printable(label.as_bytes()),
            (None, true) => "(another program)".into(),
            (None, false) => "(no label)".into(),
        };
        let note = self.note.as_ref();
        let note = note.map_or(String::new(), |note| {
            format!(" ({})", printable(note.as_bytes()))
        });
        match (self.may_be_idle, self.is_shared) {
            (true, _) => format!("{who}{note}, may be idle"),
            (_, true) => format!("{who}{note}, shared"),
            _ => who + &note,
        }
    }

    /// Formats the remaining time.
    pub(crate) fn remaining_text(&self) -> String {
        self.remaining_ms.map_or_else(
            || "forever (no expiry)".into(),
            |ms| span(Duration::from_millis(ms)),
        )
    }

    fn votes(&self) -> String {
        let one = |votes: &EntryCount| {
            let verdict = match (votes.of, votes.is_quorum) {
                (1, _) => "",
                (_, true) => ": quorum",
                (_, false) => ": NO quorum",
            };
            format!("{} of {}{verdict}", votes.on, votes.of)
        };
        match self.votes.as_deref() {
            Some([votes]) => one(votes),
            Some([old, new]) => format!("old {}, new {}", one(old), one(new)),
            _ => "-".into(),
        }
    }
}

/// Formats the leases as a table.
pub(crate) fn rows(locks: &[Lock]) -> String {
    let heads = ["key", "holder", "remaining", "on", "replicas", "max fence"];
    let mut table = table(heads)
        .optional_columns(&["on", "max fence", "replicas"])
        .truncated_columns(&["key", "holder"]);
    for lock in locks {
        table.add_row([
            lock.key.to_string(),
            lock.holder_text(),
            lock.remaining_text(),
            lock.on.join(", "),
            lock.votes(),
            or_dash(lock.fence_at_most_text.as_ref()),
        ]);
    }
    table.to_string()
}

fn human(locks: &Locks) -> String {
    let table = match (locks.locks.is_empty(), locks.skipped.is_empty()) {
        (true, true) if locks.is_cut_short => "no lock was found".into(),
        (true, true) if !locks.no_locks.is_empty() => "no lock was found".into(),
        (true, true) if locks.skipped_entries > 0 => "no lock of ringlock was found".into(),
        (true, true) => "nothing is locked".into(),
        (true, false) => "nothing is locked on the other nodes".into(),
        (false, _) => rows(&locks.locks),
    };
    let mut text = notes(locks);
    text.push(table);
    if locks.locks.iter().any(|lock| lock.remaining_ms.is_none()) {
        text.push(
            "a lock without expiry stays until its holder extends or releases it; if its holder is gone: `ringlock release KEY --force`"
                .into(),
        );
    }
    for NoLock { key, on } in &locks.no_locks {
        text.push(format!(
            "{key} on {on} is not a lock of ringlock: {NO_LOCK}"
        ));
    }
    text.join("\n")
}

/// Returns notes on what is missing from the list.
fn notes(locks: &Locks) -> Vec<String> {
    let left_out =
        |Skipped { node, reason }: &Skipped| format!("node {node} was skipped: {reason}");
    let mut notes: Vec<String> = locks.skipped.iter().map(left_out).collect();
    if locks.skipped_entries > 0 {
        notes.push(format!(
            "entries skipped on all nodes that may be data or other clients' locks: {}",
            locks.skipped_entries
        ));
    }
    notes.extend(locks.incomplete.clone());
    notes
}
