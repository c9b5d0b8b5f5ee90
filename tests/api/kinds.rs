//! Other kinds of locks: several keys, shared leases, semaphores and elections.

mod election;
mod many;
mod permits;
#[cfg(feature = "test-util")]
mod read_load;
mod shared;
