//! Checks that Redis rejects exactly the stale writes, stores every accepted write, and loses no
//! update.

use std::collections::BTreeMap;

use crate::checker::timeline::Timeline;
use crate::checker::verdicts::{Claim, Verdicts};
use crate::history::{Action, Time};

pub(super) fn check(timeline: &Timeline<'_>, verdicts: &mut Verdicts) {
    let mut stored: BTreeMap<&str, &[u64]> = BTreeMap::new();
    let mut read = None;
    for record in &timeline.order {
        if let Action::Counted {
            key,
            is_control: false,
            updates,
            value,
        } = &record.action
            && updates != value
        {
            let text = format!("the counter of {key:?} is {value} after {updates} updates");
            verdicts.broken(Claim::FencedRedis, record.at, &[], text);
        }
        if let Action::Stored { key, fences } = &record.action {
            stored.insert(key, fences);
            read = Some(record.at);
            in_order(key, fences, record.at, verdicts);
        }
    }
    // The writes of a run that was cut short were not read.
    if read.is_some() {
        check_replies(timeline, &stored, verdicts);
    }
}

/// Compares what the writers were told with the fences that are `stored` in the end.
fn check_replies(
    timeline: &Timeline<'_>,
    stored: &BTreeMap<&str, &[u64]>,
    verdicts: &mut Verdicts,
) {
    let mut missing: BTreeMap<(&str, u64), usize> = BTreeMap::new();
    // When each key had certainly got its fence key, which then never expires.
    let mut fenced_at: BTreeMap<&str, Time> = BTreeMap::new();
    for record in &timeline.order {
        let Action::Wrote {
            call_id,
            key,
            fence,
            sent_after,
            is_taken,
            has_ended,
        } = &record.action
        else {
            continue;
        };
        verdicts.examined(Claim::FencedRedis, 1);
        let fences = stored.get(&**key).copied().unwrap_or_default();
        let text = if *is_taken {
            fenced_at.entry(key).or_insert(record.at);
            let taken = missing.entry((key, *fence)).or_default();
            *taken += 1;
            let found = fences.iter().filter(|&other| other == fence).count();
            (found < *taken).then_some("was accepted, and is not there")
        } else {
            // Without a fence key, a lease that has ended cannot know that it was the last.
            let was_fenced = fenced_at.get(&**key).is_some_and(|at| at < sent_after);
            let is_late = fences.iter().any(|other| other > fence) || *has_ended && !was_fenced;
            (!is_late).then_some("was refused, and no later holder has written")
        };
        if let Some(text) = text {
            let calls: Vec<usize> = timeline.place(*call_id).into_iter().collect();
            let text = format!("a write of {key:?} with fence {fence} {text}");
            verdicts.broken(Claim::FencedRedis, record.at, &calls, text);
        }
    }
}

fn in_order(key: &str, fences: &[u64], at: Time, verdicts: &mut Verdicts) {
    for pair in fences.windows(2).filter(|pair| pair[1] < pair[0]) {
        let text = format!(
            "{key:?}: a late write was accepted, {} after {}",
            pair[1], pair[0]
        );
        verdicts.broken(Claim::FencedRedis, at, &[], text);
    }
}
