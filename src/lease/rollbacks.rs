//! Keeps the unanswered rollbacks of failed adoptions (H5).
//!
//! A rollback may be waiting for its retry when the caller adopts the lease again. That adoption
//! would find the failed one's token, and take it for another holder.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::cluster::nodes::NodeHandle;
use crate::node::ReplyTo;
use crate::proto::lease::Key;
use crate::proto::node::message::Request;
use crate::proto::time::Instant;

/// A request that restores or releases an entry of a failed adoption, and its node.
#[derive(Debug)]
pub(super) struct Rollback {
    pub(super) node: Arc<str>,
    pub(super) request: Request,
}

/// The unanswered rollbacks of a router, by key.
#[derive(Debug, Default)]
pub(crate) struct PendingRollbacks(Mutex<BTreeMap<Key, Vec<Arc<Rollback>>>>);

impl PendingRollbacks {
    pub(super) fn add(&self, key: &Key, rollback: Rollback) -> Arc<Rollback> {
        let rollback = Arc::new(rollback);
        self.0
            .lock()
            .entry(key.clone())
            .or_default()
            .push(Arc::clone(&rollback));
        rollback
    }

    pub(super) fn remove(&self, key: &Key, rollback: &Arc<Rollback>) {
        let mut all = self.0.lock();
        let Some(pending) = all.get_mut(key) else {
            return;
        };
        pending.retain(|it| !Arc::ptr_eq(it, rollback));
        if pending.is_empty() {
            all.remove(key);
        }
    }

    /// Sends each rollback of `key` on the node `to` once more. A repeated one changes nothing.
    pub(super) fn resend(&self, key: &Key, to: &NodeHandle, deadline: Instant) {
        let pending = self.0.lock().get(key).cloned();
        for rollback in pending.unwrap_or_default() {
            let Rollback { node, request } = &*rollback;
            if **node == *to.name {
                to.ask(request.clone(), deadline, ReplyTo::nobody());
            }
        }
    }
}
