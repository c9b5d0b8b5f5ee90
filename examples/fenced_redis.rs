//! Two writers read, change and write an order in Redis. One of them sleeps past its lease between
//! its read and its write. Redis refuses that write, because the other one has read since.
//!
//! ```sh
//! redis-server --port 7009 --save '' --daemonize yes
//! cargo run --example fenced_redis
//! ```
//!
//! To use another server, pass its URL after `--`. The example makes that server a cluster of one
//! node, so it must not be a node of a larger cluster. Your own project needs, beside ringlock:
//!
//! ```sh
//! cargo add redis --features tokio-comp
//! cargo add tokio --features full
//! ```

use std::error::Error;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use ringlock::redis::{Fenced, is_late};
use ringlock::{Init, Router};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::args().nth(1);
    let client = redis::Client::open(url.unwrap_or("redis://127.0.0.1:7009".into()))?;
    let data = client.get_multiplexed_async_connection().await?;

    // The lock is on the same server. `Now`: nothing is locked there yet.
    let router = Router::builder().client("a", &client)?.init(Init::Now);
    let router = router.connect().await?;
    tokio::try_join!(
        biased;
        write(&router, data.clone(), "sleeper", Duration::from_secs(1)),
        write(&router, data.clone(), "successor", Duration::ZERO),
    )?;
    Ok(())
}

async fn write(
    router: &Router,
    mut data: MultiplexedConnection,
    name: &str,
    pause: Duration,
) -> Result<(), Box<dyn Error>> {
    let lock = router.acquire("orders/42").ttl(Duration::from_millis(200));
    let lease = lock.await?;
    println!("{name}: locked, with fence {}", lease.fence());
    // The read is fenced too. Otherwise an earlier holder could write between it and our write.
    let read = redis::Cmd::hget("order:42", "version");
    let read = read.fenced("order:42", &lease).query_async(&mut data);
    let version = read.await.map(Option::<u64>::unwrap_or_default)? + 1;

    // A process that is suspended, or waits for a disk, does not notice it.
    tokio::time::sleep(pause).await;

    let mut order = redis::pipe();
    order.hset("order:42", "writer", name);
    order.hset("order:42", "version", version);
    match order.fenced("order:42", &lease).exec_async(&mut data).await {
        Ok(()) => println!("{name}: wrote version {version}"),
        Err(error) if is_late(&error) => println!("{name}: refused, {error}"),
        Err(error) => return Err(error.into()),
    }
    Ok(())
}
