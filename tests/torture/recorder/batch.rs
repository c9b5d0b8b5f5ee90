//! Records the leases that one call has granted, which are held apart or write to Redis in batches.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use ringlock::{Guard, GuardSet};
use tokio::task::JoinSet;

use crate::history::CallId;
use crate::log::now;
use crate::recorder::{LeaseObserver, LeaseUsage, Recorder, Seen};
use crate::redis_store::{self, BatchIncrement};

/// The time between the releases of guards that were granted together.
const STAGGER_DELAY: Duration = Duration::from_millis(10);

/// The record of a lease's grant.
pub(crate) type Grant = (CallId, Seen);

impl Recorder {
    /// Holds each guard in its own task, and for a different time, so that some outlive the release of others.
    pub(crate) async fn use_apart(
        self: &Arc<Self>,
        grants: Vec<Grant>,
        guards: impl IntoIterator<Item = Guard>,
        mut usage: LeaseUsage,
    ) {
        let mut lease_tasks = JoinSet::new();
        for ((call_id, granted), guard) in grants.into_iter().zip(guards) {
            let (recorder, own) = (Arc::clone(self), usage.clone());
            lease_tasks.spawn(async move {
                recorder.use_granted(call_id, guard, granted, &own).await;
            });
            usage.hold += STAGGER_DELAY;
        }
        lease_tasks.join_all().await;
    }

    /// Holds a whole set with batched writes, and releases it. `grants` are in the set's order.
    pub(crate) async fn use_together(&self, grants: &[Grant], set: GuardSet, usage: &LeaseUsage) {
        self.hold_together(grants, &Vec::from_iter(&set), usage)
            .await;
        let ids = Vec::from_iter(grants.iter().map(|&(call_id, _)| call_id));
        self.give_back_set(&ids, set, usage).await;
    }

    /// Like [`hold`](Self::hold), with one fenced call for all guards.
    async fn hold_together(&self, grants: &[Grant], guards: &[&Guard], usage: &LeaseUsage) {
        let observe = |(&(call_id, seen), &guard)| LeaseObserver::new(self, call_id, guard, seen);
        let mut observers = Vec::from_iter(grants.iter().zip(guards).map(observe));
        let mut work: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(async {
            self.offer_batch(grants, guards).await;
            if !usage.writes_late {
                return tokio::time::sleep(usage.hold).await;
            }
            let increment = BatchIncrement::read(self.data.clone(), guards).await;
            tokio::time::sleep(usage.hold).await;
            self.offer_batch(grants, guards).await;
            increment.write(self.data.clone()).await;
        });
        for observer in &mut observers {
            work = Box::pin(observer.during(work));
        }
        work.await;
    }

    async fn offer_batch(&self, grants: &[Grant], guards: &[&Guard]) {
        let leases = || grants.iter().map(|&(call_id, _)| call_id).zip(guards);
        for (call_id, guard) in leases() {
            self.offer_to_register(call_id, guard).await;
        }
        let sent_after = now();
        let replies = redis_store::write_batch(self.data.clone(), guards).await;
        for ((call_id, guard), is_taken) in leases().zip(replies) {
            self.wrote(call_id, guard, sent_after, is_taken);
        }
    }
}
