//! A node that is a Redis or Valkey server.
//!
//! Requests share one connection and mostly reach the server in submission order. A release never
//! overtakes its acquire (see `pipeline/queue.rs`). A caller that finds the connection idle writes
//! to it directly. While batches are in flight, new requests accumulate and are sent when a batch
//! completes (group commit). The node's task reads replies, monitors the clock, reconnects, and
//! writes whatever callers could not.
//!
//! A second connection is opened on demand. It carries notifications that a key may be free, the
//! FIFO queues of waiting processes, and recalls (see `tracking.rs`).

use std::fmt;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_core::future::BoxFuture;

use self::codec::request::PendingRequest;
use self::connection::address::Address;
use self::connection::attempt::Attempt;
use self::connection::authority::Primary;
use self::connection::data_age::StoredTime;
use self::connection::exchange::Exchange;
use self::connection::{data_age, handshake};
use self::pipeline::state::Pipeline;
use self::tracking::Tracker;
use super::{Interest, Node, RecallSink, ReplyTo, Watch};
use crate::clock;
use crate::clock::paused::RealTime;
use crate::config::node_url::ignored_fields;
use crate::config::timeouts::{HANDSHAKE_STEPS, step_timeout};
use crate::config::{Config, NodeConfig, OnDataLoss};
use crate::error::Error;
use crate::node::crowd::Crowd;
use crate::node::wait_queue::WaitQueues;
use crate::proto::lease::{Key, RecallId};
use crate::proto::membership::address_check::{MIN_CHECK_INTERVAL, Reached};
use crate::proto::membership::member_check::ExpectedMember;
use crate::proto::membership::proof::{Doubt, Replication, Resolution, Times};
use crate::proto::node::lossy::Lossy;
use crate::proto::node::message::{NodeError, NodeState, Request};
use crate::proto::time::Instant;
use crate::runtime::executor::Executor;
use crate::telemetry::events;
use crate::telemetry::metrics::PipelineMeter;

mod codec;
mod connection;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
pub mod inspect;
mod options;
mod pipeline;
mod resp;
mod tracking;

pub use self::options::{Encoding, RedisOptions};

/// How often sentinels, or a Redis Cluster, are asked whether a sealed node has failed over.
const FAILOVER_POLL_INTERVAL: Duration = Duration::from_millis(300);

/// A Redis or Valkey server as a lock node.
pub struct RedisNode {
    address: Arc<Address>,
    pipeline: Arc<Pipeline>,
    tracker: Arc<Tracker>,
    /// The options, with the hash tag of the address.
    options: RedisOptions,
    executor: Executor,
    /// Marks real time as in use, because a server does not follow a paused test clock.
    _time: RealTime,
}

impl RedisNode {
    /// Creates a node for `url` that connects and reconnects automatically. Events and metrics
    /// identify the node by its address.
    ///
    /// # Errors
    /// Returns a sentence fragment that says what is wrong with the URL. It omits the URL, which
    /// may contain a password.
    pub fn new(url: &str, options: RedisOptions) -> Result<Self, String> {
        Self::on(Executor::on_pool(), url, options)
    }

    /// Like [`new`](Self::new), with the node's tasks on the current runtime. Tests stall them there.
    ///
    /// # Errors
    /// Like [`new`](Self::new).
    pub fn on_current_runtime(url: &str, options: RedisOptions) -> Result<Self, String> {
        Self::on(Executor::on_current_runtime(), url, options)
    }

    fn on(
        executor: Result<Executor, Error>,
        url: &str,
        options: RedisOptions,
    ) -> Result<Self, String> {
        let (address, options) = resolve(url, options)?;
        let name = address.to_string();
        let executor = executor.map_err(|error| format!("cannot be used: {error:#}"))?;
        Ok(Self::start(&name, address, options, executor))
    }

