//! Requests about the cluster itself: polling the nodes, voting, and installing views.

pub(crate) mod driver;
pub(crate) mod fan_out;
pub(crate) mod proposer;
pub(crate) mod reply_time;
pub(crate) mod round;
pub(crate) mod snapshot;
pub(crate) mod timers;
