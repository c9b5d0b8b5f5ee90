//! Moving from one view to the next, by a vote of the members.

mod abort;
pub mod additions;
pub mod change_order;
pub mod failover;
mod observation;
mod obstacle;
pub mod paxos;
pub mod raise;
pub(crate) mod requests;
pub mod timers;
pub mod transition;
