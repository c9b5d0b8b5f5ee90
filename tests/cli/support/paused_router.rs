//! A router in a process that has been paused.

use std::time::Duration;

use ringlock::{Config, Init, Router, RouterBuilder};
use tokio::runtime::{Builder, Runtime};

use crate::support::testbed::{Testbed, until};

/// A router that runs only inside [`resume`](Self::resume).
pub(crate) struct PausedRouter {
    pub(crate) router: Router,
    runtime: Runtime,
}

impl PausedRouter {
    pub(crate) fn new(testbed: &Testbed, init: Init) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let mut config = Config::load(testbed.file()).unwrap();
        config.router.init = init;
        let router = runtime
            .block_on(RouterBuilder::from(config).on_current_runtime().connect())
            .unwrap();
        Self { router, runtime }
    }

    pub(crate) fn resume<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    /// Tries to lock a key until `is_done` accepts the error text, or `None` for a grant.
    pub(crate) fn resume_until(&self, what: &str, is_done: impl Fn(Option<String>) -> bool) {
        let attempt = || async {
            self.router
                .acquire("k")
                .wait(Duration::from_millis(50))
                .await
                .err()
        };
        until(what, || {
            is_done(self.runtime.block_on(attempt()).map(|it| format!("{it:#}")))
        });
    }
}
