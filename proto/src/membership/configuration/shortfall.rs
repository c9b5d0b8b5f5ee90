//! Detects when a cluster provides less fault tolerance than a configuration requests.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::confusables::trimmed;
use crate::escape::shell_quote;
use crate::membership::configuration::permit_limits::SortedLimits;
use crate::membership::configuration::topology::{Node, Topology};
use crate::membership::servers::identity::names_redis_cluster;
use crate::quorum::majority;

/// The ways in which the cluster's topology is less safe than the configured one, and how to fix
/// them. Covers replica counts, and the zones and hosts that keep replicas apart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortfall {
    /// The deficiencies, each as a sentence without a final period.
    deficiencies: Vec<String>,
    /// The changes that fix them, as arguments of `ringlock plan`.
    changes: Vec<String>,
    /// The configured nodes that those changes add.
    newcomers: Vec<String>,
    /// The subset of `newcomers` that is unreachable.
    unreachable: Vec<String>,
    /// The settings that would make the configuration match the cluster.
    served: Vec<String>,
}

impl Shortfall {
    /// Compares the topologies. Returns `None` if `served` is at least as safe as `configured` for
    /// every key.
    pub fn between(served: &Topology, configured: &Topology) -> Option<Self> {
        let mut found = Self {
            deficiencies: Vec::new(),
            changes: Vec::new(),
            newcomers: Vec::new(),
            unreachable: Vec::new(),
            served: Vec::new(),
        };
        found.compare_replicas(served, configured);
        // A key with one replica has nothing that zones and hosts could keep apart.
        let lacks_replicas = !found.deficiencies.is_empty();
        if configured.has_quorums() {
            found.compare_labels(served, configured);
        }
        // A label that only has another name costs no safety. Where replicas are lacking, the
        // labels are part of the remedy, because they decide where the new replicas go.
        if !lacks_replicas && !found.deficiencies.is_empty() {
            found
                .deficiencies
                .insert(0, find_crowding(served, configured)?);
        }
        (!found.deficiencies.is_empty()).then_some(found)
    }

    fn compare_replicas(&mut self, served: &Topology, configured: &Topology) {
        let overrides = served.overrides.iter().chain(&configured.overrides);
        let prefixes: BTreeSet<&str> = overrides.map(|it| it.prefix.as_str()).collect();
        let of_prefix = |prefix: &str| (served.replicas_of(prefix), configured.replicas_of(prefix));
        let mut pairs = vec![(None, (served.replicas, configured.replicas))];
        pairs.extend(prefixes.into_iter().map(|it| (Some(it), of_prefix(it))));
        pairs.retain(|(_, (has, wants))| has < wants);
        if pairs.is_empty() {
            return;
        }
        // More replicas may need the nodes that the cluster does not have yet.
        let is_served = |node: &&Node| served.nodes.iter().any(|known| known.name == node.name);
        let newcomers = configured.nodes.iter().filter(|node| !is_served(node));
        for node in newcomers {
            self.newcomers.push(node.name.clone());
            self.changes.push(node.addition());
        }
        for (prefix, (has, wants)) in pairs {
            let (keys, option) = match prefix {
                Some(prefix) => (
                    format!("keys that begin with {prefix:?}"),
                    format!(" {}", shell_quote(&format!("--prefix={prefix}"))),
                ),
                None => ("keys".into(), String::new()),
            };
            self.deficiencies
                .push(format!("{keys} have {has} of {wants} configured replicas"));
            self.changes.push(format!("replicas {wants}{option}"));
            let of = prefix.map_or_else(String::new, |prefix| format!(" for {prefix:?}"));
            self.served.push(format!("replicas = {has}{of}"));
        }
    }

    fn compare_labels(&mut self, served: &Topology, configured: &Topology) {
        for node in &configured.nodes {
            let Some(known) = served.nodes.iter().find(|known| known.name == node.name) else {
                continue;
            };
            let labels = [
                ("zone", &node.zone, &known.zone),
                ("host", &node.host, &known.host),
            ];
            let mut options = String::new();
            for (label, wanted, served) in labels {
                let served = trimmed(served.as_deref());
                let Some(wanted) = wanted.as_ref().filter(|_| *wanted != served) else {
                    continue;
                };
                let name = &node.name;
                self.served.push(match &served {
                    Some(served) => format!("{label} = {served:?} for node {name}"),
                    None => format!("no {label} for node {name}"),
                });
                let served = match served {
                    Some(served) => format!("{served:?}"),
                    None => "none".into(),
                };
                self.deficiencies.push(format!(
                    "the {label} of node {name} is {served} in the cluster but {wanted:?} in the configuration"
                ));
                options += &format!(" {}", shell_quote(&format!("--{label}={wanted}")));
            }
            if !options.is_empty() {
                let name = shell_quote(&node.name);
                self.changes.push(format!("relabel {name}{options}"));
            }
        }
    }

