//! The shutdown of a runtime waits for the releases of a router that no other runtime waits for.

use ringlock::{Init, Router};
use ringlock_test_support::proxy::{Mode, Proxy};
use ringlock_test_support::{RedisServer, ms};
use tokio::runtime::{Builder, Runtime};

const GUARDS: usize = 20;

fn runtimes() -> [Runtime; 2] {
    [Builder::new_current_thread(), Builder::new_multi_thread()]
        .map(|mut builder| builder.worker_threads(2).enable_all().build().unwrap())
}

/// Half of the guards are dropped before the shutdown, and the others by it.
#[test]
fn no_key_stays_locked_after_the_shutdown_of_a_later_runtime() {
    let server = RedisServer::start();
    let proxy = Proxy::in_mode(server.socket(), Mode::Slow(ms(5)));
    let builder = Router::builder().node("a", proxy.url()).init(Init::Now);
    let router = runtimes()[0].block_on(builder.connect()).unwrap();
    for runtime in runtimes() {
        runtime.block_on(async {
            let mut guards = Vec::new();
            for key in 0..GUARDS {
                guards.push(router.acquire(format!("job/{key}")).await.unwrap());
            }
            for guard in guards.drain(..GUARDS / 2) {
                tokio::spawn(async { (guard, std::future::pending::<()>().await) });
            }
        });
        drop(runtime);
        let locked = redis::cmd("KEYS").arg("*job/*").query(&mut server.client());
        assert_eq!(locked, Ok(Vec::<String>::new()));
    }
}

/// Returns a router whose second server is frozen with a release pending, and keys of the first.
fn with_frozen_shard(
    runtime: &Runtime,
    urls: [String; 2],
    frozen: &RedisServer,
) -> (Router, Vec<String>) {
    let [a, b] = urls;
    let builder = Router::builder().node("a", a).node("b", b).init(Init::Now);
    let router = runtime.block_on(builder.connect()).unwrap();
    let keys = (0..10 * GUARDS).map(|it| format!("job/{it}"));
    let (mut healthy, others): (Vec<_>, Vec<_>) =
        keys.partition(|key| &*router.route(key).unwrap().owner == "a");
    let guard = runtime.block_on(router.acquire(&others[0]).into_future());
    frozen.freeze();
    drop(guard.unwrap());
    healthy.truncate(GUARDS);
    (router, healthy)
}

#[test]
fn a_frozen_server_keeps_no_key_of_another_locked_at_the_exit() {
    for runtime in runtimes() {
        let (server, frozen) = (RedisServer::start(), RedisServer::start());
        let proxy = Proxy::in_mode(server.socket(), Mode::Slow(ms(5)));
        let (router, keys) = with_frozen_shard(&runtime, [proxy.url(), frozen.url()], &frozen);
        for key in keys {
            let guard = runtime.block_on(router.acquire(key).into_future()).unwrap();
            runtime.spawn(async { (guard, std::future::pending::<()>().await) });
        }
        drop(runtime);
        let locked = redis::cmd("KEYS").arg("*job/*").query(&mut server.client());
        assert_eq!(locked, Ok(Vec::<String>::new()));
    }
}

/// Synchronous code may start a runtime for each call.
#[test]
fn a_later_runtime_does_not_wait_for_the_releases_of_others() {
    let (server, frozen) = (RedisServer::start(), RedisServer::start());
    let [first, _] = runtimes();
    let (router, keys) = with_frozen_shard(&first, [server.url(), frozen.url()], &frozen);
    let shutdown = |key| {
        let [runtime, _] = runtimes();
        runtime.block_on(router.with(key, async |_| ())).unwrap();
        let started = std::time::Instant::now();
        drop(runtime);
        started.elapsed()
    };
    // A wait for the frozen server would take 250 ms every time.
    assert!(keys.into_iter().take(10).map(shutdown).min().unwrap() < ms(250));
}

#[test]
fn the_routers_of_a_runtime_share_the_wait_for_a_frozen_server() {
    const ROUTERS: u32 = 16;
    let (server, [runtime, _]) = (RedisServer::start(), runtimes());
    for key in 0..ROUTERS {
        let builder = Router::builder().node("a", server.url()).init(Init::Now);
        let router = runtime.block_on(builder.connect()).unwrap();
        let guard = runtime.block_on(router.acquire(format!("job/{key}")).into_future());
        runtime.spawn(async { (router, guard, std::future::pending::<()>().await) });
    }
    server.freeze();
    let started = std::time::Instant::now();
    drop(runtime);
    assert!(started.elapsed() < ms(500) + ringlock_test_support::MARGIN);
}
