//! The client's cost of `scope`, which keeps its lease alive, against a plain `acquire`.

use std::sync::Arc;

use crate::Fault;
use crate::contenders::routed::Guarded;
use crate::load::Checked;
use crate::report::comparison::Comparison;
use crate::rounds::{Entry, MeasurementId, tasks_of};
use crate::run::Run;
use crate::statistics::ratios;

const SCOPE: &str = "scope and acquire";

pub(crate) async fn scope(run: &mut Run<'_>) -> Result<(), Fault> {
    let (routed, scoped) = run.stage.routed(1, 1).await?;
    let guarded = Arc::new(Checked::new(Guarded(routed), run.stage.lock_keys()));
    for tasks in run.workload.tasks.clone() {
        let about = |call| MeasurementId::new(SCOPE, call, 1, 1);
        let mut entries = [
            run.entry(about("ringlock scope"), run.load(tasks), scoped.clone())?,
            run.entry(about("ringlock acquire"), run.load(tasks), guarded.clone())?,
        ];
        run.compete(run.plan, &mut entries).await?;
        let cpu = |entry: &Entry| entry.series(|round| round.client_us_per_pair);
        run.compare(
            Comparison::lower_is_better(
                format!("client CPU of scope, {}, against acquire", tasks_of(tasks)),
                ratios(&cpu(&entries[0]), &cpu(&entries[1])),
                "",
            )
            .between("scope", "acquire"),
        );
    }
    Ok(())
}
