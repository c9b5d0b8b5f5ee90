//! What a cluster stores about itself: its views, their topologies and their settings.

pub mod cluster_name;
pub mod data_loss;
pub mod labels;
pub mod numbering;
pub(crate) mod permit_limits;
pub mod shortfall;
pub mod token_clock;
pub mod topology;
pub mod topology_diff;
pub mod view;
