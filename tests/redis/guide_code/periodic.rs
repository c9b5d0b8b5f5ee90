use std::time::{SystemTime, UNIX_EPOCH};

use redis::AsyncCommands;
use redis::aio::MultiplexedConnection;
use ringlock::{Error, Router};

pub async fn report_if_due(
    locks: &Router,
    mut data: MultiplexedConnection,
    now: SystemTime,
    report: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let period = now.duration_since(UNIX_EPOCH)?.as_secs() / 300;
    let run = locks.try_acquire("report").scope(async |_lease| {
        let last: Option<u64> = data.get("report:last-period").await?;
        if last < Some(period) {
            report.await?;
            let () = data.set("report:last-period", period).await?;
        }
        anyhow::Ok(())
    });
    match run.await {
        Err(error) if error.downcast_ref().is_some_and(Error::is_contention) => Ok(()),
        result => result,
    }
}
