//! Tests the claims about views, the fenced resource, the end of a run, and coverage.

use super::*;

#[test]
fn views_rise() {
    let moved = |at, worker, epoch| by(at, worker, Action::Moved { epoch });
    assert_eq!(
        broken(&[moved(1, 1, 2), moved(2, 1, 3), moved(3, 2, 1)]),
        []
    );
    assert_eq!(
        broken(&[moved(1, 1, 2), moved(2, 1, 1)]),
        [Claim::ViewOrder]
    );
    assert_eq!(
        broken(&[moved(1, 1, 2), moved(2, 1, 2)]),
        [Claim::ViewOrder]
    );
}

#[test]
fn a_stale_write_that_is_taken_is_detected() {
    let offered = |at, fence, is_taken, believed| {
        let key = "k".to_owned();
        let call_id = call_id(1, fence);
        let action = Action::Offered {
            call_id,
            key,
            fence,
            is_taken,
            believed,
        };
        by(at, 9, action)
    };
    let good = [
        offered(1, 5, true, true),
        offered(2, 5, true, true),
        offered(3, 7, true, true),
        offered(4, 5, false, true),
        offered(5, 6, false, false),
    ];
    let report = report(&good, 3);
    assert_eq!(claims(&report), []);
    let counts = &report.counts;
    assert_eq!(
        (counts.stale, counts.stale_believed, counts.stale_refused),
        (2, 1, 2)
    );
    let bad = with(&good, &[offered(6, 6, true, true)]);
    assert_eq!(broken(&bad), [Claim::FencedStore]);
}

#[test]
fn only_the_control_may_lose_an_update() {
    let counted = |is_control, value| {
        let action = Action::Counted {
            key: "k".into(),
            is_control,
            updates: 5,
            value,
        };
        by(9, 0, action)
    };
    let report = report(&[counted(false, 5), counted(true, 3)], 3);
    assert_eq!(claims(&report), []);
    assert_eq!(report.counts.counter_updates, [(5, 0), (5, 2)]);
    assert_eq!(broken(&[counted(false, 4)]), [Claim::FencedRedis]);
}

/// A write to Redis that is sent at `from` and answered at `to`.
fn redis_write((from, to): (u64, u64), fence: u64, is_taken: bool, has_ended: bool) -> Record {
    let action = Action::Wrote {
        call_id: call_id(1, fence),
        key: "k".to_owned(),
        fence,
        sent_after: from * MS,
        is_taken,
        has_ended,
    };
    by(to, 1, action)
}

fn stored(fences: &[u64]) -> Record {
    let (key, fences) = ("k".to_owned(), fences.to_vec());
    by(9, 0, Action::Stored { key, fences })
}

#[test]
fn redis_may_refuse_an_ended_lease_only_while_no_fence_is_stored() {
    let refused = |from, has_ended| {
        let first = redis_write((2, 3), 5, true, false);
        broken(&[
            first,
            redis_write((from, 6), 7, false, has_ended),
            stored(&[5]),
        ])
    };
    assert_eq!(refused(1, true), []);
    assert_eq!(refused(1, false), [Claim::FencedRedis]);
    assert_eq!(refused(4, true), [Claim::FencedRedis]);
}

#[test]
fn redis_must_refuse_late_writes_and_no_others() {
    let wrote = |at, fence, is_taken| redis_write((at, at), fence, is_taken, false);
    let written = [wrote(1, 5, true), wrote(2, 5, true), wrote(3, 7, true)];
    let good = with(&written, &[wrote(4, 6, false), stored(&[5, 5, 7, 8])]);
    let report = report(&good, 3);
    assert_eq!(claims(&report), []);
    let counts = &report.counts;
    assert_eq!((counts.redis_writes, counts.redis_refused), (4, 1));
    for bad in [
        stored(&[5, 5, 7, 6]), // a late one was accepted
        stored(&[5, 7]),       // one is missing
    ] {
        assert_eq!(broken(&with(&written, &[bad])), [Claim::FencedRedis]);
    }
    let refused = with(&written, &[wrote(4, 8, false), stored(&[5, 5, 7])]);
    assert_eq!(broken(&refused), [Claim::FencedRedis]);
}

