//! Encodes the acquires of readers.

use crate::node::redis::codec::capabilities::Dialect;
use crate::node::redis::codec::encode::{bulk_counter_id, stored};
use crate::node::redis::codec::request::PendingRequest;
use crate::node::redis::codec::scripts::Script;
use crate::node::redis::resp::encoder::{bulk, bulk_number};
use crate::proto::lease::Ttl;
use crate::proto::node::message::{FenceCounterId, Request, ViewId};

impl Dialect {
    /// Appends a call of `acquire_shared.lua`. Consecutive requests with equal terms share their
    /// arguments, and one increment of the fence counter.
    pub(super) fn readers(
        &self,
        view: ViewId,
        requests: &[PendingRequest],
        reply_mark: u32,
        out: &mut Vec<u8>,
    ) {
        let runs = || requests.chunk_by(|a, b| terms(a) == terms(b));
        let arguments = 2 + 5 * runs().count() + requests.len();
        self.begin(Script::AcquireShared, 2 + requests.len(), arguments, out);
        bulk(out, &self.id);
        bulk(out, &self.counters);
        self.keys(requests, out);
        bulk(out, view.to_string().as_bytes());
        for run in runs() {
            let Some((ttl, slot, floor, count)) = terms(&run[0]) else {
                continue;
            };
            bulk_number(out, run.len());
            bulk_number(out, ttl.kept_millis());
            bulk_counter_id(out, slot);
            bulk_number(out, floor);
            bulk_number(out, run.len() * usize::from(count));
            for token in run.iter().filter_map(|pending| pending.request.acquirer()) {
                stored(out, token);
            }
        }
        bulk_number(out, reply_mark);
    }
}

/// Returns the ttl, fence counter, floor and count of an acquire.
fn terms(pending: &PendingRequest) -> Option<(Ttl, FenceCounterId, u64, u16)> {
    match pending.request {
        Request::Acquire {
            ttl,
            slot,
            floor,
            count,
            ..
        } => Some((ttl, slot, floor, count)),
        _ => None,
    }
}
