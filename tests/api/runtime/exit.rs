//! The shutdown of a runtime waits for the releases of its guards, whichever runtime has connected.

use ringlock::{Init, Router};
use ringlock_test_support::proxy::{Mode, Proxy};
use ringlock_test_support::{KEY, RedisServer, ms};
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

#[test]
fn a_guard_that_another_runtime_has_acquired_is_awaited_too() {
    let server = RedisServer::start();
    let proxy = Proxy::in_mode(server.socket(), Mode::Slow(ms(5)));
    let builder = Router::builder().node("a", proxy.url()).init(Init::Now);
    let [first, _] = runtimes();
    let router = first.block_on(builder.connect()).unwrap();
    for runtime in runtimes() {
        let guard = first.block_on(router.acquire(KEY).into_future()).unwrap();
        runtime.spawn(async { (guard, std::future::pending::<()>().await) });
        drop(runtime);
        let exists = redis::Cmd::exists(format!("ringlock:{KEY}"));
        assert_eq!(exists.query(&mut server.client()), Ok(false));
    }
}
