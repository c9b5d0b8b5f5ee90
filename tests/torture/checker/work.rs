//! No work takes a step once the next holder of its key has taken one.
//!
//! Only the steps count, and nothing that a lease says. A step is judged by the beginning of its
//! poll, which precedes the library's look at the clock: a process that is paused within a poll
//! finishes that poll late, and no library can prevent that. The check needs no other tolerance.

use std::collections::BTreeMap;
use std::fmt;

use crate::checker::overlaps::{Usage, overlaps};
use crate::checker::report::show;
use crate::checker::verdicts::{Claim, Verdicts, Violation};
use crate::history::{Action, Ending, Form, Record, SECOND, Time};

/// Work was still running at an ending if its last step is at most this much earlier.
const MAX_STEP_GAP: Time = 2 * SECOND;

/// The steps of one process under one key.
struct Work {
    form: Form,
    /// When the first step was recorded.
    first: Time,
    /// When the poll of the last step began.
    last: Time,
}

impl Work {
    fn usage(&self) -> Usage<Time> {
        Usage {
            start: self.first,
            // The poll of a single step began before the step was recorded.
            end: self.last.max(self.first + 1),
            share: 1,
        }
    }
}

#[derive(Clone, Copy, Default)]
struct Cases {
    /// The keys that had running work at the ending, and then another holder.
    judged: u64,
    overlaps: u64,
}

/// The result of checking the trials of [`crate::work`].
#[derive(Default)]
pub(crate) struct WorkReport {
    cases: BTreeMap<(Form, Ending), Cases>,
    verdicts: Verdicts,
}

impl WorkReport {
    /// Checks the history of one trial, whose records are in the order of time.
    pub(crate) fn check(&mut self, records: &[Record], ttl: Time) {
        let mut by_key: BTreeMap<&str, BTreeMap<u32, Work>> = BTreeMap::new();
        let mut deposing = None;
        for record in records {
            match &record.action {
                Action::Deposing { ending } => deposing = Some((*ending, record.at)),
                Action::Worked {
                    key,
                    form,
                    polled_at,
                } => {
                    let (form, first, last) = (*form, record.at, *polled_at);
                    let work = by_key.entry(key).or_default().entry(record.by);
                    work.or_insert(Work { form, first, last }).last = last;
                }
                _ => {}
            }
        }
        let deposing = deposing.expect("every trial has an ending");
        for (key, works) in by_key {
            let mut works: Vec<Work> = works.into_values().collect();
            works.sort_by_key(|work| work.first);
            for pair in works.windows(2) {
                self.examine(key, (&pair[0], &pair[1]), deposing, ttl);
            }
        }
    }

    fn examine(
        &mut self,
        key: &str,
        (work, next): (&Work, &Work),
        (ending, at): (Ending, Time),
        ttl: Time,
    ) {
        // Without a fault, only work that outlasts a TTL depends on renewals.
        let min_age = if ending == Ending::Release { ttl } else { 0 };
        let is_judged = work.first + min_age < at && at <= work.last + MAX_STEP_GAP;
        let has_overlap = !overlaps(&[work.usage(), next.usage()], 1).is_empty();
        let cases = self.cases.entry((work.form, ending)).or_default();
        cases.judged += u64::from(is_judged);
        cases.overlaps += u64::from(has_overlap);
        if work.form == Form::With {
            return;
        }
        self.verdicts.examined(Claim::Work, u64::from(is_judged));
        if has_overlap {
            let text = format!(
                "the work under {key:?} ran for {} after the next holder began; {ending:?} at {at}",
                show(work.usage().end - next.first)
            );
            self.verdicts.broken(Claim::Work, next.first, &[], text);
        }
    }

    /// Requires a case of every form under each of its endings, and an overlap from the control.
    pub(crate) fn check_coverage(&mut self) {
        for ending in Ending::ALL {
            for form in ending.forms() {
                let cases = self.cases.get(&(form, ending)).copied().unwrap_or_default();
                let text = if cases.judged == 0 {
                    format!("no case of {form:?} under {ending:?}")
                } else if form == Form::With && cases.overlaps == 0 {
                    format!("the control has no overlap under {ending:?}")
                } else {
                    continue;
                };
                self.verdicts.broken(Claim::Coverage, 0, &[], text);
            }
        }
    }

    /// Returns at most the first twenty violations of each claim.
    pub(crate) fn violations(&self) -> Vec<Violation> {
        let findings = self.verdicts.findings.iter();
        let violations = findings.map(|finding| Violation {
            claim: finding.claim,
            at: finding.at,
            detail: finding.text.clone(),
        });
        violations.collect()
    }
}

impl fmt::Display for WorkReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\n{:<16}", "overlaps/cases")?;
        for ending in Ending::ALL {
            write!(f, "{:>11}", format!("{ending:?}"))?;
        }
        for form in Form::ALL {
            let role = if form == Form::With { " (control)" } else { "" };
            write!(f, "\n{:<16}", format!("{form:?}{role}"))?;
            for ending in Ending::ALL {
                let cases = self.cases.get(&(form, ending));
                let cell = cases.map(|it| format!("{}/{}", it.overlaps, it.judged));
                write!(f, "{:>11}", cell.as_deref().unwrap_or("-"))?;
            }
        }
        let tally = self.verdicts.tallies.get(&Claim::Work);
        let (examined, broken) = tally.map_or((0, 0), |it| (it.examined, it.violations));
        writeln!(f, "\nWork: {examined} examined, {broken} broken")?;
        for Violation { claim, at, detail } in self.violations() {
            writeln!(f, "{claim:?} at {at}: {detail}")?;
        }
        Ok(())
    }
}
