//! The permits and shared leases that a program adds to its cluster (PROTOCOL P11, P12).
//!
//! Such a change moves no key, and takes one vote instead of a joint phase.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::lease::{Key, MAX_PERMITS};
use crate::membership::configuration::permit_limits::SortedLimits;
use crate::membership::configuration::topology::{PermitLimit, Topology, TopologyError};
use crate::membership::configuration::view::{View, topologies};

/// Returns true if `to` differs from `from` only by allowing more: shared leases, or permits.
pub fn only_adds(from: &Topology, to: &Topology) -> bool {
    // A new, longer prefix can lower the limit that a semaphore has had from a shorter one.
    let mut prefixes = from.permits.iter().chain(&to.permits).map(|it| &it.prefix);
    let rest = Topology {
        permits: from.permits.clone(),
        shared_leases: from.shared_leases,
        ..to.clone()
    };
    let [before, after] = [from, to].map(|it| SortedLimits::new(&it.permits));
    rest == *from
        && to.shared_leases >= from.shared_leases
        && prefixes.all(|prefix| after.permits_of(prefix) >= before.permits_of(prefix))
}

/// A setting that a program needs its cluster to have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Addition {
    /// Any limit for exactly this prefix. If the cluster has none, this one.
    Permits(PermitLimit),
    /// Shared leases.
    SharedLeases,
}

impl Addition {
    /// Returns true if there is nothing to add to `view`.
    pub fn is_in(&self, view: &View) -> bool {
        match self {
            Self::Permits(limit) => entry(view, &limit.prefix).is_some(),
            Self::SharedLeases => view.has_shared_leases(),
        }
    }

    /// Checks the number of permits. This takes constant time, unlike [`Self::added_to`].
    ///
    /// # Errors
    /// [`TopologyError::Permits`].
    pub fn check_number(&self) -> Result<(), TopologyError> {
        match self.clone() {
            Self::Permits(PermitLimit { prefix, permits })
                if !(1..=MAX_PERMITS).contains(&permits) =>
            {
                Err(TopologyError::Permits { prefix, permits })
            }
            _ => Ok(()),
        }
    }

    /// Returns the successor of `view` with this addition.
    ///
    /// # Errors
    /// [`TopologyError`]: the addition is invalid, or the view has no room for it.
    pub fn added_to(&self, view: &View) -> Result<View, TopologyError> {
        let mut additions = Additions::default();
        additions.insert(self.clone());
        additions.added_to(view)
    }
}

/// Returns the limit that `view` has for exactly `prefix`. A joint view has the lower one (Q1).
pub fn entry(view: &View, prefix: &str) -> Option<u16> {
    let limits = topologies(view).map(|it| SortedLimits::presorted(&it.permits).entry(prefix));
    limits.min()?
}

/// The router has asked for a setting that its view does not have yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending;

/// A limit that a view lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Missing {
    /// The program has asked for it. Whichever process adds a limit first decides it.
    Asked(u16),
    /// It was in force before a data loss. No higher one replaces it.
    Lost(u16),
}

/// What a router needs its cluster to have, and what one view lacks of that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Additions {
    /// The prefixes that the router relies on.
    prefixes: Arc<BTreeSet<String>>,
    missing: BTreeMap<String, Missing>,
    wants_shared_leases: bool,
    /// The configured limits that the cluster did not have at the connect, sorted. An operator may raise the others.
    caps: Arc<[PermitLimit]>,
}

impl Additions {
    /// Records `addition` as missing, until [`Self::settle`] finds it in a view.
    pub fn insert(&mut self, addition: Addition) {
        match addition {
            Addition::Permits(PermitLimit { prefix, permits }) => {
                if !self.prefixes.contains(&prefix) {
                    Arc::make_mut(&mut self.prefixes).insert(prefix.clone());
                }
                self.missing
                    .entry(prefix)
                    .or_insert(Missing::Asked(permits));
            }
            Addition::SharedLeases => self.wants_shared_leases = true,
        }
    }

    /// Ends the wait for the limits that `view` has.
    pub fn settle(&mut self, view: &View) {
        (self.missing).retain(|prefix, missing| match (entry(view, prefix), *missing) {
            (Some(permits), Missing::Lost(before)) => permits > before,
            (found, _) => found.is_none(),
        });
    }

    /// Records the `view` that a router with the `configured` topology has connected to.
    pub fn on_connect(&mut self, configured: &Topology, view: &View) {
        let is_cap = |it: &&PermitLimit| entry(view, &it.prefix) != Some(it.permits);
        let mut caps: Vec<_> = configured.permits.iter().filter(is_cap).cloned().collect();
        caps.sort_by(|a, b| a.prefix.cmp(&b.prefix));
        self.caps = caps.into();
        // The cluster may have a configured limit's semaphores under a shorter prefix.
        let stored = SortedLimits::presorted(&view.topology().permits);
        let inherited = self
            .caps
            .iter()
            .filter_map(|it| stored.longest_match(it.prefix.as_bytes()));
        let needed = configured.permits.iter().chain(inherited);
        Arc::make_mut(&mut self.prefixes).extend(needed.map(|it| it.prefix.clone()));
        self.wants_shared_leases |= configured.shared_leases && view.has_shared_leases();
        self.settle(view);
    }

