//! What the applications of a round have experienced, and the verdict on it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ringlock::{Cause, Error, Loss};
use ringlock_proto::lease_record::state::CONFIRMATION_DELAY;
use tokio::sync::SetOnce;
use tokio::time::{sleep, timeout};

use crate::checker::overlaps::{Usage, overlaps};

/// How long a quorum lease may stay unconfirmed. X12 allows for three round trips and two delays: the
/// attempt, an extend that creates the missing entry, and one that confirms it. It assumes that each of
/// them takes at most the longest delay.
const MAX_CONFIRMATION_TIME: Duration = CONFIRMATION_DELAY.saturating_mul(5);

/// How many unconfirmed leases one death may cost. Only contended ones are at risk.
const MAX_UNCONFIRMED_LOSSES: usize = 5;

/// The most examples that are printed of each finding in a round.
const MAX_EXAMPLES: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Finding {
    Overlap,
    LeaseLost,
    /// Still unconfirmed at a server's death, after [`MAX_CONFIRMATION_TIME`].
    ConfirmedLate,
    /// No violation, up to [`MAX_UNCONFIRMED_LOSSES`].
    LostUnconfirmed,
    FreeKeyRefused,
    NoWinner,
    Starved,
    /// Waits stayed long after a burst or a stall.
    NoRecovery,
    KeysLeft,
    TrackedKeysLeft,
    HeapLeft,
}

type Resource = (String, u16);

#[derive(Default)]
pub(super) struct Ledger {
    totals: Mutex<Totals>,
    /// Set after a server has been killed, to the time just before.
    death: SetOnce<Instant>,
    /// Whether one of the simultaneous try-locks has won each key.
    contests: Mutex<BTreeMap<String, bool>>,
    /// The usages of each contended key, by its name and capacity.
    usages: Mutex<BTreeMap<Resource, Vec<Usage<Instant>>>>,
    /// The calls for a hot key that have failed.
    timeouts: Mutex<Vec<(String, Range<Instant>, Error)>>,
    /// The holds of a hot key that lasted for as long as their application blocked its worker.
    stuck_holders: Mutex<Vec<(String, Range<Instant>)>>,
}

#[derive(Debug, Default)]
pub(super) struct Totals {
    leases: usize,
    contests: usize,
    findings: BTreeMap<Finding, usize>,
}

impl Ledger {
    pub(super) fn report(&self, finding: Finding, detail: impl std::fmt::Display) {
        let mut totals = self.totals.lock();
        let count = totals.findings.entry(finding).or_default();
        *count += 1;
        if *count <= MAX_EXAMPLES {
            println!("  {finding:?}: {detail}");
        }
    }

    pub(super) fn record_death(&self, kill: impl FnOnce()) {
        let before = Instant::now();
        kill();
        self.death.set(before).unwrap();
    }

    /// Works for `time` under a new lease, and records it. If a server dies meanwhile, `extend` shows
    /// whether the lease had been confirmed.
    pub(super) async fn hold(
        &self,
        key: &str,
        time: Duration,
        extend: impl Future<Output = Result<(), Error>>,
        loss: impl FnOnce() -> Option<Loss>,
    ) {
        let granted = Instant::now();
        let unconfirmed_for = async {
            let death = timeout(time, self.death.wait()).await.ok()?;
            // A grant reaches its caller a moment after the servers have made it.
            let is_exposed = granted < *death + CONFIRMATION_DELAY;
            (is_exposed && is_unconfirmed(extend.await))
                .then(|| death.saturating_duration_since(granted))
        };
        let ((), unconfirmed_for) = tokio::join!(sleep(time), unconfirmed_for);
        let mut loss = loss();
        if let Some(age) = unconfirmed_for {
            let detail = format!("{key}: granted {age:.0?} before the death");
            if age > MAX_CONFIRMATION_TIME {
                self.report(Finding::ConfirmedLate, detail);
            } else if loss.take().is_some() {
                self.report(Finding::LostUnconfirmed, detail);
            }
        }
        self.record_lease(key, loss);
    }

