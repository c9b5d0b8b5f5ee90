//! This process's leases from attempt to release, the local queues of callers that wait for them,
//! and the task that keeps them alive.

mod additions;
pub(crate) mod cancel;
pub(crate) mod closing;
pub(crate) mod context;
pub(crate) mod fairness;
pub(crate) mod guard;
pub(crate) mod leases;
pub(crate) mod lifecycle;
pub(crate) mod local_queue;
pub(crate) mod readiness;
pub(crate) mod reuse;
pub(crate) mod scheduler;
pub(crate) mod scoped;
pub(crate) mod set_warning;
pub(crate) mod state;

pub use closing::shutdown::ShutdownReport;
pub use guard::{Guard, Released};
pub use lifecycle::renewal::Renewals;
pub use scoped::WithError;
