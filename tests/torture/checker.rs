//! Checks a history against every invariant (*claim*), and reports the coverage.
//!
//! The checker is a pure function from records to a report. It tolerates a slow machine, and any
//! order in which two processes record simultaneous events. Each tolerance is a documented
//! constant.
//!
//! - `spans`, `entities`, `timeline`: the history, indexed by call, key, worker and node
//! - `exclusion`, `permits`, `documents`, `redis_writes`, `leases`, `quorums`, `waits`, `closing`:
//!   claims about the workers' records
//! - `overlaps`: the judge of mutual exclusion, also for the presets that write no history
//! - `linearizability`: a third-party check of the order of each key's leases
//! - `observations`, `continuity`, `orphans`: claims about the observed server state
//! - `availability`: which requests are granted under which faults
//! - `resumption`: grants resume after the last fault
//! - `work`: no work runs beside the next holder, in the trials of [`crate::work`]
//! - `renewals`: no lease is lost needlessly, in the trials of [`crate::renewals`]
//! - `verdicts`, `report`: the findings and their output

mod availability;
mod closing;
mod continuity;
mod documents;
mod entities;
mod exclusion;
mod leases;
mod linearizability;
mod observations;
mod orphans;
pub(crate) mod overlaps;
mod permits;
mod quorums;
mod redis_writes;
mod renewals;
mod report;
mod resumption;
mod spans;
#[cfg(test)]
mod tests;
mod timeline;
mod verdicts;
mod waits;
mod work;

use std::collections::HashMap;

pub(crate) use crate::checker::renewals::{LeaseGroup, LeaseOutcome, RenewalReport, RenewalTrial};
pub(crate) use crate::checker::report::Report;
pub(crate) use crate::checker::resumption::bound as resumption_bound;
use crate::checker::timeline::Timeline;
use crate::checker::verdicts::Verdicts;
pub(crate) use crate::checker::verdicts::{Claim, Violation};
pub(crate) use crate::checker::work::WorkReport;
use crate::history::{Action, Record, Time};

/// The maximum number of records per call that are printed with a violation.
const MAX_RECORDS: usize = 40;

/// The settings of the run.
#[derive(Clone, Debug)]
pub(crate) struct Rules {
    /// How many nodes hold a key.
    pub(crate) replicas: usize,
    pub(crate) max_ttl: Time,
    pub(crate) view_lease: Time,
    /// Whether a time service continuously slews the servers' clocks.
    pub(crate) is_slewed: bool,
    /// Whether a node may have two live servers, and CLI jobs take part. The observer sees one
    /// server of each node, and jobs report neither their views nor their deadlines, so only the
    /// claims for which [`Claim::applies_to_deployments`] holds are checked.
    pub(crate) is_deployment: bool,
    /// The initial members.
    pub(crate) nodes: Vec<String>,
    /// Which workers retain their leases.
    pub(crate) retains: fn(u32) -> bool,
    /// The number of the permit that has this name, if it is one.
    pub(crate) permit: fn(&str) -> Option<u16>,
}

/// Checks a history. The records of one process must be in order; those of several processes need
/// not be.
pub(crate) fn check(records: &[Record], rules: &Rules) -> Report {
    let timeline = Timeline::read(records, rules);
    let mut verdicts = Verdicts::default();
    exclusion::check(&timeline, &mut verdicts);
    permits::check(&timeline, &mut verdicts);
    documents::check(&timeline, &mut verdicts);
    redis_writes::check(&timeline, &mut verdicts);
    let (mut reported_late, mut availability, mut waits) = Default::default();
    if !rules.is_deployment {
        let observations = observations::check(&timeline, &mut verdicts);
        reported_late = leases::check(&timeline, &mut verdicts);
        quorums::check(&timeline, &observations, &mut verdicts);
        availability = availability::check(&timeline, &observations, &mut verdicts);
        waits = waits::check(&timeline, &mut verdicts);
        resumption::check(&timeline, &mut verdicts);
    }
    let counts = closing::check(&timeline, &mut verdicts);
    let start = timeline.order.first().map_or(0, |record| record.at);
    Report {
        lasted: timeline.horizon - start,
        is_deployment: rules.is_deployment,
        counts,
        availability,
        waits,
        reported_late,
        violations: violations(&timeline, &verdicts),
        claims: verdicts.tallies,
    }
}

/// The findings, each with the records of the calls that it is about and with
/// the faults of that time.
fn violations(timeline: &Timeline<'_>, verdicts: &Verdicts) -> Vec<Violation> {
    let reported = verdicts.findings.iter().flat_map(|finding| &finding.calls);
    let mut of_call: HashMap<usize, Vec<&Record>> = reported.map(|&it| (it, Vec::new())).collect();
    for &record in &timeline.order {
        let place = asked_by(&record.action).and_then(|call_id| timeline.place(call_id));
        if let Some(records) = place.and_then(|place| of_call.get_mut(&place)) {
            records.push(record);
        }
    }
    let write = |finding: &verdicts::Finding| {
        let mut lines = vec![finding.text.clone()];
        for call in &finding.calls {
            let records = of_call.get(call).into_iter().flatten().take(MAX_RECORDS);
            lines.extend(records.map(|record| format!("  {record:?}")));
        }
        let from = finding
            .calls
            .iter()
            .map(|&call| timeline.calls[call].asked)
            .min();
        let from = from.unwrap_or(finding.at);
        let is_of_then =
            |it: &&entities::InjectedFault<'_>| it.injected <= finding.at && from <= it.repaired;
        let injected_faults = timeline.injected_faults.iter().filter(is_of_then);
        lines.extend(
            injected_faults
                .map(|it| format!("  {:?} from {} to {}", it.fault, it.injected, it.repaired)),
        );
        Violation {
            claim: finding.claim,
            at: finding.at,
            detail: lines.join("\n"),
        }
    };
    let mut violations: Vec<Violation> = verdicts.findings.iter().map(write).collect();
    violations.sort_by_key(|violation| violation.at);
    violations
}

/// The call that a record is about.
fn asked_by(action: &Action) -> Option<crate::history::CallId> {
    match action {
        Action::Requested { call_id, .. }
        | Action::IsOneOfMany { call_id, .. }
        | Action::Launched { call_id, .. }
        | Action::Granted { call_id, .. }
        | Action::Refused { call_id, .. }
        | Action::Abandoned { call_id }
        | Action::Kept { call_id, .. }
        | Action::Extended { call_id, .. }
        | Action::Lost { call_id, .. }
        | Action::Ended { call_id }
        | Action::Released { call_id, .. }
        | Action::Wrote { call_id, .. }
        | Action::Offered { call_id, .. } => Some(*call_id),
        _ => None,
    }
}
