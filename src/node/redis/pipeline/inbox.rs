//! Splits the bytes from a server into pushes and the replies to each group.

use crate::node::redis::codec::command_group::CommandGroup;
use crate::node::redis::resp::parser::{Malformed, take_push};

/// Bytes that have been read but not consumed.
#[derive(Default)]
pub(super) struct Inbox {
    pub(super) bytes: Vec<u8>,
    /// The length of the complete replies of the oldest group, while some are still missing.
    pub(super) scanned: usize,
}

/// The next item in the inbox.
pub(super) enum Next {
    /// All replies to the oldest group, and their length in bytes.
    Replies(usize),
    /// A push, which has been removed from the inbox.
    Push,
    /// More bytes are needed.
    More,
}

impl Inbox {
    /// Finds the next item after the first `consumed` bytes. `front` is the oldest group in flight.
    pub(super) fn next(
        &mut self,
        consumed: usize,
        front: Option<&mut CommandGroup>,
    ) -> Result<Next, Malformed> {
        let is_asked = front.is_some();
        let whole = match front {
            Some(group) => group.complete_reply_len(&self.bytes[consumed..], &mut self.scanned)?,
            None => None,
        };
        let at = consumed + self.scanned;
        match whole {
            Some(len) => Ok(Next::Replies(len)),
            None if take_push(&mut self.bytes, at)? => Ok(Next::Push),
            // B10: with nothing in flight, only the start of a push is valid.
            None if is_asked || self.bytes[at..].first().is_none_or(|&kind| kind == b'>') => {
                Ok(Next::More)
            }
            None => Err(Malformed),
        }
    }
}