    /// Creates a node that events and metrics call `name`, and starts its tasks.
    fn start(name: &str, address: Arc<Address>, options: RedisOptions, executor: Executor) -> Self {
        let pipeline = Arc::new(Pipeline::new(PipelineMeter::new(name), &options));
        (pipeline.evictions).set_ignored(options.on_data_loss == OnDataLoss::Continue);
        let tracker = Tracker::new(Arc::clone(&address), &options);
        executor
            .application
            .exit_work
            .add(Arc::downgrade(&tracker) as _);
        let tracking = Arc::clone(&tracker);
        executor.spawn_then(Arc::clone(&tracker).run(), move || tracking.end());
        let driver = pipeline::connection_task::ConnectionTask::new(
            name,
            Arc::clone(&address),
            options.clone(),
            Arc::clone(&pipeline),
            Arc::clone(&tracker),
        );
        let driven = Arc::clone(&pipeline);
        executor.spawn_then(driver.run(), move || driven.end());
        Self {
            address,
            pipeline,
            tracker,
            options,
            _time: RealTime::on(executor.application.runtime.as_ref()),
            executor,
        }
    }

    pub(crate) fn from_config(
        config: &Config,
        node: &NodeConfig,
        url: &str,
        executor: &Executor,
    ) -> Result<Self, String> {
        let (address, options) = resolve(url, RedisOptions::from_config(config, node))?;
        Ok(Self::start(
            &node.name,
            address,
            options,
            executor.for_node(config.nodes.len()),
        ))
    }

    /// Begins a query on a dedicated connection, which may need TLS and a login first.
    fn query_attempt(&self) -> Attempt {
        Attempt::until(clock::now() + HANDSHAKE_STEPS * self.step_timeout())
    }

    /// Runs a query on a dedicated connection.
    async fn ask<T>(
        &self,
        question: impl AsyncFnOnce(&mut Exchange<'_>) -> Result<T, NodeError>,
    ) -> Result<T, NodeError> {
        let attempt = self.query_attempt();
        let answer = async { question(&mut Exchange::open(&self.address, &attempt).await?).await };
        let answer = attempt.limit(answer).await;
        answer.unwrap_or_else(|| Err(attempt.timeout_error(&self.address)))
    }

    /// Replaces the connection of a sealed node as soon as the address leads to another server, because a
    /// former primary keeps its connections. Never completes.
    async fn follow_failovers(&self) {
        while self.address.is_located() {
            clock::sleep_until(clock::now() + FAILOVER_POLL_INTERVAL).await;
            let (asked_at, attempt) = (clock::now(), self.query_attempt());
            let found = attempt.limit(self.address.locate(&attempt)).await;
            let server = self.pipeline.server();
            if matches!(found, Some(Ok(Some(primary))) if primary.endpoint() != server) {
                self.pipeline.replace_connection(asked_at);
            }
        }
        loop {
            clock::sleep_until(clock::now() + MIN_CHECK_INTERVAL).await;
            let asked_at = clock::now();
            // C16: a sealed server grants nothing, so it is left without a confirmation.
            if matches!(self.check_address().await, Reached::Other(_)) {
                self.pipeline.replace_connection(asked_at);
            }
        }
    }
}

/// Parses the URL of a node that will be connected to, and adds its hash tag to the `options`.
fn resolve(url: &str, options: RedisOptions) -> Result<(Arc<Address>, RedisOptions), String> {
    let address = Arc::new(Address::from_node(url, &options)?);
    let ignored = ignored_fields(url);
    if !ignored.is_empty() {
        events::fields_ignored(&address, &ignored);
    }
    let options = options.named_at(&address);
    Ok((address, options))
}

impl Node for RedisNode {
    fn submit(&self, request: Request, deadline: Instant, reply: ReplyTo) {
        self.pipeline.submit(PendingRequest {
            request,
            deadline,
            reply,
        });
    }

    fn watch(&self, key: &Key) -> Option<Watch> {
        self.tracker.watch(key, true)
    }

    fn observe(&self, key: &Key) -> Option<Watch> {
        self.tracker.watch(key, false)
    }

    fn want(&self, key: &Key) {
        self.tracker.want(key);
    }

    fn interest(&self, key: &Key) -> Interest {
        self.tracker.interest(key)
    }

    fn intent(&self, key: &Key) -> Interest {
        self.tracker.intent(key)
    }

