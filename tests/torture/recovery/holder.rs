//! A long-running router that holds renewed leases.

use std::time::Duration;

use ringlock::{Config, Router};
use tokio::runtime::{Builder, Runtime};

const HELD_KEYS: usize = 6;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The router ends on drop.
pub(super) struct Holder {
    _runtime: Runtime,
}

impl Holder {
    /// Returns once every key is held. A key whose lease is lost is acquired again.
    pub(super) fn start(config: Config) -> Self {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        runtime.block_on(async {
            let router = Router::connect(config).await.expect("a healthy cluster");
            for number in 0..HELD_KEYS {
                let (router, key) = (router.clone(), format!("held/{number}"));
                let mut lease = router.acquire(&key).keep_alive().await;
                assert!(lease.is_ok(), "a new cluster grants {key}: {lease:?}");
                tokio::spawn(async move {
                    loop {
                        if let Ok(guard) = lease {
                            guard.lost().await;
                        }
                        tokio::time::sleep(RETRY_DELAY).await;
                        lease = router.acquire(&key).keep_alive().await;
                    }
                });
            }
        });
        Self { _runtime: runtime }
    }
}
