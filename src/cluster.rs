//! The current view, its nodes, and the tasks that keep both up to date.

pub(crate) mod background;
pub(crate) mod control;
pub(crate) mod lossy;
pub(crate) mod membership;
pub(crate) mod nodes;
pub(crate) mod recovery;
pub(crate) mod registry;
pub(crate) mod startup;

pub use startup::progress::ConnectProgress;
