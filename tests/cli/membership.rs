//! Planning and applying membership changes.

mod change_order;
mod interventions;
mod joining;
mod outdated_plans;
mod planning;
pub(crate) mod runbook;
mod spares;
mod unready_nodes;
