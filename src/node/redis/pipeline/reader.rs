//! The event loop of one connection, run by the node's task. It reads replies, enforces deadlines,
//! and writes the bytes that callers could not.
//!
//! # States of a group
//!
//! A *group* is a run of commands whose replies are decoded together.
//!
//! - *Sent*: encoded, and still in the writer's list.
//! - *In flight*: collected by the reader, and waiting for its replies.
//! - *Held*: its replies have arrived, but count only after an identity check (B13). This happens
//!   after a push or a suspicious error, if the last check is too old, and always on a server that
//!   does not push or can evict.
//! - *Completed*: its requests are answered, or passed on to follow-ups.
//!
//! # Invariants
//!
//! - Replies arrive in the order of `in_flight`. A group whose requests have timed out stays there,
//!   so that its late replies are not taken for those of the next group.
//! - Groups are completed in that order. Only clock readings and checks of the server pass held groups.
//! - When the connection ends, every incomplete group fails, including the held ones (C7).
//! - A stall of this process does not count as silence of the server; see [`Silence`].
//!
//! # Locking
//!
//! The reader's state is private to its task. It takes the pipeline's mutex only inside calls of
//! [`Pipeline`], and delivers answers outside them.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Sleep;

use crate::clock;
use crate::node::redis::codec::capabilities::Dialect;
use crate::node::redis::codec::command_group::{CommandGroup, GroupKind};
use crate::node::redis::codec::request::{Completions, closed, deliver};
use crate::node::redis::codec::silence::{SILENCE_TIMEOUT, Silence};
use crate::node::redis::connection::address::Address;
use crate::node::redis::connection::clock_monitor;
use crate::node::redis::connection::clock_monitor::{ClockCheck, ClockMonitor};
use crate::node::redis::connection::error::{broken, no_reply, replaced};
use crate::node::redis::connection::handshake::Connection;
use crate::node::redis::connection::stream::{Receiver, Sender};
use crate::node::redis::pipeline::backlog::Backlog;
use crate::node::redis::pipeline::completion::{Completion, Server, complete, mark_unreplicated};
use crate::node::redis::pipeline::congestion::Window;
use crate::node::redis::pipeline::identity_check;
use crate::node::redis::pipeline::identity_check::{Checks, Count, ReplyTrust};
use crate::node::redis::pipeline::inbox::{Inbox, Next};
use crate::node::redis::pipeline::state::Pipeline;
use crate::node::redis::pipeline::writer::{Writer, has_stale_stamp};
use crate::node::redis::resp::parser::Malformed;
use crate::proto::node::message::{NodeError, NodeErrorKind, NodeStatus, Request};
use crate::proto::time::{Instant, with_drift_margin};
use crate::runtime::inline_task::polling_woken;
use crate::runtime::wake::Relay;
use crate::telemetry::events;

/// The minimum free capacity of the inbox before a read.
const READ_SIZE: usize = 16 * 1024;

/// How long after a reply unused buffer capacity is freed. Under sustained load, they must grow
/// again this often.
const SHRINK_DELAY: Duration = Duration::from_secs(5);

/// How often an absent server is asked whether it has been readmitted.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How long to keep reading before requests time out. After a stall, the runtime polls its sockets
/// only once its tasks wait.
const FINAL_READ_TIMEOUT: Duration = Duration::from_millis(1);

/// The earliest time that a pipeline can store.
const ALWAYS: Instant = Instant::from_nanos(1);

/// The receiving end of one connection.
pub(crate) struct ConnectionReader<'a> {
    pipeline: &'a Arc<Pipeline>,
    address: &'a Address,
    clock_monitor: &'a mut ClockMonitor,
    dialect: Arc<Dialect>,
    status: NodeStatus,
    trust: ReplyTrust,
    count: Count,
    recheck_at: Instant,
    /// When to free unused buffer capacity.
    shrink_at: Option<Instant>,
    silence: Silence,
    /// Groups that await replies, oldest first. The newest may still be with the writer.
    in_flight: VecDeque<CommandGroup>,
    inbox: Inbox,
    answers: Completions,
    relay: Relay,
}

