//! The sending end of a connection: decides when a batch is sent, and who writes it.
//!
//! A batch goes out as: TIME if due (B11), an identity check if due (B13), the groups, and a
//! trailing identity check where a leading one is not enough (C5, C14).
//!
//! # States
//!
//! [`WriteTurn`] says who may write to the socket:
//!
//! - `Free` to `Caller` to `Free`: a nonblocking write takes all bytes. This is the usual case.
//! - `Caller` to `Awaited`: the write was partial. The rest is the *backlog*.
//! - `Free` to `Awaited`: the stream uses TLS, which callers cannot write to.
//! - `Awaited` to `Task` to `Free`: the node's task writes the backlog.
//!
//! # Invariants
//!
//! - Bytes reach the socket in the order of the groups in `sent`. Replies are matched by that
//!   order, and it keeps a release behind its acquire (C8).
//! - A group is in `sent` before its first byte is written, so the reader knows of it when the
//!   reply arrives.
//! - Each batch in `in_flight` has exactly one group with `ends_batch`.
//!
//! # Locking
//!
//! The writer lives inside the pipeline's mutex. It does no I/O and delivers no answers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::clock;
use crate::node::redis::codec::capabilities::{Capabilities, Dialect};
use crate::node::redis::codec::command_group::{CommandGroup, GroupKind};
use crate::node::redis::codec::request::{Completions, unsent_in_time};
use crate::node::redis::codec::scripts::Script;
use crate::node::redis::connection::clock_monitor::{ClockHold, READ_INTERVAL};
use crate::node::redis::connection::stream::Socket;
use crate::node::redis::pipeline::batch::{Batch, InFlight, MsetexBackoff, gather};
use crate::node::redis::pipeline::congestion::{HEARTBEAT_INTERVAL, Load, MAX_BATCH, Window};
use crate::node::redis::pipeline::evictions::Evictions;
use crate::node::redis::pipeline::flush::Flush;
use crate::node::redis::pipeline::identity_check::{Check, Checks};
use crate::node::redis::pipeline::queue::Queue;
use crate::node::redis::pipeline::{identity_check, script_reload};
use crate::proto::node::message::{NodeState, NodeStatus, Reply, ViewId};
use crate::proto::time::Instant;
use crate::telemetry::handles::HistogramHandle;

/// The safety factor on the expected latency when load is shed. A late grant costs the server
/// twice, because it must be released.
const ANSWER_TIME_MARGIN: u32 = 2;

/// A batch is overdue after this multiple of the queueing that the window accepts. An overloaded server is
/// kept close to that bound.
const OVERDUE_FACTOR: u32 = 2;

/// From this average batch size on, callers leave sending to the node's task, which first lets all
/// runnable tasks add their requests. Smaller batches are sent directly, because waking the task
/// would be most of their cost. A lower value slows 16 callers of one node.
const MIN_GATHERED_BATCH: f32 = 20.0;

/// The same for one of several nodes, which gets only a share of the callers' requests. A higher value
/// slows a stream of calls on five nodes.
const MIN_GATHERED_SHARE: f32 = 6.0;

/// The weight of one batch in the moving average of batch sizes.
const SIZE_SMOOTHING: f32 = 1.0 / 8.0;

/// How often releases check whether a server with replicas is sealed. A promotion takes longer to follow
/// its seal.
const SEAL_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The usual size of a request, in bytes.
const COMMAND_SIZE: usize = 160;

/// The sending end of one connection.
#[derive(Debug)]
pub(crate) struct Writer {
    dialect: Arc<Dialect>,
    /// The dialect's capabilities, without those that the server has denied since.
    pub(crate) capabilities: Capabilities,
    pub(crate) join_backoff: MsetexBackoff,
    pub(crate) status: NodeStatus,
    /// The view that was last read on this connection. View ids never repeat, so if the same id is
    /// read after an acquire, that view was served throughout (E1).
    pub(crate) served: Option<ViewId>,
    /// Set while the server grants nothing because its clock was stepped.
    pub(crate) clock_hold: Option<ClockHold>,
    /// When the last reading of the server's clock becomes too old for a lock.
    read_clock_at: Instant,
    /// When the last STATUS becomes too old to show that a release reaches the replicas.
    read_seal_at: Instant,
    pub(crate) checks: Checks,
    pub(crate) window: Window,
    in_flight: InFlight,
    /// When the next heartbeat is due. See [`HEARTBEAT_INTERVAL`].
    pub(crate) heartbeat: Option<Instant>,
    /// Whether a heartbeat has found the last batch overdue. Queued extends are then sent whatever is in flight (X14).
    pub(crate) are_extends_due: bool,
    /// When that will be. Extends that went sooner would form many small batches, which cost an overloaded server dearly.
    overdue_at: Instant,
    /// The moving average of batch sizes.
    usual_size: f32,
    /// The node's task has been asked to send the queued requests.
    pub(crate) is_gathering: bool,
    pub(crate) flush: Flush,
    /// Encoded groups that the reader has not collected yet, in wire order.
    pub(crate) sent: VecDeque<CommandGroup>,
    socket: Option<Arc<Socket>>,
    out: Vec<u8>,
    turn: WriteTurn,
    /// The mark of the last group.
    reply_mark: u32,
    unloaded: script_reload::ReloadPeriod,
}

