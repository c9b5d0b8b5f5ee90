//! A router's way into its cluster.

pub(crate) mod config_check;
pub(crate) mod connect;
pub(crate) mod progress;
pub(crate) mod readmission;
mod tolerance;
