//! What ringlock's threads cost one caller, which has nothing to batch, at the distance of a data center.

use std::sync::Arc;
use std::time::Duration;

use ringlock::RouterBuilder;

use crate::Fault;
use crate::contenders::ping::Ping;
use crate::contenders::routed::Routed;
use crate::contenders::rslock::RSLOCK;
use crate::deployment::Deployment;
use crate::load::{Checked, Contender, Load};
use crate::peers::Site;
use crate::proxy::{Mode, Proxy};
use crate::report::comparison::Comparison;
use crate::rounds::{Entry, MeasurementId};
use crate::run::Run;
use crate::statistics::{median, ratios};

const LONE: &str = "a lone caller, through a proxy with a round trip of 0.5 ms";
const ROUND_TRIP: Duration = Duration::from_micros(500);
const MAX_ROUND_TRIP_ERROR: f64 = 0.25;

/// The time in which the proxy's delay is tried out, once for each correction.
const TRIAL: Duration = Duration::from_millis(200);
const CORRECTIONS: usize = 3;

pub(crate) async fn lone(run: &mut Run<'_>) -> Result<(), Fault> {
    let Some(address) = run.stage.nodes.first().and_then(|it| it.address.as_ref()) else {
        run.note("lone: skipped, because it needs a node of the form redis://host:port");
        return Ok(());
    };
    let proxy = distant(address).await?;
    let deployment = Deployment::from_urls([proxy.url()]);
    let threads = ringlock(run, &deployment, |it| it).await?;
    let no_threads = ringlock(run, &deployment, RouterBuilder::on_current_runtime).await?;
    let site = Site::together(deployment, run.stage.key_space("rslock-lone"));
    let contenders = [
        ("ringlock", threads),
        ("ringlock without its threads", no_threads),
        (RSLOCK.name, (RSLOCK.make)(site).await?),
        ("a bare PING", Arc::new(ping(&proxy)?)),
    ];
    let mut entries = Vec::new();
    for (name, contender) in contenders {
        let about = MeasurementId::new(LONE, name, 1, 1);
        entries.push(Entry::new(about, run.load(1), contender, &[])?);
    }
    run.compete(run.plan, &mut entries).await?;
    let wait = |entry: &Entry| entry.series(|round| round.acquire_p50_us);
    let ping = median(&wait(&entries[3]));
    if (ping / ROUND_TRIP.as_micros() as f64 - 1.0).abs() > MAX_ROUND_TRIP_ERROR {
        run.note(format!(
            "lone: the round trip was {ping:.0} µs instead of {ROUND_TRIP:?}. Use a nearby server and an idle machine."
        ));
    }
    for pair in [[0, 2], [1, 2], [0, 1]] {
        let [own, other] = pair.map(|index| &entries[index]);
        let (name, other_name) = (&own.about.contender, &other.about.contender);
        let what = format!("median wait of a lone caller, {name} against {other_name}");
        let note = format!("a PING takes {ping:.0} µs");
        let comparison = Comparison::lower_is_better(what, ratios(&wait(own), &wait(other)), note);
        run.compare(comparison.between(name, other_name));
    }
    Ok(())
}

/// Starts a proxy through which a PING takes [`ROUND_TRIP`]. The proxy's own time is part of that.
async fn distant(address: &str) -> Result<Proxy, Fault> {
    let mut delay = ROUND_TRIP / 4;
    for _ in 0..CORRECTIONS {
        let proxy = Proxy::tcp(address, Mode::Slow(delay))?;
        let turn = ping(&proxy)?.turn(&Load::closed(1, TRIAL)).await?;
        let times: Vec<f64> = turn.latencies().map(|it| it.as_secs_f64()).collect();
        let measured = Duration::try_from_secs_f64(median(&times))?;
        delay = (delay + ROUND_TRIP / 2).saturating_sub(measured / 2);
    }
    Ok(Proxy::tcp(address, Mode::Slow(delay))?)
}

fn ping(proxy: &Proxy) -> Result<Ping, Fault> {
    let address = proxy.address().parse()?;
    Ok(Ping { address })
}

async fn ringlock(
    run: &Run<'_>,
    deployment: &Deployment,
    choose_threads: fn(RouterBuilder) -> RouterBuilder,
) -> Result<Arc<dyn Contender>, Fault> {
    let (namespace, keys) = (run.stage.own_namespace("lone"), run.stage.lock_keys());
    let routed = Routed::built(deployment, &namespace, &keys, choose_threads).await?;
    Ok(Arc::new(Checked::new(routed, keys)))
}