/// Who writes the bytes in `out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteTurn {
    /// Nobody is writing.
    Free,
    /// A caller is writing.
    Caller,
    /// The node's task must write, because a caller could not.
    Awaited,
    /// The node's task is writing.
    Task,
}

impl Writer {
    /// Creates the writer of a connection. Without a `socket`, only the node's task writes.
    pub(crate) fn new(
        dialect: Arc<Dialect>,
        status: NodeStatus,
        checks: Checks,
        socket: Option<Arc<Socket>>,
        window: Window,
    ) -> Self {
        Self {
            capabilities: dialect.capabilities,
            join_backoff: MsetexBackoff::default(),
            dialect,
            served: status.serving,
            status,
            clock_hold: None,
            read_clock_at: clock::now() + READ_INTERVAL,
            read_seal_at: clock::now() + SEAL_CHECK_INTERVAL,
            checks,
            window,
            in_flight: InFlight::default(),
            heartbeat: None,
            are_extends_due: false,
            overdue_at: Instant::default(),
            usual_size: 0.0,
            is_gathering: false,
            flush: Flush::default(),
            sent: VecDeque::new(),
            socket,
            out: Vec::new(),
            turn: WriteTurn::Free,
            reply_mark: 0,
            unloaded: script_reload::ReloadPeriod::default(),
        }
    }

    pub(crate) fn is_on(&self, socket: &Arc<Socket>) -> bool {
        self.socket
            .as_ref()
            .is_some_and(|own| Arc::ptr_eq(own, socket))
    }

    /// Encodes as many batches from `queue` as may be sent now. Requests that are refused locally
    /// get their answer in `answers`.
    pub(crate) fn fill(
        &mut self,
        queue: &mut Queue,
        answers: &mut Completions,
        sizes: &HistogramHandle,
        evictions: &Evictions,
    ) {
        while self.turn == WriteTurn::Free {
            self.are_extends_due &= queue.has_extends();
            let acquires = if self.may_send(queue.len()) {
                self.window.acquires()
            } else if self.are_extends_due {
                0
            } else {
                return;
            };
            let now = clock::now();
            self.overdue_at = now + OVERDUE_FACTOR * self.window.max_queueing();
            if queue.len() > MAX_BATCH {
                self.shed_load(queue, now, answers);
            }
            let mut batch = gather(
                queue,
                acquires,
                self.capabilities,
                self.served,
                &self.in_flight,
                now,
            );
            // B4: the next request must wait for a batch in flight.
            if batch.groups.is_empty() {
                return;
            }
            self.flush.is_granted = false;
            // B11, B13: a release grants nothing, so it needs no clock reading and no check.
            let needs_clock = batch.relies_on_identity() && self.dialect.is_monitored();
            // C4: a server that was restored from a snapshot still has the view id, and would grant
            // locks that it has forgotten. Only the client can tell, by the incarnation.
            if has_stale_stamp(&self.status) {
                let needs_view = |group: &CommandGroup| group.kind.view().is_some();
                batch.reject_unsendable(needs_view, &Ok(Reply::Stale(None)), answers);
            }
            // B11: after a clock step, a key may be free on the server while its lease is valid.
            if let Some(refusal) = self.clock_hold.and_then(|hold| hold.refusal(now)) {
                batch.forbid_new_entries(refusal, answers);
            }
            // TIME goes first, so that a step is known before any grant of this batch counts.
            if needs_clock && now >= self.read_clock_at {
                self.read_clock_at = now + READ_INTERVAL;
                self.push(CommandGroup::new(GroupKind::Clock, Vec::new(), now));
            }
            // M7: a release on a sealed server may miss a replica that has been promoted already.
            if self.dialect.is_replicated && now >= self.read_seal_at && batch.releases() {
                self.read_seal_at = now + SEAL_CHECK_INTERVAL;
                self.push(CommandGroup::new(GroupKind::Recheck, Vec::new(), now));
            }
            let check = self.check(&batch, now, evictions);
            match check {
                Some(Check::Ahead) => self.push(identity_check::check(true, now)),
                Some(Check::SharedAhead) => self.push(CommandGroup::new(
                    GroupKind::SharedIdentity,
                    Vec::new(),
                    now,
                )),
                _ => {}
            }
            if self.capabilities.has_msetex {
                batch.join(&mut self.join_backoff);
            }
            if let Some(last) = batch.groups.last_mut() {
                last.ends_batch = true;
                let requests = batch.groups.iter().map(|group| group.requests.len());
                let size = requests.sum();
                sizes.record(size as u32);
                self.in_flight.begin(size, batch.set_keys, now);
            }
            for group in batch.groups {
                self.push(group);
            }
            if let Some(Check::Behind { with_policy }) = check {
                self.push(identity_check::check(with_policy, now));
            }
        }
    }

