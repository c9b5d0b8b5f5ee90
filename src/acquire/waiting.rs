//! The way of a call whose key is busy (PROTOCOL U1 to U10).
//!
//! 1. The call joins the key's [`lane`] as a [`caller`], and awaits its [`mailbox`]. No caller depends
//!    on another one being polled.
//! 2. After a local holder, the lane usually just passes the key's turn to its first caller. If other
//!    processes want the key, the lane's task serves the callers [`in_order`]. The lane of a semaphore
//!    serves them in batches (`permits/dispatcher.rs`).
//! 3. Between two attempts, the lane runs a [`wait`]. That carries out the decisions of the state
//!    machine in `proto/src/operation/waiting.rs`: it keeps a [`place`] in the queue of the waiting
//!    processes, and watches the nodes of the last [`conflict`].
//!
//! A call that does not wait for holders, or adopts a lease, skips the lane and runs the same
//! [`retry`](in_order::retry) loop itself. [`locks`] has what is particular to locks and readers.
//!
//! All of this affects only fairness and load. The nodes enforce mutual exclusion.

mod caller;
pub(super) mod conflict;
pub(super) mod in_order;
pub(super) mod lane;
pub(super) mod locks;
mod mailbox;
pub(super) mod place;
mod timer;
pub(super) mod wait;
mod watches;

pub(super) use self::caller::{Arrival, Tries};
