//! Restarting a member without losing its leases.

pub mod seal;
pub mod seal_gate;
pub mod settling;
