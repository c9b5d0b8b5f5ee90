//! The node side of the protocol: requests, replies, and their semantics.

pub mod evictions;
pub mod lock_table;
pub mod lossy;
pub mod message;
pub mod timer_table;
pub mod verification;
pub mod wait_queue;
