//! Where settings come from, and what happens when they differ from the cluster's.

mod drift;
mod input_syntax;
mod key_prefix;
mod key_sharing;
mod node_lists;
mod permissions;
mod refusals;
mod sources;
mod url_settings;
