//! A lease with a minimum hold time ends at any second, and its process exits as soon as it may (R8).
//!
//! The key must stay locked for that time and while the holder works, and a release must free it right afterward.

use std::sync::Arc;
use std::time::Duration;

use ringlock_proto::lease::{Key, Loss, Ttl};
use ringlock_proto::lease_record::reserve::Reserve;
use ringlock_proto::lease_record::state::{KeepAlive, LeaseState, Terms};
use ringlock_proto::time::Instant;

use crate::components::address_checks::DEFAULTS;
use crate::engine::cluster::earlier_view_of;

const SECOND: Duration = Duration::from_secs(1);
const TTL: u32 = 10;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Mutant {
    /// The entry keeps the expiry of its last renewal.
    KeepsExpiry,
    /// The lease ends at its release, however much of the time is left.
    EndsAtRelease,
    /// The entry's expiry is also set when the lease is revoked from a holder that still works.
    ExpiresWhenRevoked,
}

/// The minimum hold time, in seconds. `max_ttl` is 30 s.
#[derive(Clone, Copy)]
pub(crate) struct Scenario(u32);

pub(crate) const SHORT_HOLD: Scenario = Scenario(4);
pub(crate) const LONG_HOLD: Scenario = Scenario(90);

fn at(second: u32) -> Instant {
    Instant::default() + (1_000 + second) * SECOND
}

/// Returns when the entry expires, if the holder asks for the end at `second`.
fn expiry(
    Scenario(at_least): Scenario,
    mutant: Option<Mutant>,
    (why, second): (Loss, u32),
) -> Instant {
    let view = Arc::new(earlier_view_of(DEFAULTS));
    let terms = Terms {
        ttl: Ttl::new(TTL * SECOND, view.max_ttl()).unwrap(),
        keep_alive: Some(KeepAlive::new(SECOND, Instant::MAX)),
        reserve: Some(Box::new(Reserve::new(at_least * SECOND, Duration::ZERO))),
    };
    let placement = view.place(&Key::new("k").unwrap());
    let mut lease = LeaseState::new(view, placement, at(0), terms);
    let is_prolonged = why == Loss::Released && mutant != Some(Mutant::EndsAtRelease);
    let now = at(second).max(
        lease
            .renewed_until()
            .filter(|_| is_prolonged)
            .unwrap_or_default(),
    );
    let renewed = (at(0) + lease.entry_ttl().get()).max(now + TTL * SECOND);
    lease.end(
        Some(if mutant == Some(Mutant::ExpiresWhenRevoked) {
            Loss::Released
        } else {
            why
        }),
        now,
    );
    match lease.rest_of_hold(now) {
        Some(rest) if mutant != Some(Mutant::KeepsExpiry) => now + rest,
        _ if why == Loss::Released && lease.kept_until().is_none() => now,
        _ => renewed,
    }
}

fn is_exact(scenario: Scenario, mutant: Option<Mutant>) -> bool {
    (0..120).all(|second| {
        // A revoked holder may work until its lease would have expired.
        expiry(scenario, mutant, (Loss::Released, second)) == at(second.max(scenario.0))
            && expiry(scenario, mutant, (Loss::Shutdown, second)) >= at(second + TTL)
    })
}

#[test]
fn a_minimum_hold_is_kept_exactly() {
    assert!(is_exact(SHORT_HOLD, None) && is_exact(LONG_HOLD, None));
}

pub(crate) fn is_caught(mutant: Mutant, scenario: Scenario) {
    assert!(!is_exact(scenario, Some(mutant)), "{mutant:?} survives");
}
