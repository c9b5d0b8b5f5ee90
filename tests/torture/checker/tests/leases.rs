//! Tests the claims about the workers' records: exclusion, fences, losses, validity and waits.

use super::*;

fn one_after_the_other(second: Time) -> Vec<Record> {
    let [a, b] = [call_id(1, 1), call_id(2, 1)];
    vec![
        asked(1000, a, 0),
        granted(1002, a, 5, 1990),
        asked(1500, b, 2000),
        ended(1700, a),
        granted(second, b, 6, second + 900),
        ended(second + 100, b),
    ]
}

#[test]
fn two_leases_at_once_are_detected() {
    assert_eq!(broken(&one_after_the_other(1700)), []);
    assert_eq!(broken(&one_after_the_other(1699)), [Claim::Exclusion]);
}

#[test]
fn a_lease_that_is_kept_lasts_longer_and_one_that_is_lost_less() {
    let [a, b] = [call_id(1, 1), call_id(2, 1)];
    let mut records = vec![
        asked(1000, a, 0),
        granted(1002, a, 5, 1990),
        asked(1500, b, 2000),
        granted(2000, b, 6, 2900),
        ended(2100, b),
        lost(1990, a),
    ];
    assert_eq!(broken(&records), []);
    records.pop();
    records.push(kept(1900, a, 2100));
    records.push(lost(2100, a));
    assert_eq!(broken(&records), [Claim::Exclusion]);
    records.pop();
    records.push(lost(1950, a));
    assert_eq!(broken(&records), []);
}

#[test]
fn an_end_that_comes_too_late_permits_no_overlap() {
    let [a, b] = [call_id(1, 1), call_id(2, 1)];
    let records = [
        asked(1000, a, 0),
        granted(1002, a, 5, 1990),
        asked(1500, b, 2000),
        granted(1600, b, 6, 2500),
        ended(1601, a),
        ended(1700, b),
    ];
    assert_eq!(broken(&records), [Claim::Exclusion]);
}

#[test]
fn killed_processes_hold_nothing() {
    let mut records = one_after_the_other(1600);
    records.retain(|record| record.at != 1700 * MS || record.by != 1);
    let worker = 1;
    assert_eq!(broken(&records), [Claim::Exclusion]);
    records.extend(injected_fault(
        1590,
        1650,
        7,
        Fault::WorkerKilled { worker },
    ));
    assert_eq!(broken(&records), []);
}

#[test]
fn a_stepped_clock_is_tolerated_for_one_node_only() {
    let mut records = one_after_the_other(1699);
    for record in &mut records {
        if let Action::Granted { replicas, .. } = &mut record.action {
            *replicas = set(1);
        }
    }
    assert_eq!(claims(&report(&records, 1)), [Claim::Exclusion]);
    let node = "a".to_owned();
    let step = |node: &str, at| {
        let node = node.to_owned();
        injected_fault(at, at + 1, 7, Fault::Stepped { node, millis: 800 })
    };
    assert_eq!(claims(&report(&with(&records, &step("a", 1650)), 1)), []);
    assert_eq!(
        claims(&report(&with(&records, &step("b", 1650)), 1)),
        [Claim::Exclusion],
        "another node's"
    );
    let mut late = with(&records, &step("a", 1650));
    for record in late.iter_mut().filter(|it| it.by != 0) {
        record.at += 5 * SECOND;
        if let Action::Granted { until, .. } = &mut record.action {
            *until += 5 * SECOND;
        }
    }
    assert_eq!(
        claims(&report(&late, 1)),
        [Claim::Exclusion],
        "long ago: {node}"
    );
    let three = with(&one_after_the_other(1699), &step("a", 1650));
    assert_eq!(broken(&three), [Claim::Exclusion], "of a quorum");
}

#[test]
fn fences_out_of_order_are_detected() {
    let records = |second_asked, fence| {
        let [a, b] = [call_id(1, 1), call_id(2, 1)];
        vec![
            asked(1000, a, 0),
            granted(1002, a, 5, 1990),
            ended(1003, a),
            asked(second_asked, b, 0),
            granted(1010, b, fence, 1990),
            ended(1011, b),
        ]
    };
    assert_eq!(broken(&records(1005, 6)), []);
    assert_eq!(broken(&records(1005, 4)), [Claim::Fences]);
    assert_eq!(
        broken(&records(1001, 4)),
        [Claim::Fences],
        "the first was over"
    );
    assert_eq!(
        broken(&records(1001, 5)),
        [Claim::Fences],
        "but they differ"
    );
}

fn runs_out(reported: Option<Time>) -> Vec<Record> {
    let a = call_id(1, 1);
    let mut records = vec![asked(1000, a, 0), granted(1002, a, 5, 1990)];
    records.extend(reported.map(|at| lost(at, a)));
    records.push(by(3000, 1, Action::Moved { epoch: 1 }));
    records
}