    fn crowd(&self, key: &Key, is_shared: bool) -> BoxFuture<'_, Option<Crowd>> {
        let answer = self.tracker.crowd(key, is_shared);
        Box::pin(async { answer?.recv().await })
    }

    fn wait_queues(&self) -> Option<Arc<dyn WaitQueues>> {
        Some(Arc::clone(&self.tracker) as _)
    }

    fn recall(&self, owner: RecallId, key: &Key) {
        self.tracker.recall(owner, key);
    }

    fn hear_recalls(&self, owner: RecallId, sink: &Weak<dyn RecallSink>) -> bool {
        self.tracker.hear_recalls(owner, sink)
    }

    fn proven_at(&self, sent_at: Instant) -> Instant {
        if self.pipeline.evictions.are_ignored() {
            return Instant::MAX;
        }
        self.pipeline.proof.proven_at(sent_at)
    }

    fn doubt(&self) -> Option<Doubt> {
        self.pipeline.proof.doubt.lock().clone()
    }

    fn resolve_silence(&self, resolution: Resolution) -> BoxFuture<'_, Result<bool, NodeError>> {
        Box::pin(async move {
            let attempt = self.query_attempt();
            let setting = self.pipeline.evictions.on_data_loss();
            let resolved = attempt.limit(async {
                let connection =
                    handshake::connect(&self.address, &self.options, setting, &attempt).await?;
                let mut exchange = Exchange::resume(connection.stream, &self.address);
                let Some(mut check) = connection.replication else {
                    return Ok(false);
                };
                let seen = check.run(&mut exchange, None).await?;
                let mut update = seen.resolve(resolution);
                if update.is_none() && matches!(resolution, Resolution::Dismissed { .. }) {
                    let primary = Primary {
                        endpoint: connection.server.as_ref(),
                        run_id: &check.run_id,
                        // The recorded number is the one in question.
                        seen: &Replication {
                            record: None,
                            ..seen.clone()
                        },
                    };
                    let authority = self.address.ask_peers(primary, &attempt.first_half()).await;
                    update = authority.and_then(|it| seen.recount(it));
                }
                let is_absent = match update {
                    Some(update) => !check.run(&mut exchange, Some(&update)).await?.is_serving,
                    None => false,
                };
                self.pipeline.proof.changed.notify_one();
                Ok(is_absent)
            });
            (resolved.await).unwrap_or_else(|| Err(attempt.timeout_error(&self.address)))
        })
    }

    fn set_expected_member(&self, member: &ExpectedMember) {
        self.pipeline
            .proof
            .set_times(Times::from_view(&member.view));
        let must_replace = self.pipeline.member_check.lock().expect(member.clone());
        if must_replace {
            self.pipeline.replace_connection(Instant::MAX);
        }
    }

    fn set_longest_ttl(&self, ttl: Duration) {
        self.pipeline.set_longest_ttl(ttl);
    }

    fn set_on_data_loss(&self, setting: OnDataLoss) {
        (self.pipeline.evictions).set_ignored(setting == OnDataLoss::Continue);
    }

    fn can_evict(&self) -> bool {
        self.pipeline.evictions.are_possible()
    }

    fn lossy(&self) -> Option<Lossy> {
        self.pipeline.evictions.lossy()
    }

    fn remembers<'a>(
        &'a self,
        incarnation: &'a str,
    ) -> Pin<Box<dyn Future<Output = Option<Duration>> + Send + 'a>> {
        Box::pin(data_age::query(
            &self.address,
            incarnation,
            self.query_attempt(),
        ))
    }

    fn uptime_if_durable(&self) -> BoxFuture<'_, Option<Duration>> {
        Box::pin(data_age::uptime_if_durable(
            &self.address,
            self.query_attempt(),
        ))
    }

    fn handshake_ended(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.pipeline.attempts.planned_ended())
    }

    fn reconnect_if_older(&self, time: Instant) -> bool {
        self.pipeline.replace_connection(time)
    }

    fn reconnected(&self, time: Instant, is_sealed: bool) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            tokio::select! {
                () = self.pipeline.attempts.succeeded_after(time) => {}
                () = self.follow_failovers(), if is_sealed => {}
            }
        })
    }

    fn state_age(&self, state: NodeState) -> BoxFuture<'_, Result<Option<Duration>, NodeError>> {
        Box::pin(async move {
            let time = match state {
                NodeState::Serving(_) => StoredTime::Admission,
                NodeState::Quarantined => StoredTime::Quarantine,
                NodeState::Absent => return Ok(None),
            };
            let member = format!("{}!m", self.options.namespace).into_bytes();
            self.ask(async |server| server.age_of(&member, time).await)
                .await
        })
    }

    fn accepts_writes(&self) -> BoxFuture<'_, Result<bool, NodeError>> {
        Box::pin(async move {
            let key = format!("{}!probe", self.options.namespace).into_bytes();
            let refusal = self.ask(async |server| server.write_refusal(&key).await);
            Ok(refusal.await?.is_none())
        })
    }

    fn lock_denial(&self) -> BoxFuture<'_, Option<NodeError>> {
        Box::pin(async move {
            let prefix = self.options.key_prefix.as_bytes();
            let answer = self.ask(async |server| server.lock_denial(prefix).await);
            answer.await.ok().flatten()
        })
    }

    fn wall_clock(&self) -> Option<Duration> {
        self.pipeline.server_clock.wall_clock()
    }

    fn clock_watched_since(&self) -> Option<Instant> {
        self.pipeline.server_clock.watched_since()
    }

    fn was_clock_stepped(&self) -> bool {
        self.pipeline
            .server_clock
            .was_stepped
            .load(Ordering::Relaxed)
    }

    fn step_timeout(&self) -> Duration {
        step_timeout(self.options.connect_timeout)
    }

    fn check_address(&self) -> BoxFuture<'_, Reached> {
        Box::pin(async {
            let own = self.pipeline.member_check.lock().incarnation();
            // A5: an opaque server cannot be told from its successor.
            let own = own.filter(|_| self.lossy() != Some(Lossy::Opaque));
            // Sentinels and a Redis Cluster demote an old primary themselves.
            let Some(own) = own.filter(|_| self.address.target.endpoint().is_some()) else {
                return Reached::Nothing;
            };
            match self.ask(async |server| server.run_id().await).await {
                Ok(run_id) if own.starts_with(&run_id) => return Reached::Same,
                Ok(_) => {}
                Err(_) => return Reached::Nothing,
            }
            let (mut options, attempt) = (self.options.clone(), self.query_attempt());
            // C9: the promise is about another server.
            options.durable = false;
            let setting = self.pipeline.evictions.on_data_loss();
            // A name with two addresses may lead to each of them in turn.
            for _ in 0..2 {
                let connected = attempt
                    .limit(handshake::connect(
                        &self.address,
                        &options,
                        setting,
                        &attempt,
                    ))
                    .await;
                let has_reconnected =
                    self.pipeline.member_check.lock().incarnation().as_ref() != Some(&own);
                match connected {
                    Some(Ok(other)) if other.status.incarnation == own => {}
                    Some(Ok(other)) if !has_reconnected => return Reached::Other(other.status),
                    _ => return Reached::Nothing,
                }
            }
            Reached::Same
        })
    }

    fn connect_again(&self) -> Option<Arc<dyn Node>> {
        let (address, mut options) = (Arc::clone(&self.address), self.options.clone());
        // C9: the promise is about another server.
        options.durable = false;
        Some(Arc::new(Self::start(
            &self.address(),
            address,
            options,
            self.executor.clone(),
        )))
    }

    fn address(&self) -> String {
        self.address.to_string()
    }

    fn close(&self) {
        self.pipeline.close();
        self.tracker.close();
    }
}

impl Drop for RedisNode {
    fn drop(&mut self) {
        // The task is not aborted: it still sends what is queued, then ends by
        // itself.
        self.close();
    }
}

impl fmt::Debug for RedisNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RedisNode")
            .field(&self.address.to_string())
            .finish()
    }
}