impl<'a> ConnectionReader<'a> {
    /// Serves the pipeline until the connection breaks or the pipeline is
    /// closed and empty. Returns why it ended, and the last known status of the
    /// server. Requests that are unanswered then fail.
    pub(crate) async fn serve(
        pipeline: &'a Arc<Pipeline>,
        address: &'a Address,
        clock_monitor: &'a mut ClockMonitor,
        connection: Connection,
    ) -> (NodeError, NodeStatus) {
        let Connection {
            stream,
            server,
            is_durable,
            dialect,
            status,
            clock: (asked_at, time),
            has_pushes,
            verified_at,
            is_unverified,
            ..
        } = connection;
        let (receiver, sender) = stream.into_ends();
        let dialect = Arc::new(dialect);
        let checks = Checks::new(has_pushes, verified_at);
        let mut writer = Writer::new(
            Arc::clone(&dialect),
            status.clone(),
            checks,
            sender.socket(),
            Window::new(pipeline.ttl, pipeline.node_timeout),
        );
        let mut reader = Self {
            pipeline,
            address,
            clock_monitor,
            dialect,
            status,
            trust: ReplyTrust::new(has_pushes, verified_at),
            count: Count::default(),
            recheck_at: clock::now() + RECHECK_INTERVAL,
            shrink_at: None,
            silence: Silence::since(clock::now()),
            in_flight: VecDeque::new(),
            inbox: Inbox::default(),
            answers: Completions::new(),
            relay: Relay::new(),
        };
        // B13: a push during the handshake makes the handshake's INFO stale.
        if is_unverified {
            reader.trust.mark_unverified(None, 0);
        }
        // A server with state may serve its entries without a wait: after a seal or a re-stamp.
        let keeps_entries = reader.status.nonce.is_some();
        (reader.clock_monitor).belongs_to(&reader.dialect.incarnation, keeps_entries);
        if reader.dialect.is_monitored() {
            reader.read_clock(asked_at, time);
        }
        // T4: counted from now, the reading is never ahead of the server's clock, however slow its reply.
        pipeline.server_clock.set_wall_clock(clock::now(), time);
        // C9: a durable server would serve at once without a seal, so it does with one.
        let watched_since = reader.clock_monitor.watched_since();
        pipeline.server_clock.set_watched_since(
            (is_durable && reader.clock_monitor.hold().is_none())
                .then_some(ALWAYS)
                .or(watched_since),
        );
        writer.clock_hold = reader.clock_monitor.hold();
        pipeline.connected(writer, server);
        let error = reader.pump(receiver, sender).await;
        reader.in_flight.extend(pipeline.disconnected());
        for group in reader.trust.into_held().chain(reader.in_flight) {
            group.fail(&error);
        }
        (error, reader.status)
    }

