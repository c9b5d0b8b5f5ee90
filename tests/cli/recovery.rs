//! Servers that lose data, refuse requests or return with an old state, and the commands that help.

mod application_data;
mod copies;
mod dead_shards;
mod failed_bootstraps;
mod force;
mod health;
mod lost_clusters;
mod missed_changes;
mod old_views;
mod other_addresses;
mod promotion;
mod raise_fences;
mod readmit;
pub(crate) mod refusing_servers;
mod reused_servers;
mod risks;
mod server_identity;
mod short_jobs;
mod snapshots;
mod split_brain;
mod total_loss;
