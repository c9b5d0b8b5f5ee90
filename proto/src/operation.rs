//! The client side of lock operations, as state machines that consume the nodes' replies.

pub mod acquire;
mod acquire_terms;
pub mod extend;
pub mod known;
pub mod machine;
pub mod owner_attempt;
pub mod passing;
pub mod permits;
pub mod release;
pub mod running;
pub mod split_vote;
pub mod waiting;
mod write_back;
