//! Commands that are bound to a fencing token, and the call that sends them alone.

use std::borrow::Cow;
use std::time::Duration;

#[cfg(feature = "redis-1")]
use redis::aio::ConnectionLike as AsyncConnectionLike;
use redis::{Cmd, ConnectionLike, FromRedisValue, Pipeline, RedisError, RedisResult};

use super::commands::refused;
use super::reply::{Replay, checked, from_transaction};
use super::script::{CallForm, Resource};
use super::source::FenceSource;

/// The shortest TTL of a fence key. Processes and virtual machines are paused for minutes.
const MIN_FENCE_TTL: Duration = Duration::from_hours(1);

/// The longest TTL of a fence key: 100 years.
const MAX_FENCE_TTL: Duration = Duration::from_hours(36_525 * 24);

/// Commands that can be bound to a fencing token.
pub trait Fenced {
    /// Returns the same commands, to be run unless the resource `key` has been used with a higher
    /// token. An equal token is accepted.
    ///
    /// `fence` is a reference to a guard, a term or a permit, or a bare token: see [`FenceSource`]. `key`
    /// names the resource that the lock protects; the commands need not access it.
    fn fenced(&self, key: impl AsRef<[u8]>, fence: impl Into<FenceSource>) -> FencedWrite<'_>;
}

impl Fenced for Pipeline {
    fn fenced(&self, key: impl AsRef<[u8]>, fence: impl Into<FenceSource>) -> FencedWrite<'_> {
        let commands = Commands::Pipeline(Cow::Borrowed(self));
        FencedWrite::new(commands, key.as_ref(), fence.into())
    }
}

impl Fenced for Cmd {
    fn fenced(&self, key: impl AsRef<[u8]>, fence: impl Into<FenceSource>) -> FencedWrite<'_> {
        let commands = Commands::One(Cow::Borrowed(self));
        FencedWrite::new(commands, key.as_ref(), fence.into())
    }
}

/// Returns true if commands were refused because a later holder has used the resource, or because their guard's
/// lease has ended and the resource has no fence key. Stop then, and do not retry under the same lease.
///
/// This proves that the *last delivery* of the commands applied nothing. The crate's cluster
/// connections send a request again when its reply is lost, so there an earlier delivery may have
/// been applied, before the later holder first used the resource.
pub fn is_late(error: &RedisError) -> bool {
    let errors = error.clone().into_server_errors();
    errors.is_some_and(|errors| errors.iter().any(|(_, error)| error.code() == "STALEFENCE"))
}

/// Commands that run unless a later holder has used their resource. Nothing is sent before
/// [`query`](Self::query) or one of its siblings is called.
#[derive(Clone, Debug)]
#[must_use = "a write is sent by `query`, `exec`, `query_async` or `exec_async`"]
pub struct FencedWrite<'a> {
    commands: Commands<'a>,
    name: Vec<u8>,
    source: FenceSource,
    /// The TTL that the caller has chosen for the fence key, in seconds; 0 for no expiry.
    ttl_secs: Result<Option<u64>, Duration>,
}

