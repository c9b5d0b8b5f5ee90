//! A router's life in its runtime: start, load, cancellation and shutdown.

mod blocked_workers;
mod blocking;
mod cancellation;
mod composing;
mod exit;
mod lazy_connect;
mod overload;
#[cfg(feature = "test-util")]
mod paused_time;
mod shutdown;
mod stopped;
mod threads;
