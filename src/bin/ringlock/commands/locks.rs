//! `ringlock locks`: which keys are locked, by which holder, and for how long.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::pin::pin;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use console::Term;
use ringlock::unstable::node::crowd::MAX_LISTED;
use ringlock::unstable::node::redis::inspect::{Inspector, Scan};
use ringlock::unstable::parse_duration;
use ringlock::{Config, Key, NodeError};
use serde::Serialize;

use crate::cluster::{Cluster, ClusterSnapshot, Health, State};
use crate::config_source::ConfigSource;
use crate::key_state::{KeyState, subject};
use crate::key_text::KeyText;
use crate::lease_row::{Lock, describe, rows};
use crate::locks_view::{LocksView, Skipped};
use crate::output::{Exit, Failure, Output, printable, span};

/// List locked keys with their holders, how long they have been held, and who waits for them.
///
/// Servers keep a key that is not released up to 10% of its TTL longer than shown.
///
/// With a custom key_prefix, other clients' locks look like application data, and are only counted.
///
/// With --key, only that key's nodes are read, and the command says if they cannot grant it. Otherwise every node is scanned. If the list may be incomplete, the command says so and
/// exits with 8, or with 4 if a node was skipped.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Only this lock, semaphore or election.
    #[arg(long, conflicts_with_all = ["prefix", "limit", "sort"])]
    key: Option<OsString>,

    /// Only keys with this prefix.
    #[arg(long)]
    prefix: Option<OsString>,

    /// Which keys come first. Up to a million are compared.
    #[arg(long, value_enum, default_value = "key")]
    sort: Order,

    /// At most this many keys.
    #[arg(long, default_value = "1000", value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_LIMIT)))]
    limit: u32,

    /// The time limit for the scan. A server scans about a million keys per second, including other
    /// applications' keys in the same database, and keeps serving other clients.
    #[arg(long = "for", default_value = "1m", value_name = "DURATION", value_parser = parse_duration, conflicts_with = "key")]
    time: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Order {
    /// By name.
    Key,
    /// The leases that have been held longest.
    Held,
    /// The keys with the most waiting processes; keys without any are left out.
    Waiters,
}

/// How many keys are compared in an order other than by name.
const MAX_COMPARED: usize = 1_000_000;

/// The maximum value of `--limit`.
const MAX_LIMIT: u32 = 100_000;

/// The delay before a slow scan prints a notice.
const SCAN_NOTICE_DELAY: Duration = Duration::from_secs(2);

