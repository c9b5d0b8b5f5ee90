//! The documented deployments, and their planned restarts.

mod compose;
mod kubernetes;
mod lossy;
mod one_server;
mod redis_cluster;
mod restarts;
mod rolling_restarts;
mod sealed;
mod systemd;
