//! An application that uses ringlock beside its own client of the crate `redis`.
//! `scripts/coexistence.sh` and `scripts/platforms.sh` build it outside the workspace, with a
//! manifest for each combination of features.
//!
//! It takes one lock on `LOCK_URL`. Its own features select what it does on `DATA_URL`.

use std::env::var;
use std::error::Error;
use std::time::Duration;

#[cfg(any(feature = "blocking-client", feature = "tokio-client"))]
use ringlock::redis::Fenced;

fn main() -> Result<(), Box<dyn Error>> {
    // Fails if ringlock has installed a provider before `main`.
    #[cfg(feature = "installing-client")]
    rustls::crypto::aws_lc_rs::default_provider()
        .install_default()
        .map_err(|_| "a crypto provider is already installed")?;

    // The application's TLS must work before ringlock has run, too.
    #[cfg(feature = "blocking-client")]
    let mut blocking = redis::Client::open(var("DATA_URL")?)?.get_connection()?;

    let router = ringlock::blocking::Router::connect(var("LOCK_URL")?)?;
    let lease = router.try_acquire("orders/42").lock()?;
    assert!(
        router.try_acquire("orders/42").lock().is_err(),
        "two holders"
    );

    let remaining = lease.remaining();
    std::thread::sleep(Duration::from_millis(100));
    assert!(
        lease.remaining() + Duration::from_millis(90) <= remaining,
        "the clock is slow"
    );

    #[cfg(feature = "blocking-client")]
    redis::Cmd::set("order", 1)
        .fenced("order", lease.fence())
        .exec(&mut blocking)?;

    #[cfg(feature = "tokio-client")]
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(async {
            let client = redis::Client::open(var("DATA_URL")?)?;
            let mut data = client.get_multiplexed_async_connection().await?;
            redis::Cmd::set("order", 2)
                .fenced("order", lease.fence())
                .exec_async(&mut data)
                .await?;
            Ok::<_, Box<dyn Error>>(())
        })?;

    #[cfg(feature = "smol-client")]
    smol::block_on(async {
        let client = redis::Client::open(var("DATA_URL")?)?;
        let mut data = client.get_multiplexed_async_connection().await?;
        redis::Cmd::set("order", 3).exec_async(&mut data).await?;
        Ok::<_, Box<dyn Error>>(())
    })?;

    let first = lease.fence();
    lease.release()?;
    let next = router.try_acquire("orders/42").lock()?;
    assert!(next.fence() > first, "the fencing token did not grow");
    next.release()?;
    println!("locked with fencing token {first}");
    Ok(())
}
