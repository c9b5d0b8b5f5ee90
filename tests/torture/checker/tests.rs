//! For every claim, a history that breaks it, and a corrected one.

mod clean;
mod closing;
mod deployments;
mod leases;
mod mutants;
mod nodes;
mod refusals;
mod renewals;
mod work;

use std::collections::BTreeSet;

use crate::checker::{Claim, Report, Rules, check};
use crate::history::{Action, CallId, Fault, MS, Record, Refusal, SECOND, Time, any_of};

const TTL: Time = SECOND;
const NODES: [&str; 5] = ["a", "b", "c", "d", "e"];
const VIEW: &str = "1:v";

/// The worker that retains its leases.
const KEEPER: u32 = 8;

fn rules(replicas: usize) -> Rules {
    Rules {
        replicas,
        max_ttl: 2 * SECOND,
        view_lease: SECOND,
        is_slewed: false,
        is_deployment: false,
        nodes: NODES.map(str::to_owned).to_vec(),
        retains: |worker| worker == KEEPER,
        // Every key is a permit as well.
        permit: |key| key.strip_prefix('k')?.parse().ok(),
    }
}

/// Records of a small world: three nodes of five hold each key, times are in
/// milliseconds.
fn by(at: Time, by: u32, action: Action) -> Record {
    let at = at * MS;
    Record { at, by, action }
}

fn call_id(worker: u32, number: u64) -> CallId {
    u64::from(worker) << 32 | number
}

fn call_record(at: Time, call_id: CallId, action: Action) -> Record {
    by(at, (call_id >> 32) as u32, action)
}

fn asked(at: Time, call_id: CallId, wait: Time) -> Record {
    let action = Action::Requested {
        call_id,
        key: "k".into(),
        ttl: TTL,
        wait: wait * MS,
    };
    call_record(at, call_id, action)
}

fn set(replicas: usize) -> Vec<String> {
    NODES[..replicas].iter().map(ToString::to_string).collect()
}

fn granted(at: Time, call_id: CallId, fence: u64, until: Time) -> Record {
    let action = Action::Granted {
        call_id,
        decided_after: at * MS,
        fence,
        until: until * MS,
        view: VIEW.into(),
        replicas: set(3),
    };
    call_record(at, call_id, action)
}

fn refused(at: Time, call_id: CallId, refusal: Refusal) -> Record {
    let action = Action::Refused {
        call_id,
        refusal,
        view: VIEW.into(),
        replicas: set(3),
        error: "no".into(),
    };
    call_record(at, call_id, action)
}

/// An extension that was recorded one poll interval after the holder last saw the earlier expiry.
fn kept(at: Time, call_id: CallId, until: Time) -> Record {
    let action = Action::Kept {
        call_id,
        decided_after: (at - 15) * MS,
        until: until * MS,
    };
    call_record(at, call_id, action)
}

/// Returns `record` with the earliest time of its decision set to `after`.
fn decided_after(after: Time, mut record: Record) -> Record {
    match &mut record.action {
        Action::Granted { decided_after, .. } | Action::Kept { decided_after, .. } => {
            *decided_after = after * MS;
        }
        Action::Lost { decided_after, .. } => *decided_after = Some(after * MS),
        other => panic!("{other:?} is no decision"),
    }
    record
}

fn lost(at: Time, call_id: CallId) -> Record {
    call_record(
        at,
        call_id,
        Action::Lost {
            call_id,
            decided_after: None,
        },
    )
}

fn ended(at: Time, call_id: CallId) -> Record {
    call_record(at, call_id, Action::Ended { call_id })
}

fn waited_for_cpu(from: Time, to: Time, worker: u32) -> Record {
    by(to, worker, Action::WaitedForCpu { from: from * MS })
}

fn stalled(from: Time, to: Time, worker: u32) -> Record {
    by(to, worker, Action::Stalled { from: from * MS })
}

/// Returns an observation of a node that has one key's entry.
fn observed(
    at: Time,
    node: &str,
    serves: Option<&str>,
    entry: Option<(Option<CallId>, Time)>,
) -> Record {
    let entry = entry.map(|(whose, left)| ("k".to_owned(), whose, left * MS));
    let action = Action::Observed {
        node: node.into(),
        from: at * MS - MS / 2,
        serves: serves.map(str::to_owned),
        entries: entry.into_iter().collect(),
    };
    by(at, 0, action)
}

/// Returns an observation of a node with no entries.
fn free(node: &str, at: Time) -> Record {
    observed(at, node, Some(VIEW), None)
}

fn injected_fault(from: Time, to: Time, id: u64, fault: Fault) -> [Record; 2] {
    [
        by(from, 0, Action::FaultStarted { id, fault }),
        by(to, 0, Action::FaultEnded { id }),
    ]
}

/// Returns records that end the history cleanly.
fn rest(records: &[Record]) -> Vec<Record> {
    let end = records.iter().map(|it| it.at).max().unwrap_or(0) / MS + 1;
    let keys: BTreeSet<&String> = records
        .iter()
        .filter_map(|record| match &record.action {
            Action::Requested { key, .. } => Some(key),
            _ => None,
        })
        .collect();
    let swept = |key: &String| {
        let key = key.clone();
        by(end + 1, 0, Action::FinalAcquire { key, error: None })
    };
    let faults_stopped = by(end, 0, Action::FaultsStopped);
    [faults_stopped]
        .into_iter()
        .chain(keys.into_iter().map(swept))
        .collect()
}

fn report(records: &[Record], replicas: usize) -> Report {
    let mut all = records.to_vec();
    all.extend(rest(records));
    check(&all, &rules(replicas))
}

fn broken(records: &[Record]) -> Vec<Claim> {
    claims(&report(records, 3))
}

fn claims(report: &Report) -> Vec<Claim> {
    report.violations.iter().map(|it| it.claim).collect()
}

fn examined(records: &[Record], claim: Claim) -> u64 {
    report(records, 3)
        .claims
        .get(&claim)
        .map_or(0, |it| it.examined)
}

/// The records with others appended.
fn with(records: &[Record], more: &[Record]) -> Vec<Record> {
    [records, more].concat()
}
