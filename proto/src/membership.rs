//! Cluster membership: views, Paxos on the next view, membership changes, and bootstrap.

mod abort;
pub mod address_check;
pub mod bootstrap;
pub mod change_order;
pub mod cluster_name;
pub mod data_loss;
pub mod decision;
pub mod foreign_views;
pub mod former_primary;
pub mod identity;
pub mod labels;
pub mod loss_waits;
pub mod member_check;
pub mod missed_change;

mod observation;
mod obstacle;
pub mod paxos;
pub mod placeholder;
pub mod quarantine_record;
pub mod raise;
pub mod recovery;
mod requests;
pub mod seal;
pub mod seal_gate;
pub mod settling;
pub mod shortfall;
pub mod topology;
pub mod topology_diff;
pub mod transition;
pub mod view;
