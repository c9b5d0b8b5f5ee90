//! What an acquire and its release may allocate and spawn in the client, and what a held lease
//! and an idle waiter may occupy. It needs an idle machine, where batches are fuller and the
//! checks that fall due by the clock are fewer: `scripts/check.sh` runs it alone.
//! `scripts/instructions.sh` counts instructions.

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a test panics where it fails, and prints what it measured"
)]

#[path = "budget/spawned_tasks.rs"]
mod spawned_tasks;

use std::alloc::System;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use ringlock::Router;
use ringlock::unstable::node::redis::{RedisNode, RedisOptions};
use ringlock::unstable::node::{Node, ReplyTo, Sink};
use ringlock_bench::cost;
use ringlock_proto::lease::{Key, Token};
use ringlock_proto::node::message::{Answer, Reply, Request};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use tokio::sync::Semaphore;

use crate::spawned_tasks::Pattern;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Pairs that each task makes before they are counted, and pairs that are counted.
const WARM_UP: usize = 20;
const COUNTED: usize = 60;

/// The fewest pairs of all tasks together. In fewer, one check that falls due by the clock would decide.
const MIN_COUNTED_IN_ALL: usize = 4_000;

/// The most allocations and bytes of one pair.
struct Budget {
    nodes: usize,
    replicas: usize,
    tasks: usize,
    allocations: f64,
    /// What the checks that fall due by the clock may allocate besides, in each second. Otherwise a lone task's count
    /// would measure the speed of the machine.
    allocations_per_second: f64,
    bytes: f64,
}

/// Few tasks share batches less: each pair bears more of its batches' cost.
const BUDGETS: [Budget; 4] = [
    Budget {
        nodes: 1,
        replicas: 1,
        tasks: 1,
        allocations: 2.2,
        allocations_per_second: 500.0,
        bytes: 1_200.0,
    },
    Budget {
        nodes: 1,
        replicas: 1,
        tasks: 16,
        allocations: 3.0,
        allocations_per_second: 0.0,
        bytes: 1_200.0,
    },
    Budget {
        nodes: 1,
        replicas: 1,
        tasks: 256,
        allocations: 2.5,
        allocations_per_second: 0.0,
        bytes: 1_300.0,
    },
    Budget {
        nodes: 5,
        replicas: 5,
        tasks: 256,
        allocations: 6.4,
        allocations_per_second: 0.0,
        bytes: 2_900.0,
    },
];

/// The most allocations of a pair whose lease the process has kept: the call's future.
const RETAINED_ALLOCATIONS: f64 = 1.0;

/// Leases and waiters that are counted.
const COUNTED_AT_REST: usize = 2_000;

/// The most bytes of a lease that is kept alive, with its guard.
const LEASE_BYTES: usize = 560;

/// The most bytes of a caller that waits for a lease of its own process.
const WAITER_BYTES: usize = 800;

/// The most bytes of a caller that waits between two attempts.
const RETRYING_CALL_BYTES: usize = 4_200;

/// The most bytes that a connection keeps after a burst.
const AFTER_BURST_BYTES: usize = 8_000;

/// The most bytes that a router keeps for a runtime that has ended.
const ENDED_RUNTIME_BYTES: usize = 16;

/// The most tasks that a lock spawns. Calls that finish together must share one.
const SPAWNED_TASKS: f64 = 0.5;

const BURST_TIMEOUT: Duration = Duration::from_secs(2);

/// The scheduler collects new timers every two seconds.
const COLLECTION_TIMEOUT: Duration = Duration::from_secs(3);

