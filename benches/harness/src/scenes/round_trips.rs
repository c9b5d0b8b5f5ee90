//! The round trips that connecting and multi-key calls take: their duration divided by that of a
//! PING, behind a delay so long that CPU time hardly counts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::Fault;
use crate::contenders::routed::{Routed, outcome};
use crate::deployment::Deployment;
use crate::keys::KeySpace;
use crate::load::{Locker as _, ReleaseOutcome};
use crate::probe::Probe;
use crate::proxy::{self, Proxy};
use crate::report::comparison::Comparison;
use crate::run::Run;
use crate::statistics::ratios;

const ROUND_TRIP_DELAY: Duration = Duration::from_millis(20);
const KEYS: usize = 10;

pub(crate) async fn round_trips(run: &mut Run<'_>) -> Result<(), Fault> {
    let Some(address) = &run.stage.nodes[0].address else {
        run.note("round-trips: skipped, because it needs a node of the form redis://host:port");
        return Ok(());
    };
    let proxy = Proxy::tcp(address, proxy::Mode::Slow(ROUND_TRIP_DELAY / 2))?;
    let deployment = Deployment::from_urls([proxy.url()]);
    let probe = Probe::connect(&proxy.url())?;
    let keys = Arc::new(KeySpace::new("lock:", KEYS, 0.0));
    let namespace = run.stage.own_namespace("round-trips");
    // Initializes the cluster, so that the measured routers only join it.
    let _first = Routed::connect(&run.stage.deployment(1), 1, &namespace, &keys).await?;
    run.progress.inc_length(run.plan.rounds as u64);
    run.progress.set_message("round trips");
    let [mut pings, mut connects, mut acquires, mut releases] = [const { Vec::new() }; 4];
    for _ in 0..run.plan.rounds {
        let ping = async { probe.query::<()>(&redis::cmd("PING")) };
        timed(&mut pings, ping).await?;
        let first_lock = async {
            let routed = Routed::connect(&deployment, 1, &namespace, &keys).await?;
            routed.acquire(0, 0).await.map(|lease| (routed, lease))
        };
        let (routed, lease) = timed(&mut connects, first_lock).await?;
        let first = routed.release(lease).await?;
        let all = routed
            .router
            .acquire_all((0..KEYS).map(|key| keys.get(key)));
        let leases = timed(&mut acquires, all).await?;
        let second = outcome(timed(&mut releases, leases.release()).await?)?;
        if [first, second].contains(&ReleaseOutcome::Late) {
            run.report
                .faults
                .late(|| "round-trips: a release was late".into());
        }
        run.progress.inc(1);
    }
    for (what, seconds) in [
        (
            "connect and first lock, without the TCP handshake".into(),
            connects,
        ),
        (format!("acquire_all of {KEYS} free keys"), acquires),
        (format!("release of {KEYS} keys"), releases),
    ] {
        run.compare(Comparison::lower_is_better(
            format!("round trips: {what}"),
            ratios(&seconds, &pings),
            format!("one node, {} ms round trip", ROUND_TRIP_DELAY.as_millis()),
        ));
    }
    Ok(())
}

/// Awaits `call` and appends its duration to `seconds`.
async fn timed<T>(seconds: &mut Vec<f64>, call: impl IntoFuture<Output = T>) -> T {
    let start = Instant::now();
    let result = call.await;
    seconds.push(start.elapsed().as_secs_f64());
    result
}
