//! The node's background task, which connects, runs the reader, and reconnects.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::clock;
use crate::config::timeouts::{HANDSHAKE_STEPS, step_timeout};
use crate::node::redis::connection::address::Address;
use crate::node::redis::connection::attempt::{self, Attempt};
use crate::node::redis::connection::clock_monitor::ClockMonitor;
use crate::node::redis::connection::error::replaced;
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::connection::handshake::{Connection, connect};
use crate::node::redis::connection::server_info::EVICTION_CHOICES;
use crate::node::redis::options::RedisOptions;
use crate::node::redis::pipeline::proving::{ProvedNode, Proving};
use crate::node::redis::pipeline::reader::ConnectionReader;
use crate::node::redis::pipeline::state::Pipeline;
use crate::node::redis::tracking::Tracker;
use crate::proto::backoff::Backoff;
use crate::proto::membership::data_loss::OnDataLoss;
use crate::proto::node::evictions::EvictionHistory;
use crate::proto::node::message::{NodeError, NodeErrorKind, NodeStatus};
use crate::proto::time::Instant;
use crate::telemetry::events;

/// The least time that requests wait for a connection. They then fail with the step that the
/// attempt has reached, while the attempt continues.
const MIN_CONNECT_WAIT: Duration = Duration::from_millis(900);

/// The interval of the heartbeat that detects stalls of this process during a connect.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

/// The backoff for a server that is probably restarting. It is short, because the server's keys
/// cannot be locked meanwhile.
const RESTARTING: Backoff = Backoff {
    base: Duration::from_millis(50),
    cap: Duration::from_millis(300),
};

/// A new connection, and its proofs if its server needs any.
type Opened = (Connection, Option<Box<Proving>>);

/// The task's own state.
pub(crate) struct ConnectionTask {
    name: Box<str>,
    address: Arc<Address>,
    options: RedisOptions,
    pipeline: Arc<Pipeline>,
    tracker: Arc<Tracker>,
    clock_monitor: ClockMonitor,
    eviction_history: EvictionHistory,
    made_at: Instant,
}

impl ConnectionTask {
    pub(crate) fn new(
        name: &str,
        address: Arc<Address>,
        options: RedisOptions,
        pipeline: Arc<Pipeline>,
        tracker: Arc<Tracker>,
    ) -> Self {
        Self {
            name: name.into(),
            address,
            options,
            pipeline,
            tracker,
            clock_monitor: ClockMonitor::default(),
            eviction_history: EvictionHistory::default(),
            made_at: clock::now(),
        }
    }

    /// Runs until the pipeline is closed and everything in it is answered.
    pub(crate) async fn run(mut self) {
        self.discount_stall(self.made_at);
        let mut failures = 0;
        let mut reported = None;
        let mut known = None;
        let mut lost_at = Instant::default();
        loop {
            let connected = self.connect(known.is_none()).await.and_then(|it| {
                self.check_evictions(&it.0)?;
                check_same_member(&it.0, known.as_ref(), &self.pipeline)?;
                Ok(it)
            });
            let error = match connected {
                Ok((connection, proving)) => {
                    failures = 0;
                    reported = None;
                    // After a failover, the old server may keep the tracking connection open.
                    if known.is_some_and(|known| known.incarnation != connection.status.incarnation)
                    {
                        self.tracker.reconnect_if_older(lost_at);
                    }
                    events::connected(&self.name, &self.address);
                    let (error, status) = self.serve(connection, proving).await;
                    known = Some(status);
                    lost_at = clock::now();
                    if error.kind() != NodeErrorKind::Closed && error != replaced() {
                        self.pipeline.lost();
                        events::connection_lost(&self.name, &self.address, &error);
                    }
                    error
                }
                Err(error) => {
                    failures += 1;
                    self.report(&error, reported.replace(error.kind()));
                    self.pipeline.fail(&error);
                    self.pipeline.attempts.record_failure();
                    // A server that was reached may be restarting while its leases last.
                    let may_restart = clock::now() < lost_at + self.pipeline.longest_ttl();
                    let pauses = if known.is_some() && may_restart {
                        RESTARTING
                    } else {
                        Backoff::RECONNECT
                    };
                    let wait = pauses.wait(failures, fastrand::u32(..));
                    self.pause(wait).await;
                    error
                }
            };
            if self.pipeline.is_closed() {
                return self.pipeline.fail(&error);
            }
        }
    }

    /// Serves the pipeline until the connection ends, and keeps its server proved meanwhile.
    async fn serve(
        &mut self,
        connection: Connection,
        proving: Option<Box<Proving>>,
    ) -> (NodeError, NodeStatus) {
        let (pipeline, address) = (&self.pipeline, &*self.address);
        let serve = ConnectionReader::serve(pipeline, address, &mut self.clock_monitor, connection);
        let Some(mut proving) = proving else {
            pipeline.proof.publish(Instant::MAX, Instant::MAX);
            return serve.await;
        };
        let node = ProvedNode {
            name: &self.name,
            address,
            options: &self.options,
            pipeline,
        };
        proving.publish(node);
        let ended = tokio::select! {
            biased;
            ended = serve => ended,
            never = Box::pin(proving.run(node)) => match never {},
        };
        pipeline.proof.leave();
        ended
    }

