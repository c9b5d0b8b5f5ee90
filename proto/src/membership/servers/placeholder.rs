//! The nonce that a view lists for a node whose server was lost or replaced.
//!
//! No server ever holds a placeholder, so no server can adopt the view as that node. Clients
//! of a replaced server that still runs are left with the earlier view, which the other nodes
//! stop confirming (PROTOCOL M2). Routers of earlier versions treat a placeholder like any
//! other nonce.

use xxhash_rust::xxh3::xxh3_64;

use crate::membership::configuration::view::View;
use crate::node::message::Nonce;

const PREFIX: &str = "vacant~";

/// Returns the placeholder that takes the place of `nonce` in the view of `epoch`. All
/// proposers compute the same text, so their proposals do not compete.
pub fn placeholder(nonce: &str, epoch: u32) -> Nonce {
    format!("{PREFIX}{epoch}~{:016x}", xxh3_64(nonce.as_bytes())).into()
}

/// Returns the epoch of the first view that listed `listed`, if `listed` is a placeholder.
pub fn excluded_at(listed: &str) -> Option<u32> {
    let (epoch, _) = listed.strip_prefix(PREFIX)?.split_once('~')?;
    epoch.parse().ok()
}

/// Returns the lowest epoch of a current quarantine record for the member of `view` that is
/// listed as `listed`. The quarantine that led to an exclusion took place in the view before.
pub fn min_record_epoch(view: &View, listed: &str) -> u32 {
    excluded_at(listed).map_or(view.id().epoch, |at| at.saturating_sub(1))
}

/// Returns true if `view` is the first view that excludes some node.
pub fn is_exclusion(view: &View) -> bool {
    let is_new = |nonce: &Nonce| excluded_at(nonce) == Some(view.id().epoch);
    view.nonces().values().any(is_new)
}

/// Returns true if `listed` is the placeholder that took the place of `nonce`.
pub fn replaces(listed: &str, nonce: &str) -> bool {
    excluded_at(listed).is_some_and(|epoch| *placeholder(nonce, epoch) == *listed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_placeholder_names_its_epoch_and_the_nonce_it_replaces() {
        let listed = placeholder("old", 12);
        // Stored in views, and read by later versions.
        assert_eq!(&*listed, format!("vacant~12~{:016x}", xxh3_64(b"old")));
        assert_eq!(excluded_at(&listed), Some(12));
        assert!(replaces(&listed, "old"));
        assert!(!replaces(&listed, "other"));
        assert_eq!(excluded_at("old"), None);
        assert!(!replaces("old", "old"));
    }
}