    /// Records which nodes are unreachable and therefore cannot join.
    #[must_use]
    pub fn with_unreachable(mut self, silent: impl Fn(&str) -> bool) -> Self {
        let away = self.newcomers.iter().filter(|name| silent(name));
        self.unreachable = away.cloned().collect();
        self
    }

    /// Returns advice for the operator. It covers changing either the cluster or the configuration,
    /// because the configuration may be the outdated one.
    pub fn remedy(&self) -> String {
        let (changes, served) = (self.changes.join(" --and "), self.served.join(", "));
        if self.unreachable.is_empty() {
            return format!(
                "run `ringlock plan --out plan.json {changes}`, then `ringlock apply plan.json`; \
                 or, if the configuration is older than the cluster's last change, update it to: \
                 {served}"
            );
        }
        let away = self.unreachable.join(", ");
        format!(
            "the cluster does not have {away}, which must be reachable to add replicas: bring \
             them back, but first delete ringlock's state on any that a force has abandoned; or, \
             if the configuration is older than the cluster's last \
             change, remove {away} from it and set: {served}"
        )
    }
}

/// Describes a replica set of `served` that the configured labels would not allow: it has two
/// replicas on one host, or so many in one zone that the others are no majority.
fn find_crowding(served: &Topology, configured: &Topology) -> Option<String> {
    let overrides = served.overrides.iter().chain(&configured.overrides);
    let prefixes = overrides.map(|it| it.prefix.as_str()).chain([""]);
    let quorums = prefixes.filter(|prefix| configured.replicas_of(prefix) > 1);
    let sizes: BTreeSet<usize> = quorums.map(|prefix| served.replicas_of(prefix)).collect();
    let nodes = configured.nodes.iter();
    let by_name: BTreeMap<&str, &Node> = nodes.map(|node| (&*node.name, node)).collect();
    sizes.into_iter().find_map(|size| {
        let sets = match served.replica_sets(size) {
            Ok(sets) => sets,
            Err(error) => return Some(error.to_string()),
        };
        let node = |&index| by_name.get(sets.ring().member(index).name());
        sets.sets().find_map(|set| {
            let nodes = || set.iter().filter_map(node);
            let hosts = nodes().filter_map(|node| node.host.as_deref());
            let zones = nodes().filter_map(|node| node.zone.as_deref());
            let on_host = exceeding(hosts.collect(), 1).map(|found| ("on host", found));
            let in_zone = || exceeding(zones.collect(), size - majority(size));
            let (place, (label, count)) = on_host.or_else(|| Some(("in zone", in_zone()?)))?;
            Some(format!(
                "some keys have {count} of their {size} replicas {place} {label:?}"
            ))
        })
    })
}

/// Returns a label that occurs more than `limit` times, and how often.
fn exceeding(labels: Vec<&str>, limit: usize) -> Option<(&str, usize)> {
    let count = |label: &str| labels.iter().filter(|other| **other == label).count();
    let mut counts = labels.iter().map(|&label| (label, count(label)));
    counts.find(|&(_, count)| count > limit)
}

#[doc(hidden)]
impl Topology {
    /// Returns true if any key has several replicas.
    pub fn has_quorums(&self) -> bool {
        let mut overridden = self.overrides.iter().map(|other| other.replicas);
        self.replicas > 1 || overridden.any(|replicas| replicas > 1)
    }
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.deficiencies.join("; "))
    }
}

#[doc(hidden)]
impl Node {
    /// Returns the `ringlock plan` arguments that add this node.
    pub fn addition(&self) -> String {
        let mut words = vec![
            "add".into(),
            shell_quote(&self.name),
            "--url".into(),
            shell_quote(&self.address),
        ];
        if self.weight != 1 {
            words.push(format!("--weight={}", self.weight));
        }
        // In Redis Cluster, the tag's hash slot may move before the node joins, so `plan` looks up
        // the host.
        let host = self.host.as_ref();
        let host = host.filter(|_| !names_redis_cluster(&self.address));
        for (label, value) in [("zone", self.zone.as_ref()), ("host", host)] {
            words.extend(value.map(|value| shell_quote(&format!("--{label}={value}"))));
        }
        words.join(" ")
    }
}