    async fn pump(&mut self, mut receiver: Receiver, mut sender: Sender) -> NodeError {
        let timer = tokio::time::sleep(Duration::ZERO);
        let beat = tokio::time::sleep(Duration::ZERO);
        let flush = tokio::time::sleep(Duration::ZERO);
        tokio::pin!(timer, beat, flush);
        let (mut timer_at, mut beat_at, mut flush_at) = (None, None, None);
        let mut backlog = Backlog::default();
        loop {
            let recheck = has_stale_stamp(&self.status).then_some(self.recheck_at);
            let due = [recheck, self.trust.due(), self.shrink_at];
            let due = due.into_iter().flatten().min();
            let input = self.pipeline.task_input(&mut self.in_flight, due);
            if input.is_replaced {
                return replaced();
            }
            if let Some(bytes) = input.backlog {
                backlog = Backlog::new(bytes);
            }
            if input.is_over && !backlog.is_pending {
                return closed();
            }
            move_timer(timer.as_mut(), &mut timer_at, input.timer);
            move_timer(beat.as_mut(), &mut beat_at, input.heartbeat);
            move_timer(flush.as_mut(), &mut flush_at, input.flush);
            // The select is biased, so a steady stream of replies would starve the timer.
            let is_late = timer_at.is_some_and(|at| clock::now() >= at);
            self.inbox.bytes.reserve(READ_SIZE);
            tokio::select! {
                biased;
                read = receiver.read(&mut self.inbox.bytes), if !is_late => {
                    if let Err(error) = self.received(read) {
                        return error;
                    }
                }
                written = backlog.write(&mut sender), if backlog.is_pending => match written {
                    Ok(()) if backlog.is_pending => {}
                    Ok(()) => self.pipeline.backlog_sent(),
                    Err(error) => return self.broken(&error),
                },
                () = self.pipeline.attention() => self.pipeline.resume().await,
                () = async { if !is_late { timer.as_mut().await } }, if timer_at.is_some() => {
                    if let Err(error) = self.catch_up(&mut receiver).await {
                        return error;
                    }
                    // A stall of this process is not silence of the server. It is measured after
                    // `catch_up`, during which other tasks may have blocked the thread.
                    if let Some(at) = timer_at.take() {
                        let now = clock::now();
                        let delay = self.pipeline.record_stall(at + FINAL_READ_TIMEOUT, now);
                        self.silence.discount_stall(delay, now);
                    }
                    if self.expire() {
                        let message = format!("{} has stopped answering", self.address);
                        return NodeError::new(NodeErrorKind::Timeout, message);
                    }
                }
                () = beat.as_mut(), if beat_at.is_some() => {
                    beat_at = None;
                    self.pipeline.on_heartbeat();
                }
                () = flush.as_mut(), if flush_at.is_some() => {
                    flush_at = None;
                    self.pipeline.retry_flush();
                }
            }
        }
    }

    /// Reads the replies that arrived while this process was stalled, so that their requests do not
    /// time out.
    async fn catch_up(&mut self, receiver: &mut Receiver) -> Result<(), NodeError> {
        let until = clock::now() + FINAL_READ_TIMEOUT;
        while clock::now() < until {
            self.inbox.bytes.reserve(READ_SIZE);
            let read = receiver.read(&mut self.inbox.bytes);
            match clock::within(Some(until), read).await {
                Some(read) => self.received(read)?,
                None => break,
            }
        }
        Ok(())
    }

    /// Handles the outcome of a read into the inbox.
    fn received(&mut self, read: io::Result<usize>) -> Result<(), NodeError> {
        match read {
            Ok(0) => Err(self.broken(&io::ErrorKind::UnexpectedEof.into())),
            Ok(_) => self.process_replies(clock::now()),
            Err(error) => Err(self.broken(&error)),
        }
    }

    /// Fails the requests that have timed out. Returns true if the connection is stuck (C7).
    fn expire(&mut self) -> bool {
        let now = clock::now();
        self.pipeline.collect_sent(&mut self.in_flight);
        // Silence counts only from the oldest request, which a stalled process sends late.
        let asked_at = self.in_flight.front().map_or(now, |oldest| oldest.sent_at);
        self.silence.discount_until(asked_at);
        let mut silence = self.silence.after(self.pipeline.queueing());
        if now >= self.silence.heard_at() + SILENCE_TIMEOUT / 2 {
            let requests = self.in_flight.iter().flat_map(|it| &it.requests);
            let leases = requests.filter_map(|pending| match pending.request {
                Request::Extend { ttl, .. } => Some((ttl.get(), pending.latest())),
                _ => None,
            });
            if let Some((ttl, end)) = leases.reduce(|a, b| (a.0.min(b.0), a.1.min(b.1))) {
                silence.fit_to_leases(ttl, end, self.pipeline.min_rtt());
            }
        }
        self.pipeline.expire(now, silence.heard_at());
        let mut is_stuck = false;
        for group in self.trust.held().chain(&mut self.in_flight) {
            is_stuck |= group.expire(now, silence);
        }
        // The writer refuses locks on an absent server locally, so no reply to them would ever show
        // that another process has readmitted it.
        if has_stale_stamp(&self.status) && now >= self.recheck_at {
            self.recheck_at = now + RECHECK_INTERVAL;
            let recheck = CommandGroup::new(GroupKind::Recheck, Vec::new(), now);
            let completion = Completion {
                follow_ups: vec![recheck],
                ..Completion::default()
            };
            self.pipeline.apply_completion(completion, now);
        }
        if self.shrink_at.take_if(|at| now >= *at).is_some() {
            self.shrink();
        }
        is_stuck
    }