    /// Opens a connection, and gets the first proof if its server needs one.
    async fn open(&self, attempt: &Attempt, is_first: bool) -> Result<Opened, NodeError> {
        let setting = self.pipeline.evictions.on_data_loss();
        let mut connection = connect(&self.address, &self.options, setting, attempt).await?;
        let Some(check) = connection.replication.take() else {
            return Ok((connection, None));
        };
        let mut proving = Box::new(Proving::new(connection.server.clone(), *check));
        attempt.set_step("the server has not proved that it is still the primary");
        let mut exchange = Exchange::resume(connection.stream, &self.address);
        // A process with `continue` may use a cluster that waits, as the CLI does to manage one.
        if setting == OnDataLoss::Wait
            || exchange
                .has_waiting_view(&connection.dialect.member)
                .await?
        {
            let node = ProvedNode {
                name: &self.name,
                address: &self.address,
                options: &self.options,
                pipeline: &self.pipeline,
            };
            Box::pin(proving.begin(node, &mut exchange, is_first)).await?;
        }
        connection.is_unverified |= exchange.is_unverified;
        connection.stream = exchange.stream;
        Ok((connection, Some(proving)))
    }

    /// Refuses a server whose evictions cannot be recovered from (C15). Without a connection,
    /// nothing quarantines the server again and again, and callers get this one error.
    fn check_evictions(&mut self, connection: &Connection) -> Result<(), NodeError> {
        let (evictions, wait) = (&self.pipeline.evictions, self.pipeline.longest_ttl());
        evictions.set_possible(connection.can_evict);
        evictions.set_lossy(connection.dialect.lossy);
        let count = connection.evicted_keys;
        let keeps_evicting = self.eviction_history.observe(clock::now(), count, wait);
        if !keeps_evicting || !evictions.need_check_behind() {
            return Ok(());
        }
        let problem = format!(
            "the server keeps evicting keys, and any of them may be a lock: {EVICTION_CHOICES}"
        );
        Err(NodeError::new(NodeErrorKind::Evicting, problem))
    }

    /// Reports why there is no connection. The same kind of error is reported
    /// prominently only once.
    fn report(&self, error: &NodeError, reported: Option<NodeErrorKind>) {
        let (name, address) = (&self.name, &self.address);
        match error.kind() {
            kind if reported == Some(kind) => events::still_out(name, address, error),
            NodeErrorKind::Denied | NodeErrorKind::Unsuitable | NodeErrorKind::Evicting => {
                events::unsuitable(name, address, error);
            }
            _ => events::unreachable(name, address, error),
        }
    }

    async fn pause(&self, wait: Duration) {
        let until = clock::now() + wait;
        while !self.pipeline.is_closed() && clock::now() < until {
            clock::within(Some(until), self.pipeline.attention()).await;
        }
    }

    /// One attempt to connect. Waiting requests still expire at their deadlines.
    async fn connect(&self, is_first: bool) -> Result<Opened, NodeError> {
        let attempt = Attempt::begin(self.options.connect_timeout);
        let max_wait = self.options.connect_timeout / 2;
        let max_wait = max_wait.clamp(
            MIN_CONNECT_WAIT,
            HANDSHAKE_STEPS * step_timeout(self.options.connect_timeout),
        );
        let mut report_at = Some(clock::now() + max_wait);
        let connecting = attempt::hedged(attempt::limit(self.options.connect_timeout), || {
            self.open(&attempt, is_first)
        });
        let connecting = attempt.limit(connecting);
        tokio::pin!(connecting);
        loop {
            let beat = report_at.map(|at| at.min(clock::now() + HEARTBEAT_INTERVAL));
            let timer = self.pipeline.task_input(&mut VecDeque::new(), beat).timer;
            let connected = tokio::select! {
                biased;
                connected = &mut connecting => Some(connected),
                _ = clock::within(timer, self.pipeline.attention()) => None,
            };
            let now = clock::now();
            if let (Some(at), Some(timer)) = (report_at, timer) {
                report_at = Some(at + self.discount_stall(timer));
            }
            if let Some(connected) = connected {
                return connected.unwrap_or_else(|| Err(attempt.timeout_error(&self.address)));
            }
            self.pipeline.expire(now, Instant::default());
            if report_at.is_some_and(|at| now >= at) {
                report_at = None;
                self.pipeline.fail(&attempt.timeout_error(&self.address));
            }
        }
    }

    /// Returns how long this process has been stalled since `due`, and extends the deadlines of
    /// membership requests by that time.
    fn discount_stall(&self, due: Instant) -> Duration {
        let now = clock::now();
        if now <= due + HEARTBEAT_INTERVAL {
            return Duration::ZERO;
        }
        let delay = self.pipeline.record_stall(due, now);
        self.pipeline.postpone(delay);
        delay
    }
}

/// Refuses a server that is another member than the previous server, or than the expected one (C10).
/// This happens when an address is reassigned. The server would grant keys that the real node has
/// granted too.
fn check_same_member(
    connection: &Connection,
    known: Option<&NodeStatus>,
    pipeline: &Pipeline,
) -> Result<(), NodeError> {
    if !pipeline
        .member_check
        .lock()
        .accept(&connection.status, known)
    {
        return Err(NodeError::another_member());
    }
    Ok(())
}
