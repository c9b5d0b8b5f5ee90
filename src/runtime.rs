//! The crate's dependencies on its process: tasks with notification of their end,
//! fork detection, unique random numbers, memory in parts, hashes that are given, how
//! late the process is, and the state of a router's runtime.

pub(crate) mod given_hash;
#[cfg_attr(
    not(feature = "redis"),
    allow(dead_code, reason = "only connections to servers notice it")
)]
pub(crate) mod lateness;
pub(crate) mod lifecycle;
pub(crate) mod origin;
pub(crate) mod random;
pub(crate) mod shrink;
pub(crate) mod stripes;
pub(crate) mod task;
