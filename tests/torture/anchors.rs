//! Keeps cluster state on one server of each CLI job that has an incomplete configuration.
//!
//! A process that meets only empty servers cannot know that they belong to a larger cluster, and
//! ringlock promises nothing then. So such a job holds an *anchor* on one of its servers until it
//! has found the cluster, and a fault withdraws a server's anchors before it erases the server.

use std::collections::BTreeMap;

use parking_lot::{Condvar, Mutex};

#[derive(Default)]
struct Node {
    anchors: usize,
    is_withdrawn: bool,
}

/// The anchors of all nodes.
#[derive(Default)]
pub(crate) struct Anchors {
    nodes: Mutex<BTreeMap<String, Node>>,
    released: Condvar,
}

/// Keeps a server from being erased, until it is dropped.
pub(crate) struct Anchor<'a>(&'a Anchors, String);

/// Permits erasing a server, until it is dropped.
pub(crate) struct Withdrawal<'a>(&'a Anchors, String);

impl Anchors {
    /// Returns an anchor on `node`, unless its server is being erased.
    pub(crate) fn hold(&self, node: &str) -> Option<Anchor<'_>> {
        let mut nodes = self.nodes.lock();
        let state = nodes.entry(node.into()).or_default();
        if state.is_withdrawn {
            return None;
        }
        state.anchors += 1;
        Some(Anchor(self, node.into()))
    }

    /// Asks the holders of anchors on `node` to drop them, and waits until they have.
    pub(crate) fn withdraw(&self, node: &str) -> Withdrawal<'_> {
        let mut nodes = self.nodes.lock();
        nodes.entry(node.into()).or_default().is_withdrawn = true;
        self.released
            .wait_while(&mut nodes, |nodes| nodes[node].anchors > 0);
        Withdrawal(self, node.into())
    }
}

impl Anchor<'_> {
    /// Whether a fault waits for this anchor: its holder must kill the job and drop it.
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.0.nodes.lock()[&self.1].is_withdrawn
    }
}

impl Drop for Anchor<'_> {
    fn drop(&mut self) {
        self.0
            .nodes
            .lock()
            .entry(self.1.clone())
            .or_default()
            .anchors -= 1;
        self.0.released.notify_all();
    }
}

impl Drop for Withdrawal<'_> {
    fn drop(&mut self) {
        self.0
            .nodes
            .lock()
            .entry(self.1.clone())
            .or_default()
            .is_withdrawn = false;
    }
}