#[test]
fn a_loss_that_is_reported_late_is_detected() {
    assert_eq!(broken(&runs_out(Some(2040))), []);
    assert_eq!(broken(&runs_out(Some(2041))), [Claim::Loss]);
    assert_eq!(broken(&runs_out(None)), [Claim::Loss]);
    assert_eq!(broken(&runs_out(Some(1500))), [], "lost before its time");
    assert_eq!(report(&runs_out(Some(2015)), 3).reported_late.max, 25 * MS);
    let a = call_id(1, 1);
    assert_eq!(broken(&with(&runs_out(None), &[ended(1989, a)])), []);
    assert_eq!(broken(&with(&runs_out(None), &[ended(2010, a)])), []);
    assert_eq!(
        broken(&with(&runs_out(None), &[ended(2100, a)])),
        [Claim::Loss]
    );
}

#[test]
fn a_stopped_process_cannot_be_reported() {
    let late = runs_out(Some(2200));
    assert_eq!(broken(&with(&late, &[stalled(1980, 2150, 1)])), []);
    assert_eq!(
        broken(&with(&late, &[stalled(1980, 2149, 1)])),
        [Claim::Loss]
    );
    assert_eq!(
        broken(&with(&late, &[stalled(1980, 2180, 2)])),
        [Claim::Loss]
    );
    for (to, worker, expected) in [
        (2150, 1, &[][..]),
        (2149, 1, &[Claim::Loss]),
        (2180, 2, &[Claim::Loss]),
    ] {
        let wait = waited_for_cpu(1980, to, worker);
        assert_eq!(broken(&with(&late, &[wait])), expected);
    }
    let pause = |to| injected_fault(1980, to, 7, Fault::Paused { worker: 1 });
    assert_eq!(broken(&with(&late, &pause(2150))), []);
    assert_eq!(broken(&with(&late, &pause(2149))), [Claim::Loss]);
    let mut killed_at = runs_out(None);
    killed_at.pop();
    let kill_worker = |at| injected_fault(at, at + 500, 7, Fault::WorkerKilled { worker: 1 });
    assert_eq!(broken(&with(&killed_at, &kill_worker(2005))), []);
    let later = [by(2300, 1, Action::Moved { epoch: 1 })];
    let late = with(&with(&killed_at, &later), &kill_worker(2400));
    assert_eq!(broken(&late), [Claim::Loss], "it lived, and wrote on");
    let stalled = [by(2190, 1, Action::Moved { epoch: 1 })];
    let unrecorded = with(&with(&killed_at, &stalled), &kill_worker(2200));
    assert_eq!(broken(&unrecorded), [], "it may have died in a stall");
}

#[test]
fn an_expired_lease_is_not_granted() {
    let a = call_id(1, 1);
    let records = |until| {
        vec![
            asked(1000, a, 0),
            granted(1300, a, 5, until),
            ended(1301, a),
        ]
    };
    assert_eq!(broken(&records(1990)), []);
    assert_eq!(broken(&records(1280)), [Claim::LeaseBounds]);
    assert_eq!(
        broken(&records(2301)),
        [Claim::LeaseBounds],
        "for longer than asked"
    );
    let stall = [stalled(1270, 1299, 1)];
    assert_eq!(broken(&with(&records(1280), &stall)), []);
}

#[test]
fn an_expired_lease_is_not_prolonged() {
    let a = call_id(1, 1);
    let records = |at| {
        vec![
            asked(1000, a, 0),
            granted(1002, a, 5, 1990),
            kept(at, a, at + 980),
            ended(at + 100, a),
        ]
    };
    assert_eq!(broken(&records(1989)), []);
    assert_eq!(broken(&records(2015)), [], "written down a moment later");
    assert_eq!(broken(&records(2016)), [Claim::LeaseBounds]);
    assert_eq!(broken(&with(&records(2016), &[stalled(2000, 2010, 1)])), []);
    // The holder learns that its time is up, and then the lease goes on.
    assert_eq!(
        broken(&with(&records(2003), &[lost(1995, a)])),
        [Claim::LeaseBounds]
    );
    // Most nodes report another holder.
    assert_eq!(
        broken(&with(&records(1950), &[lost(1900, a)])),
        [Claim::LeaseBounds]
    );
    assert_eq!(
        broken(&with(&records(1910), &[lost(1900, a)])),
        [],
        "both at once"
    );
    // The extension happened before the loss, but is recorded after it.
    let before = [kept(2003, a, 1999), lost(1999, a), ended(2100, a)];
    let mut records = records(1900);
    records.truncate(2);
    assert_eq!(broken(&with(&records, &before)), []);
    let records = |at| {
        let mut records = with(&records, &[kept(at, a, at + 980)]);
        records.push(ended(at + 100, a));
        records
    };
    let extended = |at, until| {
        let until = Some(until * MS);
        [call_record(at, a, Action::Extended { call_id: a, until })]
    };
    assert_eq!(broken(&with(&records(1900), &extended(1500, 2400))), []);
    assert_eq!(
        broken(&with(&records(1900), &extended(1500, 3501))),
        [Claim::LeaseBounds]
    );
}