    /// Frees the capacity that a burst has left.
    fn shrink(&mut self) {
        self.inbox.bytes.shrink_to(READ_SIZE);
        self.in_flight.shrink_to_fit();
        self.answers.shrink_to_fit();
        self.relay.shrink();
        self.trust.shrink();
        self.pipeline.shrink();
    }

    /// Completes every group whose replies have arrived. The next batch is sent before the callers
    /// are woken, so that the server and the callers work in parallel.
    fn process_replies(&mut self, now: Instant) -> Result<(), NodeError> {
        // A4: the connection may be older than the router's knowledge of the cluster's setting.
        if let Some(lossy) = self.dialect.lossy
            && !self.pipeline.evictions.are_ignored()
        {
            return Err(lossy.refusal());
        }
        self.pipeline.collect_sent(&mut self.in_flight);
        let asked_at = self.in_flight.front().map_or(now, |oldest| oldest.sent_at);
        // The allocation is reused.
        let mut answers = std::mem::take(&mut self.answers);
        let mut completion = Completion {
            count: self.count,
            ..Completion::default()
        };
        let (mut consumed, already_scanned) = (0, self.inbox.scanned);
        let mut outcome = loop {
            match self.inbox.next(consumed, self.in_flight.front_mut()) {
                Ok(Next::More) => break Ok(()),
                // B13: no key is tracked, so a push means that the data was flushed or replaced.
                Ok(Next::Push) => self
                    .trust
                    .mark_unverified(self.in_flight.front(), self.inbox.scanned),
                Err(Malformed) => break Err(no_reply(self.address)),
                Ok(Next::Replies(len)) => {
                    let replies = consumed..consumed + len;
                    consumed += len;
                    let outcome = self.complete_front(replies, now, &mut completion, &mut answers);
                    if outcome.is_err() {
                        break outcome;
                    }
                }
            }
        };
        // C7: after a wrong length, all later replies look like more of one incomplete reply.
        if consumed + self.inbox.scanned > already_scanned {
            self.silence.end(asked_at, now);
        }
        self.inbox.bytes.drain(..consumed);
        self.count = completion.count;
        if let Some(status) = &completion.status {
            self.status = status.clone();
            // A recheck that becomes necessary now must not look like a late timer.
            self.recheck_at = self.recheck_at.max(now);
            if !self.pipeline.member_check.lock().on_status(status) {
                outcome = Err(NodeError::another_member());
            }
        }
        if self.dialect.is_replicated {
            mark_unreplicated(&self.status, &mut answers);
        }
        let wants_check = self.dialect.is_monitored() && self.trust.wants_check(now);
        if wants_check && !self.in_flight.iter().any(CommandGroup::is_check) {
            // B13: without a check in flight, held replies would wait until they time out.
            completion
                .follow_ups
                .insert(0, identity_check::check(true, now));
        }
        completion.clock_hold = self.clock_monitor.hold();
        self.pipeline.apply_completion(completion, now);
        self.shrink_at.get_or_insert(now + SHRINK_DELAY);
        self.relay.batch(self.pipeline, answers.len(), || {
            polling_woken(|| deliver(&mut answers))
        });
        self.answers = answers;
        outcome
    }