    /// Returns the identity check that `batch` needs, if any.
    fn check(&mut self, batch: &Batch, now: Instant, evictions: &Evictions) -> Option<Check> {
        if !batch.relies_on_identity() || !self.dialect.is_monitored() {
            return None;
        }
        let writes =
            |group: &CommandGroup| group.acquires() || matches!(group.kind, GroupKind::Extend(_));
        self.checks.due(
            now,
            self.window.expected(),
            batch.groups.iter().any(writes),
            evictions,
        )
    }

    /// Returns true if a batch may be sent now.
    ///
    /// An idle connection sends at once. Otherwise a batch is held back until it is full, as large
    /// as everything in flight, or flushed. With few callers, half of the requests are then in
    /// flight while the other half accumulates.
    fn may_send(&self, waiting: usize) -> bool {
        waiting >= self.min_batch() && self.window.has_room(self.in_flight.batches())
    }

    fn min_batch(&self) -> usize {
        if self.flush.is_granted {
            return 1;
        }
        self.in_flight.requests().clamp(1, MAX_BATCH)
    }

    /// Returns the round-trip time if `waiting` requests for a distant server are held back only
    /// because they are few.
    fn held_back_for(&self, waiting: usize) -> Option<Duration> {
        let rtt = self.window.distant_rtt()?;
        let are_few = (1..self.min_batch()).contains(&waiting);
        (are_few && self.window.has_room(self.in_flight.batches())).then_some(rtt)
    }

    /// Asks the node's task to flush `waiting` requests, if they are held back. Returns true if
    /// the task must be woken.
    pub(crate) fn schedule_flush(&mut self, waiting: usize) -> bool {
        let Some(rtt) = self.held_back_for(waiting).filter(|_| !self.is_gathering) else {
            return false;
        };
        let now = clock::now();
        let delay = self.flush.delay(now, rtt);
        self.is_gathering = delay.is_zero();
        self.is_gathering || self.flush.retry_by(now + delay)
    }

    /// Ends the gathering of a batch, which now has `waiting` requests.
    pub(crate) fn end_gathering(&mut self, waiting: usize) {
        if std::mem::take(&mut self.is_gathering)
            && let Some(rtt) = self.held_back_for(waiting)
        {
            self.flush.try_grant(clock::now(), rtt);
        }
    }

    /// Sheds load: fails acquires whose reply would come too late. One batch of them is always
    /// kept, so that the server's latency is still measured.
    fn shed_load(&self, queue: &mut Queue, now: Instant, answers: &mut Completions) {
        let answered_at = now + ANSWER_TIME_MARGIN * self.window.server_latency();
        while let Some(shed) = queue.pop_overdue(answered_at) {
            answers.push((shed.reply, Err(unsent_in_time())));
        }
    }

    /// Returns true if a caller should leave `waiting` requests to the node's task.
    pub(crate) fn gathers(&self, waiting: usize, is_for_permits: bool, is_only_node: bool) -> bool {
        // Each batch with such a request may make the server read the whole semaphore.
        let is_costly = is_for_permits && self.in_flight.batches() > 0;
        let min_size = if is_only_node {
            MIN_GATHERED_BATCH
        } else {
            MIN_GATHERED_SHARE
        };
        (is_costly || self.usual_size >= min_size) && waiting < MAX_BATCH
    }

    /// Keeps callers from sending small batches, unless the batches are large anyway.
    pub(crate) fn hold(&mut self, now: Instant) {
        if self.usual_size < MIN_GATHERED_BATCH {
            self.flush.hold(now);
        }
    }