#[test]
fn a_decision_that_is_recorded_late_counts_from_when_it_can_have_been_made() {
    let a = call_id(1, 1);
    let grant = |after| {
        let granted = decided_after(after, granted(1300, a, 5, 1270));
        broken(&[asked(1000, a, 0), granted, ended(1301, a)])
    };
    assert_eq!(grant(1269), []);
    assert_eq!(grant(1281), [Claim::LeaseBounds]);
    let extension = |after| {
        let kept = decided_after(after, kept(2200, a, 2700));
        broken(&[
            asked(1000, a, 0),
            granted(1002, a, 5, 1990),
            kept,
            ended(2300, a),
        ])
    };
    assert_eq!(extension(1700), []);
    assert_eq!(extension(2001), [Claim::LeaseBounds]);
}

fn one_of_many(call_id: crate::history::CallId, attempts: u64) -> crate::history::Record {
    call_record(1000, call_id, Action::IsOneOfMany { call_id, attempts })
}

#[test]
fn a_call_that_comes_back_late_is_detected() {
    let a = call_id(1, 1);
    let records = |wait, done| {
        vec![
            asked(1000, a, wait),
            refused(done, a, Refusal::NoQuorum),
            by(9000, 1, Action::Moved { epoch: 1 }),
        ]
    };
    assert_eq!(broken(&records(500, 1600)), []);
    assert_eq!(broken(&records(500, 1601)), [Claim::Deadlines]);
    assert_eq!(broken(&records(0, 2100)), []);
    assert_eq!(broken(&records(0, 2101)), [Claim::Deadlines]);
    assert_eq!(broken(&records(10, 1150)), []);
    assert_eq!(broken(&records(10, 1151)), [Claim::Deadlines]);
    let many = [one_of_many(a, 1)];
    assert_eq!(broken(&with(&records(500, 2600), &many)), []);
    assert_eq!(
        broken(&with(&records(500, 2601), &many)),
        [Claim::Deadlines]
    );
    let stall = [stalled(1400, 1501, 1), stalled(1500, 1502, 1)];
    assert_eq!(broken(&with(&records(500, 1602), &stall)), []);
    let worker = 1;
    let pause = injected_fault(1400, 3000, 7, Fault::Paused { worker });
    assert_eq!(broken(&with(&records(500, 3050), &pause)), []);
    let many_paused = with(&many, &pause);
    assert_eq!(broken(&with(&records(500, 4100), &many_paused)), []);
    assert_eq!(
        broken(&with(&records(500, 4101), &many_paused)),
        [Claim::Deadlines]
    );
    let elsewhere = with(&records(500, 1650), &[stalled(1500, 1560, 2)]);
    assert_eq!(broken(&elsewhere), [], "the machine stalled");
    for (to, expected) in [(7500, &[][..]), (7600, &[Claim::Coverage])] {
        let stall = [stalled(1500, to, 2)];
        assert_eq!(broken(&with(&records(500, 1650), &stall)), expected);
    }
    let other_paused = injected_fault(1500, 1560, 7, Fault::Paused { worker: 2 });
    assert_eq!(broken(&with(&elsewhere, &other_paused)), [Claim::Deadlines]);
    for (to, worker, expected) in [
        (1550, 1, &[][..]),
        (1549, 1, &[Claim::Deadlines]),
        (1560, 2, &[Claim::Deadlines]),
    ] {
        let wait = waited_for_cpu(1500, to, worker);
        assert_eq!(broken(&with(&records(500, 1650), &[wait])), expected);
    }
    let before_it_began = injected_fault(1005, 3000, 7, Fault::Paused { worker });
    for (done, expected) in [(3600, &[][..]), (3601, &[Claim::Deadlines])] {
        assert_eq!(
            broken(&with(&records(500, done), &before_it_began)),
            expected
        );
    }

    let mut never = records(500, 1600);
    never.remove(1);
    assert_eq!(broken(&never), [Claim::Deadlines]);
    let abandoned = call_record(1500, a, Action::Abandoned { call_id: a });
    assert_eq!(broken(&with(&never, &[abandoned])), []);
    never.pop();
    let killed_at = injected_fault(1400, 3000, 7, Fault::WorkerKilled { worker });
    assert_eq!(broken(&with(&never, &killed_at)), []);
}

#[test]
fn a_key_is_handed_on() {
    let report = report(&one_after_the_other(1712), 3);
    assert_eq!(
        (report.waits.released.count, report.waits.released.max),
        (1, 12 * MS)
    );
    assert_eq!(report.waits.lapsed.count, 0);
}

#[test]
fn a_search_gets_the_time_for_its_attempts_and_no_more() {
    let (call_id, attempts) = (call_id(1, 1), 2);
    let records = |done| {
        vec![
            asked(1000, call_id, 0),
            one_of_many(call_id, attempts),
            refused(done, call_id, Refusal::NoQuorum),
            by(9000, 1, Action::Moved { epoch: 1 }),
        ]
    };
    assert_eq!(broken(&records(3100)), []);
    assert_eq!(broken(&records(3101)), [Claim::Deadlines]);
}