    /// Returns the state for `view`, to which the router switches from `previous`.
    ///
    /// What a vote has changed is an operator's decision, and stands. What a bootstrap has lost is restored.
    #[must_use]
    pub fn followed_by(&self, previous: &View, view: &View) -> Self {
        let mut next = self.clone();
        let is_recreated = view.cluster() != previous.cluster();
        // A force keeps the cluster's name. An operator takes a semaphore away only through a joint view.
        let stored = SortedLimits::presorted(&view.topology().permits);
        let is_lost = |prefix: &str| {
            is_recreated || entry(view, prefix).is_none() && stored.permits_of(prefix).is_none()
        };
        for PermitLimit { prefix, .. } in &previous.topology().permits {
            // Without a longer prefix that others have added, its semaphores would get the shorter one's limit.
            if is_lost(prefix)
                && self.covers(prefix)
                && let Some(permits) = entry(previous, prefix)
            {
                next.missing
                    .entry(prefix.clone())
                    .or_insert(Missing::Lost(permits));
            }
        }
        if !is_recreated && previous.has_shared_leases() {
            next.wants_shared_leases &= view.has_shared_leases();
        }
        next.settle(view);
        next
    }

    /// Returns true if `text` begins with a prefix that the router needs.
    fn covers(&self, text: &str) -> bool {
        let mut starts = (1..=text.len()).filter_map(|end| text.get(..end));
        starts.any(|it| self.prefixes.contains(it))
    }

    /// Returns how many permits of the semaphore `key` the router may use under `view`.
    ///
    /// The longest prefix decides, among those of the view and the router's own. If both have it, the lower limit does.
    ///
    /// # Errors
    /// [`Pending`]: the limit in `view` is not the semaphore's own.
    pub fn permits(&self, view: &View, key: &Key) -> Result<Option<u16>, Pending> {
        let name = key.route();
        if self
            .missing
            .keys()
            .any(|it| name.starts_with(it.as_bytes()))
        {
            return Err(Pending);
        }
        Ok(view.permits(key).map(|it| self.capped(view, name, it)))
    }

    /// Like [`Self::permits`], for the semaphores that have the limit of `prefix`.
    ///
    /// # Errors
    /// [`Pending`].
    pub fn permits_of_prefix(&self, view: &View, prefix: &str) -> Result<u16, Pending> {
        let permits = entry(view, prefix).filter(|_| !self.missing.contains_key(prefix));
        Ok(self.capped(view, prefix.as_bytes(), permits.ok_or(Pending)?))
    }

    fn capped(&self, view: &View, name: &[u8], permits: u16) -> u16 {
        let applies = |cap: &&PermitLimit| {
            topologies(view).any(|topology| {
                let stored = SortedLimits::presorted(&topology.permits);
                let stored = stored.longest_match(name);
                stored.is_none_or(|it| it.prefix.len() <= cap.prefix.len())
            })
        };
        let caps = SortedLimits::presorted(&self.caps);
        let cap = caps.longest_match(name).filter(applies);
        cap.map_or(permits, |it| it.permits.min(permits))
    }

    /// Returns whether `view` allows shared leases.
    ///
    /// # Errors
    /// [`Pending`].
    pub fn has_shared_leases(&self, view: &View) -> Result<bool, Pending> {
        match view.has_shared_leases() {
            false if self.wants_shared_leases => Err(Pending),
            is_on => Ok(is_on),
        }
    }

    /// Returns the successor of `view` that has the missing additions. Returns `None` if none is
    /// missing, or while a change is in progress.
    pub fn next_view(&self, view: &View) -> Option<View> {
        let is_complete = self.missing.is_empty() && self.has_shared_leases(view).is_ok();
        if is_complete || view.next().is_some() {
            return None;
        }
        self.added_to(view).ok()
    }

