use ringlock::Router;

pub async fn try_locked(locks: &Router, key: &str, work: impl Future) -> anyhow::Result<bool> {
    let call = locks.try_acquire(key);
    let result: ringlock::Result<_> = call.scope(async |_lease| Ok(work.await)).await;
    match result {
        Ok(_) => Ok(true),
        Err(error) if error.is_contention() => Ok(false),
        Err(error) => Err(error.into()),
    }
}
