//! The everyday commands on a healthy cluster.

mod bench;
mod elect;
mod exec;
mod exec_termination;
mod hot_keys;
mod installation;
mod locks;
mod permits;
mod read_only;
mod retained;
mod serve_status;
mod slow_keys;
