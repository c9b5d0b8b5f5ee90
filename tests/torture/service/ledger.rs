//! What the applications of a round have experienced, and the verdict on it.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ringlock::Loss;

/// A quorum lease this young may not survive a server's death (X12). It allows for a few round
/// trips on a busy machine.
const CONFIRMATION_WINDOW: Duration = Duration::from_millis(50);

/// How many leases one death may cost inside that window. Only contended ones are at risk.
const MAX_WINDOW_LOSSES: usize = 5;

/// The most examples that are printed of each finding in a round.
const MAX_EXAMPLES: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Finding {
    Overlap,
    LeaseLost,
    /// Granted less than a second before a server died, but before the window.
    YoungLeaseLost,
    /// No violation, up to [`MAX_WINDOW_LOSSES`].
    LostInWindow,
    FreeKeyRefused,
    NoWinner,
    Starved,
    /// Waits stayed long after a burst or a stall.
    NoRecovery,
    KeysLeft,
    TrackedKeysLeft,
    HeapLeft,
}

#[derive(Default)]
pub(super) struct Ledger {
    totals: Mutex<Totals>,
    /// The times just before and after a server was killed.
    death: OnceLock<(Instant, Instant)>,
    /// How many simultaneous try-locks have won each key.
    winners: Mutex<BTreeMap<String, usize>>,
    /// How much of each contended key is in use.
    occupancy: Mutex<BTreeMap<String, u16>>,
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
        self.death.set((before, Instant::now())).unwrap();
    }

    /// Records a lease whose holder has finished.
    pub(super) fn record_lease(&self, key: &str, granted: Instant, loss: Option<Loss>) {
        self.totals.lock().leases += 1;
        let Some(loss) = loss else { return };
        // A grant reaches its caller a moment after the servers have made it.
        let death = (self.death.get()).filter(|(_, after)| granted < *after + CONFIRMATION_WINDOW);
        let age = death.map(|(before, _)| before.saturating_duration_since(granted));
        let finding = match age {
            Some(age) if age < CONFIRMATION_WINDOW => Finding::LostInWindow,
            Some(age) if age < Duration::from_secs(1) => Finding::YoungLeaseLost,
            _ => Finding::LeaseLost,
        };
        self.report(finding, format!("{key}: {loss}; age at the death: {age:?}"));
    }

    pub(super) fn record_try(&self, key: &str, has_won: bool) {
        *self.winners.lock().entry(key.into()).or_default() += usize::from(has_won);
    }

    pub(super) fn check_winners(&self) {
        for (key, winners) in std::mem::take(&mut *self.winners.lock()) {
            self.totals.lock().contests += 1;
            match winners {
                0 => self.report(Finding::NoWinner, key),
                1 => {}
                _ => self.report(Finding::Overlap, key),
            }
        }
    }

    /// Uses `share` of the `capacity` of `key` during `work`.
    pub(super) async fn occupy(&self, key: &str, (share, capacity): (u16, u16), work: impl Future) {
        *self.occupancy.lock().entry(key.into()).or_default() += share;
        if self.occupancy.lock()[key] > capacity {
            self.report(Finding::Overlap, key);
        }
        work.await;
        *self.occupancy.lock().entry(key.into()).or_default() -= share;
    }

    pub(super) fn add_to(&self, totals: &mut Totals) {
        let own = self.totals.lock();
        let in_window = own
            .findings
            .get(&Finding::LostInWindow)
            .copied()
            .unwrap_or(0);
        assert!(
            in_window <= MAX_WINDOW_LOSSES,
            "{in_window} leases lost inside the window"
        );
        totals.leases += own.leases;
        totals.contests += own.contests;
        for (&finding, count) in &own.findings {
            *totals.findings.entry(finding).or_default() += count;
        }
    }
}

impl Totals {
    pub(super) fn assert_served(mut self) {
        let in_window = self.findings.remove(&Finding::LostInWindow).unwrap_or(0);
        println!(
            "{} leases, {} contests of try-locks, {in_window} leases lost inside the window",
            self.leases, self.contests
        );
        assert!(self.leases > 0 && self.contests > 0, "nothing was checked");
        assert!(self.findings.is_empty(), "{:?}", self.findings);
    }
}
