//! Dispatches the replies that a lease receives directly: those to a single-node attempt, and those
//! to a release.

use std::sync::Arc;

use ringlock_ring::NodeIndex;

use crate::lease::owner_attempt::{self, ATTEMPT};
use crate::lease::release;
use crate::lease::state::Lease;
use crate::node::Sink;
use crate::proto::node::message::Answer;

impl Sink for Lease {
    fn accept(self: Arc<Self>, ticket: u32, answer: Answer) {
        let from = NodeIndex::new(ticket as u16);
        match ticket & ATTEMPT {
            0 => release::answered(&self, from, answer),
            _ => owner_attempt::answered(&self, from, answer),
        }
    }
}
