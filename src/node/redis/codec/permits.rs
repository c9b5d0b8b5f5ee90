//! Encodes the requests for semaphore permits.

use crate::node::redis::codec::capabilities::Dialect;
use crate::node::redis::codec::encode::lease;
use crate::node::redis::codec::request::PendingRequest;
use crate::node::redis::codec::scripts::Script;
use crate::node::redis::resp::encoder::{bulk, bulk_number};
use crate::proto::lease::{Key, MAX_PERMITS, Token};
use crate::proto::node::message::{Request, ViewId};

impl Dialect {
    /// Encodes an ACQUIRE_ANY for each semaphore.
    pub(super) fn permits(
        &self,
        view: ViewId,
        requests: &[PendingRequest],
        reply_mark: u32,
        out: &mut Vec<u8>,
    ) {
        self.begin(
            Script::AcquireAny,
            2 + requests.len(),
            2 + 8 * requests.len(),
            out,
        );
        bulk(out, &self.id);
        bulk(out, &self.counters);
        let asked = || {
            let requests = requests.iter().map(|pending| &pending.request);
            requests.filter_map(|request| match request {
                Request::AcquireAny(any) => Some(any),
                _ => None,
            })
        };
        for any in asked() {
            bulk(out, &self.permits_of(&any.key));
        }
        bulk(out, view.to_string().as_bytes());
        for any in asked() {
            lease(out, &any.token, any.ttl, any.slot, any.floor);
            for number in [any.limit, any.first, any.tries(), any.weight] {
                bulk_number(out, number);
            }
        }
        bulk_number(out, reply_mark);
    }

    pub(super) fn release_any(&self, key: &Key, token: &Token, reply_mark: u32, out: &mut Vec<u8>) {
        let (permits, max) = (self.permits_of(key), MAX_PERMITS.to_string());
        let arguments = [&*token.stored(), max.as_bytes()];
        self.call(Script::ReleaseAny, &[&permits], &arguments, reply_mark, out);
    }

    /// Returns the key prefix of a semaphore's permits.
    fn permits_of(&self, key: &Key) -> Vec<u8> {
        [&*self.permits, &key.permit_prefix()].concat()
    }
}
