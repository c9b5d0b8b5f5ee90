//! Rejects node names, zones and hosts that are easily confused.
//!
//! If two host labels only look alike, the operator means one machine but the ring sees two, and
//! may place two replicas of a key on it. Labels that the cluster already uses are left unchanged,
//! because all routers must place keys by the same bytes.

use std::collections::{BTreeMap, BTreeSet};

use crate::confusables::{normalize, trimmed};
use crate::membership::configuration::topology::{Layout, Node, Topology, TopologyError};
use crate::redact::redact;

/// The name of a label, and a function that reads the label from a node.
type Kind = (&'static str, fn(&Node) -> Option<&str>);

const KINDS: [Kind; 3] = [
    ("node name", |node| Some(&node.name)),
    ("zone", |node| node.zone.as_deref()),
    ("host", |node| node.host.as_deref()),
];

#[doc(hidden)]
impl Topology {
    /// Checks that this topology is valid for a new cluster.
    ///
    /// # Errors
    /// Returns the first [`TopologyError`] found.
    pub fn check_new(&self) -> Result<(), TopologyError> {
        self.check_labels(None)?;
        self.check_failover()?;
        Layout::new(self.clone(), BTreeSet::new()).map(drop)
    }

    /// Rejects names with a password or surrounding whitespace, and names, zones or hosts that look alike. Values
    /// that `served` already has are accepted.
    ///
    /// # Errors
    /// [`TopologyError::Password`], [`TopologyError::Blank`], [`TopologyError::Lookalikes`].
    pub fn check_labels(&self, served: Option<&Self>) -> Result<(), TopologyError> {
        for (what, text_of) in KINDS {
            let of_served = served.into_iter().flat_map(|served| &served.nodes);
            let known: BTreeSet<&str> = of_served.filter_map(text_of).collect();
            let mut looks: BTreeMap<String, (&str, &Node)> = BTreeMap::new();
            for node in &self.nodes {
                let Some(text) = text_of(node) else { continue };
                if what == "node name" && redact(text) != text && !known.contains(text) {
                    let name = redact(text).into_owned();
                    return Err(TopologyError::Password { name });
                }
                let written = trimmed(Some(text)).unwrap_or_default();
                if what == "node name" && written != text && !known.contains(text) {
                    let name = text.into();
                    return Err(TopologyError::Blank { name, written });
                }
                let (other, twin) = *looks.entry(normalize(text)).or_insert((text, node));
                if other != text && !(known.contains(text) && known.contains(other)) {
                    return Err(TopologyError::Lookalikes {
                        what,
                        texts: [other.into(), text.into()],
                        nodes: [twin.name.clone(), node.name.clone()],
                    });
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topology(nodes: &[[&str; 3]]) -> Topology {
        let names: Vec<&str> = nodes.iter().map(|[name, ..]| *name).collect();
        let mut topology = Topology::sample(&names, 1);
        for (node, [_, zone, host]) in topology.nodes.iter_mut().zip(nodes) {
            (node.zone, node.host) = (trimmed(Some(zone)), trimmed(Some(host)));
        }
        topology
    }

    #[test]
    fn labels_that_look_alike_are_refused_with_both_spellings() {
        for (nodes, problem) in [
            ([["a", "eu-1", "x"], ["b", "eu-2", "X2"]], ""),
            ([["a", "eu-1", "x"], ["b", "eu-1", "x"]], ""),
            (
                [["a", "eu-1", ""], ["b", "EU-1", ""]],
                "zone \"eu-1\" of node a and zone \"EU-1\" of node b",
            ),
            (
                [["a", "", "rack 7"], ["b", "", "rack\u{a0}7"]],
                "host \"rack 7\" of node a and host \"rack\\u{a0}7\" of node b",
            ),
            (
                [["a", "", "rack7"], ["b", "", "rack\u{200b}7"]],
                "\"rack\\u{200b}7\"",
            ),
            ([["a", "", ""], ["A", "", ""]], "node name \"a\""),
            ([["a", "", ""], ["b ", "", ""]], "node name \"b \""),
        ] {
            let topology = topology(&nodes);
            let found = topology.check_labels(None).err();
            let found = found.map_or_else(String::new, |error| error.to_string());
            assert!(found.contains(problem), "{found}");
            assert_eq!(found.is_empty(), problem.is_empty(), "{found}");
            assert_eq!(topology.check_labels(Some(&topology)), Ok(()));
        }
    }

    #[test]
    fn a_change_adds_no_confusable_label() {
        let served = topology(&[["a", "eu", ""], ["b", "EU", ""]]);
        let mut next = served.clone();
        next.nodes[0].weight = 2;
        assert_eq!(next.check_labels(Some(&served)), Ok(()));
        next.nodes[0].zone = Some("Eu".into());
        assert!(next.check_labels(Some(&served)).is_err());
    }
}
