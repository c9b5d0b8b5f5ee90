//! What users of a released revision have: programs, files, and lines of a shell. Every later
//! version compiles, reads and runs them.
//!
//! A module has the name of the revision that its text was written for. It is never changed
//! to make it pass. What cannot be kept is in `rewritten`, and in `CHANGELOG.md`
//! for users. `tests/redis/upgrade.rs` has the stored data.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test panics where it fails"
)]

mod eeff82e2;
mod fe4fda7;
mod fe4fda7_nodes;
mod files;
#[cfg(feature = "cli")]
mod program;
mod r2914f88;
mod r4d02b92c;
mod rewritten;