#[derive(Serialize)]
struct Locks {
    locks: Vec<Lock>,
    /// The requested key, or else the listed keys that have waiters.
    keys: Vec<KeyState>,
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

pub(crate) async fn run(
    options: &Options,
    config: &Config,
    source: &ConfigSource,
    output: Output,
) -> Result<ExitCode, Failure> {
    let cluster = Cluster::new(config)?;
    let mut snapshot = cluster.snapshot().await?;
    snapshot.check_any()?;
    output.notes(other_cluster_warning(&snapshot).map(|it| source.qualify(&it)));
    let health = snapshot.health(config, &source.given(config));
    snapshot.remove_retired();
    let key = options
        .key
        .as_ref()
        .map(|it| Key::new(it.as_bytes()))
        .transpose();
    let key = key.map_err(ringlock::Error::from)?;
    output.notes(lost_entry_warnings(&snapshot, key.as_ref()));
    let Scanned {
        keys,
        mut incomplete,
        mut skipped,
        skipped_entries,
    } = match key {
        Some(key) => Scanned {
            keys: vec![key],
            ..Scanned::default()
        },
        None => scan(&mut snapshot, options, output).await,
    };
    let (locks, mut states, found) =
        read(&mut snapshot, &health, &keys, options, &mut incomplete).await;
    for obstacle in states.iter_mut().flat_map(|it| &mut it.obstacle) {
        *obstacle = source.qualify(obstacle);
    }
    if let (None, Some(key)) = (&incomplete, &found.crowded) {
        incomplete = Some(format!(
            "incomplete, truncated at {MAX_LISTED} readers of {}: there may be more",
            printable(key.as_bytes())
        ));
    }
    for missing in found.skipped {
        if !skipped.iter().any(|known| known.node == missing.node) {
            skipped.push(missing);
        }
    }
    if let Some(view) = &snapshot.view {
        skipped.retain(|it| !view.has_no_keys_on(&it.node));
    }
    let no_locks = found.no_locks.iter().map(|(key, index)| NoLock {
        key: KeyText::new(key.as_bytes()),
        on: snapshot.server_reports[*index].name.clone(),
    });
    let locks = Locks {
        locks,
        keys: states,
        no_locks: no_locks.collect(),
        skipped_entries,
        is_cut_short: incomplete.is_some(),
        incomplete,
        skipped,
        view: snapshot.view.as_ref().map(|view| view.id().to_string()),
    };
    output.list(&locks, names, |it| human(it, options.sort, source))?;
    if output.is_names() {
        output.notes(notes(&locks));
    }
    Ok(match (locks.skipped.is_empty(), locks.is_cut_short) {
        (false, _) => Exit::Degraded.into(),
        (true, true) => Exit::Incomplete.into(),
        (true, false) => ExitCode::SUCCESS,
    })
}

/// Returns the leases to list, the keys to describe below them, and the entries that were read.
async fn read(
    snapshot: &mut ClusterSnapshot<'_>,
    health: &Health,
    keys: &[Key],
    options: &Options,
    incomplete: &mut Option<String>,
) -> (Vec<Lock>, Vec<KeyState>, LocksView) {
    let limit = options.limit as usize;
    let (states, found) = match (&options.key, options.sort) {
        (Some(_), _) => snapshot.look_up(&keys[0], health).await,
        (None, Order::Waiters) => {
            let (awaited, error) = most_awaited(snapshot, keys.to_vec(), limit).await;
            if let Some(error) = error {
                *incomplete = Some(format!(
                    "incomplete, the wait queues could not be read from {error}"
                ));
            }
            snapshot.key_states(&awaited, |_| true, health).await
        }
        (None, order) => {
            let mut found = snapshot.find(keys).await;
            if order == Order::Held {
                found.all.sort_by_cached_key(|it| {
                    let since = it.entry.holder().since();
                    (since.is_none(), since)
                });
                found.all.truncate(limit);
            }
            let subjects = BTreeSet::from_iter(found.all.iter().map(|it| subject(&it.key)));
            let (awaited, _) = most_awaited(snapshot, Vec::from_iter(subjects), limit).await;
            let (states, _) = snapshot.key_states(&awaited, |_| true, health).await;
            return (describe(snapshot, &found).await, states, found);
        }
    };
    let locks = states.iter().flat_map(|it| it.holders.clone()).collect();
    (locks, states, found)
}

/// Returns up to `limit` of the `subjects` that have waiters, those with the most first. Also returns
/// why some may be missing.
async fn most_awaited(
    snapshot: &mut ClusterSnapshot<'_>,
    subjects: Vec<Key>,
    limit: usize,
) -> (Vec<Key>, Option<String>) {
    let (queues, error) = snapshot.queues(&subjects).await;
    let counts = queues.iter().map(Vec::len).zip(subjects);
    let mut awaited: Vec<_> = counts.filter(|it| it.0 > 0).collect();
    awaited.sort_by_key(|it| Reverse(it.0));
    (
        awaited.into_iter().take(limit).map(|it| it.1).collect(),
        error,
    )
}

/// Warns of members that may have lost the entries of leases that are still valid: those of `key`, or of any key.
pub(crate) fn lost_entry_warnings(
    snapshot: &ClusterSnapshot<'_>,
    key: Option<&Key>,
) -> Vec<String> {
    let (reports, states) = (&snapshot.server_reports, snapshot.states());
    let nodes = key.map_or_else(
        || (0..reports.len()).collect(),
        |it| snapshot.can_have(std::slice::from_ref(it)).concat(),
    );
    let empty = nodes
        .into_iter()
        .filter(|&it| matches!(states[it].0, State::Absent | State::Quarantined));
    let warnings = empty.map(|index| {
        format!(
            "warning: node {} is not serving: after a data loss or a promotion there, a holder may still run although its lock is not shown or has been released",
            printable(reports[index].name.as_bytes())
        )
    });
    warnings.collect()
}

/// Returns the distinct keys; several readers can hold the same key.
fn names(locks: &Locks) -> Vec<&[u8]> {
    let mut names: Vec<&[u8]> = locks.locks.iter().map(|lock| lock.key.as_bytes()).collect();
    names.dedup();
    names
}

/// Warns that the command may overlook locks in a split brain.
pub(crate) fn other_cluster_warning(snapshot: &ClusterSnapshot<'_>) -> Option<String> {
    let report = snapshot.member_of_other_cluster()?;
    Some(format!(
        "warning: node {} is a member of another cluster, whose locks this command may miss: see `ringlock status`",
        printable(report.name.as_bytes())
    ))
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
    let limit = match options.sort {
        Order::Key => options.limit as usize,
        Order::Held | Order::Waiters => MAX_COMPARED,
    };
    let until = Instant::now() + options.time;
    let search = snapshot.query_all(async |server_report| {
        let inspector = &mut server_report.seen.as_mut().ok()?.inspector;
        let begun = match options.sort {
            Order::Waiters => inspector.scan_queues(prefix, limit).await,
            Order::Key | Order::Held => inspector.scan(prefix, limit).await,
        };
        Some(finish(inspector, begun, until).await)
    });
    let scans = with_slow_notice(search, options.time, output).await;
    let succeeded = || scans.iter().flatten().flatten();
    if succeeded().any(|it| it.has_denied_keys) {
        output.note("warning: keys that this user's ACL denies were not checked");
    }
    let skipped_entries = succeeded().map(|it| it.skipped_entries).sum();
    let permits = match options.sort {
        Order::Waiters => Vec::new(),
        Order::Key | Order::Held => scan_permits(snapshot, prefix, limit, until).await,
    };
    let (mut keys, mut is_cut, mut is_unfinished) = (BTreeSet::new(), false, false);
    let permits = permits.into_iter().enumerate();
    for (index, scan) in scans.into_iter().enumerate().chain(permits) {
        match scan {
            Some(Ok(scan)) => {
                is_unfinished |= scan.is_unfinished();
                is_cut |= scan.is_cut;
                for key in scan.keys {
                    snapshot
                        .sightings
                        .entry(key.clone())
                        .or_default()
                        .push(index);
                    keys.insert(key);
                }
            }
            Some(Err(error)) if snapshot.server_reports[index].seen.is_ok() => {
                skipped.push(snapshot.mark_failed(index, error));
            }
            _ => {}
        }
    }
    is_cut |= keys.len() > limit;
    let incomplete = if is_unfinished {
        Some(format!(
            "incomplete, stopped after {}: the servers have more keys to scan; scan longer with --for, or look up one key with --key",
            span(options.time)
        ))
    } else {
        is_cut.then(|| truncation_notice(limit))
    };
    Scanned {
        keys: keys.into_iter().take(limit).collect(),
        incomplete,
        skipped,
        skipped_entries,
    }
}

fn truncation_notice(limit: usize) -> String {
    let raise = if limit < MAX_LIMIT as usize {
        ", or raise --limit"
    } else {
        ""
    };
    format!("incomplete, truncated at {limit} keys: there are more; filter with --prefix{raise}")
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

fn human(locks: &Locks, order: Order, source: &ConfigSource) -> String {
    let table = match (locks.locks.is_empty(), locks.skipped.is_empty()) {
        (true, _) if order == Order::Waiters => "no held key with waiters was found".into(),
        (true, true) if locks.is_cut_short => "no lock was found".into(),
        (true, true) if !locks.no_locks.is_empty() => "no lock was found".into(),
        (true, true) if locks.skipped_entries > 0 => "no lock of ringlock was found".into(),
        (true, true) => "nothing is locked".into(),
        (true, false) => "nothing is locked on the other nodes".into(),
        (false, _) => rows(&locks.locks),
    };
    let mut text = notes(locks);
    text.push(table);
    let obstacle = |it: &KeyState| Some(format!("{} {}", it.key, it.obstacle_text()?));
    text.extend(locks.keys.iter().filter_map(obstacle));
    // A semaphore on a node that was skipped only looks unused.
    let is_known = |key: &&KeyState| locks.skipped.is_empty() || !key.is_unused();
    text.extend(locks.keys.iter().filter(is_known).flat_map(KeyState::lines));
    if locks.locks.iter().any(|lock| lock.remaining_ms.is_none()) {
        text.push(source.qualify(
            "a lock without expiry stays until its holder extends or releases it; if its holder is gone: `ringlock release KEY --force`",
        ));
    }
    for NoLock { key, on } in &locks.no_locks {
        let advice = source.qualify(NO_LOCK);
        text.push(format!("{key} on {on} is not a lock of ringlock: {advice}"));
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
