//! Process-level utilities: background threads and tasks, fork detection, unique random numbers,
//! per-thread striping, table shrinking, precomputed hashes, and a router's lifecycle.

pub(crate) mod application;
pub(crate) mod cork;
pub(crate) mod ending;
pub(crate) mod executor;
pub(crate) mod exit;
pub(crate) mod fork;
pub(crate) mod helper;
pub(crate) mod identity_hasher;
pub(crate) mod inline_task;
pub(crate) mod lifecycle;
pub(crate) mod log_queue;
pub(crate) mod random;
pub(crate) mod shrink;
mod signals;
pub(crate) mod stripes;
pub(crate) mod thread;
#[cfg_attr(
    not(feature = "redis"),
    allow(dead_code, reason = "only connections to servers have batches")
)]
pub(crate) mod wake;
pub(crate) mod worker;
