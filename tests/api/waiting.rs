//! Waiting for a busy key, and the order of waiters.

mod calls;
mod described;
mod fifo;
mod lanes;
mod permit_order;
mod permit_promise;
mod recovery;
mod wakeups;