#[test]
fn grants_that_do_not_resume_are_detected() {
    let killed = |from, id, node: &str| {
        let node = node.to_owned();
        let back = crate::history::RestoredData::Empty;
        injected_fault(from, from + 100, id, Fault::Killed { node, back })
    };
    let got = |number, at| {
        let call_id = call_id(1, number);
        [
            asked(at - 2, call_id, 0),
            granted(at, call_id, at, at + 500),
            ended(at + 50, call_id),
        ]
    };
    // Requests that get no grant.
    let asks: Vec<Record> = (100..120)
        .flat_map(|number| {
            let (call_id, at) = (call_id(2, number), 2_200 + 10 * number);
            [
                asked(at, call_id, 0),
                call_record(at + 1, call_id, Action::Abandoned { call_id }),
            ]
        })
        .collect();
    // `max_ttl + view_lease` is three seconds, and five more are allowed.
    let round = [&killed(1_000, 1, "a")[..], &killed(2_000, 2, "b"), &asks].concat();
    let again = killed(20_000, 3, "c");
    let early = with(
        &round,
        &[&got(1, 10_000)[..], &again, &got(2, 22_000)].concat(),
    );
    assert_eq!(broken(&early), []);
    assert_eq!(examined(&early, Claim::Resumption), 1);
    let late = with(
        &round,
        &[&got(1, 10_200)[..], &again, &got(2, 22_000)].concat(),
    );
    assert_eq!(broken(&late), [Claim::Resumption]);
    // The next fault comes too soon to judge.
    let soon = killed(10_000, 3, "c");
    let soon = with(&round, &[&soon[..], &got(1, 11_000)].concat());
    assert_eq!(examined(&soon, Claim::Resumption), 0);
    // A machine that stalled gets more time.
    let stood = with(&late, &[stalled(3_000, 4_000, 1)]);
    assert_eq!(broken(&stood), []);
}

#[test]
fn a_key_that_cannot_be_acquired_at_the_end_is_detected() {
    let a = call_id(1, 1);
    let records = [asked(1000, a, 0), granted(1002, a, 5, 1990), ended(1100, a)];
    let swept = |error: Option<&str>| {
        let error = error.map(str::to_owned);
        let key = "k".to_owned();
        by(1200, 0, Action::FinalAcquire { key, error })
    };
    let faults_stopped = by(1150, 0, Action::FaultsStopped);
    let of = |more: &[Record]| claims(&check(&with(&records, more), &rules(3)));
    assert_eq!(of(&[faults_stopped.clone(), swept(None)]), []);
    assert_eq!(
        of(&[faults_stopped.clone(), swept(Some("no"))]),
        [Claim::Liveness]
    );
    assert_eq!(of(&[faults_stopped]), [Claim::Liveness]);
    assert_eq!(of(&[swept(None)]), [Claim::Liveness]);
}

#[test]
fn a_long_run_without_observations_proves_nothing() {
    let a = call_id(1, 1);
    let records = |end| {
        vec![
            asked(1000, a, 0),
            granted(1002, a, 5, 1990),
            ended(1100, a),
            by(end, 1, Action::Moved { epoch: 1 }),
        ]
    };
    assert_eq!(broken(&records(2000)), []);
    let report = report(&records(70_000), 3);
    assert!(
        claims(&report)
            .iter()
            .all(|&claim| claim == Claim::Coverage)
    );
    let about = |text: &str| report.violations.iter().any(|it| it.detail.contains(text));
    assert!(about("no look in") && about("Continuity had nothing"));
    assert!(!about("no grant in") && !about("Exclusion had nothing"));
    assert!(!about("Minority had"), "not every run can do that");
    assert!(report.unexamined().contains(&Claim::Continuity));
    assert!(report.to_string().contains("NOTHING EXAMINED"));
}

#[test]
fn a_torn_history_is_detected() {
    let a = call_id(1, 1);
    assert_eq!(broken(&[granted(1002, a, 5, 1990)]), [Claim::Coverage]);
}

#[test]
fn no_records_are_no_success() {
    let report = check(&[], &rules(3));
    assert_eq!(claims(&report), [Claim::Liveness]);
}

#[test]
fn what_is_reported_shows_the_records_and_has_an_end() {
    let [a, b] = [call_id(1, 1), call_id(2, 1)];
    let mut records = vec![
        asked(1000, a, 0),
        granted(1002, a, 5, 1990),
        asked(1001, b, 0),
        granted(1003, b, 6, 1990),
        ended(1100, a),
        ended(1100, b),
    ];
    let worker = 1;
    records.extend(injected_fault(1050, 1060, 7, Fault::Paused { worker }));
    let reported = report(&records, 3);
    let detail = &reported.violations[0].detail;
    assert_eq!(detail.matches("Granted").count(), 2, "{detail}");
    assert_eq!(detail.matches("Ended").count(), 2, "{detail}");
    assert!(reported.to_string().contains(detail));

    let mut many = Vec::new();
    for number in 2..102 {
        let other = call_id(2, number);
        many.extend([asked(1200, other, 0), granted(1210, other, number, 1990)]);
        many.push(ended(1211, other));
    }
    let reported = report(&many, 3);
    assert_eq!(claims(&reported), [Claim::Exclusion; 20]);
    assert_eq!(reported.claims[&Claim::Exclusion].violations, 99);
}
