//! Tests the guarantees across a total data loss after which nothing remembers the cluster.

use super::*;
use crate::checker::eras::COUNTER_BITS;

const CLOCK_EPOCH: u64 = 60_000;

/// A lease of `worker` from `at`, for 500 ms, with a fence of `epoch`.
fn lease(worker: u32, at: Time, epoch: u64) -> Vec<Record> {
    let (call_id, fence) = (call_id(worker, 1), epoch << COUNTER_BITS | 1);
    vec![
        asked(at - 1, call_id, 0),
        granted(at, call_id, fence, at + 500),
    ]
}

fn forgotten(at: Time) -> Vec<Record> {
    let calendar_epoch = CLOCK_EPOCH;
    vec![by(at, 0, Action::Forgotten { calendar_epoch })]
}

fn violated(parts: &[Vec<Record>]) -> Vec<Claim> {
    let records = parts.concat();
    let rules = Rules {
        is_deployment: true,
        ..rules(3)
    };
    claims(&check(&with(&records, &rest(&records)), &rules))
}

#[test]
fn fences_may_restart_only_at_a_forgotten_loss() {
    let before = lease(1, 100, CLOCK_EPOCH + 5);
    let after = lease(2, 2_000, CLOCK_EPOCH + 1);
    assert_eq!(violated(&[before.clone(), after.clone()]), [Claim::Fences]);
    let excused = [before, forgotten(1_000), after].concat();
    assert_eq!(violated(std::slice::from_ref(&excused)), []);
    let again = lease(3, 3_000, CLOCK_EPOCH);
    assert_eq!(violated(&[excused, again]), [Claim::Fences]);
}

#[test]
fn fences_below_the_clock_epoch_must_keep_rising() {
    let before = [lease(1, 100, CLOCK_EPOCH - 1), forgotten(1_000)].concat();
    let [higher, lower] = [CLOCK_EPOCH, 1].map(|epoch| lease(2, 2_000, epoch));
    assert_eq!(violated(&[before.clone(), higher]), []);
    assert_eq!(violated(&[before, lower]), [Claim::Fences]);
}

#[test]
fn a_forgotten_loss_permits_no_overlap() {
    let [first, second] = [(1, 100), (2, 400)].map(|(by, at)| lease(by, at, CLOCK_EPOCH));
    assert_eq!(
        violated(&[first, forgotten(200), second]),
        [Claim::Exclusion]
    );
}
