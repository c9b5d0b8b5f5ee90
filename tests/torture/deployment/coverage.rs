//! Checks that a run exercised its preset: a history without the faults proves nothing.

use std::collections::HashMap;

use crate::deployment::jobs::JOBS_PROCESS;
use crate::deployment::schedule::{EventKind, SetupKind, event_kinds, setup_kinds};
use crate::history::{Action, AfterSeal, Fault, Record, Restart, Setup};
use crate::settings::Settings;

/// Returns what the preset should have done, but the history lacks.
pub(crate) fn gaps(settings: &Settings, records: &[Record]) -> Vec<String> {
    let layout = settings.layout();
    let (mut events, mut refused, mut granted) = (Vec::new(), Vec::new(), Vec::new());
    let (mut has_planned_fault, mut has_worker_grant) = (false, false);
    let mut jobs = HashMap::new();
    for record in records {
        match &record.action {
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
        // Refusing a stale file is safe. The other configurations are correct, and must work.
        let may_be_refused = !matches!(kind, SetupKind::Current | SetupKind::Urls);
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

fn event_kind(fault: &Fault, members: usize) -> Option<EventKind> {
    Some(match fault {
        Fault::Superseded { .. } | Fault::SentinelFailover { .. } => EventKind::Failover,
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
    let granted = |call_id| Action::Granted {
        call_id,
        decided_after: 0,
        fence: 1,
        until: 1,
        view: String::new(),
        replicas: Vec::new(),
    };
    let setup = Setup::Current;
    let complete = [
        injected(Fault::SentinelFailover { node: "a".into() }),
        injected(Fault::Frozen { node: "a".into() }),
        (JOBS_PROCESS, Action::Launched { call_id: 1, setup }),
        (JOBS_PROCESS, granted(1)),
        (1, granted(2)),
    ]
    .map(|(by, action)| Record { at: 0, by, action });
    assert_eq!(gaps(&settings, &complete), [""; 0]);
    for missing in 0..complete.len() {
        let mut records = complete.to_vec();
        records.remove(missing);
        assert_eq!(
            gaps(&settings, &records).len(),
            1,
            "without record {missing}"
        );
    }
}
