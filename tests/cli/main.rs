//! End-to-end tests of the CLI binary on real servers: structured output, tables and exit codes.

#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test that cannot go on fails, and tells how far it came"
)]

mod commands;
mod configuration;
mod deployment;
#[cfg(target_os = "linux")]
mod flock;
mod membership;
mod recovery;
mod screen;
mod scripts;
mod support;
