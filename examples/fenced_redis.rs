//! Two writers do a read-modify-write on an order in Redis. One sleeps past the end of its lease
//! between the read and the write. Redis rejects that write, because the other writer has since
//! read the order with a higher fencing token.
//!
//! ```sh
//! redis-server --port 7009 --save '' --daemonize yes
//! cargo run --example fenced_redis
//! ```
//!
//! To use another server, pass its URL after `--`. The example initializes that server as a
//! single-node cluster, so it must not belong to a larger one. Besides ringlock, your project
//! needs:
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

    // The lock is on the same server. `Init::Now` is safe only if no client has held a lock within
    // the last `max_ttl`.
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

    // Simulate a pause that the process cannot notice, such as a suspend or a slow disk.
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
