//! The edits that turn one configuration file into another, as instructions.

use std::collections::{BTreeMap, BTreeSet};

use super::find_node;
use crate::membership::configuration::topology::{Node, Topology};

pub(super) const FORBID_INIT: &str = "[router]: set init = \"never\"";
pub(super) const RESTORE_INIT: &str = "[router]: set init back to what it was";

/// Returns the edits from a file that describes `old` to one that describes `new`.
pub(super) fn between(old: &Topology, new: &Topology, other_logins: &[String]) -> Vec<String> {
    let mut edits = Vec::new();
    for ((section, key, before), (.., after)) in settings(old).into_iter().zip(settings(new)) {
        if before != after {
            edits.push(format!("[{section}]: set {key} = {after}"));
        }
    }
    let [before, after] = [old, new].map(|topology| {
        let overrides = topology.overrides.iter();
        overrides.map(|it| (&*it.prefix, it.replicas)).collect()
    });
    edits.extend(by_prefix("override", "replicas", &before, &after));
    let [before, after] = [old, new].map(|topology| {
        let limits = topology.permits.iter();
        limits.map(|it| (&*it.prefix, it.permits.into())).collect()
    });
    edits.extend(by_prefix("permits", "permits", &before, &after));
    for node in &old.nodes {
        let name = quoted(&node.name);
        let Some(changed) = find_node(new, &node.name) else {
            edits.push(format!("remove [[node]] {name}"));
            continue;
        };
        for ((key, before), (_, after)) in fields(node).into_iter().zip(fields(changed)) {
            match after {
                _ if before == after => {}
                Some(value) => edits.push(format!("[[node]] {name}: set {key} = {value}")),
                None => edits.push(format!("[[node]] {name}: remove {key}")),
            }
        }
    }
    let is_new = |node: &&Node| find_node(old, &node.name).is_none();
    for node in new.nodes.iter().filter(is_new) {
        let mut edit = format!("add [[node]] with name = {}", quoted(&node.name));
        for (key, value) in fields(node) {
            edit.extend(value.map(|value| format!(", {key} = {value}")));
        }
        if other_logins.contains(&node.name) {
            edit += ", and its credentials";
        }
        edits.push(edit);
    }
    edits
}

pub(super) fn limit_ttl(millis: u64) -> String {
    format!("[router]: set ttl = {} or less", duration(millis))
}

pub(super) fn on_mismatch(value: &str) -> String {
    format!("[router]: set on_mismatch = {}", quoted(value))
}

/// Returns the section, key and value of each setting that a file has once.
fn settings(topology: &Topology) -> [(&'static str, &'static str, String); 8] {
    let shared_leases = topology.shared_leases.to_string();
    let on_data_loss = quoted(&topology.on_data_loss().to_string());
    [
        ("router", "replicas", topology.replicas.to_string()),
        ("router", "max_ttl", duration(topology.max_ttl_ms)),
        ("router", "view_lease", duration(topology.view_lease_ms)),
        ("router", "shared_leases", shared_leases),
        ("router", "failover", topology.failover().to_string()),
        ("router", "on_data_loss", on_data_loss),
        ("ring", "format", quoted(&topology.format.to_string())),
        ("ring", "vnodes", topology.vnodes.to_string()),
    ]
}

/// Returns the key and value of each setting of a node; `None` for the default.
fn fields(node: &Node) -> [(&'static str, Option<String>); 5] {
    let weight = (node.weight != 1).then(|| node.weight.to_string());
    [
        ("url", Some(quoted(&node.address))),
        ("weight", weight),
        ("zone", node.zone.as_deref().map(quoted)),
        ("host", node.host.as_deref().map(quoted)),
        ("anchor", node.anchor.as_deref().map(quoted)),
    ]
}

fn by_prefix(
    table: &str,
    key: &str,
    old: &BTreeMap<&str, usize>,
    new: &BTreeMap<&str, usize>,
) -> Vec<String> {
    let prefixes: BTreeSet<&str> = old.keys().chain(new.keys()).copied().collect();
    let changed = prefixes.into_iter().filter(|it| old.get(it) != new.get(it));
    let edit = |prefix| {
        let name = quoted(prefix);
        match (old.get(prefix), new.get(prefix)) {
            (_, None) => format!("remove [[{table}]] {name}"),
            (None, Some(value)) => format!("add [[{table}]] with prefix = {name}, {key} = {value}"),
            (Some(_), Some(value)) => format!("[[{table}]] {name}: set {key} = {value}"),
        }
    };
    changed.map(edit).collect()
}

/// Quotes `text` for TOML, which accepts JSON's string escapes but not those of `{:?}`.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

fn duration(millis: u64) -> String {
    if millis.is_multiple_of(1000) {
        format!("\"{}s\"", millis / 1000)
    } else {
        format!("\"{millis}ms\"")
    }
}
