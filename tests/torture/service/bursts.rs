//! Calls that arrive at a fixed rate, 2 ms from the servers. Their waits must return to normal after a
//! burst of calls or a stall of the network.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use ringlock::{Init, Router};
use ringlock_test_support::proxy::{Mode, Proxy};
use ringlock_test_support::{RedisServer, ms, name};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::service::application::MODES;
use crate::service::ledger::{Finding, Ledger};
use crate::service::locks::Kind;

const DISTANT: Mode = Mode::Slow(Duration::from_millis(1));

const PERMITS: u16 = 40;

const DISTURBED_AT: Duration = Duration::from_millis(500);

/// The length of a stall. A burst has the calls of as much time.
const DISTURBANCE: Duration = Duration::from_millis(200);

/// Calls from here to [`END`] must have a normal wait.
const RECOVERED_AT: Duration = Duration::from_millis(3_000);
const END: Duration = Duration::from_millis(3_500);

/// The limit for the median: half of the backlog that the disturbance has caused.
const MAX_NORMAL_WAIT: Duration = Duration::from_millis(100);

/// The calls of one kind for one key. They use less than half of its capacity.
#[derive(Clone, Copy)]
struct Arrivals {
    kind: Kind,
    mode: &'static str,
    interval: Duration,
    hold: Duration,
}

/// The seed selects a burst or a stall, and one or two routers.
#[tokio::main(worker_threads = 2)]
pub(super) async fn run(seed: u64, ledger: &Arc<Ledger>) {
    let servers = [(); 3].map(|()| RedisServer::start());
    let proxies = servers
        .each_ref()
        .map(|it| Proxy::in_mode(it.socket(), DISTANT));
    let mut routers = Vec::new();
    for _ in 0..=seed / 2 % 2 {
        let builder = Router::builder()
            .init(Init::Now)
            .shared_leases()
            .override_replicas("quorum/", 3);
        let builder = MODES
            .into_iter()
            .fold(builder, |it, mode| it.permits(mode, PERMITS));
        let nodes = proxies.iter().enumerate();
        let builder = nodes.fold(builder, |it, (index, proxy)| {
            it.node(name(index), proxy.url())
        });
        routers.push(builder.connect().await.unwrap());
    }
    let arrivals = |kind, mode, interval, hold| Arrivals {
        kind,
        mode,
        interval: ms(interval),
        hold: ms(hold),
    };
    // More than one call per round trip. These run apart, because they take much CPU time.
    let mut phases = Vec::from(MODES.map(|mode| {
        vec![
            arrivals(Kind::Permit, mode, 2, 25),
            arrivals(Kind::TwoPermits, mode, 50, 25),
        ]
    }));
    let keys = Kind::ALL
        .into_iter()
        .filter(|it| !matches!(it, Kind::Permit | Kind::TwoPermits));
    phases.push(
        keys.flat_map(|kind| MODES.map(|mode| arrivals(kind, mode, 50, 2)))
            .collect(),
    );
    let has_burst = seed.is_multiple_of(2);
    for phase in phases {
        let stall = async {
            for (delay, mode) in [(DISTURBED_AT, Mode::Stall), (DISTURBANCE, DISTANT)]
                .into_iter()
                .filter(|_| !has_burst)
            {
                sleep(delay).await;
                proxies.iter().for_each(|proxy| proxy.set(mode));
            }
        };
        tokio::join!(
            join_all(
                phase
                    .into_iter()
                    .map(|it| it.run(&routers, has_burst, ledger))
            ),
            stall
        );
    }
}

impl Arrivals {
    async fn run(self, routers: &[Router], mut has_burst: bool, ledger: &Arc<Ledger>) {
        let (started, mut routers) = (Instant::now(), routers.iter().cycle());
        let (mut ticks, mut calls) = (interval(self.interval), JoinSet::new());
        // A pause of this process must not become another burst.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while started.elapsed() < END {
            ticks.tick().await;
            let is_burst = started.elapsed() >= DISTURBED_AT && std::mem::take(&mut has_burst);
            let count =
                1 + usize::from(is_burst) * DISTURBANCE.div_duration_f32(self.interval) as usize;
            let is_counted = started.elapsed() >= RECOVERED_AT;
            for router in routers.by_ref().take(count) {
                let call = self.call(router.clone(), Arc::clone(ledger));
                calls.spawn(async move { is_counted.then_some(call.await) });
            }
        }
        let mut waits: Vec<_> = calls.join_all().await.into_iter().flatten().collect();
        waits.sort_unstable();
        let median = waits[waits.len() / 2];
        if median > MAX_NORMAL_WAIT {
            ledger.report(
                Finding::NoRecovery,
                format!("{} {:?}: median {median:.0?}", self.mode, self.kind),
            );
        }
    }

    /// Returns how long the call has waited.
    async fn call(self, router: Router, ledger: Arc<Ledger>) -> Duration {
        let (shares_with, usage) = match self.kind {
            Kind::Permit => (Kind::Permit, 1),
            Kind::TwoPermits => (Kind::Permit, 2),
            Kind::Shared => (Kind::Shared, 0),
            kind => (kind, PERMITS),
        };
        let (key, called) = (format!("{}/{shares_with:?}", self.mode), Instant::now());
        let result = self.kind.lock(&router, &key, END).await;
        let granted = Instant::now();
        match result {
            Ok(held) => {
                ledger
                    .occupy(&key, (usage, PERMITS), sleep(self.hold))
                    .await;
                ledger.record_lease(&key, held.loss());
            }
            Err(error) => ledger.report(Finding::Starved, format!("{error:#}")),
        }
        granted - called
    }
}
