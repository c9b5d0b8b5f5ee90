//! Finds prefixes that were written as patterns.

use std::collections::BTreeSet;

use ringlock::Config;
use ringlock_proto::membership::topology::Topology;

use crate::checklist::Report;
use crate::output::printable;

/// Warns of each prefix of `config` or `topology` that ends in a star, as `status` and `plan` print them.
pub(crate) fn check(config: &Config, topology: &Topology, report: &mut Report) {
    let overrides = config.overrides.iter().chain(&topology.overrides);
    let permits = config.permits.iter().chain(&topology.permits);
    let prefixes: BTreeSet<&str> = (overrides.map(|it| &*it.prefix))
        .chain(permits.map(|it| &*it.prefix))
        .chain(config.retain.iter().map(|it| &*it.prefix))
        .collect();
    for prefix in prefixes.into_iter().filter(|it| it.ends_with('*')) {
        let detail = format!(
            "the prefix \"{}\" matches only keys that have a star there",
            printable(prefix.as_bytes())
        );
        let remedy = "remove the star, unless your keys contain it";
        report.warn("prefixes", None, detail, remedy);
    }
}
