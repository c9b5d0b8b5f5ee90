//! The parts of `ringlock status --json` that the operator reads.

use std::fmt::Write;

use serde::Deserialize;

/// Missing fields are empty, so that a CLI which gives no advice runs into a dead end.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Status {
    /// Whether the exit code was 0.
    #[serde(skip)]
    pub(super) is_healthy: bool,
    pub(super) view: Option<String>,
    pub(super) nodes: Vec<Node>,
    pub(super) next: Vec<String>,
    pub(super) if_lost: Vec<String>,
    /// Present instead of the other fields if the command failed.
    pub(super) error: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Node {
    #[serde(rename = "node")]
    pub(super) name: String,
    pub(super) state: String,
    pub(super) serving: Option<String>,
    pub(super) ready_in_ms: Option<u64>,
}

impl Status {
    /// Returns one line with the view and the nodes' states. A change of that line is progress.
    pub(super) fn state(&self) -> String {
        let view = self.view.as_deref().and_then(|view| view.split(':').next());
        let mut line = format!("epoch {}", view.unwrap_or("unknown"));
        for node in &self.nodes {
            write!(line, ", {} {}", node.name, node.state).expect("a string");
        }
        if let Some(error) = &self.error {
            write!(line, ", error: {error}").expect("a string");
        }
        line
    }

    pub(super) fn has_same_advice(&self, other: &Self) -> bool {
        self.next == other.next && self.if_lost == other.if_lost
    }

    /// Returns each announced wait in milliseconds, with its node.
    pub(super) fn waits(&self) -> Vec<(&str, u64)> {
        let nodes = self.nodes.iter();
        let waits = nodes.filter_map(|node| Some((&*node.name, node.ready_in_ms?)));
        waits.collect()
    }
}
