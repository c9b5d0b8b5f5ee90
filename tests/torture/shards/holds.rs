//! Competing holders of every kind of lock, and the record of when each could rely on its lease.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ringlock::Router;
use ringlock_test_support::{eventually, ms, name, random_fraction};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::checker::overlaps::{Usage, overlaps};
use crate::service::locks::Kind;

/// Half of a reader's competitors write.
const KINDS: [Kind; 5] = [
    Kind::Exclusive,
    Kind::Shared,
    Kind::Permit,
    Kind::Adopted,
    Kind::Election,
];

#[derive(Debug)]
struct Hold {
    start: Instant,
    /// The latest time after which the holder found its lease valid.
    end: Instant,
    fence: u64,
    is_shared: bool,
}

#[derive(Default)]
pub(super) struct Holds {
    by_key: Mutex<BTreeMap<String, Vec<Hold>>>,
    /// The keys of the leases that were lost.
    losses: Mutex<Vec<String>>,
}

#[derive(Debug, Default)]
pub(super) struct Verdict {
    grants: usize,
    pub(super) overlaps: Vec<String>,
    fallen_fences: Vec<String>,
}

impl Holds {
    /// Starts the load on keys of the first two nodes. The first router gets the long leases first.
    pub(super) fn start(routers: &[Router]) -> (Arc<Self>, JoinSet<()>) {
        let (holds, mut tasks) = (Arc::new(Self::default()), JoinSet::new());
        let usages = KINDS
            .into_iter()
            .flat_map(|kind| [(kind, false), (kind, true)]);
        for (kind, is_long) in usages {
            for (mode, owner) in [("sharded", 0), ("sharded", 1), ("quorum", 0)] {
                let key = key_on(&routers[0], &format!("{mode}/{kind:?}/{is_long}"), owner);
                holds.by_key.lock().insert(key.clone(), Vec::new());
                for (index, router) in routers.iter().enumerate() {
                    let kind = if kind == Kind::Shared && index == 1 {
                        Kind::Exclusive
                    } else {
                        kind
                    };
                    let (holds, router, key) = (Arc::clone(&holds), router.clone(), key.clone());
                    tasks.spawn(async move {
                        eventually(Duration::MAX, "the first grant", || {
                            index == 0 || !holds.by_key.lock()[&key].is_empty()
                        })
                        .await;
                        loop {
                            holds.hold(&router, &key, kind, is_long).await;
                            sleep(ms(400).mul_f64(random_fraction())).await;
                        }
                    });
                }
            }
        }
        (holds, tasks)
    }

    /// Starts one series of short jobs for each list of `urls`. A job connects, tries one key and exits.
    pub(super) fn start_jobs(router: &Router, urls: Vec<Vec<String>>) -> (Arc<Self>, JoinSet<()>) {
        let (holds, mut tasks) = (Arc::new(Self::default()), JoinSet::new());
        let keys = [0, 1].map(|owner| key_on(router, "sharded/job", owner));
        holds
            .by_key
            .lock()
            .extend(keys.clone().map(|key| (key, Vec::new())));
        for own in urls {
            let (holds, keys) = (Arc::clone(&holds), keys.clone());
            tasks.spawn(async move {
                for key in keys.iter().cycle() {
                    if let Ok(router) = super::connect_router(&own).await {
                        holds.hold(&router, key, Kind::Exclusive, false).await;
                        router.shutdown().await;
                    }
                    sleep(ms(400).mul_f64(random_fraction())).await;
                }
            });
        }
        (holds, tasks)
    }

    /// A long hold lasts until its lease is lost.
    async fn hold(&self, router: &Router, key: &str, kind: Kind, is_long: bool) {
        let Ok(held) = kind.lock(router, key, ms(500)).await else {
            return;
        };
        let (start, mut index) = (Instant::now(), None);
        while is_long || start.elapsed() < ms(30) {
            let end = Instant::now();
            if held.loss().is_some() {
                return self.losses.lock().push(key.into());
            }
            if let Some(holds) = self.by_key.lock().get_mut(key) {
                let index = *index.get_or_insert_with(|| {
                    holds.push(Hold {
                        start,
                        end,
                        fence: held.fence().get(),
                        is_shared: kind == Kind::Shared,
                    });
                    holds.len() - 1
                });
                holds[index].end = end;
            }
            sleep(ms(20)).await;
        }
    }

    /// Waits until each key has been held since this call.
    pub(super) async fn wait_for_every_key(&self, limit: Duration) {
        let (since, keys) = (
            Instant::now(),
            Vec::from_iter(self.by_key.lock().keys().cloned()),
        );
        for key in keys {
            eventually(limit, &key, || {
                self.by_key.lock()[&key].iter().any(|it| it.end > since)
            })
            .await;
        }
    }

    pub(super) fn losses(&self) -> Vec<String> {
        self.losses.lock().clone()
    }

    pub(super) fn verdict(&self) -> Verdict {
        let mut verdict = Verdict::default();
        for (key, holds) in self.by_key.lock().iter() {
            verdict.grants += holds.len();
            let describe =
                |(earlier, later): (&Hold, &Hold)| format!("{key}: {earlier:?}, {later:?}");
            let usages = Vec::from_iter(holds.iter().map(|it| Usage {
                start: it.start,
                end: it.end,
                share: if it.is_shared { 1 } else { u16::MAX },
            }));
            let found = overlaps(&usages, u16::MAX).into_iter();
            (verdict.overlaps).extend(found.map(|(a, b)| describe((&holds[a], &holds[b]))));
            let pairs = (holds.iter()).flat_map(|a| holds.iter().map(move |b| (a, b)));
            let fallen = pairs.filter(|(a, b)| {
                a.start < b.start && !(a.is_shared && b.is_shared) && b.fence <= a.fence
            });
            verdict.fallen_fences.extend(fallen.map(describe));
        }
        verdict
    }
}

/// Returns a key that starts with `prefix`, and belongs to this node.
fn key_on(router: &Router, prefix: &str, owner: usize) -> String {
    let mut keys = (0..).map(|number| format!("{prefix}/{number}"));
    keys.find(|key| *router.route(&**key).unwrap().owner == name(owner))
        .unwrap()
}

impl Verdict {
    /// Returns the number of grants.
    pub(super) fn assert_safe(self) -> usize {
        assert!(
            self.grants > 0 && self.overlaps.is_empty() && self.fallen_fences.is_empty(),
            "{self:?}"
        );
        self.grants
    }
}
