//! What a node's nonce tells of its data.
//!
//! Before a planned restart a node is *sealed*: it takes a nonce that names the one before,
//! `BEFORE>FRESH-sealed`, and grants nothing under it. So whatever copy of its data has such
//! a nonce, also one that was saved early or that a replica received late, has every entry
//! that was made under `BEFORE`. When the node is back, it gets `BEFORE>FRESH`, under which
//! it is readmitted without a wait.
//!
//! That holds once. The view then lists the new nonce, and a copy that was sealed under
//! `BEFORE` says nothing of what was granted since.
//!
//! The texts are nonces like any other to routers that do not know this: they compare them,
//! and let such a node wait.

use crate::node::message::{Ballot, Nonce};

/// Between two nonces of one node, the older one first.
const THEN: char = '>';

/// The end of the nonce of a node that is sealed.
const SEALED: &str = "-sealed";

/// How many earlier nonces a text names at most. A lease must be extended once within so
/// many planned restarts of a node.
const EARLIER: usize = 3;

/// The nonce that seals a node whose nonce is `own`. `fresh` was never used.
pub fn sealed(own: &str, fresh: &str) -> Nonce {
    let mut line: Vec<&str> = own.rsplit(THEN).take(EARLIER).collect();
    line.reverse();
    format!("{}{THEN}{fresh}{SEALED}", line.join(">")).into()
}

/// The next nonce of a node that has the nonce `own`, has served nothing under it, and is
/// [whole](is_whole).
pub fn unsealed(own: &str, fresh: &str) -> Nonce {
    match own.rsplit_once(THEN) {
        Some((before, _)) => format!("{before}{THEN}{fresh}").into(),
        None => fresh.into(),
    }
}

/// Whether a node with this nonce is sealed, unless it serves.
pub fn is_sealed(nonce: &str) -> bool {
    has_lineage(nonce) && nonce.ends_with(SEALED)
}

/// Returns the ballot that a node must have promised last to take this sealed nonce (M12).
/// Seals of earlier versions have none.
pub fn seal_ballot(nonce: &str) -> Option<Ballot> {
    latest(nonce).strip_suffix(SEALED)?.parse().ok()
}

/// Returns true if the nonce names an earlier one.
pub fn has_lineage(nonce: &str) -> bool {
    nonce.contains(THEN)
}

/// Whether a node that serves nothing under `nonce` has every entry that it made as a member
/// with the nonce `listed`.
pub fn is_whole(nonce: &str, listed: &str) -> bool {
    nonce.rsplit(THEN).nth(1) == Some(latest(listed))
}

/// Whether a node that was a member under both nonces has kept its entries in between.
pub fn is_unbroken(one: &str, other: &str) -> bool {
    let follows = |nonce: &str, before: &str| {
        let mut earlier = nonce.rsplit(THEN).skip(1);
        earlier.any(|earlier| earlier == latest(before))
    };
    one == other || follows(one, other) || follows(other, one)
}

/// Returns the earliest nonce that `nonce` names, or `nonce` itself.
pub(super) fn oldest(nonce: &str) -> &str {
    nonce.split(THEN).next().unwrap_or(nonce)
}

fn latest(nonce: &str) -> &str {
    nonce.rsplit(THEN).next().unwrap_or(nonce)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sealed_copy_is_whole_until_its_node_is_back() {
        let sealed = sealed("a", "s");
        assert!(is_sealed(&sealed) && is_whole(&sealed, "a"));
        let back = unsealed(&sealed, "b");
        assert!(!is_sealed(&back) && is_whole(&back, "a"));
        assert!(is_unbroken("a", &back) && is_unbroken(&back, "a"));
        // The view lists `back` now: neither copy counts any more.
        let again = unsealed(&sealed, "c");
        for copy in [&*sealed, &*back, &*again, "a", "x"] {
            assert!(!is_whole(copy, &back), "{copy}");
        }
        assert!(!is_unbroken(&again, &back));
    }

    #[test]
    fn a_line_of_restarts_is_unbroken_and_short() {
        let mut nonce = Nonce::from("0".repeat(32));
        let mut line = vec![Nonce::clone(&nonce)];
        for restart in 1..9 {
            let fresh = format!("{restart:032x}");
            let sealed = sealed(&nonce, &fresh);
            assert!(sealed.len() < 256, "servers' answers are longer");
            assert!(is_whole(&sealed, &nonce));
            nonce = unsealed(&sealed, &fresh);
            line.push(Nonce::clone(&nonce));
        }
        let unbroken = |known: &&Nonce| is_unbroken(known, &nonce);
        assert_eq!(line.iter().filter(unbroken).count(), 1 + EARLIER);
    }
}
