use redis::aio::MultiplexedConnection;

const UNLOCK: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('DEL', KEYS[1]) end";

pub async fn try_locked(
    mut redis: MultiplexedConnection,
    key: &str,
    work: impl Future,
) -> anyhow::Result<bool> {
    let token = rand::random::<u64>();
    let is_locked: bool = redis::cmd("SET")
        .arg((key, token, "NX", "EX", 300))
        .query_async(&mut redis)
        .await?;
    if is_locked {
        work.await;
        redis::cmd("EVAL")
            .arg((UNLOCK, 1, key, token))
            .exec_async(&mut redis)
            .await?;
    }
    Ok(is_locked)
}
