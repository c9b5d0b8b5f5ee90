//! Whether a router has connected.
//!
//! A router exists before it has connected. Until then it has no nodes to send requests to, so every
//! call first waits here.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::clock;
use crate::cluster::startup::progress::ConnectProgress;
use crate::error::Error;
use crate::proto::time::Instant;
use crate::runtime::lifecycle::Lifecycle;

/// The state of a router's connect.
#[derive(Debug)]
pub(crate) struct Readiness {
    is_connected: AtomicBool,
    /// Why the router has not connected, once that is known. Also signals every other change.
    obstacle: watch::Sender<Option<Error>>,
    /// When the bootstrap that the connect waits for is due.
    pub(crate) bootstrap_ends_at: Mutex<Instant>,
    connect_timeout: Duration,
}

impl Readiness {
    pub(super) fn new(connect_timeout: Duration) -> Self {
        Self {
            is_connected: AtomicBool::new(false),
            obstacle: watch::Sender::new(None),
            bootstrap_ends_at: Mutex::default(),
            connect_timeout,
        }
    }

    #[inline]
    pub(crate) fn is_connected(&self) -> bool {
        self.is_connected.load(Ordering::Acquire)
    }

    pub(super) fn set_connected(&self) {
        self.is_connected.store(true, Ordering::Release);
        self.wake_all();
    }

    pub(crate) fn set_obstacle(&self, error: Error) {
        self.obstacle.send_replace(Some(error));
    }

    pub(crate) fn set_progress(&self, progress: &ConnectProgress) {
        if let ConnectProgress::Waiting { remaining }
        | ConnectProgress::FirstStart { wait: remaining } = *progress
        {
            *self.bootstrap_ends_at.lock() = clock::now() + remaining;
        }
        self.set_obstacle(Error::not_ready(progress));
    }

    /// Makes every waiter check the router's state again.
    pub(super) fn wake_all(&self) {
        self.obstacle.send_modify(|_| ());
    }

    /// Fails unless the router has connected.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.is_connected() {
            return Ok(());
        }
        let obstacle = self.obstacle.borrow().clone();
        Err(obstacle.unwrap_or_else(|| Error::not_ready(&"it is still connecting")))
    }

    /// Waits until the router has connected, or fails at `deadline` or on a permanent error.
    ///
    /// Without a deadline, any obstacle ends the wait. So a try-lock succeeds right after the router
    /// was created, and fails at once during an outage.
    pub(super) async fn wait(
        &self,
        lifecycle: &Lifecycle,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        lifecycle.check()?;
        let is_final = |error: &Error| deadline.is_none() || !error.is_transient();
        let mut changes = self.obstacle.subscribe();
        let over = changes.wait_for(|obstacle| {
            self.is_connected() || lifecycle.is_shut() || obstacle.as_ref().is_some_and(is_final)
        });
        let limit = deadline.unwrap_or_else(|| clock::now() + self.connect_timeout);
        clock::within(Some(limit), async { drop(over.await) }).await;
        lifecycle.check()?;
        self.check()
    }

    /// Waits until the router is closed or dropped.
    pub(crate) async fn closed(&self, lifecycle: &Lifecycle) {
        drop(
            self.obstacle
                .subscribe()
                .wait_for(|_| lifecycle.is_shut())
                .await,
        );
    }
}
