//! The protocol under a model checker: every interleaving within small bounds.
//!
//! The driver, its machines and the node's table are the ones that run in production. The
//! world around them is two clients, one key, an explicit clock that ticks,
//! coordinators that change which nodes there are, and messages that arrive late,
//! twice or never. `cargo test -p ringlock-model -- --nocapture` prints how much of it
//! was explored, `scripts/model.sh` explores more.
//!
//! * `world`, `steps`: states, and the steps between them
//! * `client`, `actions`, `outcomes`: a process around the driver
//! * `cluster`, `lease`: nodes and views, and what a lease is based on in each
//! * `coordinator`: the driver around the machines that change views
//! * `bootstrap`: the driver around a bootstrap
//! * `deployments`: failovers, outdated configurations, wrong clocks and durable restarts
//! * `shared_servers`: evictions, and clusters that continue after a data loss
//! * `data_age`, `forgotten`: what nodes show of their past to processes that remember no
//!   cluster, and their worlds
//! * `recovery`: whether a cluster can be brought to a stable state
//! * `fences`: what later grants are compared with
//! * `faults`: nodes, and what mutants do to messages in flight
//! * `mutations`: what mutants do to clients and coordinators
//! * `properties`: the claims that must hold, and what must have been seen
//! * `scenarios`, `changes`, `losses`: bounded worlds in which every claim holds
//! * `retention`, `retained`: leases that stay with their process, and their worlds
//! * `sharing`, `shared`: readers, writers that wait for them, and their worlds
//! * `permits`: semaphores, a world of their own
//! * `pipeline`, `pipelined`: acquires that nodes carry out in parts, and their worlds
//! * `transfer`, `transferred`: leases that are handed over, and their worlds
//! * `restarts`: nodes that an operator restarts one after the other
//! * `sealed`: nodes that are sealed before that
//! * `sealers`: callers that seal nodes at the same time, a world of their own
//! * `wait_queue`: the order of waiting processes, a model of its own
//! * `grace`: worlds in which nobody gets the key for a while after a lapse
//! * `mid_extend`: worlds in which a lease ends amid an extend
//! * `wider`: the same within wider bounds, on demand
//! * `mutants`: the same worlds with one safeguard removed; each must break a claim

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a harness: it fails by panicking and prints what it explored"
)]

mod actions;
mod bootstrap;
mod changes;
mod client;
mod cluster;
mod coordinator;
mod cow;
mod data_age;
mod deployments;
mod faults;
mod fences;
mod forgotten;
mod grace;
mod lease;
mod losses;
mod mid_extend;
mod mutants;
mod mutations;
mod network;
mod outcomes;
mod permits;
mod pipeline;
mod pipelined;
mod properties;
mod recovery;
mod restarts;
mod retained;
mod retention;
mod scenario;
mod scenarios;
mod sealed;
mod sealers;
mod shared;
mod shared_servers;
mod sharing;
mod steps;
mod transfer;
mod transferred;
mod wait_queue;
mod wider;
mod world;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
