//! Reads the wait queues of one server.

use crate::node::crowd::{KeyWaiter, MAX_LISTED};
use crate::node::redis::inspect::{Inspector, MAX_BATCH_KEYS, unexpected_reply};
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::parser::Replies;
use crate::node::redis::tracking::queues::parse_id;
use crate::proto::lease::Key;
use crate::proto::node::message::NodeError;

impl Inspector<'_> {
    /// Returns the wait queue of each of `keys`, in the same order. That of a semaphore belongs to its
    /// [`Permit::Any`](crate::proto::lease::Permit::Any).
    pub async fn waiters(&mut self, keys: &[Key]) -> Result<Vec<Vec<KeyWaiter>>, NodeError> {
        let (queue_prefix, name_prefix) = (self.server.queue_prefix(), self.server.state("n:"));
        let (last, mut all) = ((MAX_LISTED - 1).to_string(), Vec::new());
        for keys in keys.chunks(MAX_BATCH_KEYS) {
            let write = |out: &mut Vec<u8>| {
                for key in keys {
                    let queue = [&queue_prefix, key.as_bytes()].concat();
                    command(out, &[b"ZRANGE", &queue, b"0", last.as_bytes()]);
                }
            };
            let answers = self.ask(write, keys.len()).await?;
            let mut values = Replies::new(&answers);
            let queues: Option<Vec<_>> = keys.iter().map(|_| values.bulks()).collect();
            let queues = queues.ok_or_else(|| unexpected_reply(&answers, "ZRANGE"))?;
            let ids = || queues.iter().flatten().flatten();
            let write = |out: &mut Vec<u8>| {
                ids().for_each(|id| command(out, &[b"GET", &[&name_prefix, *id].concat()]));
            };
            let names = self.ask(write, ids().count()).await?;
            let mut names = Replies::new(&names);
            let mut place = |id: &&[u8]| {
                let name = names.bulk();
                Some((parse_id(id)?, name))
            };
            for ids in &queues {
                all.push(KeyWaiter::from_queue(
                    ids.iter().flatten().filter_map(&mut place),
                ));
            }
        }
        Ok(all)
    }
}
