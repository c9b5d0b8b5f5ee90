//! The guide's promise to a call for several permits, on random workloads in simulated time.

use std::sync::Arc;
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngSeed};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ringlock::{Error, Permits};
use ringlock_test_support::{Arm, Cluster, KEY, amount, ms, seed};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// What the guide allows for the messages between routers.
const REACTION: Duration = Duration::from_secs(1);

/// Workers that take one permit for each job, and a larger call. Times are shares of the longest hold.
#[derive(Clone, Debug)]
struct Workload {
    nodes: usize,
    /// The routers of the workers. With none, each job has a new one, as in a cron job.
    routers: usize,
    shares_router: bool,
    longest_hold: Duration,
    /// For each worker, the pause and the hold of each job in a cycle.
    workers: Vec<Vec<(f64, f64)>>,
    spare_permits: u16,
    /// How many permits the large call leaves to others.
    unneeded: u16,
    large_call_at: f64,
}

prop_compose! {
    fn workload(holds: &'static [u64])(
        nodes in select(&[1, 3][..]),
        routers in 0..=4_usize,
        shares_router: bool,
        longest_hold in select(holds).prop_map(ms),
        workers in vec(vec(job(), 1..6), 2..7),
        spare_permits in 0..3_u16,
        unneeded in prop_oneof![3 => Just(0), 1 => 1..3_u16],
        large_call_at in 0.0..4.0,
    ) -> Workload {
        Workload {
            nodes, routers, shares_router, longest_hold, workers, spare_permits, unneeded, large_call_at,
        }
    }
}

fn job() -> impl Strategy<Value = (f64, f64)> {
    let pause = prop_oneof![2 => Just(0.0), 1 => 0.0..0.5];
    (pause, prop_oneof![Just(1.0), 0.05..0.2, 0.2..1.0])
}

impl Workload {
    fn promise(&self) -> Duration {
        3 * self.longest_hold + REACTION
    }

    /// Returns the large call's result. Panics if a small call fails.
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn run(&self, small_wait: Duration) -> Result<(), Error> {
        let cluster = Arc::new(Cluster::start(Arm::Memory, self.nodes));
        let limit = self.workers.len() as u16 + self.spare_permits;
        let mut routers = Vec::new();
        for _ in 0..self.routers {
            routers.push(connect(&cluster, limit).await);
        }
        let mut workers = JoinSet::new();
        for (index, jobs) in self.workers.iter().cloned().enumerate() {
            let router = routers.iter().cycle().nth(index).cloned();
            let (cluster, unit) = (Arc::clone(&cluster), self.longest_hold);
            workers.spawn(async move {
                for (pause, hold) in jobs.into_iter().cycle() {
                    sleep(unit.mul_f64(pause)).await;
                    let permits = match &router {
                        Some(permits) => permits.clone(),
                        None => connect(&cluster, limit).await,
                    };
                    let call = permits.acquire().wait(small_wait);
                    call.with(async |_| sleep(unit.mul_f64(hold)).await)
                        .await
                        .unwrap();
                }
            });
        }
        sleep(self.longest_hold.mul_f64(self.large_call_at)).await;
        let permits = match routers.first().filter(|_| self.shares_router) {
            Some(permits) => permits.clone(),
            None => connect(&cluster, limit).await,
        };
        let weight = limit.saturating_sub(self.unneeded).max(2);
        let call = permits.acquire().weight(weight).wait(self.promise());
        let result = call.await.map(drop);
        sleep(REACTION).await;
        assert!(workers.try_join_next().is_none(), "a small call failed");
        result
    }
}

async fn connect(cluster: &Cluster, limit: u16) -> Permits {
    let builder = cluster.builder().replicas(cluster.nodes.len());
    let router = builder.permits(KEY, limit).connect().await.unwrap();
    router.permits(KEY)
}

/// Imports of 24 s with the default wait pass a call for all permits. Short requests can wait for minutes.
#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn patient_calls_stand_back_only_briefly_for_a_claim_that_others_ignore() {
    let (hold, long) = (Duration::from_secs(24), Duration::from_secs(600));
    let (cluster, mut others) = (Cluster::start(Arm::Memory, 1), JoinSet::new());
    let (imports, requests) = (connect(&cluster, 10).await, connect(&cluster, 10).await);
    for imports in vec![imports; 3] {
        others
            .spawn(async move { while imports.with(async |_| sleep(hold).await).await.is_ok() {} });
        sleep(hold / 3).await;
    }
    let large = connect(&cluster, 10).await.acquire().weight(10).wait(long);
    others.spawn(async move { drop(large.await) });

    let (start, mut longest) = (Instant::now(), Duration::ZERO);
    while start.elapsed() < long / 2 {
        for (call, limit) in [
            (requests.acquire().retry_delay(ms(100)), REACTION),
            (requests.acquire(), 3 * hold + REACTION),
        ] {
            let called = Instant::now();
            let work = async |_: &_| (called.elapsed(), sleep(ms(50)).await).0;
            let waited = call.wait(long).with(work).await.unwrap();
            assert!(waited <= limit, "{waited:?}");
            longest = longest.max(waited);
        }
        sleep(ms(300)).await;
    }
    assert!(longest > hold, "there was no claim");
}

#[tokio::test(start_paused = true)]
#[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
async fn brief_tries_do_not_starve_a_large_call() {
    let cluster = Cluster::start(Arm::Memory, 1);
    let (permits, mut others) = (connect(&cluster, 6).await, JoinSet::new());
    let mut random = StdRng::seed_from_u64(seed());
    for is_try in [[false; 7].as_slice(), &[true; 2]].concat() {
        let (permits, mut random) = (permits.clone(), StdRng::from_rng(&mut random));
        others.spawn(async move {
            loop {
                let call = if is_try {
                    permits.try_acquire()
                } else {
                    permits.acquire()
                };
                let hold = ms(random.random_range(100..500));
                drop(call.with(async |_| sleep(hold).await).await);
                sleep(ms(150) * u32::from(is_try)).await;
            }
        });
    }
    for _ in 0..50 {
        sleep(ms(random.random_range(500..1_500))).await;
        drop(permits.acquire().weight(6).await.unwrap());
    }
}

fn config(cases: usize) -> Config {
    Config {
        cases: cases as u32,
        rng_seed: RngSeed::Fixed(seed()),
        failure_persistence: None,
        max_shrink_iters: 100,
        ..Config::default()
    }
}

proptest! {
    #![proptest_config(config(amount(100, 3_000)))]

    #[test]
    #[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
    fn a_large_call_is_served_within_three_holds(
        workload in workload(&[50, 700, 5_000, 25_000, 120_000]),
    ) {
        workload.run(workload.promise())?;
    }
}

proptest! {
    // Each case simulates minutes in which calls keep passing.
    #![proptest_config(config(amount(20, 600)))]

    #[test]
    #[cfg_attr(not(feature = "test-util"), ignore = "needs the feature test-util")]
    fn long_jobs_with_the_default_wait_pass_instead_of_timing_out(
        mut workload in workload(&[25_000, 120_000]),
    ) {
        for (_, hold) in workload.workers.iter_mut().flatten() {
            *hold = hold.max(ms(16_000).div_duration_f64(workload.longest_hold));
        }
        let large_call = workload.run(Duration::from_secs(15));
        prop_assert!(large_call.err().is_none_or(|error| error.is_contention()));
    }
}
