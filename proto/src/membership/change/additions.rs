//! Changes that only add permits or shared leases (PROTOCOL P11).
//!
//! Such a change moves no key, and forbids nothing that a client of the old view may still do. So it
//! has nothing to wait for, and takes one vote instead of a joint phase.

use std::collections::BTreeMap;

use crate::membership::configuration::topology::{PermitLimit, Topology, TopologyError};
use crate::membership::configuration::view::View;

/// Returns true if `to` differs from `from` only by allowing more: shared leases, or permits.
pub fn only_adds(from: &Topology, to: &Topology) -> bool {
    // A new, longer prefix can lower the limit that a semaphore has had from a shorter one.
    let mut prefixes = from.permits.iter().chain(&to.permits).map(|it| &it.prefix);
    let rest = Topology {
        permits: from.permits.clone(),
        shared_leases: from.shared_leases,
        ..to.clone()
    };
    rest == *from
        && to.shared_leases >= from.shared_leases
        && prefixes.all(|prefix| to.permits_of(prefix) >= from.permits_of(prefix))
}

/// A setting that a program needs its cluster to have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Addition {
    /// Any limit for the semaphores with a prefix. If they have none, this one.
    Permits {
        /// The prefix of the semaphores' keys.
        prefix: String,
        /// The limit to add.
        permits: u16,
    },
    /// Shared leases.
    SharedLeases,
}

impl Addition {
    /// Returns true if there is nothing to add to `topology`.
    pub fn is_in(&self, topology: &Topology) -> bool {
        match self {
            Self::Permits { prefix, .. } => topology.permits_of(prefix).is_some(),
            Self::SharedLeases => topology.shared_leases,
        }
    }

    fn add_to(&self, topology: &mut Topology) {
        match self.clone() {
            Self::Permits { prefix, permits } => {
                topology.permits.push(PermitLimit { prefix, permits });
            }
            Self::SharedLeases => topology.shared_leases = true,
        }
    }

    /// Checks that the addition is valid, and that the cluster of `view` has room for it.
    ///
    /// # Errors
    /// [`TopologyError`].
    pub fn check(&self, view: &View) -> Result<(), TopologyError> {
        let mut topology = view.topology().clone();
        if let Self::Permits { prefix, .. } = self {
            topology.permits.retain(|it| it.prefix != *prefix);
        }
        self.add_to(&mut topology);
        view.with_additions(&topology).map(drop)
    }
}

/// The additions that a router was asked for.
///
/// They are made again if the cluster loses them, as when a process that has only URLs recreates it.
#[derive(Debug, Default)]
pub struct Additions {
    /// The limit for each prefix: the one that was last seen in force, or else the one that was asked for.
    limits: BTreeMap<String, u16>,
    has_shared_leases: bool,
}

impl Additions {
    /// Adds `addition` to the wanted ones. `view` is the router's current view.
    pub fn insert(&mut self, addition: Addition, view: &View) {
        let Addition::Permits { prefix, permits } = addition else {
            self.has_shared_leases = true;
            return;
        };
        self.limits.insert(prefix, permits);
        self.copy_limits(view.target());
    }

    /// Replaces each wanted limit by the one that `topology` has for it, and adds those of longer prefixes.
    fn copy_limits(&mut self, topology: &Topology) {
        for (prefix, permits) in std::mem::take(&mut self.limits) {
            let all = || topology.permits.iter();
            let covering = all().filter(|it| prefix.starts_with(&it.prefix));
            let in_force = covering.max_by_key(|it| it.prefix.len());
            let root = in_force.map_or(&prefix, |it| &it.prefix);
            let nested = all().filter(|it| it.prefix.starts_with(root));
            (self.limits).extend(nested.map(|it| (it.prefix.clone(), it.permits)));
            if in_force.is_none() {
                self.limits.insert(prefix, permits);
            }
        }
    }

    /// Follows an operator's changes, as the router switches to `view`. Only a joint view shows a removal.
    pub fn on_view(&mut self, view: &View) {
        let (from, to) = (view.topology(), view.target());
        self.copy_limits(from);
        (self.limits).retain(|it, _| to.permits_of(it).is_some() || from.permits_of(it).is_none());
        self.has_shared_leases &= to.shared_leases || !from.shared_leases;
    }

