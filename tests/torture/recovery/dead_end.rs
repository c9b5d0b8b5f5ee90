//! Decides whether a recovery has reached a dead end or takes too long.
//!
//! # The time limit
//!
//! No single wait of the protocol is longer than one *period*, `max_ttl + view_lease`. At worst
//! a recovery needs these waits, one after the other:
//!
//! | periods | wait |
//! |---|---|
//! | 1 | an abandoned seal expires (M10) |
//! | 3 | a bootstrap, by a process that knows less than an interrupted one did (T7) |
//! | 1 | a membership change is completed or rolled back |
//! | 1 | a node that lost its data is readmitted (M2) |
//! | 1 | that node settles (M6) |
//! | 1 each | a lost node is drained, or abandoned by `force` (F1) |
//! | 1 each | the operator interrupts a command, which may restart its wait |
//!
//! So the limit is 7 periods, and one more for each lost node and each interruption. Each period
//! is extended by [`VOTE_MARGIN`], which matters only because the periods of this test are short.

use std::time::Duration;

use crate::recovery::status::Status;

/// The longest jitter before a router proposes a view (M2).
const VOTE_MARGIN: Duration = Duration::from_secs(1);

const BASE_PERIODS: u32 = 7;

/// The longest wait in the table, during which no state needs to change.
const MAX_STALLED_PERIODS: u32 = 3;

/// All times are measured from the end of the faults.
pub(super) struct DeadEndCheck {
    period: Duration,
    limit: Duration,
    state: String,
    /// When the state last changed, or a command last ran.
    active_at: Duration,
}

impl DeadEndCheck {
    pub(super) fn new(period: Duration, lost_nodes: usize) -> Self {
        let period = period + VOTE_MARGIN;
        Self {
            period,
            limit: period * (BASE_PERIODS + lost_nodes as u32),
            state: String::new(),
            active_at: Duration::ZERO,
        }
    }

    pub(super) fn on_interruption(&mut self) {
        self.limit += self.period;
    }

    /// Fails if the recovery is overdue or has stalled. `is_busy` is whether a command runs.
    pub(super) fn on_status(
        &mut self,
        now: Duration,
        status: &Status,
        is_busy: bool,
    ) -> Result<(), String> {
        let state = status.state();
        if is_busy || state != self.state {
            (self.state, self.active_at) = (state, now);
        }
        let stalled = now - self.active_at;
        if stalled > self.period * MAX_STALLED_PERIODS {
            return Err(format!(
                "dead end: nothing to run and no progress for {stalled:.1?}: {}",
                self.state
            ));
        }
        if now > self.limit {
            return Err(format!("not recovered in {:?}: {}", self.limit, self.state));
        }
        Ok(())
    }
}

/// Fails if `status` gives the same advice after a printed command has failed as before it.
pub(super) fn check_failure(line: &str, before: &Status, after: &Status) -> Result<(), String> {
    if !after.is_healthy && after.has_same_advice(before) {
        return Err(format!(
            "dead end: `{line}` failed, and the advice is the same: {}",
            after.state()
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ringlock_test_support::ms;

    use super::*;

    fn status(epoch: u64, next: &[&str]) -> Status {
        Status {
            view: Some(format!("{epoch}:digest")),
            next: next.iter().map(ToString::to_string).collect(),
            ..Status::default()
        }
    }

    /// Polls once a second, and returns the second and the message of the first failure.
    fn first_failure(
        mut check: DeadEndCheck,
        epoch_at: fn(u64) -> u64,
        is_busy: bool,
    ) -> (u64, String) {
        let failure = (0..100).find_map(|second| {
            let result =
                check.on_status(ms(second * 1000), &status(epoch_at(second), &[]), is_busy);
            Some((second, result.err()?))
        });
        failure.expect("a failure")
    }

    #[test]
    fn no_advice_and_no_progress_is_a_dead_end() {
        let (second, error) = first_failure(DeadEndCheck::new(ms(1000), 0), |_| 1, false);
        assert_eq!(second, 7);
        assert!(error.starts_with("dead end"), "{error}");
    }

    #[test]
    fn endless_progress_exceeds_the_limit() {
        let (second, error) = first_failure(DeadEndCheck::new(ms(1000), 0), |now| now, false);
        assert_eq!(second, 15);
        assert!(error.starts_with("not recovered in 14s"), "{error}");
    }

    #[test]
    fn an_endless_command_exceeds_the_limit_for_a_lost_node_and_an_interruption() {
        let mut check = DeadEndCheck::new(ms(1000), 1);
        check.on_interruption();
        let (_, error) = first_failure(check, |_| 1, true);
        assert!(error.starts_with("not recovered in 18s"), "{error}");
    }

    #[test]
    fn a_failed_command_is_a_dead_end_unless_the_advice_changes() {
        let line = "ringlock resume";
        let before = status(1, &[line]);
        assert!(check_failure(line, &before, &status(2, &[line])).is_err());
        assert!(check_failure(line, &before, &status(1, &["ringlock abort"])).is_ok());
    }
}
