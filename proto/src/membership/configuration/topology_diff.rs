//! Human-readable differences between two topologies.

use std::collections::{BTreeMap, BTreeSet};

use crate::confusables::trimmed;
use crate::membership::configuration::topology::{Node, Override, PermitLimit, Topology};
use crate::membership::servers::identity::differing_databases;

/// The values of a setting by prefix.
type Settings = BTreeMap<String, String>;

/// How a comparison names its two topologies.
struct Sides {
    old: &'static str,
    new: &'static str,
    only_old: &'static str,
    only_new: &'static str,
    /// Whether addresses are compared too.
    with_addresses: bool,
}

const CONFIGURED: Sides = Sides {
    old: "in the cluster",
    new: "in the configuration",
    only_old: "is in the cluster but not in the configuration",
    only_new: "is in the configuration but not in the cluster",
    with_addresses: false,
};

const OVERRIDDEN: Sides = Sides {
    old: "in the stored view",
    new: "now",
    only_old: "was removed",
    only_new: "was added",
    with_addresses: true,
};

const CHANGE: Sides = Sides {
    old: "now",
    new: "after the change",
    only_old: "leaves",
    only_new: "joins",
    with_addresses: true,
};

#[doc(hidden)]
impl Topology {
    /// Describes each change from this topology to `next`, as a sentence without a final period.
    pub fn changes_to(&self, next: &Self) -> Vec<String> {
        CHANGE.compare(self, next)
    }
}

#[doc(hidden)]
impl Topology {
    /// Describes only the changes to permit limits.
    pub fn permits_to(&self, next: &Self) -> Vec<String> {
        CHANGE.permits(self, next)
    }
}

/// Describes how the `configured` topology differs from the `served` one.
pub fn differences(served: &Topology, configured: &Topology) -> Vec<String> {
    CONFIGURED.compare(served, configured)
}

/// Describes what a bootstrap changed by starting `started` instead of the `stored` topology.
pub fn overridden_settings(stored: &Topology, started: &Topology) -> Vec<String> {
    OVERRIDDEN.compare(stored, started)
}

impl Sides {
    fn compare(&self, old: &Topology, new: &Topology) -> Vec<String> {
        let mut found = self.settings(old, new);
        found.extend(self.nodes(&old.nodes, &new.nodes));
        found.extend(self.overrides(old, new));
        found.extend(self.permits(old, new));
        found
    }

    fn settings(&self, old: &Topology, new: &Topology) -> Vec<String> {
        let settings = |topology: &Topology| {
            [
                ("router.replicas", topology.replicas.to_string()),
                ("router.max_ttl", format!("{:?}", topology.max_ttl())),
                ("router.view_lease", format!("{:?}", topology.view_lease())),
                ("router.shared_leases", topology.shared_leases.to_string()),
                ("router.failover", topology.failover().to_string()),
                ("router.on_data_loss", topology.on_data_loss().to_string()),
                ("ring.format", topology.format.to_string()),
                ("ring.vnodes", topology.vnodes.to_string()),
            ]
        };
        let pairs = settings(old).into_iter().zip(settings(new));
        let found = pairs.filter_map(|((what, old), (_, new))| self.differ(what, &old, &new));
        found.chain(self.key_prefix(old, new)).collect()
    }

    /// Describes a difference in key prefixes. Unlike with other settings, a router that has a
    /// non-default prefix keeps it instead of adopting the cluster's (C12).
    fn key_prefix(&self, old: &Topology, new: &Topology) -> Option<String> {
        let quoted = |prefix| format!("\"{prefix}\"");
        let (before, after) = (old.key_prefix()?, new.key_prefix()?);
        let differs = self.differ("router.key_prefix", &quoted(before), &quoted(after))?;
        Some(format!(
            "{differs}: routers that disagree on this setting can hold the same key at once"
        ))
    }

    fn nodes(&self, old: &[Node], new: &[Node]) -> Vec<String> {
        let mut found = Vec::new();
        for before in old {
            let name = &before.name;
            match new.iter().find(|after| after.name == *name) {
                Some(after) => found.extend(self.node(before, after)),
                None => found.push(format!("node {name} {}", self.only_old)),
            }
        }
        for after in new {
            if !old.iter().any(|before| before.name == after.name) {
                found.push(format!("node {} {}", after.name, self.only_new));
            }
        }
        found
    }

    fn node(&self, old: &Node, new: &Node) -> Vec<String> {
        // A label stored in the cluster may have surrounding whitespace. A configured one never
        // does.
        let label = |label: &Option<String>| {
            let label = if self.with_addresses {
                label.clone()
            } else {
                trimmed(label.as_deref())
            };
            label.unwrap_or_else(|| "none".into())
        };
        let address = |node: &Node| {
            if self.with_addresses {
                node.address.clone()
            } else {
                String::new()
            }
        };
        // A node may be reached at different addresses, but not in another database
        // of its server, which has none of the locks.
        let databases = match differing_databases(&old.address, &new.address) {
            Some((before, after)) if !self.with_addresses => (before.to_owned(), after.to_owned()),
            _ => Default::default(),
        };
        let sides = [
            ("weight", old.weight.to_string(), new.weight.to_string()),
            ("zone", label(&old.zone), label(&new.zone)),
            ("anchor", label(&old.anchor), label(&new.anchor)),
            ("host", label(&old.host), label(&new.host)),
            ("address", address(old), address(new)),
            ("database", databases.0, databases.1),
        ];
        sides
            .into_iter()
            .filter_map(|(what, before, after)| {
                self.differ(&format!("the {what} of node {}", old.name), &before, &after)
            })
            .collect()
    }

    fn overrides(&self, old: &Topology, new: &Topology) -> Vec<String> {
        let of = |topology: &Topology| -> Settings {
            let overrides = topology.overrides.iter();
            let pair = |known: &Override| (known.prefix.clone(), known.replicas.to_string());
            overrides.map(pair).collect()
        };
        self.by_prefix("override", &of(old), &of(new))
    }

    fn permits(&self, old: &Topology, new: &Topology) -> Vec<String> {
        let of = |topology: &Topology| -> Settings {
            let limits = topology.permits.iter();
            let pair = |limit: &PermitLimit| (limit.prefix.clone(), limit.permits.to_string());
            limits.map(pair).collect()
        };
        self.by_prefix("number of permits", &of(old), &of(new))
    }

    fn by_prefix(&self, what: &str, old: &Settings, new: &Settings) -> Vec<String> {
        let prefixes: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
        let differ = |prefix: &String| {
            let value = |settings: &Settings| settings.get(prefix).cloned();
            let value = |settings| value(settings).unwrap_or_else(|| "none".into());
            let what = format!("the {what} of prefix {prefix:?}");
            self.differ(&what, &value(old), &value(new))
        };
        prefixes.into_iter().filter_map(differ).collect()
    }

    fn differ(&self, what: &str, old: &str, new: &str) -> Option<String> {
        (old != new).then(|| format!("{what} is {old} {} and {new} {}", self.old, self.new))
    }
}
