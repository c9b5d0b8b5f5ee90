//! Shutting a router down, and tracking the calls and leases that a shutdown waits for.

pub(crate) mod active_calls;
pub(crate) mod outstanding;
pub(crate) mod shutdown;
pub(crate) mod unqueued;
