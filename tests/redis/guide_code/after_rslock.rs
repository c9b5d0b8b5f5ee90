use ringlock::{IntoConfig, Router, RouterBuilder};

pub fn connect(urls: &[String]) -> ringlock::Result<Router> {
    RouterBuilder::from(urls.into_config()?)
        .key_prefix("") // the same Redis keys as before
        .replicas(urls.len()) // every key on every server
        .connect_lazy()
}

pub async fn locked(locks: &Router, key: &str, work: impl Future) -> anyhow::Result<()> {
    locks
        .scope(key, async |_lease| {
            work.await;
            Ok(())
        })
        .await
}
