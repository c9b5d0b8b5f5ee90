//! The client-side state of one lease: where it was granted or last extended, where to extend it
//! next, which nodes may hold its entries, and when to renew it.
//!
//! The router, the model checker and the simulation share this code.

pub mod position;
pub mod record;
pub mod renewal;
pub mod renewal_window;
pub mod reserve;
#[cfg(test)]
pub(crate) mod samples;
pub mod state;
