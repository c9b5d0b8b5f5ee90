//! Compares the waits that `status` announces in `ready_in_ms` with the real ones.
//!
//! A *wait* of a node lasts until its state improves: from granting nothing to `settling` or
//! `serving`, or from `settling` to `serving`. Every announcement during a wait predicts its end.
//! The prediction may be off by 20 % of the whole wait, plus [`REACTION_MARGIN`]. Polling needs no
//! margin: the real end lies between two samples, and any time between them is accepted.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::{Duration, Instant};

use crate::recovery::status::{Node, Status};

const RELATIVE_TOLERANCE: f64 = 0.2;

/// Time for a process to start or a router to be scheduled, and for the requests of a vote.
const REACTION_MARGIN: Duration = Duration::from_millis(150);

/// A longer wait must be announced, or else a CLI that announces nothing would pass.
const MAX_UNANNOUNCED_WAIT: Duration = Duration::from_secs(2);

/// One run of `status`.
pub(super) struct Sample {
    /// From the start of the process to its end.
    pub(super) taken: Range<Instant>,
    pub(super) status: Status,
}

/// One node in one sample.
type Observation<'a> = (&'a Range<Instant>, &'a Node);

/// Checks every wait that has ended, and returns a description of each announced one.
pub(super) fn check(samples: &[Sample]) -> Result<Vec<String>, String> {
    let observations = samples.iter().flat_map(|sample| {
        let nodes = sample.status.nodes.iter();
        nodes.map(|node| (&sample.taken, node))
    });
    let names: BTreeSet<&String> = observations.clone().map(|(_, node)| &node.name).collect();
    let mut descriptions = Vec::new();
    for name in names {
        let history = observations.clone().filter(|(_, node)| node.name == *name);
        let history: Vec<Observation<'_>> = history.collect();
        let phases: Vec<_> = history.chunk_by(|a, b| rank(a.1) == rank(b.1)).collect();
        for pair in phases.windows(2) {
            let (wait, (after, next)) = (pair[0], pair[1][0]);
            if rank(next) > rank(wait[0].1) {
                descriptions.extend(check_wait(wait, after)?);
            }
        }
    }
    Ok(descriptions)
}

/// Orders the states from worst to best. A retired node waits for nothing.
fn rank(node: &Node) -> u8 {
    match &*node.state {
        "serving" | "retired" => 2,
        "settling" => 1,
        _ => 0,
    }
}

/// Checks one wait, whose end was first seen by the sample taken during `after`.
fn check_wait(wait: &[Observation<'_>], after: &Range<Instant>) -> Result<Option<String>, String> {
    let (began, (last, node)) = (wait[0].0.start, wait[wait.len() - 1]);
    let (earliest, latest) = (last.start - began, after.end - began);
    let real = format!(
        "node {} was {} until {earliest:.2?} to {latest:.2?}",
        node.name, node.state
    );
    let tolerance = earliest.mul_f64(RELATIVE_TOLERANCE) + REACTION_MARGIN;
    let mut description = None;
    for (taken, node) in wait {
        let Some(announced) = node.ready_in_ms.map(Duration::from_millis) else {
            continue;
        };
        let (from, to) = (taken.start - began, taken.end - began);
        let text = format!("{real}; at {from:.2?} `status` announced {announced:?} more");
        if from + announced > latest + tolerance || to + announced + tolerance < earliest {
            return Err(format!("wrong wait: {text}"));
        }
        description.get_or_insert(text);
    }
    if description.is_none() && earliest > MAX_UNANNOUNCED_WAIT {
        return Err(format!("unannounced wait: {real}"));
    }
    Ok(description)
}

#[cfg(test)]
mod tests {
    use ringlock_test_support::ms;

    use super::*;

    /// Checks a node that is quarantined for 4 s and then settles for 3 s. `announce` maps the
    /// true remaining milliseconds to `ready_in_ms`.
    fn check_with(announce: fn(u64) -> Option<u64>) -> Result<Vec<String>, String> {
        let began = Instant::now();
        let sample = |now: u64| {
            let (state, ready_in_ms) = match now {
                0..4000 => ("quarantined", announce(4000 - now)),
                4000..7000 => ("settling", announce(7000 - now)),
                _ => ("serving", None),
            };
            let node = Node {
                name: "a".into(),
                state: state.into(),
                serving: None,
                ready_in_ms,
            };
            Sample {
                taken: began + ms(now)..began + ms(now + 20),
                status: Status {
                    nodes: vec![node],
                    ..Status::default()
                },
            }
        };
        check(&(0..=7000).step_by(100).map(sample).collect::<Vec<_>>())
    }

    #[test]
    fn waits_within_a_fifth_pass() {
        assert_eq!(check_with(Some).unwrap().len(), 2);
        assert_eq!(check_with(|left| Some(left * 12 / 10)).unwrap().len(), 2);
        assert_eq!(check_with(|left| Some(left * 8 / 10)).unwrap().len(), 2);
    }

    #[test]
    fn waits_that_are_too_long_too_short_or_constant_fail() {
        let announcements: [fn(u64) -> Option<u64>; 3] = [
            |left| Some(left * 13 / 10),
            |left| Some(left * 7 / 10),
            |_| Some(4000),
        ];
        for announce in announcements {
            let error = check_with(announce).unwrap_err();
            assert!(error.starts_with("wrong wait"), "{error}");
        }
    }

    #[test]
    fn a_long_wait_must_be_announced() {
        let error = check_with(|_| None).unwrap_err();
        assert!(error.starts_with("unannounced wait"), "{error}");
    }
}
