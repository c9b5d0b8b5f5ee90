use super::*;
use crate::node::wait_queue::PermitDemand;
use crate::operation::passing::{Claim, Holds, WITHDRAWN};

const T0: Instant = Instant::from_nanos(1_000_000_000_000);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn profile(weight: u16, claim: Option<Duration>) -> WaiterProfile {
    let permits = Some(PermitDemand {
        weight,
        limit: 4,
        claim,
    });
    WaiterProfile {
        permits,
        ..WaiterProfile::default()
    }
}

/// A small call that starts `age` before its router sees a large one. All times are in milliseconds.
#[derive(Clone, Copy, Default)]
struct SmallCall {
    wait: u64,
    age: u64,
    hold: u64,
    claim: u64,
    is_holding: bool,
}

impl SmallCall {
    /// Returns how long the call lets the permits drain.
    fn passes_after(self) -> u64 {
        let started = T0 - ms(self.age);
        let call = CallTimes {
            started,
            deadline: Some(started + ms(self.wait)),
            node_timeout: ms(250),
        };
        let mut policy = WaitPolicy::new(profile(1, None), call);
        policy.on_position(Some(Position {
            ticket: 2,
            ahead: 1,
            head: profile(4, Some(ms(self.claim))).id(0, 0),
        }));
        policy.on_larger_head(Drain {
            since: T0,
            hold: ms(self.hold),
            is_holding: self.is_holding,
        });
        (0..).find(|&it| policy.may_pass(T0 + ms(it))).unwrap()
    }
}

const PATIENT: SmallCall = SmallCall {
    wait: 60_000,
    age: 0,
    hold: 0,
    claim: 0,
    is_holding: false,
};

#[test]
fn a_small_call_waits_out_holds_like_its_own() {
    for (hold, expected) in [(0, 100), (50, 175), (20_000, 30_100), (60_001, 100)] {
        assert_eq!(SmallCall { hold, ..PATIENT }.passes_after(), expected);
    }
}

#[test]
fn nested_calls_pass_a_claim_before_new_jobs() {
    for (is_holding, expected) in [(true, 1_123), (false, 2_146)] {
        let call = SmallCall {
            claim: 1_023,
            is_holding,
            ..PATIENT
        };
        assert_eq!(call.passes_after(), expected);
    }
}

#[test]
fn a_long_claim_holds_up_small_calls_for_one_wait() {
    for (wait, expected) in [(15_000, 14_000), (60_000, 59_000)] {
        let call = SmallCall {
            wait,
            claim: 131_071,
            ..PATIENT
        };
        assert_eq!(call.passes_after(), expected);
    }
}

#[test]
fn a_small_call_passes_instead_of_timing_out() {
    for (hold, claim) in [(5_000, 0), (5_000, 8_191), (20_000, 0), (20_000, 32_767)] {
        let call = SmallCall {
            age: 59_000,
            hold,
            claim,
            ..PATIENT
        };
        assert_eq!(call.passes_after(), 750);
    }
}

#[test]
fn impatient_calls_cannot_pass_a_claim_for_short_holds() {
    let call = SmallCall {
        wait: 100,
        hold: 500,
        claim: 2_047,
        ..PATIENT
    };
    assert_eq!(call.passes_after(), 850);
}

#[test]
fn the_longest_recent_hold_counts() {
    let mut holds = Holds::default();
    for length in [100, 3_000, 200] {
        holds.on_end(ms(length), T0);
    }
    assert_eq!(holds.longest(T0 + ms(8_999)), ms(3_000));
    assert_eq!(holds.longest(T0 + ms(9_000)), Duration::ZERO);
}

#[test]
fn long_holds_count_only_on_a_router_without_short_ones() {
    let mut holds = Holds::default();
    let ends = [
        (0, 20_000, 20_000),
        (1_000, 300, 300),
        (20_000, 20_000, 0),
        (40_000, 20_000, 20_000),
    ];
    for (end, length, expected) in ends {
        holds.on_end(ms(length), T0 + ms(end));
        assert_eq!(holds.longest(T0 + ms(end)), ms(expected));
    }
}

#[test]
fn holds_of_similar_length_are_not_forgotten_in_steady_use() {
    let mut holds = Holds::default();
    for (end, length) in [(0, 1_000), (2_000, 900), (4_000, 700), (6_000, 600)] {
        holds.on_end(ms(length), T0 + ms(end));
    }
    assert_eq!(holds.longest(T0 + ms(6_999)), ms(1_000));
    assert_eq!(holds.longest(T0 + ms(7_000)), Duration::ZERO);
}

#[test]
fn a_claim_that_was_too_short_grows_at_once() {
    let (mut claim, own) = (Claim::default(), profile(4, None));
    assert!(claim.on_passed(T0, T0 + ms(400), own));
    assert_eq!(claim.time, ms(1_023));
    assert!(claim.on_passed(T0 + ms(400), T0 + ms(1_500), own));
    assert_eq!(claim.time, ms(4_095));
}

#[test]
fn a_claim_is_repeated_only_after_waiting_calls_could_pass() {
    let (mut claim, own) = (Claim::default(), profile(4, None));
    assert!(claim.on_passed(T0 - ms(400), T0, own));
    let mut pass = |at| claim.on_passed(T0 + ms(at - 10), T0 + ms(at), own);
    assert!(!pass(2_145) && pass(2_146));
}

#[test]
fn an_ignored_claim_is_withdrawn_until_it_would_have_ended() {
    let (mut claim, own) = (Claim::default(), profile(4, None));
    assert!(claim.on_passed(T0 - ms(24_000), T0, own));
    let mut pass = |at| {
        let is_new = claim.on_passed(T0 + ms(at - 400), T0 + ms(at), own);
        is_new.then_some(claim.time)
    };
    let claims = [24_000, 24_400, 38_999, 39_000, 131_000, 132_000].map(&mut pass);
    assert_eq!(
        claims,
        [None, None, None, Some(WITHDRAWN), None, Some(ms(1_023))]
    );
    let small_call = SmallCall {
        hold: 20_000,
        claim: WITHDRAWN.as_millis() as u64,
        ..PATIENT
    };
    assert_eq!(small_call.passes_after(), 0);
}
