//! Other kinds of locks: several keys, shared leases, semaphores and elections.

mod additions;
pub(crate) mod alike;
mod election;
mod gathering;
mod many;
mod permits;
#[cfg(feature = "test-util")]
mod read_load;
mod shared;
mod some;
