//! Minimal loops of one call, for counting instructions and allocations.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use ringlock::redis::Fenced as _;
use ringlock::{Fence, Guard, Router, RouterBuilder};
use tokio::sync::Barrier;
use tokio::task::JoinSet;

use crate::servers::Server;
use crate::{Fault, cluster};

/// Starts `nodes` servers and connects a router. The servers stop when dropped.
///
/// # Errors
/// No server is installed, or one cannot be reached.
pub async fn start(nodes: usize, replicas: usize) -> Result<(Vec<Server>, Router), Fault> {
    start_retaining(nodes, replicas, Duration::ZERO).await
}

/// Like [`start`], with a router that retains released leases for `retain`.
///
/// # Errors
/// See [`start`].
pub async fn start_retaining(
    nodes: usize,
    replicas: usize,
    retain: Duration,
) -> Result<(Vec<Server>, Router), Fault> {
    start_with(nodes, replicas, |builder| builder.retain(retain)).await
}

/// Like [`start`], with the settings that `change` applies.
///
/// # Errors
/// See [`start`].
pub async fn start_with(
    nodes: usize,
    replicas: usize,
    change: impl FnOnce(RouterBuilder) -> RouterBuilder,
) -> Result<(Vec<Server>, Router), Fault> {
    let servers = Server::start_all(nodes)?;
    let builder = cluster::builder(servers.iter().map(Server::socket_url));
    Ok((servers, change(builder.replicas(replicas)).connect().await?))
}

/// The call whose cost is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Call {
    /// An acquire and its release.
    Acquire,
    /// A `scope` without work.
    Scope,
    /// One renewal of a held lease.
    Extend,
    /// A fenced pipeline of SET and INCR.
    Fenced,
    /// An acquire and a release of one permit of [`SEMAPHORE`].
    Permit,
    /// The usual lock without ringlock: `SET NX PX`, and a script that releases.
    UsualLock,
    /// The usual semaphore without ringlock: a script on a sorted set, and `ZREM`.
    UsualPermit,
}

/// The semaphore of [`Call::Permit`].
pub const SEMAPHORE: &str = "cost:permits";

const USUAL_RELEASE: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";

const USUAL_PERMIT: &str = "
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', now)
if redis.call('ZCARD', KEYS[1]) >= tonumber(ARGV[2]) then return 0 end
redis.call('ZADD', KEYS[1], now + ARGV[3], ARGV[1])
return redis.call('PEXPIRE', KEYS[1], ARGV[3])";

/// Makes tasks send each request together, so that every round forms the same batches.
struct Lockstep {
    barrier: Barrier,
    server: UnixStream,
}

impl Lockstep {
    async fn next_request(&self) {
        self.barrier.wait().await;
    }

    async fn next_round(&self) -> io::Result<()> {
        if self.barrier.wait().await.is_leader() {
            self.mark_round()?;
        }
        Ok(())
    }

    /// `scripts/instructions.sh` reads its counter at this function, or at the server's ECHO.
    #[inline(never)]
    fn mark_round(&self) -> io::Result<()> {
        const REPLY: &[u8] = b"$1\r\n.\r\n";
        (&self.server).write_all(b"ECHO .\r\n")?;
        (&self.server).read_exact(&mut [0; REPLY.len()])
    }
}

/// Runs `tasks` tasks that each make `call` on keys of their own, in `times` rounds. Fenced writes go to `server`.
///
/// # Errors
/// Returns the first error of any task.
pub async fn repeat(
    call: Call,
    router: &Router,
    server: &Server,
    tasks: usize,
    times: usize,
) -> Result<(), Fault> {
    let together = Arc::new(Lockstep {
        barrier: Barrier::new(tasks),
        server: UnixStream::connect(server.socket())?,
    });
    let client = (router.clone(), Arc::clone(&together));
    match call {
        Call::Acquire => {
            on_each_key(&client, tasks, |(router, together), key| async move {
                for key in fresh_keys(&key, times) {
                    together.next_round().await?;
                    let guard = router.acquire(&key).await?;
                    together.next_request().await;
                    guard.release().await?;
                }
                Ok(())
            })
            .await
        }
        Call::Scope => {
            on_each_key(&client, tasks, |(router, together), key| async move {
                for key in fresh_keys(&key, times) {
                    together.next_round().await?;
                    let work = async |_: &Guard| {
                        together.next_request().await;
                        Ok::<_, ringlock::Error>(())
                    };
                    router.scope(&key, work).await?;
                }
                Ok(())
            })
            .await
        }
        Call::Extend => {
            on_each_key(&client, tasks, |(router, together), key| async move {
                let guard = router.acquire(&key).await?;
                for _ in 0..times {
                    together.next_round().await?;
                    guard.extend().await?;
                }
                guard.release().await?;
                Ok(())
            })
            .await
        }
        Call::Permit => {
            on_each_key(&client, tasks, |(router, together), _| async move {
                for _ in 0..times {
                    together.next_round().await?;
                    let permit = router.permits(SEMAPHORE).acquire().await?;
                    together.next_request().await;
                    permit.release().await?;
                }
                Ok(())
            })
            .await
        }
        Call::Fenced => write_fenced(server, together, tasks, times).await,
        Call::UsualLock | Call::UsualPermit => {
            repeat_usual(call, server, together, tasks, times).await
        }
    }
}

