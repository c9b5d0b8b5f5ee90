//! Views and leases for tests: four nodes, of which three are members.

use std::sync::Arc;
use std::time::Duration;

use crate::lease::{Fence, FenceBlock, Key, Ttl};
use crate::lease_record::state::{LeaseState, Terms};
use crate::membership::configuration::topology::Topology;
use crate::membership::configuration::view::{Nonces, View};
use crate::operation::acquire::Grant;
use crate::operation::known::Known;
use crate::time::Instant;

pub(super) const OLD: [&str; 3] = ["b", "c", "d"];
/// The members after a change, in another order.
pub(super) const NEW: [&str; 3] = ["a", "b", "c"];
pub(super) const ALL: [&str; 4] = ["a", "b", "c", "d"];

pub(super) fn topology(names: &[&str], replicas: usize) -> Topology {
    Topology {
        vnodes: 16,
        ..Topology::sample(names, replicas)
    }
}

/// Returns a nonce for each node. The nodes in `replaced` get a different one than usual.
pub(super) fn nonces(names: &[&str], replaced: &[&str]) -> Nonces {
    let nonce = |&name: &&str| {
        let is_new = replaced.contains(&name);
        let kind = if is_new { "new" } else { "old" };
        (name.into(), format!("{kind} nonce of {name}").into())
    };
    names.iter().map(nonce).collect()
}

pub(super) fn stable_at(epoch: u32, names: &[&str], replaced: &[&str]) -> Arc<View> {
    Arc::new(View::stable(epoch, topology(names, 3), &nonces(names, replaced)).unwrap())
}

pub(super) fn stable_but(names: &[&str], replaced: &[&str]) -> Arc<View> {
    stable_at(9, names, replaced)
}

pub(super) fn stable(names: &[&str]) -> Arc<View> {
    stable_but(names, &[])
}

pub(super) fn joint_at(epoch: u32, old: &[&str], new: &[&str], replaced: &[&str]) -> Arc<View> {
    let all: Vec<&str> = ALL
        .into_iter()
        .filter(|name| old.contains(name) || new.contains(name))
        .collect();
    let (from, to) = (topology(old, 3), topology(new, 3));
    Arc::new(View::joint(epoch, from, to, epoch, &nonces(&all, replaced)).unwrap())
}

pub(super) fn joint_but(old: &[&str], new: &[&str], replaced: &[&str]) -> Arc<View> {
    joint_at(9, old, new, replaced)
}

pub(super) fn joint(old: &[&str], new: &[&str]) -> Arc<View> {
    joint_but(old, new, &[])
}

pub(crate) fn key(index: usize) -> Key {
    Key::new(format!("key {index}")).unwrap()
}

pub(crate) const T0: Instant = Instant::from_nanos(1_000_000_000_000);
pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// Returns the terms of a one-second lease.
pub(crate) fn terms() -> Terms {
    Terms {
        ttl: Ttl::new(SECOND, SECOND).unwrap(),
        keep_alive: None,
        reserve: None,
    }
}

/// Returns a lease on the first key, requested at [`T0`].
pub(crate) fn asked(terms: Terms) -> LeaseState<Arc<View>> {
    let view = stable(&OLD);
    let placement = view.place(&key(0));
    LeaseState::new(view, placement, T0, terms)
}

/// Returns a lease that all nodes granted after 100 ms, with fences for two callers.
pub(crate) fn held(terms: Terms) -> LeaseState<Arc<View>> {
    let mut lease_state = asked(terms);
    let last = Fence::try_from(lease_state.base().at.fences().floor + 2).unwrap();
    let grant = Grant {
        fences: FenceBlock::new(last, 2).unwrap(),
        valid_until: T0 + SECOND,
        known: Known::vouched(lease_state.base().placement.voters()),
        wrote_back: false,
    };
    lease_state.granted(&grant, T0 + SECOND / 10, 0.0);
    lease_state
}