/// The commands are owned in a batch.
#[derive(Clone, Debug)]
enum Commands<'a> {
    One(Cow<'a, Cmd>),
    Pipeline(Cow<'a, Pipeline>),
}

impl<'a> FencedWrite<'a> {
    fn new(commands: Commands<'a>, name: &[u8], source: FenceSource) -> Self {
        Self {
            commands,
            name: name.into(),
            source,
            ttl_secs: Ok(None),
        }
    }

    /// Keeps the fence key for `ttl` from now, instead of the [default](super#the-fence-key), if its data
    /// expires or is gone. A holder of a bare token that is paused for longer can make a stale write. A longer TTL is
    /// not shortened, so pass the same `ttl` with every use of a resource, including reads.
    ///
    /// `ttl` must be between one hour and 100 years; otherwise sending the commands fails.
    pub fn fence_ttl(self, ttl: Duration) -> Self {
        let is_valid = (MIN_FENCE_TTL..=MAX_FENCE_TTL).contains(&ttl);
        let secs = is_valid.then(|| Some(ttl.as_millis().div_ceil(1000) as u64));
        let ttl_secs = self.ttl_secs.and(secs.ok_or(ttl));
        Self { ttl_secs, ..self }
    }

    /// Keeps the fence key without an expiry even if its data has one, or is gone, so that a `volatile-*`
    /// policy cannot evict it. Add it to every write of the resource.
    pub fn persistent_fence(self) -> Self {
        let ttl_secs = self.ttl_secs.and(Ok(Some(0)));
        Self { ttl_secs, ..self }
    }

    /// Sends the commands and returns their replies, as the pipeline or command does without a
    /// fence. A transaction takes two round trips, and anything else one.
    ///
    /// # Errors
    /// If a later holder has used the resource, or may have, returns an error for which [`is_late`] is true.
    /// Otherwise returns the errors of [`Pipeline::query`] and [`Cmd::query`].
    pub fn query<T: FromRedisValue>(self, connection: &mut dyn ConnectionLike) -> RedisResult<T> {
        let (call, mut form) = (self.parse()?, CallForm::default());
        let mut reply = loop {
            let reply = checked(connection.req_command(&call.first_request(form)));
            if !form.adapt(&reply) {
                break reply;
            }
        };
        if let Some(requests) = call.transaction(form, &reply) {
            let packed = requests.get_packed_pipeline();
            reply = from_transaction(connection.req_packed_commands(&packed, 0, requests.len()));
        } else if let Some(unwatch) = call.cleanup(&reply) {
            // The timeout is the error to report.
            let _ = connection.req_command(&unwatch);
        }
        self.read(Replay::new(&call, reply)?)
    }

    /// Like [`query`](Self::query), and discards the replies.
    ///
    /// # Errors
    /// Like [`query`](Self::query).
    pub fn exec(self, connection: &mut dyn ConnectionLike) -> RedisResult<()> {
        self.query(connection)
    }

    /// Like [`query`](Self::query), on an async connection.
    ///
    /// # Errors
    /// Like [`query`](Self::query).
    ///
    /// # Cancel safety
    /// The commands of a dropped call may still be applied, all together. A dropped transaction
    /// may leave the caller's keys watched: send `UNWATCH` before the connection's next one.
    #[cfg(feature = "redis-1")]
    pub async fn query_async<T: FromRedisValue>(
        self,
        connection: &mut impl AsyncConnectionLike,
    ) -> RedisResult<T> {
        let (call, mut form) = (self.parse()?, CallForm::default());
        let mut reply = loop {
            let request = call.first_request(form);
            let reply = checked(connection.req_packed_command(&request).await);
            if !form.adapt(&reply) {
                break reply;
            }
        };
        if let Some(requests) = call.transaction(form, &reply) {
            let replies = connection.req_packed_commands(&requests, 0, requests.len());
            reply = from_transaction(replies.await);
        } else if let Some(unwatch) = call.cleanup(&reply) {
            // The timeout is the error to report.
            let _ = connection.req_packed_command(&unwatch).await;
        }
        self.read(Replay::new(&call, reply)?)
    }

    /// Like [`query_async`](Self::query_async), and discards the replies.
    ///
    /// # Errors
    /// Like [`query`](Self::query).
    ///
    /// # Cancel safety
    /// Like [`query_async`](Self::query_async).
    #[cfg(feature = "redis-1")]
    pub async fn exec_async(self, connection: &mut impl AsyncConnectionLike) -> RedisResult<()> {
        self.query_async(connection).await
    }

    /// Copies the commands, so that the write borrows nothing.
    pub(super) fn into_owned(self) -> FencedWrite<'static> {
        let commands = match self.commands {
            Commands::One(it) => Commands::One(Cow::Owned(it.into_owned())),
            Commands::Pipeline(it) => Commands::Pipeline(Cow::Owned(it.into_owned())),
        };
        FencedWrite {
            commands,
            name: self.name,
            source: self.source,
            ttl_secs: self.ttl_secs,
        }
    }

    /// Prepares the write for the script. Fails if it cannot be fenced.
    pub(super) fn parse(&self) -> RedisResult<Resource<'_>> {
        let ttl = self.ttl_secs.map_err(|ttl| refused(format!(
            "a fence TTL of {ttl:?}: it must be between 1 hour and 100 years; for no expiry use `persistent_fence`"
        )))?;
        let (name, source) = (&self.name, &self.source);
        match &self.commands {
            Commands::One(it) => Resource::new(name, source, [&**it].into_iter(), false, ttl),
            Commands::Pipeline(it) => {
                Resource::new(name, source, it.cmd_iter(), it.is_transaction(), ttl)
            }
        }
    }

    /// Converts the commands' replies as the `redis` crate does without a fence.
    pub(super) fn read<T: FromRedisValue>(&self, mut replay: Replay) -> RedisResult<T> {
        match &self.commands {
            Commands::One(command) => command.query(&mut replay),
            Commands::Pipeline(pipeline) => pipeline.query(&mut replay),
        }
    }
}
