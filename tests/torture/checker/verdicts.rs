//! The findings, claim by claim.

use std::collections::BTreeMap;

use crate::history::Time;

/// The violations of one claim that are printed; more are only counted.
pub(super) const MAX_REPORTED: usize = 20;

/// The claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Claim {
    /// No two leases of a key are valid at once.
    Exclusion,
    /// No permit is granted beyond the limit.
    Permits,
    /// A document's writer is exclusive, and its fence exceeds all earlier ones.
    Documents,
    /// While a lease is valid, no other request for its key could be granted.
    Continuity,
    /// Fences of a key differ, and a later grant has a higher one.
    Fences,
    /// A third-party linearizability checker agrees on exclusion and fences for every key.
    Agreement,
    /// The holder of a lease that is over learns of it in time.
    Loss,
    /// No lease is granted or extended after its end, or beyond the requested TTL.
    LeaseBounds,
    /// No entry blocks a key longer than its last request asked for.
    Orphans,
    /// Nothing is granted while too few nodes can answer.
    Minority,
    /// While a quorum is healthy, a request is granted unless the key has another holder.
    Availability,
    /// An outage is not reported as a busy key.
    ErrorKinds,
    /// Every call returns when its wait is over.
    Deadlines,
    /// No router returns to an earlier view.
    ViewOrder,
    /// The fenced resource accepts no stale write.
    FencedStore,
    /// Redis rejects exactly the stale writes, and stores every accepted write.
    FencedRedis,
    /// Grants resume after the last fault.
    Resumption,
    /// In the end every pending operation completes.
    Liveness,
    /// No work runs beside the next holder of its key.
    Work,
    /// A lease is kept whenever a plain renewal loop beside it gets its replies in time.
    NoNeedlessLoss,
    /// The history has enough coverage.
    Coverage,
}

impl Claim {
    /// The claims about the workers' history. [`Self::Work`] and [`Self::NoNeedlessLoss`] have trials
    /// of their own.
    pub(crate) const ALL: [Self; 19] = [
        Self::Exclusion,
        Self::Permits,
        Self::Documents,
        Self::Continuity,
        Self::Fences,
        Self::Agreement,
        Self::Loss,
        Self::LeaseBounds,
        Self::Orphans,
        Self::Minority,
        Self::Availability,
        Self::ErrorKinds,
        Self::Deadlines,
        Self::ViewOrder,
        Self::FencedStore,
        Self::FencedRedis,
        Self::Resumption,
        Self::Liveness,
        Self::Coverage,
    ];

    /// Whether the claim is checked in a history with CLI jobs and replaced servers.
    pub(crate) fn applies_to_deployments(self) -> bool {
        matches!(
            self,
            Self::Exclusion
                | Self::Permits
                | Self::Documents
                | Self::Fences
                | Self::Agreement
                | Self::ViewOrder
                | Self::FencedStore
                | Self::FencedRedis
                | Self::Liveness
                | Self::Coverage
        )
    }
}

/// A claim that was broken.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Violation {
    pub(crate) claim: Claim,
    pub(crate) at: Time,
    /// What is wrong, then the records that show it, a line each.
    pub(crate) detail: String,
}

/// An unformatted violation, with the timeline indexes of the calls whose records show it.
pub(super) struct Finding {
    pub(super) claim: Claim,
    pub(super) at: Time,
    pub(super) text: String,
    pub(super) calls: Vec<usize>,
}

/// The result for one claim.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Tally {
    /// The number of times that the claim was checked.
    pub(crate) examined: u64,
    pub(crate) violations: u64,
    /// A description of the worst measurements.
    pub(crate) worst: String,
}

#[derive(Default)]
pub(super) struct Verdicts {
    pub(super) tallies: BTreeMap<Claim, Tally>,
    pub(super) findings: Vec<Finding>,
}

impl Verdicts {
    pub(super) fn tally(&mut self, claim: Claim) -> &mut Tally {
        self.tallies.entry(claim).or_default()
    }

    pub(super) fn examined(&mut self, claim: Claim, count: u64) {
        self.tally(claim).examined += count;
    }

    pub(super) fn worst(&mut self, claim: Claim, worst: String) {
        self.tally(claim).worst = worst;
    }

    pub(super) fn broken(&mut self, claim: Claim, at: Time, calls: &[usize], text: String) {
        let tally = self.tally(claim);
        tally.violations += 1;
        if tally.violations <= MAX_REPORTED as u64 {
            self.findings.push(Finding {
                claim,
                at,
                text,
                calls: calls.to_vec(),
            });
        }
    }
}
