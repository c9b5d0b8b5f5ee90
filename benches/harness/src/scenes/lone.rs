//! What ringlock's threads cost one caller, which has nothing to batch.

use std::sync::Arc;

use ringlock::RouterBuilder;

use crate::Fault;
use crate::contenders::routed::Routed;
use crate::contenders::rslock::RSLOCK;
use crate::deployment::Deployment;
use crate::load::{Checked, Contender};
use crate::peers::Site;
use crate::report::comparison::Comparison;
use crate::rounds::{Entry, MeasurementId};
use crate::run::Run;
use crate::statistics::ratios;

const LONE: &str = "a lone caller";

pub(crate) async fn lone(run: &mut Run<'_>) -> Result<(), Fault> {
    let deployment = run.stage.deployment(1);
    if deployment.urls().is_err() {
        run.note("lone: skipped, because it needs a standalone server");
        return Ok(());
    }
    let threads = ringlock(run, &deployment, |it| it).await?;
    let no_threads = ringlock(run, &deployment, RouterBuilder::on_current_runtime).await?;
    let site = Site::together(deployment, run.stage.key_space("rslock-lone"));
    let contenders = [
        ("ringlock", threads),
        ("ringlock without its threads", no_threads),
        (RSLOCK.name, (RSLOCK.make)(site).await?),
    ];
    let mut entries = Vec::new();
    for (name, contender) in contenders {
        let about = MeasurementId::new(LONE, name, 1, 1);
        entries.push(Entry::new(about, run.load(1), contender, &[])?);
    }
    run.compete(run.plan, &mut entries).await?;
    let wait = |entry: &Entry| entry.series(|round| round.acquire_p50_us);
    for pair in [[0, 2], [1, 2], [0, 1]] {
        let [own, other] = pair.map(|index| &entries[index]);
        let (name, other_name) = (&own.about.contender, &other.about.contender);
        let what = format!("median wait of a lone caller, {name} against {other_name}");
        let comparison = Comparison::lower_is_better(what, ratios(&wait(own), &wait(other)), "");
        run.compare(comparison.between(name, other_name));
    }
    Ok(())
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
