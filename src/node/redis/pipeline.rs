//! The path of a request through one connection.
//!
//! A request waits in the [`queue`] until the [`writer`] puts it into a [`batch`] and encodes it. A
//! batch consists of *groups*: requests of one kind that share their commands. The [`reader`]
//! matches replies to groups, and [`completion`] turns them into answers. [`state`] holds what
//! callers share with the *node's task*, the one background task per node ([`connection_task`]).
//!
//! Labels such as B13 refer to the rules in `docs/PROTOCOL.md`.

mod attempts;
mod backlog;
pub(crate) mod batch;
pub(crate) mod completion;
pub(crate) mod congestion;
pub(crate) mod connection_task;
pub(crate) mod evictions;
pub(crate) mod flush;
pub(crate) mod identity_check;
mod inbox;
pub(crate) mod proof_state;
mod proving;
pub(crate) mod queue;
pub(crate) mod reader;
pub(crate) mod script_reload;
mod server_clock;
pub(crate) mod state;
pub(crate) mod writer;
