//! Checks that epochs never decrease, stale writes are rejected, the run ends cleanly, and the
//! history has enough coverage.

use std::collections::BTreeMap;

use crate::checker::report::Counts;
use crate::checker::timeline::Timeline;
use crate::checker::verdicts::{Claim, Verdicts};
use crate::history::{Action, CallId, SECOND, Time};

/// A run longer than this must have exercised every claim.
const LONG: Time = 60 * SECOND;

/// The fenced resource: for each key, the highest accepted fence and its call.
#[derive(Default)]
struct Resource<'a>(BTreeMap<&'a str, (u64, CallId)>);

impl<'a> Resource<'a> {
    /// If a write with `fence` is stale, returns the call that overtook it.
    fn write(&mut self, key: &'a str, fence: u64, call_id: CallId) -> Option<CallId> {
        let highest = self.0.entry(key).or_insert((fence, call_id));
        if fence < highest.0 {
            return Some(highest.1);
        }
        *highest = (fence, call_id);
        None
    }
}

pub(super) fn check(timeline: &Timeline<'_>, verdicts: &mut Verdicts) -> Counts {
    let mut counts = Counts::default();
    let mut resource = Resource::default();
    let mut views: BTreeMap<u32, u32> = BTreeMap::new();
    let mut faults_stopped = None;
    let mut swept: BTreeMap<&str, Option<&str>> = BTreeMap::new();
    for record in &timeline.order {
        let at = record.at;
        counts.take(&record.action);
        match &record.action {
            Action::Moved { epoch } => {
                verdicts.examined(Claim::ViewOrder, 1);
                if let Some(known) = views.insert(record.by, *epoch).filter(|it| it >= epoch) {
                    let by = record.by;
                    let text = format!("worker {by} goes from epoch {known} to {epoch}");
                    verdicts.broken(Claim::ViewOrder, at, &[], text);
                }
            }
            Action::Offered {
                call_id,
                key,
                fence,
                is_taken,
                believed,
            } => {
                verdicts.examined(Claim::FencedStore, 1);
                let overtaken = resource.write(key, *fence, *call_id);
                if overtaken.is_some() {
                    counts.stale += 1;
                    counts.stale_believed += u64::from(*believed);
                }
                if let (Some(by), true) = (overtaken, is_taken) {
                    let calls: Vec<usize> = [by, *call_id]
                        .iter()
                        .filter_map(|&call_id| timeline.place(call_id))
                        .collect();
                    let text = format!("a stale write of {key:?} with fence {fence} was accepted");
                    verdicts.broken(Claim::FencedStore, at, &calls, text);
                }
            }
            Action::FaultsStopped => faults_stopped = Some(at),
            Action::FinalAcquire { key, error } => {
                swept.insert(key, error.as_deref());
            }
            _ => {}
        }
    }
    verdicts.worst(Claim::FencedStore, format!("{} stale writes", counts.stale));
    liveness(timeline, verdicts, faults_stopped, &swept);
    worth(timeline, verdicts, &counts);
    counts
}

fn liveness(
    timeline: &Timeline<'_>,
    verdicts: &mut Verdicts,
    faults_stopped: Option<Time>,
    swept: &BTreeMap<&str, Option<&str>>,
) {
    let Some(faults_stopped) = faults_stopped else {
        let text = "the faults never stopped".to_owned();
        return verdicts.broken(Claim::Liveness, timeline.horizon, &[], text);
    };
    for (key, calls) in timeline.by_key.iter().enumerate() {
        if calls.is_empty() {
            continue;
        }
        let name = timeline.keys.name(key as u32);
        verdicts.examined(Claim::Liveness, 1);
        let text = match swept.get(name) {
            Some(None) => continue,
            Some(Some(error)) => format!("{name:?} cannot be acquired after the run: {error}"),
            None => format!("{name:?} was not requested after the run"),
        };
        verdicts.broken(Claim::Liveness, faults_stopped, &[], text);
    }
}

fn worth(timeline: &Timeline<'_>, verdicts: &mut Verdicts, counts: &Counts) {
    let claim = Claim::Coverage;
    if !timeline.strays.is_empty() {
        let text = format!("records of calls that nobody made: {:x?}", timeline.strays);
        verdicts.broken(claim, timeline.horizon, &[], text);
    }
    verdicts.examined(claim, timeline.order.len() as u64);
    let start = timeline.order.first().map_or(0, |record| record.at);
    if timeline.horizon - start < LONG {
        return;
    }
    for (what, count) in counts.needed() {
        if count == 0 {
            let text = format!("no {what} in the whole run");
            verdicts.broken(claim, timeline.horizon, &[], text);
        }
    }
    // Most runs never have a silent majority.
    let needed = Claim::ALL
        .into_iter()
        .filter(|it| !timeline.rules.is_deployment || it.applies_to_deployments())
        // Most presets have some fault at any time.
        .filter(|&it| it != Claim::Resumption)
        .filter(|&it| it != Claim::Minority);
    for bitten in needed {
        if verdicts.tally(bitten).examined == 0 {
            let text = format!("{bitten:?} had nothing to examine");
            verdicts.broken(claim, timeline.horizon, &[], text);
        }
    }
}