    /// Starts the heartbeat if the connection is busy or `has_extends` that wait, and returns true if it did. A single caller
    /// needs none, and would pay for the wake-ups.
    pub(crate) fn start_heartbeat(&mut self, has_extends: bool) -> bool {
        let batches = self.in_flight.batches();
        let is_busy = batches > 1 || !self.window.has_room(batches);
        let begins = self.heartbeat.is_none() && (is_busy || has_extends);
        if begins {
            self.heartbeat = Some(clock::now() + HEARTBEAT_INTERVAL);
        }
        begins
    }

    /// Ends the heartbeat if it is due, and returns its due time. This process has been stalled
    /// since then, so that time is discounted from the batches in flight.
    pub(crate) fn stop_heartbeat(&mut self, now: Instant) -> Option<Instant> {
        let due = self.heartbeat.take_if(|due| *due <= now)?;
        self.in_flight.discount_stall(due, now);
        self.are_extends_due |= now >= self.overdue_at;
        Some(due)
    }

    /// Records that the oldest `batches` were answered at `now`.
    pub(crate) fn end_batches(&mut self, batches: usize, now: Instant) {
        for _ in 0..batches {
            let load = Load {
                batches: self.in_flight.batches(),
                requests: self.in_flight.requests(),
            };
            if let Some((requests, round_trip)) = self.in_flight.end() {
                self.usual_size += (requests as f32 - self.usual_size) * SIZE_SMOOTHING;
                self.window.answered(round_trip, load, now);
            }
        }
    }

    /// Frees the capacity that a burst has left.
    pub(crate) fn shrink(&mut self) {
        self.out.shrink_to(COMMAND_SIZE * 8);
        self.sent.shrink_to_fit();
        self.in_flight.shrink();
    }

    /// Encodes a group and appends it to the output.
    pub(crate) fn push(&mut self, mut group: CommandGroup) {
        self.out.reserve(group.requests.len() * COMMAND_SIZE);
        self.reply_mark = self.reply_mark.wrapping_add(1);
        group.reply_mark = self.reply_mark;
        let is_scripted = group.script().is_some();
        group.has_text = is_scripted && self.unloaded.is_on(group.sent_at);
        self.dialect.encode(&mut group, &mut self.out);
        self.sent.push_back(group);
    }

    /// Reloads the scripts after NOSCRIPT, and sends each call with its source for a while (E4).
    pub(crate) fn reload(&mut self) {
        let now = clock::now();
        if self.unloaded.begin(now) {
            for script in Script::ALL {
                self.push(CommandGroup::new(GroupKind::Load(script), Vec::new(), now));
            }
        }
    }

    /// Returns the socket if there is output that a caller may write now.
    pub(crate) fn socket_for_output(&mut self) -> Option<Arc<Socket>> {
        if self.out.is_empty() || self.turn != WriteTurn::Free {
            return None;
        }
        if self.socket.is_none() {
            self.turn = WriteTurn::Awaited;
        }
        self.socket.clone()
    }

    /// Hands the output to a caller, which must call [`Self::end_sending`] after its write.
    pub(crate) fn begin_sending(&mut self) -> Vec<u8> {
        debug_assert_eq!(self.turn, WriteTurn::Free);
        self.turn = WriteTurn::Caller;
        std::mem::take(&mut self.out)
    }

    /// Takes the output back after a caller has written the first `written` bytes.
    pub(crate) fn end_sending(&mut self, mut bytes: Vec<u8>, written: usize) {
        debug_assert_eq!(self.turn, WriteTurn::Caller);
        let is_done = written == bytes.len();
        bytes.drain(..written);
        // Follow-ups that were encoded during the write go after the unwritten rest.
        bytes.append(&mut self.out);
        self.out = bytes;
        self.turn = if is_done {
            WriteTurn::Free
        } else {
            WriteTurn::Awaited
        };
    }

    /// Whether there is output that the node's task must write.
    pub(crate) fn has_backlog(&self) -> bool {
        self.turn == WriteTurn::Awaited && !self.out.is_empty()
    }

    /// Hands the backlog to the node's task.
    pub(crate) fn take_backlog(&mut self) -> Option<Vec<u8>> {
        self.has_backlog().then(|| {
            self.turn = WriteTurn::Task;
            std::mem::take(&mut self.out)
        })
    }

    /// Records that the node's task has written the backlog.
    pub(crate) fn end_backlog(&mut self) {
        self.turn = WriteTurn::Free;
    }
}

/// Returns true if the server's state was stamped by another incarnation. The server may have lost
/// locks, and must grant nothing (C4).
pub(crate) fn has_stale_stamp(status: &NodeStatus) -> bool {
    status.nonce.is_some() && status.standing() == NodeState::Absent
}
