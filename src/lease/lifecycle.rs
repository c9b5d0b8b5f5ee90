//! What happens to one lease: its attempt, its renewals, its end and its release.

mod confirmation;
pub(crate) mod ending;
mod minimum_hold;
pub(crate) mod operation;
pub(crate) mod owner_attempt;
pub(crate) mod release;
pub(crate) mod renewal;
pub(crate) mod renewal_queue;
pub(crate) mod rollbacks;
