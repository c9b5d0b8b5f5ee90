//! Fenced access to data in Redis, through the [`redis`] crate 1.x.
//!
//! [`fenced`](Fenced::fenced) binds a command, a pipeline or a transaction to the fencing token of
//! a lease. If a later holder has used the resource, nothing is applied. Otherwise the effects and
//! replies are the same as without it.
//!
//! **Fence the read too.** A fenced read stores the token, so an earlier holder can no longer
//! change the value between this holder's read and its write. (Holders of shared leases only read,
//! and do not fence: they would reject each other.)
//!
//! ```no_run
//! # async fn example(router: ringlock::Router) -> Result<(), Box<dyn std::error::Error>> {
//! use redis::Cmd;
//! use ringlock::redis::{Fenced, is_late};
//!
//! let client = redis::Client::open("redis://127.0.0.1:6379")?;
//! let mut data = client.get_multiplexed_async_connection().await?;
//! let lease = router.acquire("accounts/42").await?;
//! let balance: Option<i64> = Cmd::get("account:42")
//!     .fenced("account:42", &lease)
//!     .query_async(&mut data)
//!     .await?;
//! let written = Cmd::set("account:42", balance.unwrap_or(0) + 10)
//!     .fenced("account:42", &lease)
//!     .exec_async(&mut data)
//!     .await;
//! match written {
//!     Ok(()) => println!("credited"),
//!     Err(error) if is_late(&error) => println!("a later holder has the account"),
//!     Err(error) => return Err(error.into()),
//! }
//! # Ok(()) }
//! ```
//!
//! The commands run in one Lua script. The highest token of `account:42` is stored in the *fence
//! key* `{account:42}!f`. That key has no expiry while its data has none, and otherwise lasts for
//! [`DEFAULT_FENCE_TTL`].
#![doc = include_str!("redis/details.md")]

mod commands;
mod effects;
mod fence_key;
mod node;
mod reply;
mod resp3;
mod script;
mod signatures;

use std::time::Duration;

#[cfg(feature = "redis-1")]
use redis::aio::ConnectionLike as AsyncConnectionLike;
use redis::{Cmd, ConnectionLike, FromRedisValue, Pipeline, RedisError, RedisResult};

use self::commands::refused;
use self::reply::{Replay, checked, from_transaction};
use self::script::{CallForm, ScriptCall};
use crate::proto::lease::Fence;

/// The default TTL of a fence key: 30 days after its last use. A holder that is paused for longer
/// can make a stale write.
pub const DEFAULT_FENCE_TTL: Duration = Duration::from_hours(30 * 24);

/// The shortest TTL of a fence key. Processes and virtual machines are paused for minutes.
const MIN_FENCE_TTL: Duration = Duration::from_hours(1);

/// The longest TTL of a fence key: 100 years.
const MAX_FENCE_TTL: Duration = Duration::from_hours(36_525 * 24);

/// Commands that can be bound to a fencing token.
pub trait Fenced {
    /// Returns the same commands, to be run unless the resource `key` has been used with a higher
    /// token. An equal token is accepted.
    ///
    /// `fence` is a [`Fence`], or a reference to a guard, a term or a permit. A guard with several
    /// permits uses the token of the lowest one. `key` names the resource that the lock protects;
    /// the commands need not access it.
    fn fenced(&self, key: impl AsRef<[u8]>, fence: impl Into<Fence>) -> FencedWrite<'_>;
}

impl Fenced for Pipeline {
    fn fenced(&self, key: impl AsRef<[u8]>, fence: impl Into<Fence>) -> FencedWrite<'_> {
        let (commands, is_transaction) = (self.cmd_iter(), self.is_transaction());
        FencedWrite {
            source: Source::Pipeline(self),
            call: ScriptCall::new(key.as_ref(), fence.into(), commands, is_transaction),
        }
    }
}

impl Fenced for Cmd {
    fn fenced(&self, key: impl AsRef<[u8]>, fence: impl Into<Fence>) -> FencedWrite<'_> {
        FencedWrite {
            source: Source::Command(self),
            call: ScriptCall::new(key.as_ref(), fence.into(), [self].into_iter(), false),
        }
    }
}

/// Returns true if commands were refused because a later holder has used the resource. Stop then,
/// and do not retry under the same lease.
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
    source: Source<'a>,
    /// An error if the commands cannot be fenced.
    call: RedisResult<ScriptCall<'a>>,
}

#[derive(Clone, Copy, Debug)]
enum Source<'a> {
    Command(&'a Cmd),
    Pipeline(&'a Pipeline),
}

impl FencedWrite<'_> {
    /// Keeps the fence key for `ttl` from now, instead of [`DEFAULT_FENCE_TTL`], if its data expires or is
    /// gone. A holder that is paused for longer can make a stale write. A longer TTL is not shortened, so
    /// pass the same `ttl` with every use of a resource, including reads.
    ///
    /// `ttl` must be between one hour and 100 years; otherwise sending the commands fails.
    pub fn fence_ttl(self, ttl: Duration) -> Self {
        if (MIN_FENCE_TTL..=MAX_FENCE_TTL).contains(&ttl) {
            return self.with_ttl_secs(ttl.as_millis().div_ceil(1000) as u64);
        }
        let call = Err(refused(format!(
            "a fence TTL of {ttl:?}: it must be between 1 hour and 100 years; for no expiry use `persistent_fence`"
        )));
        Self { call, ..self }
    }

    /// Keeps the fence key without an expiry even if its data has one, or is gone. Add it to every write
    /// of the resource.
    pub fn persistent_fence(self) -> Self {
        self.with_ttl_secs(0)
    }

    fn with_ttl_secs(mut self, ttl_secs: u64) -> Self {
        if let Ok(call) = &mut self.call {
            call.ttl_secs = ttl_secs;
        }
        self
    }

    /// Sends the commands and returns their replies, as the pipeline or command does without a
    /// fence. A transaction takes two round trips, and anything else one.
    ///
    /// # Errors
    /// If a later holder has used the resource, returns an error for which [`is_late`] is true.
    /// Otherwise returns the errors of [`Pipeline::query`] and [`Cmd::query`].
    pub fn query<T: FromRedisValue>(self, connection: &mut dyn ConnectionLike) -> RedisResult<T> {
        let (call, mut form) = (self.call?, CallForm::default());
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
        self.source.read(Replay::new(&call.commands, reply)?)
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
        let (call, mut form) = (self.call?, CallForm::default());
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
        self.source.read(Replay::new(&call.commands, reply)?)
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
}

impl Source<'_> {
    fn read<T: FromRedisValue>(self, mut replay: Replay) -> RedisResult<T> {
        match self {
            Self::Command(command) => command.query(&mut replay),
            Self::Pipeline(pipeline) => pipeline.query(&mut replay),
        }
    }
}