// One test: the allocator and the numbers of tasks count for the whole process.
#[test]
#[ignore = "needs an idle machine: scripts/check.sh"]
fn budgets_are_kept() {
    let runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = { runtime }.enable_all().build().unwrap();
    let mut over = Vec::new();
    for budget in &BUDGETS {
        let (allocations, bytes) = runtime.block_on(measure(budget));
        let Budget {
            nodes,
            replicas,
            tasks,
            ..
        } = budget;
        let line = format!(
            "{replicas} of {nodes} nodes, {tasks} tasks: {allocations:.2} allocations (of {}), {bytes:.0} bytes (of {})",
            budget.allocations, budget.bytes
        );
        println!("{line}");
        if allocations > budget.allocations || bytes > budget.bytes {
            over.push(line);
        }
    }
    let (allocations, attempts) = runtime.block_on(retained());
    let line =
        format!("a pair without a request: {allocations:.2} allocations, {attempts} attempts");
    println!("{line}");
    if allocations > RETAINED_ALLOCATIONS || attempts > 0 {
        over.push(line);
    }
    let (lease, waiter) = runtime.block_on(at_rest());
    for (what, bytes, most) in [
        ("lease", lease, LEASE_BYTES),
        ("waiter", waiter, WAITER_BYTES),
        (
            "retrying call",
            runtime.block_on(retrying()),
            RETRYING_CALL_BYTES,
        ),
        (
            "past burst",
            runtime.block_on(after_burst()),
            AFTER_BURST_BYTES,
        ),
        ("past runtime", ended_runtime(), ENDED_RUNTIME_BYTES),
    ] {
        let line = format!("a {what}: {bytes} bytes (of {most})");
        println!("{line}");
        if bytes > most {
            over.push(line);
        }
    }
    for pattern in spawned_tasks::PATTERNS {
        let most = match pattern {
            // One for the grant, and one for the release.
            Pattern::SeparateTasks | Pattern::SelectsOnLost => 2.2,
            Pattern::Stream | Pattern::Contended => 3.5,
        };
        let (tasks, wake_ups) = spawned_tasks::per_lock(pattern);
        let line = format!(
            "{pattern:?}: {tasks:.2} tasks (of {SPAWNED_TASKS}) and {wake_ups:.2} wake-ups (of {most}) for each lock"
        );
        println!("{line}");
        if tasks > SPAWNED_TASKS || wake_ups > most {
            over.push(line);
        }
    }
    assert!(over.is_empty(), "over the budget: {over:#?}");
}

/// The bytes that a held lease occupies, and those of an idle waiter, on average.
async fn at_rest() -> (usize, usize) {
    let (_servers, router) = cost::start(1, 1).await.unwrap();
    // What is allocated only once is not counted.
    drop(hold(&router, "warm").await);
    let mut guards = Vec::with_capacity(COUNTED_AT_REST);
    let region = Region::new(ALLOCATOR);
    for key in 0..COUNTED_AT_REST {
        guards.push(hold(&router, &format!("lock:{key:08}")).await);
    }
    // The leases rest once the scheduler has collected their timers, and until the first renewal.
    // Neither sends an event.
    let (limit, mut at_rest) = (Instant::now() + COLLECTION_TIMEOUT, usize::MAX);
    while Instant::now() < limit {
        tokio::time::sleep(COLLECTION_TIMEOUT / 100).await;
        at_rest = at_rest.min(each(&region));
    }
    let lease = at_rest + size_of::<ringlock::Guard>();
    let mut waiters = Vec::with_capacity(COUNTED_AT_REST);
    let mut context = Context::from_waker(Waker::noop());
    let region = Region::new(ALLOCATOR);
    for _ in 0..COUNTED_AT_REST {
        let mut waiter = router.acquire("lock:00000000").into_future();
        assert!(Pin::new(&mut waiter).poll(&mut context).is_pending());
        waiters.push(waiter);
    }
    let waiter = each(&region) + size_of_val(&waiters[0]);
    (lease, waiter)
}

/// Returns the bytes of a call that waits for a stopped server, on average.
async fn retrying() -> usize {
    let (servers, router) = cost::start(1, 1).await.unwrap();
    drop(servers);
    router.try_acquire("warm").await.unwrap_err();
    let mut calls = Vec::with_capacity(COUNTED_AT_REST);
    let mut context = Context::from_waker(Waker::noop());
    let region = Region::new(ALLOCATOR);
    for key in 0..COUNTED_AT_REST as u64 {
        let mut call = router.acquire(key).into_future();
        while router.stats().waiting == key {
            assert!(Pin::new(&mut call).poll(&mut context).is_pending());
            tokio::task::yield_now().await;
        }
        calls.push(call);
    }
    each(&region)
}

