//! A singleton worker: only one instance is active at a time. The others stand by, and one takes
//! over when the active instance exits, crashes or loses its connection.
//!
//! ```sh
//! for port in 7001 7002 7003 7004 7005; do redis-server --port $port --save '' --daemonize yes; done
//! cargo run --example worker -- examples/ringlock.toml   # in two terminals; then stop the first
//! ```
//!
//! Besides ringlock, your project needs a `ringlock.toml` and `cargo add tokio --features full`.

use std::env;
use std::time::Duration;

use ringlock::{Config, Error, Fence, Router};
use tokio::signal::unix::{SignalKind, signal};

const KEY: &str = "workers/newsletter";

/// The grace period after a lost lease, which lets the worker's in-flight requests arrive before
/// the next worker starts.
const MARGIN: Duration = Duration::from_secs(1);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let file = env::args().nth(1).unwrap_or("ringlock.toml".into());
    let router = Router::connect(Config::load(file)?).await?;
    let mut terminated = signal(SignalKind::terminate())?;
    let mut interrupted = signal(SignalKind::interrupt())?;
    tokio::select! {
        ended = take_turns(&router) => ended?,
        _ = terminated.recv() => println!("stopped: terminated"),
        _ = interrupted.recv() => println!("stopped: interrupted"),
    }
    // Wait for the release to reach the servers, so that the next worker can start immediately.
    router.graceful_shutdown(MARGIN).await;
    Ok(())
}

/// Works whenever this process holds the lock, until the job is done. If a server outage ends the
/// lease, waits to acquire the lock again.
async fn take_turns(router: &Router) -> Result<(), Error> {
    loop {
        if let Ok(Some(held)) = router.inspect(KEY).await {
            println!("waiting: {} is working", held.holder);
        }
        let lease = router
            .acquire(KEY)
            .wait(Duration::MAX)
            .keep_alive()
            .max_hold(Duration::MAX)
            .grace(MARGIN)
            .await?;
        println!("working, with fence {}", lease.fence());
        tokio::select! {
            biased; // after a suspend, check the lease before doing more work
            loss = lease.lost() => println!("stopped: {loss}"),
            () = send_newsletter(lease.fence()) => return Ok(()),
        }
    }
}

/// A placeholder for the real work. The storage should reject a fencing token lower than the
/// highest it has seen, because a suspended process learns too late that it lost its lease.
async fn send_newsletter(fence: Fence) {
    for letter in 1..=1000 {
        println!("letter {letter}, with fence {fence}");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
