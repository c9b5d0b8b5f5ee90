//! Fixtures of the CLI tests.

pub(crate) mod crowd;
pub(crate) mod operator;
pub(crate) mod paused_router;
pub(crate) mod renewed_leases;
pub(crate) mod servers;
pub(crate) mod terminal;
pub(crate) mod testbed;
