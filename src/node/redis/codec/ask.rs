//! Encodes the rare requests, which share one script: EXTEND of readers, ACQUIRE with an intent,
//! SWAP and INSPECT.

use crate::node::redis::codec::capabilities::Dialect;
use crate::node::redis::codec::encode::{bulk_counter_id, stored};
use crate::node::redis::codec::request::PendingRequest;
use crate::node::redis::codec::scripts::Script;
use crate::node::redis::resp::encoder::{bulk, bulk_number};
use crate::proto::lease::{Mode, Token};
use crate::proto::node::message::{FenceCounterId, IfMissing, Request, ViewId};

/// The member of a reader set that marks a waiting writer (W2).
pub(crate) const INTENT: &[u8] = b"00000000000000000000000000000000 intent";

/// The script's arguments for one key.
struct Question<'a> {
    what: &'static [u8],
    /// `None` if the operation needs no token.
    token: Option<&'a Token>,
    /// In milliseconds.
    ttl: u64,
    slot: FenceCounterId,
    floor: u64,
    count: u16,
    /// The token that a swap replaces.
    before: Option<&'a Token>,
}

impl<'a> Question<'a> {
    fn from_request(request: &'a Request, view: Option<ViewId>) -> Option<Self> {
        let plain = |what: &'static [u8]| Self {
            what,
            token: None,
            ttl: 0,
            slot: FenceCounterId::SINGLE,
            floor: 0,
            count: 0,
            before: None,
        };
        Some(match request {
            Request::Acquire { .. } | Request::Extend { .. } if view.is_none() => plain(b"look"),
            Request::Acquire {
                token,
                ttl,
                slot,
                floor,
                count,
                ..
            } => Self {
                what: b"write",
                token: Some(token),
                ttl: ttl.kept_millis(),
                slot: *slot,
                floor: *floor,
                count: *count,
                before: None,
            },
            Request::Extend {
                token,
                ttl,
                slot,
                floor,
                if_missing,
                ..
            } => Self {
                what: match if_missing {
                    IfMissing::Recreate => b"heal",
                    IfMissing::Report => b"keep",
                },
                token: Some(token),
                ttl: ttl.kept_millis(),
                slot: *slot,
                floor: *floor,
                count: 0,
                before: None,
            },
            Request::Swap(swap) => Self {
                what: match swap.if_missing {
                    IfMissing::Recreate => b"seize",
                    IfMissing::Report => b"swap",
                },
                token: Some(&swap.token),
                ttl: swap.ttl.kept_millis(),
                slot: swap.slot,
                floor: swap.floor,
                count: swap.count,
                before: Some(&swap.from),
            },
            Request::Inspect { .. } => plain(b"inspect"),
            _ => return None,
        })
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let life = match self.token.map(Token::mode) {
            Some(Mode::Intent(life)) => life.kept_millis(),
            _ => 0,
        };
        bulk(out, self.what);
        match self.token {
            Some(token) => stored(out, token),
            None => bulk(out, b""),
        }
        bulk_number(out, self.ttl);
        bulk_counter_id(out, self.slot);
        bulk_number(out, self.floor);
        bulk_number(out, self.count);
        match self.before {
            Some(before) => stored(out, before),
            None => bulk_number(out, life),
        }
    }
}

impl Dialect {
    /// Appends the call of the script for `requests`.
    pub(super) fn ask(
        &self,
        view: Option<ViewId>,
        requests: &[PendingRequest],
        reply_mark: u32,
        out: &mut Vec<u8>,
    ) {
        let keys = requests.len();
        self.begin(Script::Ask, 2 + keys, 2 + 7 * keys, out);
        bulk(out, &self.id);
        bulk(out, &self.counters);
        self.keys(requests, out);
        bulk(
            out,
            view.map(|view| view.to_string())
                .unwrap_or_default()
                .as_bytes(),
        );
        let questions = requests.iter().map(|pending| &pending.request);
        let questions = questions.filter_map(|request| Question::from_request(request, view));
        questions.for_each(|question| question.encode(out));
        bulk_number(out, reply_mark);
    }
}
