//! Tests the guarantees that also hold in a deployment, whatever data its servers lose.

use super::*;

/// A lease of `worker` from `at`, for 500 ms.
fn lease(worker: u32, at: Time, fence: u64) -> Vec<Record> {
    let call_id = call_id(worker, 1);
    vec![
        asked(at - 1, call_id, 0),
        granted(at, call_id, fence, at + 500),
    ]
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
fn fences_must_keep_rising() {
    let before = lease(1, 100, 5);
    assert_eq!(violated(&[before.clone(), lease(2, 2_000, 6)]), []);
    assert_eq!(violated(&[before, lease(2, 2_000, 4)]), [Claim::Fences]);
}

#[test]
fn leases_must_not_overlap() {
    let leases = [lease(1, 100, 5), lease(2, 400, 6)];
    assert_eq!(violated(&leases), [Claim::Exclusion]);
}
