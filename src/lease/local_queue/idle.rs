//! Releases idle leases, which keep their key locked between two turns.

use std::collections::hash_map::Entry;
use std::sync::Arc;

use crate::clock;
use crate::lease::local_queue::queue::Queue;
use crate::lease::local_queue::{Expires, LocalQueue, Shard};
use crate::proto::lease::Key;
use crate::runtime::shrink::shrink_if_sparse;

impl<H: Expires> LocalQueue<H> {
    /// Handles a recall of `key` by another process (I4). Releases an idle lease at once, and marks
    /// a held lease for release when its holder finishes. The recall also applies to an attempt in
    /// flight, because others can see a lease before its caller learns of the grant.
    pub(crate) fn recall(&self, key: &Key) {
        let queue_id = self.queue_id(key);
        let mut shard = self.shard(queue_id).lock();
        let Shard {
            queues, streaks, ..
        } = &mut *shard;
        let Entry::Occupied(mut entry) = queues.entry(queue_id) else {
            return;
        };
        let queue = entry.get_mut();
        if let Some(idle) = &queue.idle {
            if let Some(way) = idle.recall() {
                streaks.keep(queue_id.short(), way, clock::now());
            }
            let idle = entry.remove().idle;
            drop(shard);
            idle.iter().for_each(H::end_idle);
            return;
        }
        let holder = queue.holder.upgrade();
        match &holder {
            Some(holder) => drop(holder.recall()),
            None => queue.recall(),
        }
        // Unlock first: dropping a lease's last handle passes its turn, which locks the shard.
        drop(shard);
        holder.iter().for_each(H::open);
    }

    /// Releases the idle lease of `key` if it matches the predicate. If a caller holds the matching
    /// lease, returns the lease instead.
    pub(crate) fn end_idle_if(&self, key: &Key, is_meant: impl Fn(&H) -> bool) -> Option<Arc<H>> {
        let queue_id = self.queue_id(key);
        let mut shard = self.shard(queue_id).lock();
        let Entry::Occupied(mut entry) = shard.queues.entry(queue_id) else {
            return None;
        };
        let queue = entry.get_mut();
        let Some(idle) = &queue.idle else {
            let holder = queue.holder.upgrade()?;
            let is_meant = is_meant(&holder);
            drop(shard);
            return Some(holder).filter(|_| is_meant);
        };
        if is_meant(idle) {
            let idle = entry.remove().idle;
            shrink_if_sparse(&mut shard.queues);
            drop(shard);
            idle.iter().for_each(H::end_idle);
        }
        None
    }

    /// Releases all idle leases.
    pub(crate) fn end_all_idle(&self) {
        for shard in &self.shards {
            let is_idle = |queue: &mut Queue<H>| queue.idle.is_some();
            let ended: Vec<_> = {
                let mut shard = shard.lock();
                let handed = shard.queues.values_mut().filter_map(Queue::take_handed);
                let handed: Vec<_> = handed.collect();
                let ended = shard.queues.extract_if(|_, queue| is_idle(queue));
                let ended = ended.filter_map(|(_, queue)| queue.idle);
                ended.chain(handed).collect()
            };
            ended.iter().for_each(H::end_idle);
        }
    }
}
