//! Nonces that prove that a node kept its entries across a planned restart (M7, M8).
//!
//! Before the restart, the node is *sealed*: it stops granting locks and stores the nonce
//! `BEFORE>FRESH-sealed`, which embeds its previous nonce. Any copy of the data with this nonce,
//! whether a snapshot or a replica, therefore has every entry created under `BEFORE`. After the
//! restart, the node gets the nonce `BEFORE>FRESH` and is readmitted without a wait.
//!
//! The proof works only once. After the view lists the new nonce, a copy that was sealed under
//! `BEFORE` may lack later grants.

use crate::node::message::{Ballot, Nonce};

/// Separates the successive nonces of a node, oldest first.
const LINEAGE_SEPARATOR: char = '>';

/// The suffix of a sealed node's nonce.
const SEALED: &str = "-sealed";

/// The maximum number of earlier nonces that a nonce embeds. A lease must be extended at least once
/// within this many planned restarts of a node.
const MAX_LINEAGE_LEN: usize = 3;

/// Returns the nonce that seals a node whose nonce is `own`. `fresh` must never have been used.
pub fn sealed(own: &str, fresh: &str) -> Nonce {
    let mut line: Vec<&str> = own
        .rsplit(LINEAGE_SEPARATOR)
        .take(MAX_LINEAGE_LEN)
        .collect();
    line.reverse();
    format!("{}{LINEAGE_SEPARATOR}{fresh}{SEALED}", line.join(">")).into()
}

/// Returns the next nonce for a node that has served nothing under `own` and [has all its
/// entries](has_all_entries).
pub fn unsealed(own: &str, fresh: &str) -> Nonce {
    match own.rsplit_once(LINEAGE_SEPARATOR) {
        Some((before, _)) => format!("{before}{LINEAGE_SEPARATOR}{fresh}").into(),
        None => fresh.into(),
    }
}

/// Returns true if `nonce` is a seal. A node with such a nonce is sealed unless it serves a view.
pub fn is_sealed(nonce: &str) -> bool {
    has_lineage(nonce) && nonce.ends_with(SEALED)
}

/// Returns the ballot that a node must have promised last to take this sealed nonce (M12).
/// A stored seal may have none.
pub fn seal_ballot(nonce: &str) -> Option<Ballot> {
    latest(nonce).strip_suffix(SEALED)?.parse().ok()
}

/// Returns true if the nonce names an earlier one.
pub fn has_lineage(nonce: &str) -> bool {
    nonce.contains(LINEAGE_SEPARATOR)
}

/// Returns true if a non-serving node with `nonce` has every entry that it created as a member
/// under `listed`.
pub fn has_all_entries(nonce: &str, listed: &str) -> bool {
    nonce.rsplit(LINEAGE_SEPARATOR).nth(1) == Some(latest(listed))
}

/// Returns true if a node that was a member under both nonces has kept its entries in between.
pub fn same_lineage(one: &str, other: &str) -> bool {
    one == other || follows(one, other) || follows(other, one)
}

/// Returns true if `nonce` comes from a seal of a node that had the nonce `before`.
pub(crate) fn follows(nonce: &str, before: &str) -> bool {
    let mut earlier = nonce.rsplit(LINEAGE_SEPARATOR).skip(1);
    earlier.any(|earlier| earlier == latest(before))
}

/// Returns the earliest nonce that `nonce` names, or `nonce` itself.
pub(crate) fn oldest(nonce: &str) -> &str {
    nonce.split(LINEAGE_SEPARATOR).next().unwrap_or(nonce)
}

fn latest(nonce: &str) -> &str {
    nonce.rsplit(LINEAGE_SEPARATOR).next().unwrap_or(nonce)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sealed_copy_has_all_entries_until_its_node_is_back() {
        let sealed = sealed("a", "s");
        assert!(is_sealed(&sealed) && has_all_entries(&sealed, "a"));
        let back = unsealed(&sealed, "b");
        assert!(!is_sealed(&back) && has_all_entries(&back, "a"));
        assert!(same_lineage("a", &back) && same_lineage(&back, "a"));
        // The view lists `back` now: neither copy counts any more.
        let again = unsealed(&sealed, "c");
        for copy in [&*sealed, &*back, &*again, "a", "x"] {
            assert!(!has_all_entries(copy, &back), "{copy}");
        }
        assert!(!same_lineage(&again, &back));
    }

    #[test]
    fn restarts_keep_a_bounded_lineage() {
        let mut nonce = Nonce::from("0".repeat(32));
        let mut line = vec![Nonce::clone(&nonce)];
        for restart in 1..9 {
            let fresh = format!("{restart:032x}");
            let sealed = sealed(&nonce, &fresh);
            assert!(sealed.len() < 256, "servers' answers are longer");
            assert!(has_all_entries(&sealed, &nonce));
            nonce = unsealed(&sealed, &fresh);
            line.push(Nonce::clone(&nonce));
        }
        let unbroken = |known: &&Nonce| same_lineage(known, &nonce);
        assert_eq!(line.iter().filter(unbroken).count(), 1 + MAX_LINEAGE_LEN);
    }
}
