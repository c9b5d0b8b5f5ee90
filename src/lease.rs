//! This process's leases from attempt to release, the local queues of callers that wait for them,
//! and the task that keeps them alive.

mod active_calls;
mod answers;
mod confirmation;
pub(crate) mod context;
pub(crate) mod ending;
pub(crate) mod fairness;
pub(crate) mod guard;
pub(crate) mod leases;
pub(crate) mod local_queue;
pub(crate) mod operation;
mod outstanding;
pub(crate) mod owner_attempt;
pub(crate) mod readers;
pub(crate) mod readiness;
pub(crate) mod release;
pub(crate) mod renewal;
mod renewal_queue;
pub(crate) mod retained;
mod rollbacks;
pub(crate) mod scheduler;
pub(crate) mod scoped;
pub(crate) mod sharing;
pub(crate) mod shutdown;
pub(crate) mod state;
mod unqueued;

pub use guard::{Guard, Released};
pub use renewal::Renewals;
pub use scoped::WithError;
pub use shutdown::ShutdownReport;
