//! A key that several processes request continuously: no process starves.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test panics where it fails, and tells what it measured"
)]

use std::sync::Barrier;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use ringlock::{Fence, Router, RouterBuilder};
use ringlock_test_support::{ARMS, Arm, Cluster, KEY, ms};

/// Contenders, each with its own thread, runtime and connections, as separate
/// processes have.
const PROCESSES: usize = 4;

/// The default of `router.max_local_handoffs`.
const MAX_LOCAL_HANDOFFS: usize = 16;

const HOLD: Duration = Duration::from_micros(300);

/// A scene lasts for at least this many grants, or about 30 runs of each contender. The few runs
/// that a busy machine completes in a fixed time are too random to tell bad luck from starvation.
const MIN_GRANTS: usize = 30 * PROCESSES * MAX_LOCAL_HANDOFFS;

/// Bounds a scene that does not reach [`MIN_GRANTS`].
const SCENE_TIMEOUT: Duration = Duration::from_secs(300);

/// What the contenders of a scene share.
struct Scene {
    start: Barrier,
    min_span: Duration,
    grants: AtomicUsize,
}

/// One contender, until the scene is over: acquire, hold, drop, again.
fn contend(builder: RouterBuilder, scene: &Scene) -> Vec<Fence> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let router = builder.connect().await.unwrap();
        scene.start.wait();
        let began = Instant::now();
        let mut fences = Vec::new();
        while began.elapsed() < scene.min_span || scene.grants.load(Ordering::Relaxed) < MIN_GRANTS
        {
            assert!(
                began.elapsed() < scene.min_span + SCENE_TIMEOUT,
                "too few grants"
            );
            let guard = router.acquire(KEY).wait(Duration::from_secs(60)).await;
            let guard = guard.unwrap();
            fences.push(guard.fence());
            scene.grants.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(HOLD).await;
            drop(guard);
        }
        assert!(router.shutdown().await);
        fences
    })
}

/// Returns the fences of each contender's grants.
fn run_scene(cluster: &Cluster, replicas: usize, min_span: Duration) -> Vec<Vec<Fence>> {
    let scene = &Scene {
        start: Barrier::new(PROCESSES),
        min_span,
        grants: AtomicUsize::new(0),
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..PROCESSES)
            .map(|_| {
                let builder = cluster.builder().replicas(replicas);
                scope.spawn(move || contend(builder, scene))
            })
            .collect();
        threads.into_iter().map(|one| one.join().unwrap()).collect()
    })
}

/// Whether every contender has at least a third of an equal share of the grants, and none
/// dominates the others.
fn is_fair(rounds: &[usize]) -> bool {
    let total: usize = rounds.iter().sum();
    let has_share = |&grants: &usize| 3 * grants * rounds.len() >= total;
    rounds.iter().all(has_share) && jain(rounds) > 0.7
}

#[test]
fn starvation_is_not_taken_for_fairness() {
    assert!(is_fair(&[400, 600, 300, 700]));
    for rounds in [
        [2000, 0, 0, 0],
        [1000, 1000, 1, 1],
        [650, 650, 650, 50],
        [1400, 200, 200, 200],
    ] {
        assert!(!is_fair(&rounds), "{rounds:?}");
    }
}

/// Jain's index of fairness: 1 where all have the same number, 1/n where one
/// has all.
fn jain(rounds: &[usize]) -> f64 {
    let sum: f64 = rounds.iter().map(|&n| n as f64).sum();
    let squares: f64 = rounds.iter().map(|&n| (n as f64).powi(2)).sum();
    sum * sum / (rounds.len() as f64 * squares)
}

/// The lengths of consecutive grants to one contender, in the order of the
/// fences.
fn runs(fences: &[Vec<Fence>]) -> Vec<usize> {
    let mut grants: Vec<(Fence, usize)> = fences
        .iter()
        .enumerate()
        .flat_map(|(side, fences)| fences.iter().map(move |&fence| (fence, side)))
        .collect();
    grants.sort_unstable();
    let runs = grants.chunk_by(|(_, a), (_, b)| a == b);
    runs.map(<[_]>::len).collect()
}

fn all_get_their_turns(arm: Arm, replicas: usize) {
    let seconds = std::env::var("RINGLOCK_SCENE_SECONDS");
    let seconds = seconds.map_or(5, |text| text.parse().unwrap());
    let cluster = Cluster::start(arm, replicas);
    let fences = run_scene(&cluster, replicas, Duration::from_secs(seconds));
    let rounds: Vec<usize> = fences.iter().map(Vec::len).collect();
    let runs = runs(&fences);
    let (jain, longest) = (jain(&rounds), runs.iter().max().unwrap());
    let over = runs.iter().filter(|&&run| run > MAX_LOCAL_HANDOFFS).count();
    println!(
        "{arm:?} n={replicas}: {rounds:?} rounds, Jain {jain:.3}, longest run {longest}, {over} of {} runs above {MAX_LOCAL_HANDOFFS}",
        runs.len()
    );
    assert!(is_fair(&rounds), "{arm:?} n={replicas}: {rounds:?} rounds");
    // On a shared machine a waiter may miss its chance, or start late.
    assert!(
        *longest <= 32 * MAX_LOCAL_HANDOFFS,
        "{arm:?} n={replicas}: {longest}"
    );
    assert!(2 * over <= runs.len(), "{arm:?} n={replicas}: {over} runs");
}

/// The scenes run side by side: each has one holder, who sleeps.
#[test]
fn no_process_starves() {
    std::thread::scope(|scope| {
        for (arm, replicas) in ARMS.into_iter().flat_map(|arm| [(arm, 1), (arm, 3)]) {
            scope.spawn(move || all_get_their_turns(arm, replicas));
        }
    });
}

/// The number of grants of these keys in `span`, one after the other.
async fn grants(router: &Router, keys: &[String], span: Duration) -> usize {
    let end = Instant::now() + span;
    let mut grants = 0;
    for key in keys.iter().cycle() {
        if Instant::now() >= end {
            break;
        }
        drop(router.acquire(key).await.unwrap());
        grants += 1;
    }
    grants
}

/// One key again and again, which other clients might wait for, against many
/// keys in turn, which are left to others in between.
#[tokio::test]
async fn a_key_that_nobody_else_wants_costs_no_more() {
    for (arm, replicas) in [(Arm::Redis, 1), (Arm::Redis, 3), (Arm::Memory, 1)] {
        let cluster = Cluster::start(arm, replicas);
        let router = cluster.router(replicas).await;
        let many: Vec<String> = (0..500).map(|number| format!("key/{number:03}")).collect();
        let one = vec!["key/one".to_owned()];
        let (mut alone, mut in_turn) = (0, 0);
        for _ in 0..20 {
            alone += grants(&router, &one, ms(50)).await;
            in_turn += grants(&router, &many, ms(50)).await;
        }
        let share = alone as f64 / in_turn as f64;
        println!("{arm:?} n={replicas}: {alone} grants of one key, {in_turn} of many: {share:.3}");
        assert!(share > 0.7, "{arm:?} n={replicas}: {share:.3}");
    }
}
