//! The setting `on_data_loss` (PROTOCOL §8, "Continuing after a data loss").

use std::fmt;

use serde::{Deserialize, Serialize};

/// What a cluster does when a server may have lost locks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnDataLoss {
    /// The server grants nothing until every lock that it may have lost has expired.
    #[default]
    Wait,
    /// The server grants locks again at once, and evictions are ignored. **A key can then have
    /// two holders**. For development, CI, and locks that only prevent duplicate work.
    Continue,
}

impl OnDataLoss {
    /// Returns true if a process with this setting may use a cluster with the `served` one (A3). A
    /// process that would continue loses nothing in a cluster that waits.
    pub fn accepts(self, served: Self) -> bool {
        self == Self::Continue || served == Self::Wait
    }
}

impl fmt::Display for OnDataLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Wait => "wait",
            Self::Continue => "continue",
        })
    }
}