    fn added_to(&self, view: &View) -> Result<View, TopologyError> {
        let mut topology = view.topology().clone();
        topology.shared_leases |= self.wants_shared_leases;
        (topology.permits).retain(|it| !self.missing.contains_key(&it.prefix));
        for (prefix, &(Missing::Asked(permits) | Missing::Lost(permits))) in &self.missing {
            let prefix = prefix.clone();
            topology.permits.push(PermitLimit { prefix, permits });
        }
        view.with_additions(&topology)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(prefix: &str, permits: u16) -> PermitLimit {
        let prefix = prefix.into();
        PermitLimit { prefix, permits }
    }

    fn topology(limits: &[(&str, u16)]) -> Topology {
        let mut topology = Topology::sample(&["a"], 1);
        topology.permits = limits.iter().map(|it| limit(it.0, it.1)).collect();
        topology.canonical()
    }

    fn view(epoch: u32, cluster: &str, limits: &[(&str, u16)]) -> View {
        let nonces = [("a".to_owned(), "nonce".into())].into();
        View::stable(epoch, topology(limits).unnamed().named(cluster), &nonces).unwrap()
    }

    fn asking_for(prefix: &str, permits: u16, view: &View) -> Additions {
        let mut additions = Additions::default();
        additions.insert(Addition::Permits(limit(prefix, permits)));
        additions.settle(view);
        additions
    }

    fn permits(additions: &Additions, view: &View, name: &str) -> Result<Option<u16>, Pending> {
        additions.permits(view, &Key::new(name).unwrap())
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
    fn a_longer_prefix_waits_for_its_own_limit() {
        let first = view(1, "one", &[("t/1", 9)]);
        let additions = asking_for("t/12", 2, &first);
        assert_eq!(permits(&additions, &first, "t/12"), Err(Pending));
        assert_eq!(permits(&additions, &first, "t/1"), Ok(Some(9)));
        let added = additions.next_view(&first).unwrap();
        let additions = additions.followed_by(&first, &added);
        assert_eq!(permits(&additions, &added, "t/12"), Ok(Some(2)));
        assert!(additions.next_view(&added).is_none());
    }

    #[test]
    fn the_limits_that_were_last_in_force_return_after_a_loss() {
        let first = view(1, "one", &[("a/", 5), ("b/", 1)]);
        let changed = view(2, "one", &[("a/", 3), ("a/b/", 2), ("b/", 1)]);
        let additions = asking_for("a/", 9, &first).followed_by(&first, &changed);
        for (found, expected) in [
            (&[][..], [("a/", 3), ("a/b/", 2)]),
            (&[("a/", 9)], [("a/", 3), ("a/b/", 2)]),
            (&[("a/", 1)], [("a/", 1), ("a/b/", 2)]),
        ] {
            let recreated = view(3, "two", found);
            let additions = additions.followed_by(&changed, &recreated);
            let restored = additions.next_view(&recreated).unwrap();
            assert_eq!(restored.topology().permits, topology(&expected).permits);
        }
        // A force keeps the cluster's name, and so do any number of votes.
        for (found, is_restored) in [(&[][..], true), (&[("a/", 9)], false)] {
            let later = view(99, "one", found);
            let next = additions.followed_by(&changed, &later).next_view(&later);
            assert_eq!(next.is_some(), is_restored);
        }
    }

    #[test]
    fn what_an_operator_removes_is_not_added_again() {
        let first = view(1, "one", &[("a/", 5), ("a/b/", 2)]);
        let last = view(3, "one", &[("a/", 5)]);
        let joint = first.with_change(last.topology(), Default::default(), &first.nonces());
        let joint = joint.unwrap();
        let additions = asking_for("a/b/", 2, &first).followed_by(&first, &last);
        assert!(additions.next_view(&last).is_none());
        let additions = asking_for("a/b/", 2, &joint);
        assert!(additions.next_view(&joint).is_none());
        assert!(
            additions
                .followed_by(&joint, &last)
                .next_view(&last)
                .is_some()
        );
    }

    #[test]
    fn a_configured_limit_caps_the_router_unless_an_operator_raises_it_later() {
        let first = view(1, "one", &[("a/", 9), ("b/", 2)]);
        let mut additions = Additions::default();
        additions.on_connect(&topology(&[("a/", 2), ("b/", 2), ("c/", 2)]), &first);
        assert_eq!(permits(&additions, &first, "a/x"), Ok(Some(2)));
        assert_eq!(permits(&additions, &first, "c/x"), Ok(None));
        let raised = view(2, "one", &[("a/", 9), ("b/", 9), ("c/", 9)]);
        let additions = additions.followed_by(&first, &raised);
        let limits = ["a/x", "b/x", "c/x"].map(|it| permits(&additions, &raised, it));
        assert_eq!(limits, [2, 9, 2].map(|it| Ok(Some(it))));
    }

    #[test]
    fn a_configured_limit_caps_no_longer_prefix_and_outlasts_a_loss() {
        let first = view(1, "one", &[("a/", 2), ("a/big", 9), ("b/", 2)]);
        let mut additions = Additions::default();
        additions.on_connect(&topology(&[("a/", 1), ("b/x", 2)]), &first);
        assert_eq!(permits(&additions, &first, "a/big"), Ok(Some(9)));
        let recreated = view(2, "two", &[]);
        let additions = additions.followed_by(&first, &recreated);
        let restored = additions.next_view(&recreated).unwrap();
        assert_eq!(restored.topology().permits, first.topology().permits);
        let additions = additions.followed_by(&recreated, &restored);
        let raised = view(4, "two", &[("b/", 9)]);
        let additions = additions.followed_by(&restored, &raised);
        assert_eq!(permits(&additions, &raised, "b/x"), Ok(Some(2)));
    }
}
