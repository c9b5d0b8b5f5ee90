//! Wall clock steps on servers. Entries expire early, which must not let another client acquire the
//! lock.

use std::time::Duration;

use ringlock::{Cause, Error, Init, NodeErrorKind, Router};
use ringlock_test_support::node::now;
use ringlock_test_support::shim::{self, Shim};
use ringlock_test_support::{KEY, RedisServer, TEST_TIMEOUT, eventually, ms, name};
use tempfile::TempDir;

/// Long enough for a busy machine, and short enough that tests can wait for it.
const MAX_TTL: Duration = Duration::from_secs(3);

/// A server whose clock can be stepped.
struct SteppableServer {
    server: RedisServer,
    shim: Shim,
    _directory: TempDir,
}

impl SteppableServer {
    fn start() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let library = shim::compile(directory.path()).expect("a library, on Linux");
        let shim = Shim::new(library, directory.path().join("told"));
        Self {
            server: RedisServer::start_in(shim.environment()),
            shim,
            _directory: directory,
        }
    }
}

async fn router(servers: &[SteppableServer], replicas: usize) -> Router {
    let builder = Router::builder().init(Init::Now).replicas(replicas);
    let builder = servers
        .iter()
        .enumerate()
        .fold(builder, |builder, (index, steppable)| {
            builder.node(name(index), steppable.server.url())
        });
    let builder = builder.configure(|config| {
        config.router.ttl = MAX_TTL;
        config.router.max_ttl = MAX_TTL;
    });
    builder.connect().await.expect("a router")
}

/// The number of nodes that refuse because of their clock.
fn stepped(error: &Error) -> usize {
    let causes = match error {
        Error::NoQuorum { causes, .. } => causes,
        Error::TimedOut { last, .. } => return stepped(last),
        _ => return 0,
    };
    let is_stepped = |cause: &Cause| match cause {
        Cause::Failed(error) => error.kind() == NodeErrorKind::ClockStepped,
        _ => false,
    };
    causes
        .iter()
        .filter(|cause| is_stepped(&cause.cause))
        .count()
}

/// Tries other keys until `nodes` nodes are benched.
async fn until_benched(router: &Router, nodes: usize) -> Error {
    let deadline = now() + TEST_TIMEOUT;
    for attempt in 0_u32.. {
        let key = format!("other-{attempt}");
        match router.try_acquire(&key).await {
            Err(error) if stepped(&error) == nodes => return error,
            Err(error) => assert_ne!(stepped(&error), 0, "{error}"),
            Ok(guard) => drop(guard.release().await),
        }
        assert!(now() < deadline, "the step was not noticed");
    }
    unreachable!("attempts without end")
}

#[tokio::test]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "the library that steps a server's clock is made for Linux"
)]
async fn a_step_forward_gives_no_lock_away() {
    let mut servers = [SteppableServer::start()];
    let holder = router(&servers, 1).await;
    let rival = router(&servers, 1).await;
    let guard = holder.acquire(KEY).await.unwrap();
    let refused = rival.try_acquire(KEY).await.unwrap_err();
    assert!(refused.is_contention(), "{refused}");

    // The lock has expired by the server's clock, and not by its holder's.
    servers[0].shim.step(60_000);
    let error = until_benched(&rival, 1).await;
    let text = format!("{error:#}");
    assert!(text.contains("stepped forward by"), "{text}");
    assert!(guard.remaining() > Duration::ZERO, "too slow a machine");
    let refused = rival.try_acquire(KEY).await.unwrap_err();
    assert_eq!(stepped(&refused), 1, "{refused}");

    let second = rival.acquire(KEY).wait(MAX_TTL * 2).await.unwrap();
    assert!(now() > guard.valid_until());
    assert!(second.fence() > guard.fence());
}

/// Returns the result of a lock on a server whose clock was stepped by `step_ms` after the
/// router had been idle for [`MAX_TTL`].
async fn lock_after_idle_step(view_lease: Duration, step_ms: i64) -> Result<(), Error> {
    let mut steppable = SteppableServer::start();
    let builder = Router::builder().init(Init::Now);
    let builder = builder.node("a", steppable.server.url());
    let builder = builder.configure(|config| {
        config.router.ttl = MAX_TTL;
        config.router.max_ttl = MAX_TTL;
        config.router.view_lease = view_lease;
    });
    let router = builder.connect().await.expect("a router");
    // The idle time is the subject of the test.
    tokio::time::sleep(MAX_TTL + ms(500)).await;
    steppable.shim.step(step_ms);
    router.try_acquire(KEY).await.map(drop)
}

