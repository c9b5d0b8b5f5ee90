//! Small models of one mechanism each, with their own states and claims.

pub(crate) mod additions;
pub(crate) mod address_checks;
pub(crate) mod bare_majority;
pub(crate) mod evicted_counters;
pub(crate) mod failure_detectors;
pub(crate) mod fence_ranges;
pub(crate) mod large_calls;
pub(crate) mod late_waiters;
pub(crate) mod many_keys;
pub(crate) mod minimum_holds;
pub(crate) mod missing_fences;
pub(crate) mod own_limits;
pub(crate) mod permits;
pub(crate) mod proofs;
pub(crate) mod sealers;
pub(crate) mod shared_checks;
pub(crate) mod shared_probes;
pub(crate) mod slow_replies;
pub(crate) mod split_votes;
pub(crate) mod stopping_work;
pub(crate) mod wait_queue;
