//! Changes that only add permits or shared leases (PROTOCOL P11).
//!
//! Such a change moves no key, and forbids nothing that a client of the old view may still do. So it
//! has nothing to wait for, and takes one vote instead of a joint phase.

use std::collections::BTreeMap;

use crate::membership::configuration::topology::{PermitLimit, Topology, TopologyError};
use crate::membership::configuration::view::View;
use crate::node::message::ViewId;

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
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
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
/// They are made again if the cluster is recreated without them, as by a process that has only URLs.
/// One that an operator removes is forgotten.
#[derive(Debug, Default)]
pub struct Additions {
    /// Each addition, with the name of the cluster that was last seen to have it.
    wanted: BTreeMap<Addition, Option<String>>,
    /// A view that has all of them.
    complete: Option<ViewId>,
}

impl Additions {
    /// Adds `addition` to the wanted ones. `view` is the router's current view.
    pub fn insert(&mut self, addition: Addition, view: &View) {
        let topology = view.topology();
        let is_present = addition.is_in(topology);
        // Remembering every prefix below an existing one would take unbounded memory.
        if let Addition::Permits { prefix, .. } = &addition
            && is_present
            && topology.permits.iter().all(|it| it.prefix != *prefix)
        {
            return;
        }
        let seen_in = is_present.then(|| view.cluster().into());
        self.wanted.insert(addition, seen_in);
        self.complete = None;
    }

    /// Returns the successor of `view` that has the missing additions. Returns `None` if none is
    /// missing, or while a change is in progress.
    pub fn next_view(&mut self, view: &View) -> Option<View> {
        if self.wanted.is_empty() || self.complete == Some(view.id()) || view.next().is_some() {
            return None;
        }
        let mut topology = view.topology().clone();
        self.wanted.retain(|addition, seen_in| {
            if addition.is_in(view.topology()) {
                *seen_in = Some(view.cluster().into());
            } else if seen_in.as_deref() == Some(view.cluster()) {
                return false;
            } else if !addition.is_in(&topology) {
                addition.add_to(&mut topology);
            }
            true
        });
        if topology == *view.topology() {
            self.complete = Some(view.id());
            return None;
        }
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
    fn an_addition_returns_after_a_recreation_but_not_after_its_removal() {
        let mut additions = Additions::default();
        let first = view(1, "one", &[]);
        additions.insert(permits("a/", 5), &first);
        additions.insert(permits("a/b/", 2), &first);
        let added = additions.next_view(&first).unwrap();
        assert_eq!(added.topology().permits, topology(&[("a/", 5)]).permits);
        assert!(additions.next_view(&added).is_none());
        assert!(additions.next_view(&view(20, "two", &[])).is_some());
        assert!(
            additions
                .next_view(&view(21, "two", &[("a/", 3)]))
                .is_none()
        );
        assert!(additions.next_view(&view(23, "two", &[])).is_none());
        assert!(additions.next_view(&view(40, "three", &[])).is_none());
    }
}