    /// Records a lease whose holder has finished, and which nothing was allowed to end.
    pub(super) fn record_lease(&self, key: &str, loss: Option<Loss>) {
        self.totals.lock().leases += 1;
        if let Some(loss) = loss {
            self.report(Finding::LeaseLost, format!("{key}: {loss}"));
        }
    }

    pub(super) fn record_try(&self, key: &str, has_won: bool) {
        *self.contests.lock().entry(key.into()).or_default() |= has_won;
    }

    /// Judges what was recorded, once all calls have ended.
    pub(super) fn check(&self) {
        for (key, has_winner) in std::mem::take(&mut *self.contests.lock()) {
            self.totals.lock().contests += 1;
            if !has_winner {
                self.report(Finding::NoWinner, key);
            }
        }
        for ((key, capacity), usages) in std::mem::take(&mut *self.usages.lock()) {
            for _ in overlaps(&usages, capacity) {
                self.report(Finding::Overlap, &key);
            }
        }
        self.check_timeouts();
    }

    pub(super) fn record_timeout(&self, key: String, called: Instant, error: Error) {
        (self.timeouts.lock()).push((key, called..Instant::now(), error));
    }

    pub(super) fn record_stuck_holder(&self, key: String, granted: Instant) {
        (self.stuck_holders.lock()).push((key, granted..Instant::now()));
    }

    /// Reports each failed call for a hot key, unless a stuck holder had the key for most of its wait.
    fn check_timeouts(&self) {
        for (key, wait, error) in self.timeouts.lock().drain(..) {
            let explains = |(held_key, hold): &(String, Range<Instant>)| {
                let overlap = hold.end.min(wait.end) - hold.start.max(wait.start);
                *held_key == key && overlap > (wait.end - wait.start) / 2
            };
            if !(error.is_contention() && self.stuck_holders.lock().iter().any(explains)) {
                self.report(Finding::Starved, format!("{error:#}"));
            }
        }
    }

    /// Uses `share` of the `capacity` of `key` during `work`.
    pub(super) async fn occupy(&self, key: &str, (share, capacity): (u16, u16), work: impl Future) {
        let start = Instant::now();
        work.await;
        let (end, mut usages) = (Instant::now(), self.usages.lock());
        let own = usages.entry((key.into(), capacity)).or_default();
        own.push(Usage { start, end, share });
    }

    pub(super) fn add_to(&self, totals: &mut Totals) {
        let own = self.totals.lock();
        let unconfirmed = own
            .findings
            .get(&Finding::LostUnconfirmed)
            .copied()
            .unwrap_or(0);
        assert!(
            unconfirmed <= MAX_UNCONFIRMED_LOSSES,
            "{unconfirmed} leases lost before their confirmation"
        );
        totals.leases += own.leases;
        totals.contests += own.contests;
        for (&finding, count) in &own.findings {
            *totals.findings.entry(finding).or_default() += count;
        }
    }
}

/// Returns true if an extend has failed because a live replica does not vouch for the lease (X12).
fn is_unconfirmed(extended: Result<(), Error>) -> bool {
    let Err(Error::NoQuorum { causes, .. }) = extended else {
        return false;
    };
    causes.iter().any(|it| {
        matches!(it.cause, Cause::Held(_) | Cause::Gone) || it.to_string().contains("cannot prove")
    })
}

impl Totals {
    pub(super) fn assert_served(mut self) {
        let unconfirmed = self.findings.remove(&Finding::LostUnconfirmed).unwrap_or(0);
        println!(
            "{} leases, {} contests of try-locks, {unconfirmed} leases lost before their confirmation",
            self.leases, self.contests
        );
        assert!(self.leases > 0 && self.contests > 0, "nothing was checked");
        assert!(self.findings.is_empty(), "{:?}", self.findings);
    }
}
