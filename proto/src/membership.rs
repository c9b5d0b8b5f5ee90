//! Cluster membership: views, Paxos on the next view, membership changes, and bootstrap.

pub(crate) mod change;
pub(crate) mod configuration;
pub(crate) mod planned_restart;
pub(crate) mod servers;

pub mod recovery;

pub use change::{additions, change_order, failover, paxos, raise, timers, transition};
pub use configuration::{
    cluster_name, data_loss, labels, numbering, shortfall, token_clock, topology, topology_diff,
    view,
};
pub use planned_restart::{seal, seal_gate, settling};
pub use recovery::{
    bootstrap, decision, foreign_views, loss_waits, missed_change, quarantine_record,
};
pub use servers::{address_check, former_primary, identity, member_check, placeholder, proof};
