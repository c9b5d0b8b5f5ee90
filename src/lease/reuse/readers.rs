//! This process's shared leases. Further local readers join them without a request (W6).

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::lease::fairness::interest;
use crate::lease::local_queue::Expires;
use crate::lease::state::Lease;
use crate::node::{Interest, Node};
use crate::proto::lease::{Key, Ttl};
use crate::proto::time::{Instant, valid_until as end_of};
use crate::runtime::shrink::shrink_if_sparse;

/// The headroom by which the table may grow before keys without readers are purged.
const MIN_PURGE_SIZE: usize = 64;

/// A shared lease lasts longer than requested by its TTL divided by this number. Readers that join
/// within the extra time still get their full TTL.
pub(crate) const JOIN_WINDOW_DIVISOR: u32 = 4;

/// A reader joins a lease that ends before its own `max_hold` by at most this part of it, and
/// never one that ends later.
const MAX_HOLD_SLACK_DIVISOR: u32 = 16;

/// The keys that one router's callers read. The table holds at most twice as many keys as had
/// readers at the last purge, plus [`MIN_PURGE_SIZE`].
#[derive(Debug, Default)]
pub(crate) struct SharedKeys {
    keys: Mutex<Keys>,
    /// Whether the table has ever had a key.
    is_used: AtomicBool,
}

#[derive(Debug, Default)]
struct Keys {
    keys: HashMap<Key, Arc<SharedKey>>,
    purge_at: usize,
}

impl Keys {
    fn purge(&mut self) {
        self.keys
            .retain(|_, known| Arc::strong_count(known) > 1 || known.is_read());
        self.purge_at = 2 * self.keys.len() + MIN_PURGE_SIZE;
        shrink_if_sparse(&mut self.keys);
    }
}

/// A key that callers of this process read, or want to.
#[derive(Debug, Default)]
pub(crate) struct SharedKey {
    /// The latest lease without keep-alive (index 0) and with keep-alive (index 1).
    leases: Mutex<[Offer; 2]>,
}

/// A lease that others may join.
#[derive(Debug, Default)]
struct Offer {
    lease: Weak<Lease>,
    /// The number of readers that joined while it was unknown whether a writer waits.
    joined: AtomicU32,
}

impl SharedKeys {
    pub(crate) fn get_or_insert(&self, key: &Key) -> Arc<SharedKey> {
        self.is_used.store(true, Ordering::Relaxed);
        let mut table = self.keys.lock();
        if let Some(known) = table.keys.get(key) {
            return Arc::clone(known);
        }
        if table.keys.len() >= table.purge_at {
            table.purge();
        }
        Arc::clone(table.keys.entry(key.clone()).or_default())
    }

    /// Forgets the keys that have no readers.
    pub(crate) fn purge(&self) {
        self.keys.lock().purge();
    }

    /// Returns true if callers of this process are reading `key`.
    #[inline]
    pub(crate) fn are_read(&self, key: &Key) -> bool {
        self.is_used.load(Ordering::Relaxed) && self.get(key).is_some_and(|known| known.is_read())
    }

    pub(crate) fn get(&self, key: &Key) -> Option<Arc<SharedKey>> {
        self.keys.lock().keys.get(key).map(Arc::clone)
    }
}

/// The requirements of a reader that wants to join a lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadTerms {
    pub(crate) called_at: Instant,
    /// Whether a local caller waits for the key or holds it exclusively.
    pub(crate) is_wanted: bool,
    pub(crate) ttl: Ttl,
    /// With keep-alive, when the reader's `max_hold` ends.
    pub(crate) kept_until: Option<Instant>,
    /// The maximum number of joins while it is unknown whether writers of other processes wait.
    pub(crate) max_local_handoffs: u32,
}

impl SharedKey {
    /// Joins the current lease if it lasts as long as a new one would. While a writer waits, only
    /// calls that began before the grant may join, so that new readers cannot starve the writer.
    pub(crate) fn join(&self, terms: ReadTerms, now: Instant) -> Option<Arc<Lease>> {
        let lease = {
            let leases = self.leases.lock();
            let offer = &leases[usize::from(terms.kept_until.is_some())];
            let lease = offer.lease.upgrade()?;
            let (granted_at, valid_until, keep_alive) = lease.read(|lease_state| {
                (
                    lease_state.granted_at(),
                    lease_state.valid_until(),
                    lease_state.terms().keep_alive,
                )
            });
            let has_waited = terms.called_at <= granted_at;
            // A lease capped at `max_ttl` has no extra time for joining, so readers that waited for
            // the grant accept a shorter TTL.
            let min = if has_waited {
                terms.ttl.get() - terms.ttl.get() / JOIN_WINDOW_DIVISOR
            } else {
                terms.ttl.get()
            };
            let lasts = match (terms.kept_until, keep_alive) {
                (Some(until), Some(kept)) => {
                    let max_hold = until.saturating_since(now);
                    let window = terms.ttl.get() / JOIN_WINDOW_DIVISOR;
                    let slack = window.min(max_hold / MAX_HOLD_SLACK_DIVISOR);
                    // An older lease may be gone from the nodes, or be missing its renewals.
                    now <= granted_at + window
                        && lease.ttl.get() >= terms.ttl.get()
                        && (until - slack..=until).contains(&kept.until)
                }
                (None, None) => valid_until >= end_of(now, min),
                _ => false,
            };
            let is_open =
                has_waited || !terms.is_wanted && offer.is_open(&lease, terms.max_local_handoffs);
            if !lasts || !is_open {
                return None;
            }
            lease
        };
        // Outside the lock, because `check` releases an expired lease (B12).
        let is_joined = lease.check(now).is_none() && lease.sharing.join();
        is_joined.then_some(lease)
    }

    /// Returns true if a lease that was offered to readers still exists.
    fn is_read(&self) -> bool {
        let leases = self.leases.lock();
        leases.iter().any(|offer| offer.lease.strong_count() > 0)
    }

    /// Offers `lease` for further readers to join.
    pub(crate) fn offer(&self, lease: &Arc<Lease>) {
        let offer = Offer {
            lease: Arc::downgrade(lease),
            joined: AtomicU32::new(0),
        };
        let kind = usize::from(
            lease
                .read(|lease_state| lease_state.terms().keep_alive)
                .is_some(),
        );
        let before = std::mem::replace(&mut self.leases.lock()[kind], offer);
        drop(before);
    }
}

impl Offer {
    /// Returns true if another reader may join: no writer of another process is known to wait. If
    /// the nodes cannot tell, only a limited number of readers may join.
    fn is_open(&self, lease: &Lease, max: u32) -> bool {
        if lease.sharing.is_locally_shared() {
            // The lease is still exclusive, so a waiting process would have recalled it.
            return lease.may_be_idle();
        }
        // The key may have moved since the grant, and writers set their intent where it is now.
        let view_nodes = lease.view_nodes.latest();
        match interest(&view_nodes, &lease.key, <dyn Node>::intent) {
            Interest::Nobody => true,
            Interest::Somebody => false,
            Interest::Unknown => self.joined.fetch_add(1, Ordering::Relaxed) < max.max(1),
        }
    }
}
