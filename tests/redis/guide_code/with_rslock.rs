use std::time::Duration;

use rslock::LockManager;

pub fn connect(urls: &[String]) -> LockManager {
    LockManager::new(urls.to_vec())
}

pub async fn locked(locks: &LockManager, key: &str, work: impl Future) -> anyhow::Result<()> {
    let lock = locks.lock(key, Duration::from_secs(300)).await?;
    work.await;
    locks.unlock(&lock).await;
    Ok(())
}
