//! Tests the claim that no lease is lost needlessly, and the coverage that it requires.

use std::time::Duration;

use crate::checker::renewals::{MAX_REPLY_TIME, MIN_SLOW_REPLY_TIME};
use crate::checker::{Claim, LeaseGroup, LeaseOutcome, RenewalReport, RenewalTrial};
use crate::renewals::{REPLICAS, Slowdown, TTL};

const MOMENT: Duration = Duration::from_millis(1);
const KEPT: LeaseOutcome = LeaseOutcome::Kept(TTL.saturating_mul(2));

fn group(slowest_reply: Duration, lease: LeaseOutcome) -> LeaseGroup {
    LeaseGroup {
        slowest_reply,
        leases: vec![lease],
    }
}

fn lost() -> LeaseOutcome {
    LeaseOutcome::Lost("k: expired".into())
}

fn cases() -> impl Iterator<Item = (usize, Slowdown)> {
    let modes = REPLICAS.into_iter();
    modes.flat_map(|replicas| Slowdown::ALL.map(|slowdown| (replicas, slowdown)))
}

/// Returns the broken claims of a clean round, after a change to one of its trials.
fn broken_after(changed: (usize, Slowdown), change: impl Fn(&mut RenewalTrial)) -> Vec<Claim> {
    let mut report = RenewalReport::default();
    for (replicas, slowdown) in cases() {
        let mut trial = RenewalTrial {
            seed: 0,
            slowdown,
            replicas,
            groups: vec![group(MAX_REPLY_TIME, KEPT)],
            answered_calls: u64::from(slowdown.has_bursts()),
        };
        if (replicas, slowdown) == changed {
            change(&mut trial);
        }
        report.check(&trial);
    }
    report.check_coverage();
    report.broken_claims()
}

#[test]
fn only_a_late_reply_to_its_own_loop_excuses_a_loss() {
    for case in cases() {
        let late = group(MAX_REPLY_TIME + MOMENT, lost());
        assert_eq!(broken_after(case, |it| it.groups.push(late.clone())), []);
        for reply in [Duration::ZERO, MAX_REPLY_TIME] {
            let groups = [late.clone(), group(reply, lost())];
            let broken = broken_after(case, |it| it.groups.extend(groups.clone()));
            assert_eq!(broken, [Claim::NoNeedlessLoss], "{case:?}");
        }
    }
}

#[test]
fn a_case_needs_a_lease_that_was_renewed_on_a_slow_server() {
    for case in cases() {
        for unjudged in [
            group(MAX_REPLY_TIME, LeaseOutcome::NotGranted),
            group(MAX_REPLY_TIME, LeaseOutcome::Kept(TTL)),
            group(MIN_SLOW_REPLY_TIME - MOMENT, KEPT),
        ] {
            let broken = broken_after(case, |it| it.groups = vec![unjudged.clone()]);
            assert_eq!(broken, [Claim::Coverage], "{case:?}: {unjudged:?}");
        }
    }
}

#[test]
fn only_long_commands_may_make_every_loop_late() {
    for case @ (_, slowdown) in cases() {
        let broken = broken_after(case, |it| it.groups[0].slowest_reply += MOMENT);
        let expected = (slowdown != Slowdown::LongCommands).then_some(Claim::Coverage);
        assert_eq!(broken, expected.as_slice(), "{case:?}");
    }
}

#[test]
fn a_burst_must_reach_the_servers() {
    let broken = broken_after((1, Slowdown::Inspections), |it| it.answered_calls = 0);
    assert_eq!(broken, [Claim::Coverage]);
}
