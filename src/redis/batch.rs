//! Sends the fenced commands of many resources together.
//!
//! The resources go out in the order in which they were added, one call after another. A client cannot tell
//! whether its connection leads to a Redis Cluster, so the first call finds out: a cluster refuses it, and the
//! batch is then divided by hash slot. A call that is refused as a whole for another reason is repeated for each
//! resource alone, so that one resource cannot fail the others.

use std::collections::BTreeMap;

#[cfg(feature = "redis-1")]
use futures_util::stream::{self, StreamExt};
#[cfg(feature = "redis-1")]
use redis::aio::ConnectionLike as AsyncConnectionLike;
use redis::{Cmd, ConnectionLike, FromRedisValue, RedisError, RedisResult, Value};

use super::reply::{Replay, checked, divide};
use super::script::{CallForm, Resource, SEND_ALONE, request};
use super::write::FencedWrite;

/// The most resources in one call. They block a server for about 3 ms.
const MAX_CALL_RESOURCES: usize = 512;

/// The most bytes in one call, unless a single resource has more.
const MAX_CALL_BYTES: usize = 256 * 1024;

/// The most hash slots that an async batch writes to at once.
#[cfg(feature = "redis-1")]
const MAX_CONCURRENT_SLOTS: usize = 256;

/// The fenced commands of many resources, sent together. Each resource has its own lease, and is applied or
/// rejected by itself, as if its commands had been sent alone.
///
/// ```no_run
/// # async fn example(router: ringlock::Router) -> Result<(), Box<dyn std::error::Error>> {
/// use redis::Cmd;
/// use ringlock::redis::{Fenced, FencedBatch, is_late};
///
/// let client = redis::Client::open("redis://127.0.0.1:6379")?;
/// let mut data = client.get_multiplexed_async_connection().await?;
/// let leases = router.try_acquire_some(["device:7", "device:8", "device:9"]).await?;
/// let mut batch = FencedBatch::new();
/// for lease in &leases {
///     batch.add(Cmd::set(lease.key(), "online").fenced(lease.key(), lease));
/// }
/// for (key, result) in leases.keys().zip(batch.exec_async(&mut data).await) {
///     match result {
///         Ok(()) => println!("{key} is written"),
///         Err(error) if is_late(&error) => println!("the lease of {key} has ended"),
///         Err(error) => return Err(error.into()),
///     }
/// }
/// # Ok(()) }
/// ```
///
/// A batch can have any size. It takes one round trip for every 512 resources or 256 KiB, so that it never blocks
/// the server for long. A resource may be added several times, and its writes then run in that order. An `atomic()`
/// pipeline applies nothing if one of its commands is invalid, but **a batch ignores `WATCH`**.
///
/// In a Redis Cluster, a batch takes one more round trip, and then one call for each hash slot. An async connection
/// sends those calls concurrently, and a blocking one in turn. Resources with the same hash tag share a call.
#[derive(Clone, Debug, Default)]
pub struct FencedBatch {
    writes: Vec<FencedWrite<'static>>,
}

impl FencedBatch {
    /// Creates an empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a copy of one resource's commands. Keep their guard until the batch has been sent.
    pub fn add(&mut self, write: FencedWrite<'_>) -> &mut Self {
        self.writes.push(write.into_owned());
        self
    }

    /// Sends the commands. Returns one result for each [`add`](Self::add), in the same order, as
    /// [`FencedWrite::query`] would. [`is_late`](super::is_late) tells which resources were rejected as stale.
    ///
    /// If the connection fails or times out, every resource that has no reply yet gets that error. Its commands may
    /// have been applied.
    #[must_use = "each resource has its own result"]
    pub fn query<T: FromRedisValue>(
        &self,
        connection: &mut dyn ConnectionLike,
    ) -> Vec<RedisResult<T>> {
        let resources = self.parse();
        let mut send = |sequence: &mut Sequence<'_>| {
            while let Some(request) = sequence.request() {
                sequence.on_reply(connection.req_command(&request));
            }
        };
        let mut all = Sequence::new(&resources);
        send(&mut all);
        let mut slots = all.split_by_slot();
        slots.iter_mut().for_each(send);
        self.read(&resources, all, slots)
    }

    /// Like [`query`](Self::query), and discards the replies.
    #[must_use = "each resource has its own result"]
    pub fn exec(&self, connection: &mut dyn ConnectionLike) -> Vec<RedisResult<()>> {
        self.query(connection)
    }

    /// Like [`query`](Self::query), on an async connection. Pass a pooled connection as `&mut *connection`.
    ///
    /// # Cancel safety
    /// A dropped call may still apply any of the resources, each with all of its commands.
    #[cfg(feature = "redis-1")]
    #[must_use = "each resource has its own result"]
    pub async fn query_async<T: FromRedisValue>(
        &self,
        connection: &mut (impl AsyncConnectionLike + Clone),
    ) -> Vec<RedisResult<T>> {
        async fn send(sequence: &mut Sequence<'_>, mut connection: impl AsyncConnectionLike) {
            while let Some(request) = sequence.request() {
                sequence.on_reply(connection.req_packed_command(&request).await);
            }
        }

        let resources = self.parse();
        let mut all = Sequence::new(&resources);
        send(&mut all, connection.clone()).await;
        let mut slots = all.split_by_slot();
        let calls = Vec::from_iter(slots.iter_mut().map(|it| send(it, connection.clone())));
        let calls = stream::iter(calls).buffer_unordered(MAX_CONCURRENT_SLOTS);
        calls.count().await;
        self.read(&resources, all, slots)
    }

    /// Like [`query_async`](Self::query_async), and discards the replies.
    ///
    /// # Cancel safety
    /// Like [`query_async`](Self::query_async).
    #[cfg(feature = "redis-1")]
    #[must_use = "each resource has its own result"]
    pub async fn exec_async(
        &self,
        connection: &mut (impl AsyncConnectionLike + Clone),
    ) -> Vec<RedisResult<()>> {
        self.query_async(connection).await
    }

    fn parse(&self) -> Vec<RedisResult<Resource<'_>>> {
        self.writes.iter().map(FencedWrite::parse).collect()
    }

    /// Puts the results of all sequences in the caller's order.
    fn read<T: FromRedisValue>(
        &self,
        resources: &[RedisResult<Resource<'_>>],
        all: Sequence<'_>,
        slots: Vec<Sequence<'_>>,
    ) -> Vec<RedisResult<T>> {
        let mut results = all.results;
        results.extend(slots.into_iter().flat_map(|it| it.results));
        let unsent = resources.iter().enumerate();
        results.extend(unsent.filter_map(|(at, it)| Some((at, Err(it.as_ref().err()?.clone())))));
        results.sort_by_key(|(at, _)| *at);
        let read = |(at, replay): (usize, RedisResult<Replay>)| self.writes[at].read(replay?);
        results.into_iter().map(read).collect()
    }
}

