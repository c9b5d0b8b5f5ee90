//! Computes which keys cannot be locked, or have fewer replicas, because of unavailable nodes.

use std::collections::BTreeSet;

use std::fmt::Write as _;

use ringlock_proto::membership::topology::Topology;
use ringlock_proto::membership::view::View;
use ringlock_ring::fraction;
use serde::Serialize;

/// A larger share is shown as 100.0 %.
const FULL_SHARE_THRESHOLD: f64 = 0.9995;

/// The effect of unavailable nodes on all keys.
pub(crate) struct Availability {
    /// A one-sentence summary.
    pub(crate) summary: String,
    /// The details for each affected key prefix.
    pub(crate) outages: Vec<Outage>,
}

impl Availability {
    /// Creates the availability of a cluster whose view is unknown.
    pub(super) fn unknown(summary: String) -> Self {
        let outages = Vec::new();
        Self { summary, outages }
    }

    /// `out` are the members that grant nothing, and `silent` those of them that do not confirm the view.
    pub(super) fn new(view: &View, out: &BTreeSet<&str>, silent: &BTreeSet<&str>) -> Self {
        let mut outages = outages(view, out, silent);
        let lost = view.members().filter(|node| out.contains(&*node.name));
        let lost = lost.count();
        let verb = if lost == 1 { "is" } else { "are" };
        let why = format!("{lost} of {} nodes {verb} unavailable", view.len());
        let blocked = outages.iter().find(|outage| outage.blocked > 0.0);
        let summary = match blocked {
            _ if lost == 0 => "all keys can be locked".into(),
            None => format!("all keys can be locked; {why}"),
            Some(_)
                if outages
                    .iter()
                    .all(|outage| outage.blocked > FULL_SHARE_THRESHOLD) =>
            {
                format!("no key can be locked: {why}")
            }
            Some(some) if some.prefix.is_empty() => {
                format!(
                    "{} of the keys cannot be locked: {why}",
                    percent(some.blocked)
                )
            }
            Some(_) => format!("some keys cannot be locked: {why}"),
        };
        outages.retain(|outage| outage.blocked + outage.weakened > 0.0);
        Self { summary, outages }
    }

    /// Returns true if no key can be locked.
    pub(super) fn is_stopped(&self) -> bool {
        self.summary.starts_with("no key")
    }

    /// Formats the summary and any details that it does not cover.
    pub(crate) fn human(&self) -> String {
        let mut text = self.summary.clone();
        let is_stopped = self
            .outages
            .iter()
            .all(|outage| outage.blocked > FULL_SHARE_THRESHOLD);
        for outage in self
            .outages
            .iter()
            .filter(|_| !is_stopped && !self.is_stopped())
        {
            if !outage.prefix.is_empty() || outage.weakened > 0.0 {
                let _ = write!(text, "\n{}", human(outage));
            }
        }
        text
    }
}

/// The effect of unavailable nodes on the keys of one prefix.
#[derive(Debug, PartialEq, Serialize)]
pub(crate) struct Outage {
    /// The key prefix; empty for keys without an override.
    prefix: String,
    replicas: usize,
    /// The share of these keys that cannot be locked, because most of their replicas are
    /// unavailable; from 0 to 1.
    pub(super) blocked: f64,
    /// The share that can be locked, but has lost replicas.
    weakened: f64,
}

impl Outage {
    fn shares(&self) -> (f64, f64) {
        (self.blocked, self.weakened)
    }
}

/// Returns the outage for every prefix, including unaffected ones. During a membership change a key
/// needs both topologies, so the larger outage is reported.
fn outages(view: &View, out: &BTreeSet<&str>, silent: &BTreeSet<&str>) -> Vec<Outage> {
    let is_up = |node| !silent.contains(&*view.member(node).name);
    let mut found: Vec<Outage> = Vec::new();
    for side @ (topology, _) in view.sides() {
        let overrides = topology.overrides.iter();
        let prefixes = overrides.map(|exception| (&*exception.prefix, exception.replicas));
        for (prefix, replicas) in [("", topology.replicas)].into_iter().chain(prefixes) {
            let outage = outage(side, prefix, replicas, out);
            match found.iter_mut().find(|known| known.prefix == prefix) {
                Some(known) if known.shares() < outage.shares() => *known = outage,
                Some(_) => {}
                None => found.push(outage),
            }
        }
    }
    if !view.is_confirmed_by(is_up) {
        // Too few nodes remain to confirm that the view is current.
        let all = found.iter_mut();
        all.for_each(|outage| (outage.blocked, outage.weakened) = (1.0, 0.0));
    }
    found
}

