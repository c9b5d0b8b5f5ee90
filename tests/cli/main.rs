//! End-to-end tests of the CLI binary on real servers: structured output, tables and exit codes.

#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test that cannot go on fails, and tells how far it came"
)]

mod aliases;
mod bench;
mod change_order;
mod compose;
mod config_drift;
mod display;
mod elect;
mod exec;
mod exec_min_hold;
mod exec_terminal;
mod exec_termination;
mod failed_bootstraps;
mod failover;
mod force;
mod hot;
mod input_syntax;
mod installation;
mod interventions;
mod joining;
mod key_prefix;
mod key_sharing;
mod kubernetes;
mod locks;
mod lost_clusters;
mod lowered_epochs;
mod membership;
mod missed_changes;
mod node_lists;
mod nonces;
mod old_plans;
mod one_server;
mod paused_router;
mod permissions;
mod permits;
mod planning;
mod raise_fences;
mod read_only;
mod readmit;
mod redis_cluster;
mod refusing;
mod renewed_leases;
mod restarts;
mod retained;
mod reused_servers;
mod rolling_restarts;
mod sealed;
mod serve_status;
mod snapshots;
mod sources;
mod spares;
mod split_brain;
mod tcp_server;
mod testbed;
mod top;
mod unready_nodes;
mod url_settings;
mod widths;
