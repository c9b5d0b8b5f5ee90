//! The scene in which many small streams share one thread with other work.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use ringlock::{Error, RouterBuilder};
use tokio::task::{JoinSet, yield_now};

use crate::throughput::{TURN, WARM_UP};

const CALLS: usize = 800;

/// The tasks that keep the thread busy, and how long each computes before it yields.
const BUSY_TASKS: usize = 4;
const BUSY_TIME: Duration = Duration::from_micros(50);

/// Returns the locks per second and the 99th percentile of their waits in microseconds, if each task has
/// `width` calls in flight.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn measure(builder: RouterBuilder, width: usize) -> Vec<f64> {
    let router = builder.connect().await.unwrap();
    let start = Instant::now() + WARM_UP;
    let is_running = move || Instant::now() < start + TURN;
    for _ in 0..BUSY_TASKS {
        tokio::spawn(async move {
            while is_running() {
                let began = Instant::now();
                while began.elapsed() < BUSY_TIME {}
                yield_now().await;
            }
        });
    }
    let mut callers = JoinSet::new();
    for task in 0..CALLS / width {
        let router = router.clone();
        callers.spawn(async move {
            let lock = async |number: u64| {
                let called = Instant::now();
                let work = async move |_: &_| Ok::<_, Error>(Instant::now());
                let granted = router
                    .scope(format!("{task}/{number}"), work)
                    .await
                    .unwrap();
                (granted > start).then(|| (granted - called).as_secs_f64() * 1e6)
            };
            let numbers = (0..).take_while(|_| is_running());
            let mut waits = Vec::new();
            if width == 1 {
                for number in numbers {
                    waits.extend(lock(number).await);
                }
            } else {
                let mut locks = stream::iter(numbers).map(&lock).buffer_unordered(width);
                while let Some(wait) = locks.next().await {
                    waits.extend(wait);
                }
            }
            waits
        });
    }
    let mut waits = callers.join_all().await.concat();
    let rate = waits.len() as f64 / start.elapsed().as_secs_f64();
    waits.sort_by(f64::total_cmp);
    vec![rate, waits[waits.len() * 99 / 100]]
}
