//! The server's cost of a shared lease compared with an exclusive one, both on free keys.

use std::sync::Arc;

use ringlock::Guard;

use crate::Fault;
use crate::contenders::routed::Routed;
use crate::keys::KeySpace;
use crate::load::{Checked, Contender, Locker, ReleaseOutcome};
use crate::report::comparison::Comparison;
use crate::rounds::{Entry, MeasurementId, tasks_of};
use crate::run::Run;
use crate::statistics::{median, ratios};

const SHARED: &str = "shared leases";

pub(crate) async fn shared(run: &mut Run<'_>) -> Result<(), Fault> {
    if run.stage.is_in_memory() {
        return Ok(());
    }
    // Each task needs keys of its own: the checker would report two readers as an overlap.
    let count = run.tasks.iter().copied().fold(run.stage.keys, usize::max);
    let keys = Arc::new(KeySpace::new("lock:", count, 0.0));
    let (deployment, namespace) = (run.stage.deployment(1), run.stage.own_namespace("shared"));
    let routed = Routed::configured(&deployment, &namespace, &keys, |config| {
        config.router.shared_leases = true;
    })
    .await?;
    let readers = Checked::new(Reader(routed.clone()), Arc::clone(&keys));
    let contenders: [(&str, Arc<dyn Contender>); 2] = [
        ("ringlock shared", Arc::new(readers)),
        ("ringlock exclusive", Arc::new(Checked::new(routed, keys))),
    ];
    let mut entries = Vec::new();
    for &tasks in &run.tasks {
        for (name, contender) in &contenders {
            let about = MeasurementId::new(SHARED, *name, 1, 1);
            entries.push(run.entry(about, run.load(tasks), Arc::clone(contender))?);
        }
    }
    run.compete(run.plan, &mut entries).await?;
    let cost = |entry: &Entry| entry.series(|round| round.server_us_per_pair.unwrap_or(f64::NAN));
    for pair in entries.chunks(contenders.len()) {
        let (shared, exclusive) = (cost(&pair[0]), cost(&pair[1]));
        let tasks = tasks_of(pair[0].load.tasks);
        if pair.iter().any(|entry| entry.measurement().failures > 0) {
            run.note(format!("{SHARED}, {tasks}: no ratio, because calls failed"));
            continue;
        }
        run.compare(
            Comparison::lower_is_better(
                format!(
                    "server CPU of a shared lease of a free key, {tasks}, against an exclusive one"
                ),
                ratios(&shared, &exclusive),
                format!(
                    "{:.1} against {:.1} µs",
                    median(&shared),
                    median(&exclusive)
                ),
            )
            .between("the shared lease", "the exclusive lease"),
        );
    }
    Ok(())
}

/// Takes shared leases.
#[derive(Clone)]
struct Reader(Routed);

impl Locker for Reader {
    type Lease = Guard;

    async fn acquire(&self, _: usize, key: usize) -> Result<Guard, Fault> {
        Ok(self.0.router.acquire(self.0.key(key)).shared().await?)
    }

    async fn release(&self, lease: Guard) -> Result<ReleaseOutcome, Fault> {
        self.0.release(lease).await
    }
}
