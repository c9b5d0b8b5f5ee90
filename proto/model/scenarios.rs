//! Bounds for the engine, within which every claim must hold.

pub(crate) mod addresses;
pub(crate) mod changes;
pub(crate) mod dead_shards;
pub(crate) mod deployments;
pub(crate) mod forgotten;
pub(crate) mod grace;
pub(crate) mod interrupted_forces;
pub(crate) mod locking;
pub(crate) mod losses;
pub(crate) mod lowered_epochs;
pub(crate) mod mid_extend;
pub(crate) mod missed_changes;
pub(crate) mod pipelined;
pub(crate) mod restarts;
pub(crate) mod retained;
pub(crate) mod sealed;
pub(crate) mod shared;
pub(crate) mod shared_servers;
pub(crate) mod spares;
pub(crate) mod transferred;
mod wider;
