//! Control runs. "No overlaps" is evidence only if the same load finds overlaps once mutual
//! exclusion is broken on purpose. A run claims exclusion only for scenes with a control, and
//! fails if a control finds nothing.

use std::time::{Duration, Instant};

use serde::Serialize;

use crate::Fault;
use crate::rounds::Entry;

/// A control gives up after this many pairs without an overlap.
const MAX_PAIRS: u64 = 30_000;

/// Bounds a control that completes too few pairs to reach [`MAX_PAIRS`].
const CONTROL_TIMEOUT: Duration = Duration::from_secs(300);

/// The longest hold of a repeated control turn.
const MAX_HOLD: Duration = Duration::from_millis(64);

/// Whether the routers of a scene exclude each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wiring {
    /// All routers belong to one cluster: the measured run.
    Shared,
    /// Each router is a cluster of its own on the same servers: the control.
    Isolated,
}

/// The result of one control run.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Control {
    pub(crate) scene: &'static str,
    pub(crate) contender: String,
    pub(crate) pairs: u64,
    pub(crate) overlaps: u64,
}

impl Control {
    /// Repeats `turn`, which returns its numbers of pairs and overlaps, until it finds an
    /// overlap or reaches [`MAX_PAIRS`] or [`CONTROL_TIMEOUT`].
    pub(crate) async fn run(
        scene: &'static str,
        contender: String,
        mut turn: impl AsyncFnMut() -> Result<(u64, u64), Fault>,
    ) -> Result<Self, Fault> {
        let deadline = Instant::now() + CONTROL_TIMEOUT;
        let mut control = Self {
            scene,
            contender,
            pairs: 0,
            overlaps: 0,
        };
        while control.overlaps == 0 && control.pairs < MAX_PAIRS && Instant::now() < deadline {
            let (pairs, overlaps) = turn().await?;
            control.pairs += pairs;
            control.overlaps += overlaps;
        }
        Ok(control)
    }

    /// Runs `isolated`, the twin of `measured` with [`Wiring::Isolated`] routers.
    ///
    /// Short holds rarely meet where conflicts are rare or servers are distant. So each turn
    /// without an overlap doubles the hold, and `measured` gets an untimed turn with that hold
    /// too: the control never has a better chance than the contender that it vouches for.
    pub(crate) async fn compare(measured: &Entry, isolated: Entry) -> Result<Self, Fault> {
        let mut load = measured.load;
        let turn = async || {
            if load.hold > measured.load.hold {
                measured.contender.turn(&load).await?;
            }
            let pairs = isolated.contender.turn(&load).await?.pairs();
            load.hold = (2 * load.hold).min(MAX_HOLD);
            Ok((pairs, isolated.contender.faults().overlaps))
        };
        Self::run(measured.about.scene, measured.about.contender.clone(), turn).await
    }
}

/// Fails if a control found no overlap.
pub(crate) fn check(controls: &[Control]) -> Result<(), Fault> {
    match controls.iter().find(|control| control.overlaps == 0) {
        None => Ok(()),
        Some(blind) => Err(format!(
            "{}, {}: the control run found no overlap in {} locks, so this benchmark cannot detect one",
            blind.scene, blind.contender, blind.pairs
        )
        .into()),
    }
}

/// Describes what a run without faults has shown.
pub(crate) fn verdict(controls: &[Control]) -> String {
    const REST: &str = "fencing tokens always increased, no release was late";
    if let Err(blind) = check(controls) {
        return blind.to_string();
    }
    if controls.is_empty() {
        return format!("{REST}; this run did not test mutual exclusion");
    }
    format!("no two holders overlapped when routers competed for keys, {REST}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn control(scene: &'static str, overlaps: u64) -> Control {
        Control {
            scene,
            contender: "ringlock".into(),
            pairs: 10,
            overlaps,
        }
    }

    #[test]
    fn one_control_without_overlaps_fails_the_run() {
        assert!(check(&[control("overview", 1)]).is_ok());
        let controls = [control("overview", 1), control("restarts", 0)];
        let error = check(&controls).unwrap_err().to_string();
        assert!(error.starts_with("restarts, ringlock:"), "{error}");
        assert_eq!(verdict(&controls), error);
    }

    #[test]
    fn exclusion_is_claimed_only_for_runs_with_a_control() {
        assert!(!verdict(&[]).contains("overlapped"));
        let controls = ["overview", "overview", "scale"].map(|scene| control(scene, 3));
        assert!(verdict(&controls).starts_with("no two holders overlapped"));
    }
}