async fn connect(server: &Server) -> Result<MultiplexedConnection, Fault> {
    let patient = redis::AsyncConnectionConfig::new().set_response_timeout(None);
    let client = redis::Client::open(server.socket_url())?;
    Ok(client
        .get_multiplexed_async_connection_with_config(&patient)
        .await?)
}

async fn repeat_usual(
    call: Call,
    server: &Server,
    together: Arc<Lockstep>,
    tasks: usize,
    times: usize,
) -> Result<(), Fault> {
    const TTL_MS: u32 = 10_000;
    let client = (connect(server).await?, together);
    on_each_key(&client, tasks, |(mut data, together), key| async move {
        let is_lock = call == Call::UsualLock;
        let source = if is_lock { USUAL_RELEASE } else { USUAL_PERMIT };
        let mut load = redis::cmd("SCRIPT");
        let script: String = load.arg(("LOAD", source)).query_async(&mut data).await?;
        for key in fresh_keys(&key, times) {
            let token = format!("{key:0>32}");
            let mut pair = [redis::Cmd::new(), redis::Cmd::new()];
            if is_lock {
                pair[0].arg(("SET", &key, &token, "NX", "PX", TTL_MS));
                pair[1].arg(("EVALSHA", &script, 1, &key, &token));
            } else {
                pair[0].arg(("EVALSHA", &script, 1, SEMAPHORE, &token, tasks, TTL_MS));
                pair[1].arg(("ZREM", SEMAPHORE, &token));
            }
            together.next_round().await?;
            for command in pair {
                if !command.query_async::<bool>(&mut data).await? {
                    return Err(format!("the server refused {key}").into());
                }
            }
        }
        Ok(())
    })
    .await
}

/// Returns a key for each round. A router that keeps locking one key asks for its waiters at times that
/// depend on the clock.
fn fresh_keys(prefix: &str, rounds: usize) -> Vec<String> {
    (0..rounds).map(|it| format!("{prefix}:{it:04}")).collect()
}

async fn write_fenced(
    server: &Server,
    together: Arc<Lockstep>,
    tasks: usize,
    times: usize,
) -> Result<(), Fault> {
    let client = (connect(server).await?, together);
    on_each_key(&client, tasks, |(mut data, together), key| async move {
        let (key, count) = (format!("{{{key}}}"), format!("{{{key}}}:count"));
        let mut write = redis::pipe();
        write.set(&key, "paid").incr(count, 1);
        for _ in 0..times {
            together.next_round().await?;
            write
                .fenced(key.as_str(), Fence::try_from(1_u64)?)
                .query_async::<()>(&mut data)
                .await?;
        }
        Ok(())
    })
    .await
}

/// Runs `tasks` tasks that each lock and release their own key `pairs` times.
///
/// # Errors
/// Returns the first error of any task.
pub async fn pairs(router: &Router, tasks: usize, pairs: usize) -> Result<(), Fault> {
    on_each_key(router, tasks, |router, key| async move {
        for _ in 0..pairs {
            router.acquire(&key).await?.release().await?;
        }
        Ok(())
    })
    .await
}

async fn on_each_key<C: Clone, F>(
    client: &C,
    tasks: usize,
    work: impl Fn(C, String) -> F,
) -> Result<(), Fault>
where
    F: Future<Output = Result<(), Fault>> + Send + 'static,
{
    let mut under_way: JoinSet<_> = (0..tasks)
        .map(|task| work(client.clone(), format!("cost:{task:08}")))
        .collect();
    while let Some(ended) = under_way.join_next().await {
        ended??;
    }
    Ok(())
}
