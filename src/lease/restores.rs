//! Keeps the unanswered restores of failed adoptions (H5).
//!
//! A restore may be waiting for its retry when the caller adopts the lease again. That adoption
//! would find the failed one's token, and take it for another holder.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use ringlock_ring::NodeIndex;

use crate::cluster::nodes::ViewNodes;
use crate::node::ReplyTo;
use crate::proto::lease::Key;
use crate::proto::node::message::Request;
use crate::proto::time::Instant;

/// A request that gives an entry back to the previous token, and its node.
#[derive(Debug)]
pub(super) struct Restore {
    pub(super) at: Arc<ViewNodes>,
    pub(super) node: NodeIndex,
    pub(super) request: Request,
}

/// The unanswered restores of a router, by key.
#[derive(Debug, Default)]
pub(crate) struct PendingRestores(Mutex<BTreeMap<Key, Vec<Arc<Restore>>>>);

impl PendingRestores {
    pub(super) fn add(&self, key: &Key, restore: Restore) -> Arc<Restore> {
        let restore = Arc::new(restore);
        self.0
            .lock()
            .entry(key.clone())
            .or_default()
            .push(Arc::clone(&restore));
        restore
    }

    pub(super) fn remove(&self, key: &Key, restore: &Arc<Restore>) {
        let mut all = self.0.lock();
        let Some(pending) = all.get_mut(key) else {
            return;
        };
        pending.retain(|it| !Arc::ptr_eq(it, restore));
        if pending.is_empty() {
            all.remove(key);
        }
    }

    /// Sends each restore of `key` once more. A repeated restore changes nothing.
    pub(super) fn resend(&self, key: &Key, deadline: Instant) {
        let pending = self.0.lock().get(key).cloned();
        for restore in pending.unwrap_or_default() {
            let Restore { at, node, request } = &*restore;
            at.handle(*node)
                .ask(request.clone(), deadline, ReplyTo::nobody());
        }
    }
}
