//! The tasks that keep a connected router and its nodes on the same view.

mod address_check;
mod failover;
mod locked_out;
mod observations;
pub(crate) mod reconciler;
pub(crate) mod refresh;
mod restart_task;
pub(crate) mod timing;
