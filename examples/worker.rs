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
    router.graceful_shutdown(Duration::from_secs(1)).await;
    Ok(())
}

/// Works whenever this process holds the lock, until the job is done. If a server outage ends the
/// lease, `scope` stops the work, and this waits to acquire the lock again.
async fn take_turns(router: &Router) -> Result<(), Error> {
    loop {
        if let Ok(Some(held)) = router.inspect(KEY).await {
            println!("waiting: {} is working", held.holder);
        }
        let turn = router
            .acquire(KEY)
            .wait(Duration::MAX)
            .scope(async |lease| {
                println!("working, with fence {}", lease.fence());
                send_newsletter(lease.fence()).await;
                Ok(())
            });
        match turn.await {
            Err(Error::Lost { reason, .. }) => println!("stopped: {reason}"),
            result => return result,
        }
    }
}

/// A placeholder for the real work. The storage should reject a fencing token lower than the
/// highest it has seen, because a request can arrive after its lease has ended.
async fn send_newsletter(fence: Fence) {
    for letter in 1..=1000 {
        println!("letter {letter}, with fence {fence}");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
