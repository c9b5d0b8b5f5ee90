use std::time::{SystemTime, UNIX_EPOCH};

use redis::AsyncCommands;
use redis::aio::MultiplexedConnection;
use ringlock::Router;

pub async fn report_if_due(
    locks: &Router,
    mut data: MultiplexedConnection,
    now: SystemTime,
    report: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let period = now.duration_since(UNIX_EPOCH)?.as_secs() / 300;
    let lease = match locks.try_acquire("report").await {
        Err(error) if error.is_contention() => return Ok(()),
        result => result?,
    };
    let last: Option<u64> = data.get("report:last-period").await?;
    if last < Some(period) {
        tokio::select! {
            result = report => result?,
            loss = lease.lost() => anyhow::bail!("the report was stopped: {loss}"),
        }
        let () = data.set("report:last-period", period).await?;
    }
    Ok(())
}