    /// Returns the successor of `view` that has the missing additions. Returns `None` if none is
    /// missing, or while a change is in progress.
    pub fn next_view(&self, view: &View) -> Option<View> {
        let limits = self
            .limits
            .iter()
            .map(|(prefix, &permits)| Addition::Permits {
                prefix: prefix.clone(),
                permits,
            });
        let wanted = limits.chain(self.has_shared_leases.then_some(Addition::SharedLeases));
        let missing: Vec<_> = wanted.filter(|it| !it.is_in(view.topology())).collect();
        if missing.is_empty() || view.next().is_some() {
            return None;
        }
        let mut topology = view.topology().clone();
        missing.iter().for_each(|it| it.add_to(&mut topology));
        view.with_additions(&topology).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topology(limits: &[(&str, u16)]) -> Topology {
        let mut topology = Topology::sample(&["a"], 1);
        for &(prefix, limit) in limits {
            permits(prefix, limit).add_to(&mut topology);
        }
        topology.canonical()
    }

    fn permits(prefix: &str, permits: u16) -> Addition {
        let prefix = prefix.into();
        Addition::Permits { prefix, permits }
    }

    fn view(epoch: u32, cluster: &str, limits: &[(&str, u16)]) -> View {
        let nonces = [("a".to_owned(), "nonce".into())].into();
        View::stable(epoch, topology(limits).unnamed().named(cluster), &nonces).unwrap()
    }

    #[test]
    fn a_change_only_adds_if_no_semaphore_loses_a_permit() {
        let from = topology(&[("a/", 5), ("a/b/", 9)]);
        for (limits, expected) in [
            (&[("a/", 6), ("a/b/", 9)][..], true),
            (&[("a/", 5), ("a/b/", 9), ("c/", 1)], true),
            (&[("a", 1), ("a/", 5), ("a/b/", 9)], true),
            (&[("a/", 9)], true),
            (&[("a/", 8)], false),
            (&[("a/", 4), ("a/b/", 9)], false),
            (&[("a/", 5), ("a/b/", 9), ("a/c/", 4)], false),
            (&[("a/b/", 9)], false),
        ] {
            assert_eq!(only_adds(&from, &topology(limits)), expected, "{limits:?}");
        }
        let mut shared = from.clone();
        shared.shared_leases = true;
        assert!(only_adds(&from, &shared) && !only_adds(&shared, &from));
        shared.max_ttl_ms += 1;
        assert!(!only_adds(&from, &shared));
    }

    #[test]
    fn the_limits_that_were_last_in_force_return_after_a_loss() {
        let (mut additions, empty) = (Additions::default(), view(1, "one", &[]));
        additions.insert(permits("a/", 5), &empty);
        additions.insert(permits("a/b/", 2), &empty);
        let limits_after_a_loss = |additions: &Additions| {
            let added = additions.next_view(&empty).unwrap();
            assert!(additions.next_view(&added).is_none());
            ["a/", "a/b/"].map(|it| added.topology().permits_of(it).unwrap())
        };
        assert_eq!(limits_after_a_loss(&additions), [5, 2]);
        additions.on_view(&view(3, "one", &[("a/", 3), ("a/b/", 2)]));
        additions.on_view(&view(4, "one", &[]));
        assert_eq!(limits_after_a_loss(&additions), [3, 2]);

        let mut covered = Additions::default();
        let nested = view(2, "one", &[("a/", 9), ("a/b/", 1)]);
        covered.insert(permits("a/c/", 5), &nested);
        assert_eq!(limits_after_a_loss(&covered), [9, 1]);
    }

    #[test]
    fn what_an_operator_removes_is_forgotten() {
        let (mut additions, first) = (Additions::default(), view(1, "one", &[("a/", 5)]));
        let last = view(3, "one", &[]);
        let joint = first.with_change(last.topology(), Default::default(), &first.nonces());
        let joint = joint.unwrap();
        additions.insert(permits("a/", 5), &first);
        additions.on_view(&joint);
        assert!(additions.next_view(&last).is_none());
        additions.insert(permits("a/", 5), &joint);
        assert!(additions.next_view(&joint).is_none() && additions.next_view(&last).is_some());
    }
}
