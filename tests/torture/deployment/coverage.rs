//! Checks that a run exercised its preset: a history without the faults proves nothing.

use std::collections::HashMap;

use crate::deployment::jobs::JOBS_PROCESS;
use crate::deployment::partition::{NEW_SIDE, OLD_SIDE};
use crate::deployment::schedule::{EventKind, SetupKind, event_kinds, setup_kinds};
use crate::history::{Action, AfterSeal, Fault, Record, Restart, Setup, Time};
use crate::settings::Settings;

/// Returns what the preset should have done, but the history lacks.
pub(crate) fn gaps(settings: &Settings, records: &[Record]) -> Vec<String> {
    let layout = settings.layout();
    let (mut events, mut refused, mut granted) = (Vec::new(), Vec::new(), Vec::new());
    let (mut has_planned_fault, mut has_worker_grant) = (false, false);
    let mut jobs = HashMap::new();
    for record in records {
        match &record.action {
            Action::FaultStarted {
                id,
                fault: Fault::Partitioned { .. },
            } if !has_holders_on_both_sides(records, *id, record.at) => {
                println!("the partition at {} lacks a holder on one side", record.at);
            }
            // The partitioned cluster says nothing about the other one.
            _ if [OLD_SIDE, NEW_SIDE].contains(&record.by) => {}
            Action::FaultStarted { fault, .. } => match event_kind(fault, layout.members) {
                Some(kind) => events.push(kind),
                // Events kill workers too.
                None => has_planned_fault |= !matches!(fault, Fault::WorkerKilled { .. }),
            },
            Action::Changed { error: None, .. } => events.push(EventKind::Change),
            Action::Launched { call_id, setup } => {
                jobs.insert(call_id, setup_kind(setup));
            }
            Action::Granted { .. } if record.by != JOBS_PROCESS => has_worker_grant = true,
            Action::Granted { call_id, .. } => granted.extend(jobs.get(call_id).copied()),
            Action::Refused { call_id, .. } => refused.extend(jobs.get(call_id).copied()),
            _ => {}
        }
    }
    let mut gaps = Vec::new();
    for kind in event_kinds(settings.preset, &layout) {
        if !events.contains(&kind) {
            gaps.push(format!("no event {kind:?}"));
        }
    }
    for kind in setup_kinds(settings.preset, &layout) {
        let count = |kinds: &[SetupKind]| kinds.iter().filter(|&&it| it == kind).count();
        let (granted, refused) = (count(&granted), count(&refused));
        println!("jobs with {kind:?}: {granted} granted, {refused} refused");
        // Refusing a stale file or a partial list is safe. The current configuration must work.
        let may_be_refused = kind != SetupKind::Current;
        if granted == 0 && !(may_be_refused && refused > 0) {
            gaps.push(format!("no job with {kind:?} got a lock"));
        }
    }
    if !has_planned_fault {
        gaps.push("no planned fault was injected".into());
    }
    if !has_worker_grant {
        gaps.push("no worker got a lock".into());
    }
    gaps.dedup();
    gaps
}

/// Whether a key was held on the old side when partition `id` began, and was granted on the new side
/// before it ended.
fn has_holders_on_both_sides(records: &[Record], id: u64, began: Time) -> bool {
    let (mut keys, mut held) = (HashMap::new(), Vec::new());
    for record in records {
        match (&record.action, record.by) {
            (Action::Requested { call_id, key, .. }, OLD_SIDE | NEW_SIDE) => {
                keys.insert(call_id, key);
            }
            (Action::Granted { call_id, until, .. }, OLD_SIDE)
                if (record.at..*until).contains(&began) =>
            {
                held.extend(keys.get(call_id).copied());
            }
            (Action::Granted { call_id, .. }, NEW_SIDE)
                if record.at > began && keys.get(call_id).is_some_and(|it| held.contains(it)) =>
            {
                return true;
            }
            (Action::FaultEnded { id: ended }, _) if *ended == id => break,
            _ => {}
        }
    }
    false
}

fn event_kind(fault: &Fault, members: usize) -> Option<EventKind> {
    Some(match fault {
        Fault::Superseded { .. } | Fault::SentinelFailover { .. } => EventKind::Failover,
        Fault::Partitioned { nodes } if nodes.len() == 1 => EventKind::Partition,
        Fault::Partitioned { .. } => EventKind::DoublePartition,
        Fault::Sealed { then, .. } => match then {
            AfterSeal::Restart(_) => EventKind::SealAndRestart,
            AfterSeal::Failover => EventKind::SealAndFailover,
        },
        Fault::Outage {
            nodes,
            restart,
            has_routers,
        } => match restart {
            Restart::Empty if *has_routers => EventKind::WitnessedLoss,
            Restart::Empty => EventKind::ForgottenLoss,
            Restart::Snapshot if nodes.len() < members => EventKind::PartialRestore,
            Restart::Snapshot => EventKind::TotalRestore,
        },
        _ => return None,
    })
}

fn setup_kind(setup: &Setup) -> SetupKind {
    match setup {
        Setup::Current => SetupKind::Current,
        Setup::OldAddress(_) => SetupKind::OldAddress,
        Setup::ShortMaxTtl => SetupKind::ShortMaxTtl,
        Setup::NoKeyPrefix => SetupKind::NoKeyPrefix,
        Setup::FewerNodes(_) => SetupKind::FewerNodes,
        Setup::Urls(_) => SetupKind::Urls,
    }
}

#[test]
fn a_run_without_faults_or_grants_has_gaps() {
    let settings = Settings {
        seed: 1,
        preset: crate::settings::Preset::Sentinel,
        length: std::time::Duration::ZERO,
        is_slewed: false,
        out: None,
        is_again: false,
    };
    let injected = |fault| (0, Action::FaultStarted { id: 1, fault });
    let requested = |call_id| Action::Requested {
        call_id,
        key: "k".into(),
        ttl: 1,
        wait: 1,
    };
    let granted = |call_id| Action::Granted {
        call_id,
        decided_after: 0,
        fence: 1,
        until: 100,
        view: String::new(),
        replicas: Vec::new(),
    };
    let (setup, nodes) = (Setup::Current, vec!["a".into()]);
    let complete = [
        injected(Fault::SentinelFailover { node: "a".into() }),
        injected(Fault::Frozen { node: "a".into() }),
        (JOBS_PROCESS, Action::Launched { call_id: 1, setup }),
        (JOBS_PROCESS, granted(1)),
        (1, granted(2)),
        (OLD_SIDE, requested(3)),
        (OLD_SIDE, granted(3)),
        injected(Fault::Partitioned { nodes }),
        (NEW_SIDE, requested(4)),
        (NEW_SIDE, granted(4)),
    ];
    let record = |(at, (by, action))| Record { at, by, action };
    let complete: Vec<_> = (0..).zip(complete).map(record).collect();
    assert_eq!(gaps(&settings, &complete), [""; 0]);
    let mut healed_early = complete.clone();
    let healed = record((9, (0, Action::FaultEnded { id: 1 })));
    healed_early.insert(complete.len() - 1, healed);
    assert_eq!(gaps(&settings, &healed_early), ["no event Partition"]);
    for missing in 0..complete.len() {
        let mut records = complete.clone();
        records.remove(missing);
        assert_eq!(
            gaps(&settings, &records).len(),
            1,
            "without record {missing}"
        );
    }
}
