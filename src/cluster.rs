//! The current view, its nodes, and the tasks that keep both up to date.

pub(crate) mod bootstrap;
pub(crate) mod driver;
pub(crate) mod first_start;
mod left_alone;
mod locked_out;
pub(crate) mod membership;
pub(crate) mod nodes;
mod pace;
pub(crate) mod progress;
pub(crate) mod proposer;
pub(crate) mod reconciler;
pub(crate) mod refresh;
pub(crate) mod registry;
pub(crate) mod snapshot;

pub use progress::ConnectProgress;