/// Returns true if every semaphore of `stored` also exists in `configured`, with no more permits.
pub(crate) fn keeps_permit_limits(stored: &Topology, configured: &Topology) -> bool {
    let mut limits = stored.permits.iter().chain(&configured.permits);
    let [stored, configured] = [stored, configured].map(|it| SortedLimits::new(&it.permits));
    limits.all(|limit| {
        let own = configured.permits_of(&limit.prefix);
        let stored = stored.permits_of(&limit.prefix);
        stored.is_none_or(|stored| own.is_some_and(|own| own <= stored))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::configuration::topology::Override;

    fn with(names: &[&str], replicas: usize, overrides: &[(&str, usize)]) -> Topology {
        let mut topology = Topology::sample(names, replicas);
        topology.overrides = overrides
            .iter()
            .map(|&(prefix, replicas)| Override {
                prefix: prefix.into(),
                replicas,
            })
            .collect();
        for node in &mut topology.nodes {
            node.address = format!("redis://{}", node.name);
        }
        topology
    }

    #[test]
    fn an_equal_or_safer_topology_has_no_shortfall() {
        let names = ["a", "b", "c"];
        let quorum = with(&names, 3, &[]);
        for (served, configured) in [
            (&quorum, &quorum),
            (&quorum, &with(&names, 1, &[])),
            (&quorum, &with(&names, 1, &[("x/", 3)])),
            (
                &with(&names, 1, &[("x/", 3)]),
                &with(&names, 1, &[("x/y", 3)]),
            ),
            (&with(&names, 3, &[]), &with(&names[..1], 1, &[])),
        ] {
            assert_eq!(Shortfall::between(served, configured), None);
        }
        // Labels keep replicas apart, and here each key has one.
        let mut labelled = with(&names, 1, &[]);
        labelled.nodes[0].zone = Some("eu-1".into());
        assert_eq!(Shortfall::between(&with(&names, 1, &[]), &labelled), None);
    }

    #[test]
    fn each_shortfall_has_its_change() {
        let names = ["a", "b", "c"];
        let mut four = with(&["a", "b", "c", "d"], 3, &[]);
        four.nodes[0].host = Some("rack7".into());
        let mut labelled = four.clone();
        labelled.nodes[1].zone = Some("eu 1".into());
        labelled.nodes[1].host = Some("rack7".into());
        let cases = [
            (
                with(&names, 1, &[]),
                with(&names, 3, &[]),
                "keys have 1 of 3 configured replicas",
                "replicas 3",
            ),
            (
                with(&names, 1, &[]),
                with(&names, 1, &[("billing/", 3)]),
                "keys that begin with \"billing/\" have 1 of 3 configured replicas",
                "replicas 3 --prefix=billing/",
            ),
            // An exception of the cluster that the configuration does not have.
            (
                with(&names, 3, &[("it's/", 1)]),
                with(&names, 3, &[]),
                "keys that begin with \"it's/\" have 1 of 3 configured replicas",
                r"replicas 3 '--prefix=it'\''s/'",
            ),
            (
                with(&names[..1], 1, &[]),
                with(&names, 3, &[]),
                "keys have 1 of 3 configured replicas",
                "add b --url redis://b --and add c --url redis://c --and replicas 3",
            ),
            (
                four,
                labelled,
                "some keys have 2 of their 3 replicas on host \"rack7\"; \
                 the zone of node b is none in the cluster but \"eu 1\" in the configuration; \
                 the host of node b is none in the cluster but \"rack7\" in the configuration",
                "relabel b '--zone=eu 1' --host=rack7",
            ),
        ];
        for (served, configured, lacks, changes) in cases {
            let found = Shortfall::between(&served, &configured).unwrap();
            assert_eq!(found.to_string(), lacks);
            let command = format!("`ringlock plan --out plan.json {changes}`");
            assert!(found.remedy().contains(&command), "{}", found.remedy());
        }
    }

    #[test]
    fn labels_fall_short_only_where_replicas_share_one() {
        let labeled = |replicas, is_zone: bool, labels: &str| {
            let mut topology = with(&["a", "b", "c", "d", "e"], replicas, &[]);
            for (node, label) in topology.nodes.iter_mut().zip(labels.chars()) {
                let field = if is_zone {
                    &mut node.zone
                } else {
                    &mut node.host
                };
                *field = (label != '-').then(|| label.into());
            }
            topology
        };
        for is_zone in [false, true] {
            for (served, configured, is_short) in [
                ("11234", "55678", false),
                ("-----", "12345", false),
                ("11234", "12345", false),
                ("11234", "2----", false),
                ("12345", "11234", true),
                ("11234", "12234", true),
                ("-----", "11---", true),
            ] {
                let [has, wants] = [served, configured].map(|it| labeled(3, is_zone, it));
                let found = Shortfall::between(&has, &wants);
                assert_eq!(found.is_some(), is_short, "{served} {configured}");
            }
        }
        // Five replicas keep a majority without a zone that has two of them.
        let five = labeled(5, true, "-----");
        assert_eq!(Shortfall::between(&five, &labeled(3, true, "11223")), None);
        assert!(Shortfall::between(&five, &labeled(3, true, "11123")).is_some());
    }

    #[test]
    fn unreachable_nodes_are_not_to_be_added() {
        let (served, configured) = (with(&["c"], 1, &[]), with(&["a", "b", "c"], 3, &[]));
        let found = Shortfall::between(&served, &configured).unwrap();
        let found = found.with_unreachable(|name| name != "b");
        let remedy = found.remedy();
        assert!(!remedy.contains('`'), "no command helps: {remedy}");
        assert!(
            remedy.contains("remove a from it") && remedy.contains("replicas = 1"),
            "{remedy}"
        );
    }
}
