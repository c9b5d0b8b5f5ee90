//! Model checks the protocol by exploring every interleaving within small bounds.
//!
//! The driver, its state machines and the lock table are production code. The model adds two
//! clients, one key, a discrete clock, coordinators that change the membership, and messages that
//! are delayed, duplicated or lost. `cargo test -p ringlock-model -- --nocapture` prints how much
//! was explored, and `scripts/model.sh` explores more.
//!
//! - `world`, `steps`: states and state transitions
//! - `client`, `actions`, `outcomes`: a client process that runs the driver
//! - `cluster`, `lease`: nodes, views, and a lease's state in each view
//! - `coordinator`: drives the state machines that change views
//! - `decisions`, `bootstrap`: run the recovery decision, and drive the bootstrap that it starts
//! - `deployments`: failovers, outdated configurations, wrong clocks and durable restarts
//! - `shared_servers`: evictions, and clusters that continue after a data loss
//! - `data_age`, `forgotten`: the data age that nodes report to processes with no knowledge of the
//!   cluster, and its scenarios
//! - `recovery`: checks that a cluster can reach a stable state
//! - `fences`: granted fences, for comparison with later grants
//! - `faults`: node faults, and mutations of messages in flight
//! - `mutations`: mutations of clients and coordinators
//! - `properties`: the invariants (*claims*) and the required coverage
//! - `scenarios`, `changes`, `losses`: bounded scenarios in which every claim holds
//! - `retention`, `retained`: retained leases, and their scenarios
//! - `sharing`, `shared`: readers and waiting writers, and their scenarios
//! - `permits`: semaphores (a separate model)
//! - `pipeline`, `pipelined`: acquires executed as separate commands, and their scenarios
//! - `transfer`, `transferred`: lease handover, and its scenarios
//! - `restarts`: rolling restarts
//! - `sealed`: nodes that are sealed before a restart
//! - `lowered_epochs`: scenarios in which a view from before a total data loss reappears
//! - `interrupted_forces`: scenarios in which another process finishes a `force`
//! - `sealers`: concurrent seals (a separate model)
//! - `wait_queue`: the order of waiting processes (a separate model)
//! - `shared_probes`: probes that operations share (a separate model)
//! - `split_votes`: simultaneous try-locks (a separate model)
//! - `bare_majority`: the confirmation of a contended grant (a separate model)
//! - `late_waiters`: waiters near their deadlines (a separate model)
//! - `counter_floors`: fences after an empty restart (a separate model)
//! - `address_checks`: addresses that move to a new primary (a separate model)
//! - `grace`: scenarios in which a key stays locked for a while after a lapse
//! - `mid_extend`: scenarios in which a lease ends during an extend
//! - `wider`: scenarios with wider bounds, run on demand
//! - `mutants`: scenarios with one safeguard removed; each must violate a claim

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a harness: it fails by panicking and prints what it explored"
)]

mod actions;
mod address_checks;
mod addresses;
mod bare_majority;
mod bootstrap;
mod changes;
mod client;
mod cluster;
mod coordinator;
mod counter_floors;
mod cow;
mod data_age;
mod decisions;
mod deployments;
mod faults;
mod fences;
mod forgotten;
mod grace;
mod interrupted_forces;
mod late_waiters;
mod lease;
mod losses;
mod lowered_epochs;
mod mid_extend;
mod missed_changes;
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
mod shared_checks;
mod shared_probes;
mod shared_servers;
mod sharing;
mod spares;
mod split_votes;
mod steps;
mod transfer;
mod transferred;
mod wait_queue;
mod wider;
mod world;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
