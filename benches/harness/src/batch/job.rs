//! Divides a contender's keys into batches, and records which of them its workers have taken.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::Batch;
use super::data::{Data, Writer};
use crate::Fault;

/// The most keys that one worker cycles through. This bounds the memory used on a user's server.
const MAX_WORKER_KEYS: usize = 10_000;

/// The work of one contender, over all of its turns.
#[derive(Debug)]
pub(crate) struct Job {
    pub(super) batch_size: usize,
    /// The number of batches that each worker has taken.
    taken: Vec<AtomicUsize>,
    /// `None` if the job only locks.
    data: Option<Arc<Data>>,
}

impl Job {
    pub(crate) fn new(workers: usize, batch_size: usize, data: Option<Data>) -> Self {
        Self {
            batch_size,
            taken: (0..workers).map(|_| AtomicUsize::new(0)).collect(),
            data: data.map(Arc::new),
        }
    }

    /// Returns how many keys a job with this many workers needs.
    pub(crate) fn key_count(workers: usize) -> usize {
        workers * MAX_WORKER_KEYS
    }

    pub(super) fn workers(&self) -> usize {
        self.taken.len()
    }

    /// Opens one worker's connection to the data, if the job has any.
    pub(super) async fn connect(&self, is_blocking: bool) -> Result<Option<Writer>, Fault> {
        match &self.data {
            Some(data) => Writer::connect(data, is_blocking).await.map(Some),
            None => Ok(None),
        }
    }

    pub(super) fn next_batch(&self, worker: usize) -> Batch {
        self.batch(worker, self.taken[worker].fetch_add(1, Relaxed))
    }

    /// Fails unless every key has the data of its last batch, and deletes the data.
    pub(crate) fn finish(&self) -> Result<(), Fault> {
        let Some(data) = &self.data else {
            return Ok(());
        };
        let last_batches = self.taken.iter().enumerate().flat_map(|(worker, taken)| {
            let taken = taken.load(Relaxed);
            let numbers = taken.saturating_sub(self.batches_per_pass())..taken;
            numbers.map(move |number| self.batch(worker, number))
        });
        data.verify_and_delete(last_batches)
    }

    fn batches_per_pass(&self) -> usize {
        MAX_WORKER_KEYS / self.batch_size
    }

    fn batch(&self, worker: usize, number: usize) -> Batch {
        let first = worker * MAX_WORKER_KEYS + number % self.batches_per_pass() * self.batch_size;
        Batch {
            keys: first..first + self.batch_size,
            pass: number / self.batches_per_pass() + 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_worker_cycles_through_its_own_keys() {
        let job = Job::new(2, 4000, None);
        let batches = [0, 1, 1, 1, 0].map(|worker| job.next_batch(worker));
        assert_eq!(
            batches.map(|batch| (batch.keys, batch.pass)),
            [
                (0..4000, 1),
                (10_000..14_000, 1),
                (14_000..18_000, 1),
                (10_000..14_000, 2),
                (4000..8000, 1),
            ]
        );
    }
}
