//! Leases that serve several callers of this process, in turn or together.

pub(crate) mod readers;
pub(crate) mod retained;
pub(crate) mod sharing;
