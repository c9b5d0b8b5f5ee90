//! The shared leases of this process, which further readers join: while one holds a
//! key, the next one needs no request.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::error::Error;
use crate::lease::local_queue::Expires;
use crate::lease::state::Lease;
use crate::lease::streak::interest;
use crate::node::{Interest, Node};
use crate::proto::lease::{Key, Ttl};
use crate::proto::time::{Instant, valid_until as end_of};
use crate::runtime::shrink::shrink_if_sparse;

/// Keys that are kept before those without readers are forgotten.
const LEAST_KEPT: usize = 64;

/// The part of its ttl by which a shared lease lasts longer than its caller asks: in this
/// time others join it, and have their whole ttl.
pub(crate) const JOINED_FOR: u32 = 4;

/// The keys that callers of one router read. There are at most twice as many as have
/// readers, and [`LEAST_KEPT`] more.
#[derive(Debug, Default)]
pub(crate) struct SharedKeys {
    keys: Mutex<Keys>,
    /// Whether there were ever any.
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
        self.purge_at = 2 * self.keys.len() + LEAST_KEPT;
        shrink_if_sparse(&mut self.keys);
    }
}

/// A key that callers of this process read, or want to.
#[derive(Debug, Default)]
pub(crate) struct SharedKey {
    /// One caller at a time asks the nodes. The others wait, and join its lease.
    pub(crate) turn: tokio::sync::Mutex<()>,
    /// What the last caller with that turn has met, if it gave up. The next one inherits it.
    pub(crate) obstacle: Mutex<Option<Arc<Error>>>,
    /// The last lease of those that are kept alive, and of the others.
    leases: Mutex<[Offer; 2]>,
}

/// A lease that others may join.
#[derive(Debug, Default)]
struct Offer {
    lease: Weak<Lease>,
    /// How often it was joined.
    joined: AtomicU32,
}

impl SharedKeys {
    pub(crate) fn place(&self, key: &Key) -> Arc<SharedKey> {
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

    /// Whether callers of this process read `key`.
    #[inline]
    pub(crate) fn are_read(&self, key: &Key) -> bool {
        self.is_used.load(Ordering::Relaxed) && self.has_readers(key)
    }

    fn has_readers(&self, key: &Key) -> bool {
        let known = self.keys.lock().keys.get(key).map(Arc::clone);
        known.is_some_and(|known| known.is_read())
    }
}

/// What a further reader asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadTerms {
    pub(crate) called_at: Instant,
    /// Whether a caller of this process wants the key alone, or holds it so.
    pub(crate) is_wanted: bool,
    pub(crate) ttl: Ttl,
    /// When its lease may end at the earliest, if it is kept alive.
    pub(crate) kept_until: Option<Instant>,
    /// How often a lease is joined while it is not known whether writers of other
    /// processes wait.
    pub(crate) max_local_handoffs: u32,
}

impl SharedKey {
    /// Joins a lease that lasts for as long as a new one would. While a writer waits,
    /// only callers that were there before the grant do: none of them holds the writer up
    /// for longer than the lease's first holder.
    pub(crate) fn join(&self, terms: ReadTerms, now: Instant) -> Option<Arc<Lease>> {
        let lease = {
            let leases = self.leases.lock();
            let offer = &leases[usize::from(terms.kept_until.is_some())];
            let lease = offer.lease.upgrade()?;
            let (granted_at, valid_until, keep_alive) = lease.read(|tenure| {
                (
                    tenure.granted_at(),
                    tenure.valid_until(),
                    tenure.terms().keep_alive,
                )
            });
            let has_waited = terms.called_at <= granted_at;
            // The longest ttl leaves no time to join.
            let least = match has_waited {
                true => terms.ttl.get() - terms.ttl.get() / JOINED_FOR,
                false => terms.ttl.get(),
            };
            let lasts = match (terms.kept_until, keep_alive) {
                (Some(until), Some(kept)) => kept.until >= until,
                (None, None) => valid_until >= end_of(now, least),
                _ => false,
            };
            let is_open =
                has_waited || !terms.is_wanted && offer.is_open(&lease, terms.max_local_handoffs);
            if !lasts || !is_open {
                return None;
            }
            lease
        };
        // Outside the lock: a lease that has lapsed is released by the first that finds it.
        let is_joined = lease.check(now).is_none() && lease.sharing.join();
        is_joined.then_some(lease)
    }

    /// Lets other processes in where readers of this one have the key for themselves: a
    /// further reader, which cannot join them, then needs no turn.
    pub(crate) fn open(&self) {
        let leases = self
            .leases
            .lock()
            .each_ref()
            .map(|offer| offer.lease.upgrade());
        leases.iter().flatten().for_each(Expires::open);
    }

    /// Whether a lease of it may be joined.
    fn is_read(&self) -> bool {
        let leases = self.leases.lock();
        leases.iter().any(|offer| offer.lease.strong_count() > 0)
    }

    /// Has further readers join `lease`.
    pub(crate) fn offer(&self, lease: &Arc<Lease>) {
        let offer = Offer {
            lease: Arc::downgrade(lease),
            joined: AtomicU32::new(0),
        };
        let kind = usize::from(lease.read(|tenure| tenure.terms().keep_alive).is_some());
        let before = std::mem::replace(&mut self.leases.lock()[kind], offer);
        drop(before);
    }
}

impl Offer {
    /// Whether no writer of another process waits for the key, as far as its nodes know.
    fn is_open(&self, lease: &Lease, most: u32) -> bool {
        if lease.sharing.is_lent() {
            // Callers that wait elsewhere recall it.
            return lease.may_be_idle();
        }
        match interest(&lease.view_nodes, &lease.key, <dyn Node>::intent) {
            Interest::Nobody => true,
            Interest::Somebody => false,
            Interest::Unknown => self.joined.fetch_add(1, Ordering::Relaxed) < most.max(1),
        }
    }
}
