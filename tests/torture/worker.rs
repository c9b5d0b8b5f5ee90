//! A process that takes locks, and may be killed at any time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::task::JoinSet;

use crate::cpu_waits;
use crate::decisions::with_poll_times;
use crate::heap::HeapFloors;
use crate::log::Log;
use crate::process::{self, Reported};
use crate::recorder::Recorder;
use crate::redis_store;
use crate::settings::TASKS;
use crate::workload::LeaseHandle;

/// How long tasks may take to end: the longest wait, hold and release, one
/// after the other.
pub(crate) const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

/// How often a worker checks whether the run is over.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) async fn work(reported: Reported, log: Arc<Log>, is_over: Arc<AtomicBool>) {
    let Some(router) = reported.connect(&is_over).await else {
        return;
    };
    tokio::spawn(process::beat(Arc::clone(&log), router.clone()));
    cpu_waits::watch(Arc::clone(&log));
    let data = redis_store::connect(&reported.sockets).await;
    let recorder = Arc::new(Recorder::new(
        &reported,
        router.clone(),
        data,
        log,
        Arc::clone(&is_over),
    ));
    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        let random = StdRng::seed_from_u64(reported.seed.wrapping_add(task as u64));
        let task = LeaseHandle::new(Arc::clone(&recorder), random).run();
        tasks.spawn(with_poll_times(task));
    }
    let mut heap = HeapFloors::new();
    while !is_over.load(Ordering::Relaxed) {
        heap.sample();
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let all = async {
        while let Some(done) = tasks.join_next().await {
            done.expect("a task");
        }
    };
    tokio::time::timeout(EXIT_TIMEOUT, all)
        .await
        .expect("tasks end");
    router.shutdown().await;
    heap.check().unwrap();
}
