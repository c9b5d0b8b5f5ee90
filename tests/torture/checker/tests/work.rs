//! Tests the claim that no work runs beside the next holder, and the coverage that it requires.

use super::*;
use crate::checker::WorkReport;
use crate::history::{Ending, Form};

const DEPOSED_AT: Time = 5_000;
const SUCCEEDED_AT: Time = 7_000;

fn step(polled_at: Time, at: Time, process: u32, form: Form) -> Record {
    let action = Action::Worked {
        key: format!("{form:?}"),
        form,
        polled_at: polled_at * MS,
    };
    by(at, process, action)
}

/// A trial in which only the control outlives its lock.
fn trial(ending: Ending) -> Vec<Record> {
    let mut records = vec![by(DEPOSED_AT, 0, Action::Deposing { ending })];
    for form in ending.forms() {
        let last = if form == Form::With { 8_000 } else { 6_000 };
        records.extend([0, last].map(|at| step(at, at, 1, form)));
        records.push(step(SUCCEEDED_AT, SUCCEEDED_AT, 0, form));
    }
    records
}

/// Returns the broken claims of a round, after a change to one of its trials.
fn broken_after(changed: Ending, change: impl Fn(&mut Vec<Record>)) -> Vec<Claim> {
    let mut report = WorkReport::default();
    for ending in Ending::ALL {
        let mut records = trial(ending);
        if ending == changed {
            change(&mut records);
        }
        records.sort_by_key(|record| record.at);
        report.check(&records, TTL);
    }
    report.check_coverage();
    report.violations().iter().map(|it| it.claim).collect()
}

/// Replaces the first holder's steps under `form` with steps at `times`.
fn with_steps(ending: Ending, form: Form, times: [Time; 2]) -> Vec<Claim> {
    broken_after(ending, |records| {
        let is_of_form =
            |it: &Record| matches!(it.action, Action::Worked { form: of, .. } if of == form);
        records.retain(|it| it.by != 1 || !is_of_form(it));
        records.extend(times.map(|at| step(at, at, 1, form)));
    })
}

#[test]
fn a_clean_round_breaks_no_claim() {
    assert_eq!(broken_after(Ending::Pause, |_| {}), []);
}

#[test]
fn one_step_after_the_next_holder_began_is_found() {
    for ending in Ending::ALL {
        for form in ending.forms().filter(|&form| form != Form::With) {
            let broken = with_steps(ending, form, [0, SUCCEEDED_AT + 1]);
            assert_eq!(broken, [Claim::Work], "{form:?} under {ending:?}");
        }
    }
}

#[test]
fn a_poll_that_began_in_time_may_finish_late() {
    let late = step(SUCCEEDED_AT - 1, 9_000, 1, Form::Scope);
    assert_eq!(broken_after(Ending::Pause, |it| it.push(late.clone())), []);
}

#[test]
fn the_control_must_overlap() {
    let broken = with_steps(Ending::Freeze, Form::With, [0, 6_000]);
    assert_eq!(broken, [Claim::Coverage]);
}

#[test]
fn a_case_needs_running_work_and_a_next_holder() {
    for (ending, form, times) in [
        (Ending::Partition, Form::Exec, [0, 100]),
        (Ending::Partition, Form::Exec, [DEPOSED_AT + 1, 6_000]),
        (Ending::Release, Form::Guard, [DEPOSED_AT - 500, 6_000]),
    ] {
        assert_eq!(with_steps(ending, form, times), [Claim::Coverage]);
    }
    let successor = step(SUCCEEDED_AT, SUCCEEDED_AT, 0, Form::Scope);
    let broken = broken_after(Ending::Pause, |it| it.retain(|one| *one != successor));
    assert_eq!(broken, [Claim::Coverage]);
}