/// Resources that are sent in order, one call after another.
#[derive(Default)]
struct Sequence<'a> {
    resources: Vec<&'a Resource<'a>>,
    /// The position of each resource in its batch.
    positions: Vec<usize>,
    /// The results of the first resources, with their positions.
    results: Vec<(usize, RedisResult<Replay>)>,
    /// The resources before this index are sent one by one.
    alone_until: usize,
    form: CallForm,
    /// Whether a Redis Cluster has refused the remaining resources, which are in several hash slots.
    spans_slots: bool,
}

impl<'a> Sequence<'a> {
    fn new(resources: &'a [RedisResult<Resource<'a>>]) -> Self {
        let valid = resources.iter().enumerate();
        let valid = valid.filter_map(|(at, it)| Some((at, it.as_ref().ok()?)));
        let (positions, resources) = valid.unzip();
        Self {
            resources,
            positions,
            ..Self::default()
        }
    }

    fn remaining(&self) -> &[&'a Resource<'a>] {
        &self.resources[self.results.len()..]
    }

    /// Returns the resources of the next call.
    fn next_call(&self) -> &[&'a Resource<'a>] {
        let is_alone = self.results.len() < self.alone_until;
        let max = if is_alone { 1 } else { MAX_CALL_RESOURCES };
        let mut bytes = 0;
        let fitting = self.remaining().iter().take(max).take_while(|resource| {
            let is_first = bytes == 0;
            bytes += resource.size();
            is_first || bytes <= MAX_CALL_BYTES
        });
        &self.remaining()[..fitting.count()]
    }

    fn request(&self) -> Option<Cmd> {
        let call = self.next_call();
        (!call.is_empty() && !self.spans_slots).then(|| request(call, self.form))
    }

    /// Handles the reply to the last request.
    fn on_reply(&mut self, reply: RedisResult<Value>) {
        let reply = checked(reply);
        if self.form.adapt(&reply) {
            return;
        }
        self.form = CallForm::default();
        let (call, done) = (self.next_call(), self.results.len());
        let code = reply.as_ref().err().and_then(RedisError::code);
        if code == Some("CROSSSLOT") && call.iter().any(|it| it.hash_slot() != call[0].hash_slot())
        {
            self.spans_slots = true;
            return;
        }
        // O13: these errors prove that nothing has run.
        let may_be_one_resource = matches!(
            code,
            Some("CROSSSLOT" | "NOPERM" | "TRYAGAIN" | "ASK" | "MOVED" | SEND_ALONE)
        );
        if may_be_one_resource && call.len() > 1 {
            self.alone_until = done + call.len();
            return;
        }
        let results = divide(call, reply).unwrap_or_else(|error| {
            // Without a connection, each further call would only wait for the same error.
            let failed = if error.code().is_some() {
                call
            } else {
                self.remaining()
            };
            failed.iter().map(|_| Err(error.clone())).collect()
        });
        let positions = self.positions[done..].iter().copied();
        self.results.extend(positions.zip(results));
    }

    /// Returns a sequence for each hash slot of the remaining resources.
    fn split_by_slot(&self) -> Vec<Self> {
        let mut slots = BTreeMap::<_, Self>::new();
        let positions = &self.positions[self.results.len()..];
        for (&resource, &position) in self.remaining().iter().zip(positions) {
            let sequence = slots.entry(resource.hash_slot()).or_default();
            sequence.resources.push(resource);
            sequence.positions.push(position);
        }
        slots.into_values().collect()
    }
}
