//! The program as its users run it: the built binary on real servers, its
//! documents, tables and exit codes.

#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test that cannot go on fails, and tells how far it came"
)]

mod config_drift;
mod input_syntax;
mod bench;
mod change_order;
mod compose;
mod elect;
mod exec;
mod exec_termination;
mod exec_min_hold;
mod exec_terminal;
mod failover;
mod interventions;
mod hot;
mod installation;
mod joining;
mod key_prefix;
mod kubernetes;
mod top;
mod serve_status;
mod locks;
mod read_only;
mod lost_clusters;
mod membership;
mod node_lists;
mod nonces;
mod one_server;
mod permits;
mod planning;
mod raise_fences;
mod redis_cluster;
mod refusing;
mod renewed_leases;
mod restarts;
mod retained;
mod permissions;
mod rolling_restarts;
mod sealed;
mod display;
mod snapshots;
mod sources;
mod tcp_server;
mod testbed;
mod widths;