    /// Completes the oldest group, whose `replies` are at that range of the
    /// inbox, or holds it until the server has confirmed its identity.
    fn complete_front(
        &mut self,
        replies: Range<usize>,
        now: Instant,
        completion: &mut Completion,
        answers: &mut Completions,
    ) -> Result<(), NodeError> {
        let Some(mut group) = self.in_flight.pop_front() else {
            return Ok(());
        };
        let replies = &self.inbox.bytes[replies];
        if matches!(group.kind, GroupKind::Clock) {
            let time = clock_monitor::time(replies)?;
            self.read_clock(group.sent_at, time);
            return Ok(());
        }
        if matches!(group.kind, GroupKind::Replication(_)) {
            if let Some(check) = self.pipeline.proof.check.lock().take() {
                _ = check.send(replies.to_vec());
            }
            return Ok(());
        }
        if matches!(group.kind, GroupKind::SharedIdentity) {
            let reply = group.unpack(replies);
            if identity_check::is_unchanged(
                reply,
                &self.dialect.incarnation,
                &self.pipeline.evictions,
            ) {
                self.trust.shared_check_passed(group.sent_at);
            } else {
                self.trust.mark_unverified(None, 0);
                let is_unloaded = group.is_unloaded(reply);
                completion.is_unloaded |= is_unloaded;
                completion.shared_check_failed |= !is_unloaded;
            }
            return Ok(());
        }
        // B13: an error such as READONLY may be the only trace of a brief demotion.
        if group.is_refused && identity_check::suggests_failover(replies) {
            self.trust.mark_unverified(None, 0);
        }
        if group.is_check() {
            let asked_at = group.sent_at;
            complete(group, replies, &self.server(), completion, answers)?;
            self.trust.verified(asked_at);
            // The server ran this check after the held groups, so it verifies them.
            while let Some((group, replies)) = self.trust.next_verified() {
                complete(group, &replies, &self.server(), completion, answers)?;
            }
            return Ok(());
        }
        if self.dialect.is_monitored()
            && self.trust.must_hold(&group, now, &self.pipeline.evictions)
        {
            // C5: the server has replied in time, so the requests get extra time for the check.
            group.answered(now);
            self.trust.hold(group, replies);
            return Ok(());
        }
        complete(group, replies, &self.server(), completion, answers)
    }

    /// Returns the context for completing a group. All held and in-flight groups were sent after that
    /// one.
    fn server(&self) -> Server<'_> {
        Server {
            dialect: &self.dialect,
            status: &self.status,
            clock: &*self.clock_monitor,
            evictions: &self.pipeline.evictions,
            held: self.trust.waiting(),
            in_flight: &self.in_flight,
        }
    }

    /// Compares the server's `time`, requested at `asked_at`, with the local clock (B11).
    fn read_clock(&mut self, asked_at: Instant, time: Duration) {
        let longest_ttl = self.pipeline.longest_ttl();
        let node = self.address;
        match self
            .clock_monitor
            .read(asked_at, clock::now(), time, longest_ttl)
        {
            ClockCheck::Steady => {}
            ClockCheck::Ahead(step) => {
                (self.pipeline.server_clock.was_stepped).store(true, Ordering::Relaxed);
                let since = self.clock_monitor.watched_since();
                self.pipeline.server_clock.set_watched_since(since);
                events::clock_stepped(node, step, with_drift_margin(longest_ttl));
            }
            ClockCheck::Back(step) => {
                // C17: a shared result may now be older than it seems.
                self.trust.mark_unverified(None, 0);
                events::clock_stepped_back(node, step);
            }
        }
    }

    fn broken(&self, error: &io::Error) -> NodeError {
        broken(self.address, error)
    }
}

/// Resets `timer`, currently set to `at`, if `wanted` differs.
fn move_timer(timer: Pin<&mut Sleep>, at: &mut Option<Instant>, wanted: Option<Instant>) {
    if std::mem::replace(at, wanted) != wanted
        && let Some(wanted) = wanted
    {
        let left = wanted.saturating_since(clock::now());
        timer.reset(tokio::time::Instant::now() + left);
    }
}
