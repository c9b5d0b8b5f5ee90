//! Servers that can evict keys (PROTOCOL C3, C14 and C15).
//!
//! An eviction may have removed a lock, so it counts as a data loss. This module decides which servers
//! are accepted, and when a server evicts too often to be recovered.

use std::time::Duration;

use crate::node::message::NodeStatus;
use crate::time::Instant;

/// How long a server that evicts repeatedly must have stopped before its recovery begins.
const QUIET_INTERVAL: Duration = Duration::from_secs(1);

/// Which keys a server may evict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionScope {
    /// None: the policy is `noeviction`, or there is no memory limit.
    Nothing,
    /// Keys with an expiry. Locks have one, and ringlock's own state does not.
    ExpiringKeys,
    /// Any key, including fence counters. Such a server is [lossy](crate::node::lossy).
    AllKeys,
}

impl EvictionScope {
    /// Returns the scope for the INFO fields `maxmemory_policy` and `maxmemory`. A field that a
    /// server hides may have any value.
    pub fn from_info(policy: Option<&str>, limit: Option<&str>) -> Self {
        match policy {
            _ if limit == Some("0") => Self::Nothing,
            Some("noeviction") => Self::Nothing,
            Some(policy) if policy.starts_with("volatile-") => Self::ExpiringKeys,
            _ => Self::AllKeys,
        }
    }
}

/// Returns true if the server's incarnation differs from the stamped one only because of evictions.
pub fn has_evicted_since_stamp(status: &NodeStatus) -> bool {
    // An incarnation is `run_id/master_replid`, with the evictions as an optional third part.
    let Some(stamped) = status.stamped.as_deref() else {
        return false;
    };
    let (before, now) = (stamped.split('/'), status.incarnation.split('/'));
    *stamped != *status.incarnation && before.take(2).eq(now.take(2))
}

/// The evictions of one server, as a process has seen them at each connect.
#[derive(Clone, Copy, Debug, Default)]
pub struct EvictionHistory {
    count: Option<u64>,
    /// When `count` was last seen to grow.
    evicted_at: Option<Instant>,
    /// Whether the last eviction happened during the wait caused by the previous one.
    is_repeated: bool,
}

impl EvictionHistory {
    /// Records that the server has evicted `count` keys since its start. Returns true if it keeps
    /// evicting, so that a `wait` that began now would not end.
    pub fn observe(&mut self, now: Instant, count: u64, wait: Duration) -> bool {
        if self.count.replace(count).is_some_and(|last| count > last) {
            let before = self.evicted_at.replace(now);
            self.is_repeated = before.is_some_and(|before| now < before + wait);
        }
        self.is_repeated && self.evicted_at.is_some_and(|at| now < at + QUIET_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scope_follows_policy_and_limit() {
        use EvictionScope::{AllKeys, ExpiringKeys, Nothing};
        for (policy, limit, expected) in [
            (Some("noeviction"), Some("9"), Nothing),
            (Some("noeviction"), None, Nothing),
            (Some("allkeys-lru"), Some("0"), Nothing),
            (Some("volatile-lru"), Some("0"), Nothing),
            (Some("volatile-ttl"), Some("9"), ExpiringKeys),
            (Some("volatile-lfu"), None, ExpiringKeys),
            (Some("allkeys-random"), Some("9"), AllKeys),
            (Some("allkeys-lru"), None, AllKeys),
            (None, Some("9"), AllKeys),
        ] {
            let scope = EvictionScope::from_info(policy, limit);
            assert_eq!(scope, expected, "{policy:?} {limit:?}");
        }
    }

    #[test]
    fn a_second_eviction_within_the_wait_stops_the_recovery_until_the_server_is_quiet() {
        let mut history = EvictionHistory::default();
        let mut observe = |millis, count| {
            let now = Instant::default() + Duration::from_millis(millis);
            history.observe(now, count, Duration::from_secs(30))
        };
        assert!(!observe(0, 7), "these were before the process connected");
        assert!(!observe(100, 8));
        assert!(observe(20_000, 9) && observe(20_999, 9));
        assert!(!observe(21_000, 9));
        assert!(!observe(21_500, 0), "a restart is no eviction");
        assert!(!observe(60_000, 1), "the last wait has ended");
    }
}
