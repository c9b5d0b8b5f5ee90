//! Formats a node for a configuration file.

use std::fmt;

use ringlock_proto::membership::topology::Node;
use serde_json::Value;

/// Accompanies every address that is printed for use in a configuration file.
pub(crate) const CREDENTIALS_NOTE: &str =
    "urls are shown without credentials: add those that the server needs";

/// A node to print as TOML. Strings use JSON escaping, which TOML accepts.
#[derive(Debug, Default)]
pub(crate) struct NodeText<'a> {
    pub(crate) name: &'a str,
    pub(crate) url: &'a str,
    pub(crate) weight: Option<u32>,
    pub(crate) zone: Option<&'a str>,
    pub(crate) host: Option<&'a str>,
    pub(crate) anchor: Option<&'a str>,
}

impl<'a> NodeText<'a> {
    /// Describes a member with every setting that affects its ring position. The address has no
    /// credentials.
    pub(crate) fn from_node(node: &'a Node) -> Self {
        Self {
            name: &node.name,
            url: &node.address,
            weight: Some(node.weight).filter(|&weight| weight != 1),
            zone: node.zone.as_deref(),
            host: node.host.as_deref(),
            anchor: node.anchor.as_deref(),
        }
    }
}

impl fmt::Display for NodeText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "[[node]]")?;
        let labels = [
            ("name", Some(self.name)),
            ("url", Some(self.url)),
            ("zone", self.zone),
            ("host", self.host),
            ("anchor", self.anchor),
        ];
        for (field, text) in labels {
            if let Some(text) = text {
                writeln!(f, "{field} = {}", Value::from(text))?;
            }
        }
        match self.weight {
            Some(weight) => writeln!(f, "weight = {weight}"),
            None => Ok(()),
        }
    }
}
