//! A client's lease.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use ringlock_proto::driver::Driver;
use ringlock_proto::lease::{Token, Ttl};
use ringlock_proto::lease_record::record::LeaseRecord;
use ringlock_proto::lease_record::state::LeaseState;
use ringlock_proto::membership::view::View;
use ringlock_proto::time::Instant;

use crate::engine::cluster::key;
use crate::engine::scenario::span;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Lease {
    pub(crate) token: Token,
    pub(crate) lease_state: Hashed,
    /// Whether another client could have had a quorum since the last success.
    pub(crate) has_gap: bool,
    /// The operation that finished last, and its view: it still processes late
    /// answers.
    pub(crate) tail: Option<(u8, Driver, Arc<View>)>,
    /// The expiry time that the grant guarantees.
    pub(crate) lasts_until: Instant,
    /// The tick at which the last holder finished, if the lease is retained.
    pub(crate) idle_since: Option<u8>,
    /// Whether the lease is released when its holder finishes, because it was recalled or extended.
    pub(crate) is_last: bool,
    /// Whether the holder knows that the lease is shared.
    pub(crate) is_shared: bool,
}

/// A hashable `LeaseState`. The request and grant times are left out, because they affect no
/// scenario and would multiply the number of states.
#[derive(Clone, Debug)]
pub(crate) struct Hashed(pub(crate) LeaseState<Arc<View>>);

impl Hashed {
    fn comparison_key(&self) -> impl Eq + Hash {
        (self.0.record(), self.0.ended(), self.0.kept_until())
    }
}

impl PartialEq for Hashed {
    fn eq(&self, other: &Self) -> bool {
        self.comparison_key() == other.comparison_key()
    }
}

impl Eq for Hashed {}

impl Hash for Hashed {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.comparison_key().hash(state);
    }
}

impl Lease {
    pub(crate) fn record(&self) -> &LeaseRecord<Arc<View>> {
        self.lease_state.0.record()
    }

    /// Whether the lease can be extended in `view`.
    pub(crate) fn is_extendable(&self, view: &Arc<View>, now: Instant) -> bool {
        let mut record = self.record().clone();
        record.move_to(Arc::clone(view), &key(), now);
        record.newest().established > 0
    }

    /// Whether the lease has lapsed and is in its grace period.
    pub(crate) fn is_in_grace(&self, grace: u8, now: Instant) -> bool {
        let end = self.record().valid_until();
        now >= end && now < end + span(grace)
    }

    /// Whether the next caller in the process could reuse the lease.
    pub(crate) fn is_of_use(&self, ttl: Ttl, now: Instant) -> bool {
        let mut record = self.record().clone();
        record.reuse(self.lasts_until, (ttl, true), now).is_some()
    }
}
