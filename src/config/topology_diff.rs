//! How a configured topology differs from the one that a cluster serves.

use crate::config::{Config, Init, NodeConfig, OnMismatch};
use crate::proto::membership::decision::{Knowledge, Source};
use crate::proto::membership::topology::Topology;
use crate::proto::membership::topology_diff::differences;

#[doc(hidden)]
impl Config {
    /// Returns the configured topology in canonical order. Addresses are left empty, because
    /// clients may reach the same node at different addresses.
    pub fn layout(&self) -> Topology {
        self.topology(|_| String::new())
    }

    /// Returns what a new process with this configuration knows. `address` returns a node's address.
    pub fn knowledge(&self, address: impl Fn(&NodeConfig) -> String) -> Knowledge {
        let source = match self.router.on_mismatch {
            _ if self.only_seeds => Source::Urls,
            OnMismatch::Follow => Source::File,
            OnMismatch::Refuse => Source::StrictFile,
        };
        let on_data_loss = self.force_on_data_loss.unwrap_or(self.router.on_data_loss);
        let mut known = Knowledge::new(
            self.topology(address).with_on_data_loss(on_data_loss),
            source,
        );
        known.may_bootstrap = self.router.init != Init::Never;
        known.is_unused = self.router.init == Init::Now;
        known.adopts_key_prefix = self.adopts_key_prefix();
        known.has_chosen_replicas = self.router.stated_replicas().is_some();
        known.is_for_force = self.force_on_data_loss.is_some();
        known
    }

    /// Returns the differences from `served`, each as a sentence without a final period. The list
    /// is empty if both topologies place every key identically and have the same time limits.
    pub fn differences(&self, served: &Topology) -> Vec<String> {
        differences(served, &self.layout())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(text: &str) -> Config {
        text.parse().unwrap()
    }

    const SERVED: &str = "[router]\nmax_ttl = \"20s\"\n\
        [[node]]\nname = \"a\"\nurl = \"memory://\"\nweight = 2\n\
        [[node]]\nname = \"b\"\nurl = \"memory://\"\nzone = \"z\"\n\
        [[override]]\nprefix = \"x/\"\nreplicas = 1\n";

    #[test]
    fn equal_topologies_have_no_differences() {
        let served = config(SERVED).layout();
        assert_eq!(config(SERVED).differences(&served), [""; 0]);
    }

    #[test]
    fn every_difference_is_reported() {
        let other = "[ring]\nformat = \"md5\"\nvnodes = 9\n[router]\nreplicas = 3\nview_lease = \"1s\"\n\
            [[node]]\nname = \"a\"\nurl = \"memory://\"\nhost = \"h\"\n\
            [[node]]\nname = \"c\"\nurl = \"memory://\"\n\
            [[override]]\nprefix = \"y/\"\nreplicas = 1\n";
        let found = config(other).differences(&config(SERVED).layout());
        let expected = [
            "router.replicas is 1 in the cluster and 3 in the configuration",
            "router.max_ttl is 20s in the cluster and 30s in the configuration",
            "router.view_lease is 10s in the cluster and 1s in the configuration",
            "ring.format is xxh3 in the cluster and md5 in the configuration",
            "ring.vnodes is 160 in the cluster and 9 in the configuration",
            "the weight of node a is 2 in the cluster and 1 in the configuration",
            "the host of node a is none in the cluster and h in the configuration",
            "node b is in the cluster but not in the configuration",
            "node c is in the configuration but not in the cluster",
            "the override of prefix \"x/\" is 1 in the cluster and none in the configuration",
            "the override of prefix \"y/\" is none in the cluster and 1 in the configuration",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn another_key_prefix_and_another_database_are_reported() {
        let cluster = |prefix: &str, address: &str| {
            let text = format!(
                "[router]\nkey_prefix = {prefix:?}\n[[node]]\nname = \"a\"\nurl = \"memory://\"\n"
            );
            let mut topology = config(&text).layout().named("c0ffee");
            topology.nodes[0].address = address.into();
            topology
        };
        let served = cluster("app:", "redis://one");
        for (configured, expected) in [
            (cluster("app:", "redis://two"), ""),
            (cluster("app:", "unix:///s"), ""),
            (cluster("app:", ""), ""),
            (
                cluster("shop:", "redis://one"),
                "router.key_prefix is \"app:\" in the cluster and \"shop:\" in the configuration: \
                 routers that disagree on this setting can hold the same key at once",
            ),
            (
                cluster("app:", "redis://two/3"),
                "the database of node a is 0 in the cluster and 3 in the configuration",
            ),
            (
                cluster("app:", "unix:///s?db=3"),
                "the database of node a is 0 in the cluster and 3 in the configuration",
            ),
        ] {
            assert_eq!(differences(&served, &configured).join("; "), expected);
            let shares = !expected.contains("key_prefix");
            assert_eq!(served.agrees_with(&configured), shares, "{expected}");
        }
        // A stored topology may have no prefix to compare.
        let mut old = served;
        old.key_prefix = None;
        assert!(differences(&old, &cluster("shop:", "")).is_empty());
    }

    #[test]
    fn a_change_is_reported_in_its_own_words() {
        let old = config(SERVED).layout();
        let mut new = old.clone();
        new.replicas = 3;
        new.nodes[0].name = "c".into();
        new.nodes[1].address = "redis://elsewhere".into();
        let expected = [
            "router.replicas is 1 now and 3 after the change",
            "node a leaves",
            "the address of node b is  now and redis://elsewhere after the change",
            "node c joins",
        ];
        assert_eq!(old.changes_to(&new), expected);
    }
}