/// Without a reading for `MAX_TTL`, the bound is 11 % of it plus 2 ms: 332 ms. Readings at
/// least every `view_lease` lower it, here to 35 ms.
#[tokio::test]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "the library that steps a server's clock is made for Linux"
)]
async fn an_idle_router_detects_steps_above_11_percent_of_its_view_lease() {
    let (rarely, often) = (Duration::from_secs(60), ms(300));
    let missed = lock_after_idle_step(rarely, 330).await;
    assert!(missed.is_ok(), "{missed:?}");
    for (view_lease, step_ms) in [(rarely, 700), (often, 330)] {
        let refused = lock_after_idle_step(view_lease, step_ms).await.unwrap_err();
        assert_eq!(stepped(&refused), 1, "{view_lease:?}: {refused}");
    }
}

/// chrony corrects clocks by up to 83,333 parts per million unless it is told otherwise.
#[tokio::test]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "the library that steps a server's clock is made for Linux"
)]
async fn a_clock_that_is_corrected_gives_no_lock_away_and_keeps_no_key() {
    let steppable = SteppableServer::start();
    steppable.shim.correct(83_333);
    let servers = [steppable];
    let holder = router(&servers, 1).await;
    let rival = router(&servers, 1).await;
    let guard = holder.acquire(KEY).ttl(MAX_TTL).await.unwrap();
    for other in 0_u32.. {
        let refused = rival.try_acquire(KEY).await;
        if guard.remaining() < ms(1) {
            break;
        }
        let refused = refused.expect_err("a second holder");
        assert!(refused.is_contention(), "{refused}");
        let free = rival.try_acquire(format!("other-{other}")).await.unwrap();
        free.release().await.unwrap();
        // Ever more often towards the end, where a fast clock would show.
        tokio::time::sleep((guard.remaining() / 50).min(ms(20))).await;
    }
}

#[tokio::test]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "the library that steps a server's clock is made for Linux"
)]
async fn one_step_of_three_is_tolerated_and_two_stop_all() {
    let mut servers: Vec<_> = (0..3).map(|_| SteppableServer::start()).collect();
    let router = router(&servers, 3).await;

    let held = router.acquire(KEY).await.unwrap();
    // A grant needs two replies. A third entry that was written after the step would survive it.
    eventually(TEST_TIMEOUT, "every server has the entry", || {
        servers.iter().all(|steppable| {
            let mut exists = redis::cmd("EXISTS");
            let exists = exists.arg(format!("ringlock:{KEY}"));
            exists.query(&mut steppable.server.client()).unwrap()
        })
    })
    .await;
    servers[0].shim.step(60_000);
    // Longer than the greatest age of a clock reading.
    let deadline = now() + ms(1_500);
    while now() < deadline {
        let other = router.acquire("other").await.unwrap();
        other.release().await.unwrap();
    }
    servers[1].shim.step(60_000);
    until_benched(&router, 2).await;
    // One of its three entries is left, and none is created again: every extend
    // fails.
    while held.loss().is_none() {
        assert!(held.extend().await.is_err());
    }

    let other = router.acquire("other").wait(MAX_TTL * 2).await.unwrap();
    other.release().await.unwrap();
}

#[tokio::test]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "the library that steps a server's clock is made for Linux"
)]
async fn a_step_back_keeps_nobody_out() {
    let mut servers = [SteppableServer::start()];
    let router = router(&servers, 1).await;
    servers[0].shim.step(-60_000);
    let deadline = now() + ms(1_500);
    while now() < deadline {
        let guard = router.acquire(KEY).await.unwrap();
        guard.release().await.unwrap();
        tokio::time::sleep(ms(5)).await;
    }
}

/// The router has watched the clock since before the seal, and so it knows of the step.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "the library that steps a server's clock is made for Linux"
)]
async fn a_step_of_a_sealed_server_delays_its_return() {
    let mut servers = [(); 3].map(|()| SteppableServer::start());
    let holder = router(&servers, 1).await;
    let mut keys = (0..).map(|number| format!("key-{number}"));
    let key = keys.find(|key| *holder.route(key).unwrap().owner == *"a");
    let (key, rebalancer) = (key.unwrap(), holder.rebalancer());
    let guard = holder.acquire(&key).await.unwrap();
    rebalancer.seal([name(0)], |_| {}).await.unwrap();
    servers[0].shim.step(60_000);
    // A request makes the router read the clock of the sealed server.
    guard.extend().await.unwrap_err();
    redis::cmd("SAVE")
        .exec(&mut servers[0].server.client())
        .unwrap();
    servers[0].server.restart();
    let joining_node = router(&servers, 1).await;
    drop(joining_node.acquire(&key).wait(MAX_TTL * 3).await.unwrap());
    assert!(now() > guard.valid_until(), "two holders");
}
