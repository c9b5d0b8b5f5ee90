//! QUARANTINE and SEAL, which one script carries out.

use crate::node::redis::codec::capabilities::Dialect;
use crate::node::redis::codec::scripts::Script;
use crate::node::redis::codec::stamp;
use crate::proto::membership::seal::seal_ballot;
use crate::proto::node::message::Request;

impl Dialect {
    pub(super) fn quarantine(&self, request: &Request, reply_mark: u32, out: &mut Vec<u8>) {
        let (expected, view, nonce, is_seal) = match request {
            Request::Quarantine {
                expected_nonce,
                expected_view,
                nonce,
            }
            | Request::QuarantineWithView {
                expected_nonce,
                expected_view,
                nonce,
                ..
            } => (expected_nonce.as_ref(), *expected_view, nonce, false),
            Request::Seal {
                view,
                expected,
                nonce,
            } => (Some(expected), Some(*view), nonce, true),
            _ => return,
        };
        let view = view.map(|view| view.to_string()).unwrap_or_default();
        let mut arguments = vec![
            expected.map_or(&[][..], |expected| expected.as_bytes()),
            view.as_bytes(),
            nonce.as_bytes(),
            stamp::text(&self.incarnation),
            stamp::evicted(&self.incarnation),
        ];
        let ballot = seal_ballot(nonce).map(|ballot| ballot.to_string());
        let ballot = ballot.unwrap_or_default();
        arguments.extend(is_seal.then_some(ballot.as_bytes()));
        let stored_epoch;
        if let Request::QuarantineWithView {
            epoch, document, ..
        } = request
        {
            stored_epoch = epoch.to_string();
            arguments.extend([stored_epoch.as_bytes(), document.as_bytes()]);
        }
        let keys: [&[u8]; 3] = [&self.id, &self.member, &self.counters];
        self.call(Script::Quarantine, &keys, &arguments, reply_mark, out);
    }
}
