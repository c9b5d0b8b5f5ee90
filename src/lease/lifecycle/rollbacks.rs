//! Keeps the unanswered rollbacks of failed adoptions (H5).
//!
//! A rollback may be waiting for its retry when the caller adopts the lease again. That adoption
//! would find the failed one's token, and take it for another holder.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use crate::cluster::nodes::NodeHandle;
use crate::node::{ReplyTimeout, ReplyTo, Sink};
use crate::proto::lease::Key;
use crate::proto::node::message::{Answer, NodeError, NodeErrorKind, Reply, Request};
use crate::proto::time::Instant;

/// A request that restores or releases an entry of a failed adoption, and its node.
#[derive(Debug)]
pub(crate) struct Rollback {
    pub(crate) node: Arc<str>,
    pub(crate) request: Request,
}

/// The unanswered rollbacks of a router, by key.
#[derive(Debug, Default)]
pub(crate) struct PendingRollbacks(Mutex<BTreeMap<Key, Vec<Arc<Rollback>>>>);

impl PendingRollbacks {
    pub(crate) fn add(&self, key: &Key, rollback: Rollback) -> Arc<Rollback> {
        let rollback = Arc::new(rollback);
        self.0
            .lock()
            .entry(key.clone())
            .or_default()
            .push(Arc::clone(&rollback));
        rollback
    }

    pub(crate) fn remove(&self, key: &Key, rollback: &Arc<Rollback>) {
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
    /// Returns the receiver to use instead of `reply` for the SWAP that follows.
    pub(crate) fn resend(
        &self,
        key: &Key,
        to: &NodeHandle,
        (deadline, reply_timeout): (Instant, ReplyTimeout),
        reply: ReplyTo,
    ) -> ReplyTo {
        let mut pending = self.0.lock().get(key).cloned().unwrap_or_default();
        pending.retain(|it| *it.node == *to.name);
        if pending.is_empty() {
            return reply;
        }
        let sink: Arc<dyn Sink> = Arc::new(SwapAfterRollbacks {
            unanswered: AtomicUsize::new(pending.len()),
            reply: Mutex::new(Some(reply)),
        });
        for rollback in pending {
            let reply = ReplyTo::new(Arc::clone(&sink), ROLLBACK).with(reply_timeout);
            to.ask(rollback.request.clone(), deadline, reply);
        }
        ReplyTo::new(sink, SWAP)
    }
}

/// Receives the replies to resent rollbacks and to the SWAP behind them. The SWAP can overtake a
/// rollback that fails. Another token then proves nothing, so that reply becomes an error.
struct SwapAfterRollbacks {
    unanswered: AtomicUsize,
    reply: Mutex<Option<ReplyTo>>,
}

// The tickets of `SwapAfterRollbacks`.
const ROLLBACK: u32 = 0;
const SWAP: u32 = 1;

impl Sink for SwapAfterRollbacks {
    fn accept(self: Arc<Self>, ticket: u32, answer: Answer) {
        if ticket == ROLLBACK {
            if answer.is_ok() {
                self.unanswered.fetch_sub(1, Ordering::Relaxed);
            }
            return;
        }
        let answer = match answer {
            Ok(Reply::Lost(Some(_))) if self.unanswered.load(Ordering::Relaxed) > 0 => {
                let message = "an earlier adoption of the key has not been rolled back yet";
                Err(NodeError::new(NodeErrorKind::Timeout, message))
            }
            other => other,
        };
        let reply = self.reply.lock().take();
        if let Some(reply) = reply {
            reply.send(answer);
        }
    }
}
