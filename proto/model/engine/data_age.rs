//! The data age that servers report to a process with no knowledge of the cluster.

use std::time::Duration;

use crate::engine::scenario::{Loss, Mutant, Scenario, span};

/// What has happened to a server since it was started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Memory {
    /// The tick at which the server started; `None` means long ago.
    up_since: Option<u8>,
    was_flushed: bool,
    was_replica: bool,
}

impl Memory {
    pub(crate) fn lose(&mut self, loss: Loss, tick: u8) {
        match loss {
            Loss::Flush => self.was_flushed = true,
            Loss::Promote => {
                *self = Self {
                    was_replica: true,
                    ..Self::default()
                };
            }
            _ => {
                *self = Self {
                    up_since: Some(tick),
                    ..Self::default()
                };
            }
        }
    }

    /// Returns how long the server has provably lost no data.
    pub(crate) fn shown(&self, scenario: &Scenario, tick: u8) -> Option<Duration> {
        let has_forgotten = self.was_flushed && !scenario.is(Mutant::FlushIgnored)
            || self.was_replica && !scenario.is(Mutant::ReplicaIgnored);
        let since_start = self.up_since.map_or(100, |since| tick - since);
        (!has_forgotten).then(|| span(since_start))
    }
}
