//! The modeled system, and the claims that are checked in each of its states. It names no scenario.
//!
//! Start with `world` for the states, `steps` for the transitions, and `properties` for the claims.
//! `scenario` has the bounds that a scenario can set, and the safeguards that a mutant can remove.

mod actions;
mod bootstrap;
pub(crate) mod check;
mod client;
pub(crate) mod cluster;
mod coordinator;
mod cow;
mod data_age;
mod decisions;
pub(crate) mod faults;
mod fences;
pub(crate) mod lease;
mod mutations;
mod network;
mod outcomes;
mod pipeline;
mod planned_restarts;
mod promotions;
pub(crate) mod properties;
mod recovery;
mod retention;
pub(crate) mod scenario;
mod sharing;
mod spare_servers;
mod steps;
mod transfer;
pub(crate) mod world;
