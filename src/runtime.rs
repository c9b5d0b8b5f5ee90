//! Process-level utilities: tasks that report their exit, fork detection, unique random numbers,
//! per-thread striping, table shrinking, precomputed hashes, a watchdog, and a router's
//! lifecycle.

pub(crate) mod fork;
pub(crate) mod identity_hasher;
pub(crate) mod lifecycle;
pub(crate) mod random;
pub(crate) mod shrink;
pub(crate) mod stripes;
pub(crate) mod task;
mod watchdog;