fn outage(
    (topology, failed_over): (&Topology, &BTreeSet<String>),
    prefix: &str,
    replicas: usize,
    out: &BTreeSet<&str>,
) -> Outage {
    let (mut blocked, mut weakened) = (0, 0);
    // A served view has replica sets for each of its replica counts.
    if let Ok(sets) = topology
        .replica_sets(replicas)
        .map(|it| it.avoiding(failed_over))
    {
        let ring = sets.ring();
        for (segment, _, range) in ring.arcs() {
            let set = sets.of_segment(segment).iter();
            let lost = set.filter(|&&node| out.contains(ring.member(node).name()));
            match lost.count() {
                0 => {}
                lost if 2 * lost > replicas => blocked += range.width(),
                _ => weakened += range.width(),
            }
        }
    }
    Outage {
        prefix: prefix.into(),
        replicas,
        blocked: fraction(blocked),
        weakened: fraction(weakened),
    }
}

fn percent(share: f64) -> String {
    format!("{:.1} %", share * 100.0)
}

fn human(outage: &Outage) -> String {
    let keys = match outage.prefix.as_str() {
        "" => "the keys".to_owned(),
        prefix => format!("the keys {prefix}*"),
    };
    let (blocked, weakened) = (percent(outage.blocked), percent(outage.weakened));
    let few = format!("have fewer than {} replicas", outage.replicas);
    match (outage.blocked > 0.0, outage.weakened > 0.0) {
        (true, true) => format!("{blocked} of {keys} cannot be locked, and {weakened} {few}"),
        (true, false) => format!("{blocked} of {keys} cannot be locked"),
        (false, _) => format!("{weakened} of {keys} {few}; all can be locked"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlock::Config;

    #[test]
    fn a_quorum_survives_one_node_and_a_single_owner_does_not() {
        let mut text = "[[override]]\nprefix = \"q/\"\nreplicas = 3\n".to_owned();
        for name in ["a", "b", "c"] {
            text += &format!("[[node]]\nname = \"{name}\"\nurl = \"memory://\"\n");
        }
        let topology = text.parse::<Config>().unwrap().layout();
        let nonces = ["a", "b", "c"].map(|name| (name.to_owned(), name.into()));
        let view = View::stable(1, topology, &nonces.into()).unwrap();
        let well = Availability::new(&view, &BTreeSet::new(), &BTreeSet::new());
        assert_eq!(
            (&*well.summary, &well.outages[..]),
            ("all keys can be locked", &[][..])
        );
        let one_is_out = Availability::new(&view, &["b"].into(), &["b"].into());
        let [single, quorum] = &one_is_out.outages[..] else {
            panic!("one for each prefix");
        };
        let text = one_is_out.human();
        assert!(
            text.contains("% of the keys cannot be locked: 1 of 3 nodes is unavailable\n"),
            "{text}"
        );
        assert!(
            text.ends_with("the keys q/* have fewer than 3 replicas; all can be locked"),
            "{text}"
        );
        assert!((0.2..0.5).contains(&single.blocked), "{single:?}");
        assert_eq!((single.weakened, quorum.blocked), (0.0, 0.0));
        assert!((quorum.weakened - 1.0).abs() < 1e-9, "{quorum:?}");
        // One node of three cannot confirm that the view is current.
        let both = Availability::new(&view, &["a", "b"].into(), &["a", "b"].into());
        assert_eq!(
            both.human(),
            "no key can be locked: 2 of 3 nodes are unavailable"
        );
        assert!(both.outages.iter().all(|outage| outage.blocked == 1.0));
    }
}
