//! Two routers that hold renewed leases on every node while servers restart.

use std::time::Duration;

use ringlock::Config;
use ringlock::blocking::{Guard, Router};
use ringlock_test_support::{TEST_TIMEOUT, wait_until};

/// The number of leases that each router holds on each node.
const LEASES_PER_NODE: usize = 3;

pub(crate) struct RenewedLeases {
    pub(crate) routers: [Router; 2],
    /// The guards of each router.
    pub(crate) guards: [Vec<Guard>; 2],
    ttl: Duration,
}

impl RenewedLeases {
    /// Acquires the leases over one renewal interval, so that a restart finds them at
    /// every stage between two renewals.
    pub(crate) fn acquire(config: &Config, nodes: &[String]) -> Self {
        let routers = [(); 2].map(|()| Router::connect(config.clone()).unwrap());
        let ttl = config.router.ttl;
        let pause = ttl / 3 / u32::try_from(LEASES_PER_NODE * routers.len()).unwrap();
        let mut guards = [Vec::new(), Vec::new()];
        for round in 0..LEASES_PER_NODE {
            for (index, router) in routers.iter().enumerate() {
                for node in nodes {
                    let key = key_on(router, node, &format!("renewed/{index}/{round}"));
                    guards[index].push(router.acquire(key).keep_alive().lock().unwrap());
                }
                std::thread::sleep(pause);
            }
        }
        Self {
            routers,
            guards,
            ttl,
        }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Guard> {
        self.guards.iter().flatten()
    }

    /// Waits until every lease is renewed once more or lost, and describes the lost ones.
    pub(crate) fn losses(&self) -> Vec<String> {
        let ends: Vec<_> = self.all().map(|guard| guard.valid_until()).collect();
        wait_until(
            self.ttl + TEST_TIMEOUT,
            "each lease is renewed or lost",
            || {
                let mut leases = self.all().zip(&ends);
                leases.all(|(guard, end)| guard.valid_until() > *end || guard.loss().is_some())
            },
        );
        let describe = |guard: &Guard| Some(format!("{}: {:?}", guard.key(), guard.loss()?));
        self.all().filter_map(describe).collect()
    }
}

/// Returns a key with this prefix that `node` owns.
pub(crate) fn key_on(router: &Router, node: &str, prefix: &str) -> String {
    let mut keys = (0..10_000).map(|number| format!("{prefix}/{number}"));
    let key = keys.find(|key| *router.route(key).unwrap().owner == *node);
    key.unwrap_or_else(|| panic!("node {node} owns no key"))
}