/// Returns the bytes that a connection still occupies because of a burst that is over.
async fn after_burst() -> usize {
    let (servers, router) = cost::start(1, 1).await.unwrap();
    let node = RedisNode::new(&servers[0].socket_url(), RedisOptions::default()).unwrap();
    let guard = router.acquire("clock").ttl(BURST_TIMEOUT).await.unwrap();
    let deadline = guard.valid_until();
    burst(&node, 1, deadline).await;
    let region = Region::new(ALLOCATOR);
    burst(&node, 5_000, deadline).await;
    let kept = || {
        let change = region.change();
        change
            .bytes_allocated
            .saturating_sub(change.bytes_deallocated)
    };
    // Buffers are freed by a timer, which sends no event.
    let limit = Instant::now() + 5 * BURST_TIMEOUT;
    while kept() > AFTER_BURST_BYTES && Instant::now() < limit {
        tokio::time::sleep(BURST_TIMEOUT / 20).await;
    }
    kept()
}

/// Returns the bytes that a router keeps for a runtime that has only released a lock, on average.
fn ended_runtime() -> usize {
    fn run<T>(call: impl IntoFuture<Output = T>) -> T {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().unwrap();
        runtime.block_on(call.into_future())
    }

    let router = run(Router::in_memory(1)).unwrap();
    let lock = |_| _ = run(run(router.acquire("job")).unwrap().release()).unwrap();
    (0..WARM_UP).for_each(lock);
    let region = Region::new(ALLOCATOR);
    (0..COUNTED_AT_REST).for_each(lock);
    each(&region)
}

/// Counts the answers to releases of free keys.
struct Answered(Semaphore);

impl Sink for Answered {
    fn accept(self: Arc<Self>, _: u32, answer: Answer) {
        match answer {
            Ok(Reply::Missing) => self.0.add_permits(1),
            _ => self.0.close(),
        }
    }
}

async fn burst(node: &RedisNode, requests: u32, deadline: ringlock::Instant) {
    let answered = Arc::new(Answered(Semaphore::new(0)));
    for index in 0..requests {
        let key = Key::new(format!("burst:{index:0200}")).unwrap();
        let token = Token::new(1, None);
        let reply = ReplyTo::new(Arc::clone(&answered) as Arc<dyn Sink>, index);
        node.submit(Request::Release { key, token }, deadline, reply);
    }
    answered.0.acquire_many(requests).await.unwrap().forget();
}

async fn hold(router: &Router, key: &str) -> ringlock::Guard {
    router.acquire(key).keep_alive().await.unwrap()
}

/// The bytes that each of those that are counted has kept since `region` began.
fn each(region: &Region<'_, System>) -> usize {
    let change = region.change();
    change
        .bytes_allocated
        .saturating_sub(change.bytes_deallocated)
        / COUNTED_AT_REST
}

/// Allocations of a pair whose lease stays with the process, on average, and the attempts
/// of all pairs. The first is the median of five rounds, because the router's threads may allocate during one.
async fn retained() -> (f64, u64) {
    let retain = Duration::from_secs(15);
    let (_servers, router) = cost::start_retaining(1, 1, retain).await.unwrap();
    while router.stats().reused == 0 {
        cost::pairs(&router, 1, 1).await.unwrap();
    }
    let before = router.stats().attempts;
    let mut rounds = [0; 5];
    for allocations in &mut rounds {
        let region = Region::new(ALLOCATOR);
        for _ in 0..COUNTED / 2 {
            drop(router.acquire("cost:00000000").await.unwrap());
        }
        let change = region.change();
        *allocations = change.allocations + change.reallocations;
    }
    rounds.sort_unstable();
    let allocations = rounds[rounds.len() / 2] as f64;
    let attempts = router.stats().attempts - before;
    (allocations / (COUNTED / 2) as f64, attempts)
}

/// Allocations and bytes of a pair, on average.
async fn measure(budget: &Budget) -> (f64, f64) {
    let started = cost::start(budget.nodes, budget.replicas).await;
    let (_servers, router) = started.unwrap();
    cost::pairs(&router, budget.tasks, WARM_UP).await.unwrap();
    let counted = COUNTED.max(MIN_COUNTED_IN_ALL / budget.tasks);
    let (region, start) = (Region::new(ALLOCATOR), Instant::now());
    cost::pairs(&router, budget.tasks, counted).await.unwrap();
    let change = region.change();
    let by_clock = budget.allocations_per_second * start.elapsed().as_secs_f64();
    let all = (budget.tasks * counted) as f64;
    let allocations = ((change.allocations + change.reallocations) as f64 - by_clock) / all;
    (allocations, change.bytes_allocated as f64 / all)
}
