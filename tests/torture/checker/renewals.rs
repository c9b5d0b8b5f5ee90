//! No needless loss: a lease is kept whenever the plain renewal loops beside it had every reply
//! within [`MAX_REPLY_TIME`].

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::checker::verdicts::{Claim, Verdicts};
use crate::renewals::{REPLICAS, Slowdown, TTL};

/// A slower reply to a plain loop excuses the losses of its group.
pub(super) const MAX_REPLY_TIME: Duration = Duration::from_millis(2_500);

/// A loop whose replies were all faster has not met the slowdown, so its group proves nothing.
pub(super) const MIN_SLOW_REPLY_TIME: Duration = Duration::from_millis(150);

/// What became of a lease by the end of its trial.
#[derive(Clone, Debug)]
pub(crate) enum LeaseOutcome {
    NotGranted,
    /// Still valid, this long after the grant.
    Kept(Duration),
    /// With the key and the reason.
    Lost(String),
}

/// A few leases, and the plain loops on their servers.
#[derive(Clone, Debug)]
pub(crate) struct LeaseGroup {
    pub(crate) slowest_reply: Duration,
    pub(crate) leases: Vec<LeaseOutcome>,
}

/// The outcome of one trial of [`crate::renewals`].
#[derive(Clone, Debug)]
pub(crate) struct RenewalTrial {
    pub(crate) seed: u64,
    pub(crate) slowdown: Slowdown,
    pub(crate) replicas: usize,
    pub(crate) groups: Vec<LeaseGroup>,
    /// The calls of the bursts that succeeded.
    pub(crate) answered_calls: u64,
}

#[derive(Clone, Copy, Default)]
struct Cases {
    /// The leases that had to be kept, and were either lost or renewed under the slowdown.
    judged: u64,
    lost: u64,
    /// The leases beside a loop that was too slow.
    excused: u64,
    excused_and_lost: u64,
    not_granted: u64,
    answered_calls: u64,
    /// Of the loops that were in time.
    slowest_reply: Duration,
}

/// The result of checking the trials of [`crate::renewals`].
#[derive(Default)]
pub(crate) struct RenewalReport {
    /// By the number of replicas, and the slowdown.
    cases: BTreeMap<(usize, Slowdown), Cases>,
    verdicts: Verdicts,
}

impl RenewalReport {
    pub(crate) fn check(&mut self, trial: &RenewalTrial) {
        let (replicas, slowdown, seed) = (trial.replicas, trial.slowdown, trial.seed);
        let cases = self.cases.entry((replicas, slowdown)).or_default();
        cases.answered_calls += trial.answered_calls;
        for group in &trial.groups {
            let reply = group.slowest_reply;
            for lease in &group.leases {
                match lease {
                    LeaseOutcome::NotGranted => cases.not_granted += 1,
                    _ if reply > MAX_REPLY_TIME => {
                        cases.excused += 1;
                        cases.excused_and_lost += u64::from(matches!(lease, LeaseOutcome::Lost(_)));
                    }
                    // Only a lease that outlasts its TTL depends on renewals.
                    LeaseOutcome::Kept(time) if *time <= TTL || reply < MIN_SLOW_REPLY_TIME => {}
                    LeaseOutcome::Kept(_) | LeaseOutcome::Lost(_) => {
                        cases.judged += 1;
                        cases.slowest_reply = cases.slowest_reply.max(reply);
                        self.verdicts.examined(Claim::NoNeedlessLoss, 1);
                        if let LeaseOutcome::Lost(loss) = lease {
                            cases.lost += 1;
                            let text = format!(
                                "{loss}; the plain loop's slowest reply took {reply:.2?}; {}, {slowdown:?}, seed {seed}",
                                mode(replicas)
                            );
                            self.verdicts.broken(Claim::NoNeedlessLoss, 0, &[], text);
                        }
                    }
                }
            }
        }
    }

    /// Requires judged leases in each mode under each slowdown, and bursts that reached the servers.
    /// By chance, no loop may be in time under [`Slowdown::LongCommands`], so excused leases suffice there.
    pub(crate) fn check_coverage(&mut self) {
        for replicas in REPLICAS {
            for slowdown in Slowdown::ALL {
                let cases = self.cases.get(&(replicas, slowdown));
                let cases = cases.copied().unwrap_or_default();
                let is_excused = slowdown == Slowdown::LongCommands && cases.excused > 0;
                let lack = if cases.judged == 0 && !is_excused {
                    "no lease was judged"
                } else if slowdown.has_bursts() && cases.answered_calls == 0 {
                    "no call of a burst succeeded"
                } else {
                    continue;
                };
                let text = format!("{lack}; {}, {slowdown:?}", mode(replicas));
                self.verdicts.broken(Claim::Coverage, 0, &[], text);
            }
        }
    }

    /// Returns the claim of each violation, for at most the first twenty of each claim.
    pub(crate) fn broken_claims(&self) -> Vec<Claim> {
        self.verdicts.findings.iter().map(|it| it.claim).collect()
    }
}

fn mode(replicas: usize) -> &'static str {
    if replicas == 1 { "sharded" } else { "quorum" }
}

impl fmt::Display for RenewalReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "\n{:<22}{:>13}{:>15}{:>14}{:>13}{:>13}",
            "leases", "lost/judged", "slowest reply", "lost/excused", "not granted", "burst calls",
        )?;
        for (&(replicas, slowdown), cases) in &self.cases {
            writeln!(
                f,
                "{:<22}{:>13}{:>15.2?}{:>14}{:>13}{:>13}",
                format!("{} {slowdown:?}", mode(replicas)),
                format!("{}/{}", cases.lost, cases.judged),
                cases.slowest_reply,
                format!("{}/{}", cases.excused_and_lost, cases.excused),
                cases.not_granted,
                cases.answered_calls,
            )?;
        }
        let tally = self.verdicts.tallies.get(&Claim::NoNeedlessLoss);
        let (examined, broken) = tally.map_or((0, 0), |it| (it.examined, it.violations));
        writeln!(f, "NoNeedlessLoss: {examined} examined, {broken} broken")?;
        for finding in &self.verdicts.findings {
            writeln!(f, "{:?}: {}", finding.claim, finding.text)?;
        }
        Ok(())
    }
}
