//! The current view, its nodes, and the tasks that keep both up to date.

mod address_check;
mod alias;
pub(crate) mod bootstrap;
pub(crate) mod config_check;
pub(crate) mod connect;
pub(crate) mod driver;
pub(crate) mod failover;
pub(crate) mod fan_out;
mod locked_out;
pub(crate) mod membership;
pub(crate) mod nodes;
mod observations;
pub(crate) mod progress;
pub(crate) mod proposer;
pub(crate) mod reconciler;
pub(crate) mod refresh;
pub(crate) mod registry;
mod reply_time;
mod restart_task;
pub(crate) mod snapshot;
pub(crate) mod surveyor;
mod timing;
mod tolerance;

pub use progress::ConnectProgress;
