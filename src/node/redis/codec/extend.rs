//! Encodes the extends of exclusive leases. `extend.lua` describes the format.

use smallvec::SmallVec;

use crate::node::redis::codec::capabilities::Dialect;
use crate::node::redis::codec::encode::{bulk_counter_id, stored};
use crate::node::redis::codec::request::PendingRequest;
use crate::node::redis::codec::scripts::Script;
use crate::node::redis::resp::encoder::{bulk, bulk_number, bulk_with_prefix};
use crate::proto::node::message::{IfMissing, Request, ViewId};

/// The size of one key's packed terms.
const TERMS_SIZE: usize = 13;

impl Dialect {
    pub(super) fn extends(
        &self,
        view: ViewId,
        requests: &[PendingRequest],
        reply_mark: u32,
        out: &mut Vec<u8>,
    ) {
        let mut slots = SmallVec::new();
        let mut ttls = SmallVec::new();
        let mut highest_floor = 0;
        let mut terms = Vec::with_capacity(TERMS_SIZE * requests.len());
        for pending in requests {
            if let Request::Extend {
                ttl,
                slot,
                floor,
                if_missing,
                ..
            } = pending.request
            {
                highest_floor = highest_floor.max(floor);
                terms.extend(number_in(&mut slots, slot).to_le_bytes());
                terms.extend(number_in(&mut ttls, ttl).to_le_bytes());
                terms.push((if_missing == IfMissing::Recreate).into());
                // Counters are below 2^53, so a Lua number holds them exactly.
                terms.extend((floor as f64).to_le_bytes());
            }
        }
        let header = [
            &(slots.len() as u16).to_le_bytes()[..],
            &(highest_floor as f64).to_le_bytes(),
        ];

        let arguments = 3 + requests.len() + slots.len() + ttls.len();
        self.begin(Script::Extend, 2 + requests.len(), arguments, out);
        bulk(out, &self.id);
        bulk(out, &self.counters);
        self.keys(requests, out);
        bulk(out, view.to_string().as_bytes());
        bulk_with_prefix(out, &header.concat(), &terms);
        for pending in requests {
            if let Request::Extend { token, .. } = &pending.request {
                stored(out, token);
            }
        }
        slots
            .into_iter()
            .for_each(|slot| bulk_counter_id(out, slot));
        ttls.into_iter()
            .for_each(|ttl| bulk_number(out, ttl.kept_millis()));
        bulk_number(out, reply_mark);
    }
}

/// Returns the position of `value` in `distinct`, counted from 1. Adds it if it is new.
fn number_in<T: PartialEq>(distinct: &mut SmallVec<[T; 2]>, value: T) -> u16 {
    let index = distinct.iter().position(|known| *known == value);
    let index = index.unwrap_or_else(|| {
        distinct.push(value);
        distinct.len() - 1
    });
    index as u16 + 1
}
