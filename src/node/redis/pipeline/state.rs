//! The state that callers share with the node's task: the queue and the writer.
//!
//! A caller that finds the connection idle writes to the socket itself, which saves a task wake-up.
//! Only the node's task reads replies and enforces deadlines.
//!
//! # States
//!
//! - `Connecting`: requests are queued. Becomes `Up` after the handshake, or `Down` if that fails
//!   or is slow.
//! - `Up`: requests are sent. Becomes `Connecting` when the connection breaks, or `Replaced` on
//!   request.
//! - `Replaced`: requests are queued while the old connection drains. Then `Connecting`.
//! - `Down`: requests fail at once, until a handshake succeeds.
//!
//! In any state the pipeline can also be closed. It then refuses new requests.
//!
//! # Invariants
//!
//! - Every request is answered exactly once.
//! - A request that was sent on a broken connection is never sent again (B1): it may have taken
//!   effect. An error is marked `unsent` only if the request had no effect.
//! - `State::timer` is no later than any queued deadline, or the node's task has been notified.
//!
//! # Locking
//!
//! There is one mutex, `Pipeline::state`. It is never held across an `await`, a socket write, or
//! the delivery of an answer. The receiver of an answer takes its own locks, and may call
//! [`Pipeline::submit`] again.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::clock;
use crate::clock::stall;
use crate::config::RouterConfig;
use crate::config::node_url::Endpoint;
use crate::node::redis::codec::command_group::CommandGroup;
use crate::node::redis::codec::request::{
    Completions, PendingRequest, closed, deliver, forked, overloaded, queue_timeout, withdrawn,
};
use crate::node::redis::options::RedisOptions;
use crate::node::redis::pipeline::attempts::ConnectAttempts;
use crate::node::redis::pipeline::completion::Completion;
use crate::node::redis::pipeline::congestion::MAX_BATCH;
use crate::node::redis::pipeline::evictions::Evictions;
use crate::node::redis::pipeline::proof_state::ProofState;
use crate::node::redis::pipeline::queue::Queue;
use crate::node::redis::pipeline::script_reload::without_released;
use crate::node::redis::pipeline::server_clock::ServerClock;
use crate::node::redis::pipeline::writer::Writer;
use crate::proto::membership::member_check::MemberCheck;
use crate::proto::node::message::{NodeError, Reply, Request};
use crate::proto::time::Instant;
use crate::runtime::cork::{self, Corked};
use crate::runtime::fork::ProcessOrigin;
use crate::runtime::helper::without_blocking;
use crate::runtime::wake::Batching;
use crate::telemetry::metrics::PipelineMeter;

/// The maximum number of writes that one caller makes for others before the node's task takes over.
const MAX_WRITES_PER_CALLER: usize = 8;

/// The queue of one node, and the sending end of its connection.
#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    state: Mutex<State>,
    /// Wakes the node's task: something must be written or timed, or the
    /// pipeline was closed.
    attention: Notify,
    pub(crate) attempts: ConnectAttempts,
    /// See [`RedisOptions::ttl`].
    pub(crate) ttl: Duration,
    pub(crate) node_timeout: Option<Duration>,
    is_only_node: bool,
    /// The longest ttl of any lock, in milliseconds. 0 selects the default.
    longest_ttl: AtomicU64,
    pub(crate) member_check: Mutex<MemberCheck>,
    pub(crate) server_clock: ServerClock,
    pub(crate) evictions: Evictions,
    pub(crate) proof: ProofState,
    meter: PipelineMeter,
    origin: ProcessOrigin,
}

#[derive(Debug, Default)]
#[repr(align(64))] // Keeps the fields that every request reads off the cache lines that it changes.
struct State {
    queue: Queue,
    /// The latest time at which the node's task checks deadlines.
    timer: Option<Instant>,
    connection: ConnectionState,
    /// When the present connection was made.
    connected_at: Instant,
    /// The server of that connection, or `None` for a Unix socket.
    server: Option<Endpoint>,
    is_closed: bool,
}

/// The state of the connection, which decides what happens to a new request.
#[derive(Debug, Default)]
enum ConnectionState {
    /// Requests wait for the connection that is being opened.
    #[default]
    Connecting,
    /// Requests are sent.
    Up(Box<Writer>),
    /// Requests wait for the next connection. This one is closed after its last reply.
    Replaced(Box<Writer>),
    /// Requests fail at once with the error of the last attempt to connect.
    Down(NodeError),
}

/// The next duties of the node's task.
#[derive(Debug)]
pub(crate) struct TaskInput {
    /// When to check deadlines.
    pub(crate) timer: Option<Instant>,
    /// When to call [`Pipeline::on_heartbeat`].
    pub(crate) heartbeat: Option<Instant>,
    /// When to call [`Pipeline::retry_flush`].
    pub(crate) flush: Option<Instant>,
    /// Bytes that no caller could send at once.
    pub(crate) backlog: Option<Vec<u8>>,
    /// The pipeline is closed, and all that was queued has been sent.
    pub(crate) is_over: bool,
    /// The connection must be replaced, and owes no more replies.
    pub(crate) is_replaced: bool,
}

impl State {
    /// Returns an error if `request` must be refused without being queued.
    fn refusal(&self, request: &Request) -> Option<NodeError> {
        let error = match &self.connection {
            _ if self.is_closed => closed(),
            ConnectionState::Down(error) => error.clone(),
            _ if self.queue.is_full_for(request) => overloaded(),
            _ => return None,
        };
        Some(error.unsent())
    }

    /// Returns the writer of the current connection, even if that is being replaced.
    fn open_writer(&mut self) -> Option<&mut Writer> {
        match &mut self.connection {
            ConnectionState::Up(writer) | ConnectionState::Replaced(writer) => Some(writer),
            _ => None,
        }
    }

    fn writer(&mut self) -> Option<&mut Writer> {
        match &mut self.connection {
            ConnectionState::Up(writer) => Some(writer),
            _ => None,
        }
    }
}

impl Batching for Pipeline {
    fn hold_requests(&self) {
        if let Some(writer) = self.state.lock().writer() {
            writer.hold(clock::now());
        }
    }

    fn send_held(&self) {
        if !self.origin.is_forked_child() {
            self.retry_flush();
        }
    }
}

impl Corked for Pipeline {
    fn uncork(&self) {
        self.send_queued(self.state.lock());
    }
}

impl Pipeline {
    pub(crate) fn new(meter: PipelineMeter, options: &RedisOptions) -> Self {
        let state = State {
            queue: Queue::new(options.literal),
            ..State::default()
        };
        Self {
            meter,
            ttl: options.ttl,
            node_timeout: options.node_timeout,
            is_only_node: options.is_only_node,
            state: Mutex::new(state),
            ..Self::default()
        }
    }

    /// Queues a request and sends it if possible, or fails it at once.
    pub(crate) fn submit(self: &Arc<Self>, pending: PendingRequest) {
        // A forked child shares the socket with its parent, and may have inherited a locked mutex.
        if self.origin.is_forked_child() {
            return pending.reply.send(Err(forked().unsent()));
        }
        let mut state = self.state.lock();
        if let Some(error) = state.refusal(&pending.request) {
            drop(state);
            return pending.reply.send(Err(error));
        }
        // C8: a release cancels its acquire if that is still queued, rather than overtake it.
        if let Some(unsent) = state.queue.withdraw(&pending.request) {
            drop(state);
            unsent.reply.send(Err(withdrawn()));
            return pending.reply.send(Ok(Reply::Missing));
        }
        let (deadline, is_for_permits) = (
            pending.deadline,
            matches!(pending.request, Request::AcquireAny(_)),
        );
        let is_release = matches!(pending.request, Request::Release { .. });
        state.queue.push(pending);
        if state.timer.is_none_or(|timer| deadline < timer) {
            self.attention.notify_one();
        }
        let waiting = state.queue.len();
        let mut is_held = || state.writer().is_some_and(|it| it.flush.holds(is_release));
        if waiting < MAX_BATCH && (is_held() || cork::defers(self)) {
            return;
        }
        match state.writer() {
            Some(writer) if writer.gathers(waiting, is_for_permits, self.is_only_node) => {
                if !std::mem::replace(&mut writer.is_gathering, true) {
                    self.attention.notify_one();
                }
            }
            _ => self.send_queued(state),
        }
    }

    /// Sends queued requests for as long as the writer allows. The mutex is released during each
    /// write, so that other callers can queue requests.
    fn send_queued<'a>(&'a self, mut state: MutexGuard<'a, State>) {
        let mut answers = Completions::new();
        let mut led = 0;
        loop {
            if led == MAX_WRITES_PER_CALLER {
                self.attention.notify_one();
                break;
            }
            led += 1;
            let State {
                connection, queue, ..
            } = &mut *state;
            let ConnectionState::Up(writer) = connection else {
                break;
            };
            writer.are_extends_due &= queue.has_extends();
            if !queue.is_empty() {
                without_blocking(|| {
                    writer.fill(queue, &mut answers, &self.meter.batch, &self.evictions)
                });
                if writer.schedule_flush(queue.len()) {
                    self.attention.notify_one();
                }
            }
            if writer.start_heartbeat(queue.has_extends()) {
                self.attention.notify_one();
            }
            let Some(socket) = writer.socket_for_output() else {
                if writer.has_backlog() {
                    self.attention.notify_one();
                }
                break;
            };
            let bytes = writer.begin_sending();
            let sent = MutexGuard::unlocked(&mut state, || socket.try_write(&bytes));
            // The connection may have been replaced while the mutex was released. The rest of these
            // bytes must not reach the new one (B1).
            let writer = state.writer().filter(|writer| writer.is_on(&socket));
            let Some(writer) = writer else { break };
            writer.end_sending(bytes, sent.unwrap_or_else(give_up));
        }
        without_blocking(|| self.meter.queue.set(state.queue.len() as u32));
        drop(state);
        deliver(&mut answers);
    }

    /// Raises the longest ttl. It never decreases, because older, longer locks may still exist.
    pub(crate) fn set_longest_ttl(&self, ttl: Duration) {
        let millis = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        self.longest_ttl.fetch_max(millis, Ordering::Relaxed);
    }

    pub(crate) fn longest_ttl(&self) -> Duration {
        match self.longest_ttl.load(Ordering::Relaxed) {
            0 => RouterConfig::default().max_ttl,
            millis => Duration::from_millis(millis),
        }
    }

    /// Sends the requests that callers have left to the node's task.
    pub(crate) async fn resume(&self) {
        let is_gathering = |writer: &mut Writer| writer.is_gathering;
        if self.state.lock().writer().is_some_and(is_gathering) {
            // The tasks that are ready to run may each add a request.
            #[expect(clippy::disallowed_methods, reason = "runs in the node's task")]
            tokio::task::yield_now().await;
        }
        let mut state = self.state.lock();
        let waiting = state.queue.len();
        if let Some(writer) = state.writer() {
            writer.end_gathering(waiting);
        }
        self.send_queued(state);
    }

    /// Sends what a hold or the rate limit has delayed.
    pub(crate) fn retry_flush(&self) {
        let mut state = self.state.lock();
        if let Some(writer) = state.writer() {
            writer.flush.stop_waiting();
        }
        self.send_queued(state);
    }

    /// Installs a new connection and sends the queued requests.
    pub(crate) fn connected(&self, writer: Writer, server: Option<Endpoint>) {
        let mut state = self.state.lock();
        state.connection = ConnectionState::Up(Box::new(writer));
        let now = clock::now();
        (state.connected_at, state.server) = (now, server);
        self.meter.connected.set(1);
        self.send_queued(state);
        self.attempts.record_success(now);
    }

    /// Sends a group that has no requests, unless the connection is being replaced.
    pub(crate) fn send_group(&self, group: CommandGroup) {
        let mut state = self.state.lock();
        if let Some(writer) = state.writer() {
            writer.push(group);
        }
        self.attention.notify_one();
        self.send_queued(state);
    }

    /// Returns the server of the latest connection.
    pub(crate) fn server(&self) -> Option<Endpoint> {
        self.state.lock().server.clone()
    }

    /// Sends nothing more on a connection that was made before `time`, and has the node's task
    /// replace it. Returns true if there was such a connection.
    pub(crate) fn replace_connection(&self, time: Instant) -> bool {
        let mut state = self.state.lock();
        let is_old = state.connected_at < time && state.writer().is_some();
        if is_old && let ConnectionState::Up(writer) = std::mem::take(&mut state.connection) {
            state.connection = ConnectionState::Replaced(writer);
            self.attempts.record_replacement();
            self.attention.notify_one();
        }
        is_old
    }

    /// Drops the connection, and returns the sent groups that the reader has not collected. New
    /// requests wait for the next connection.
    pub(crate) fn disconnected(&self) -> VecDeque<CommandGroup> {
        let connection = std::mem::take(&mut self.state.lock().connection);
        self.meter.connected.set(0);
        match connection {
            ConnectionState::Up(writer) | ConnectionState::Replaced(writer) => writer.sent,
            _ => VecDeque::new(),
        }
    }

    /// Counts the loss of an established connection.
    pub(crate) fn lost(&self) {
        self.meter.lost.increment();
    }

    /// Fails the queued requests, and all new ones until there is a connection.
    pub(crate) fn fail(&self, error: &NodeError) {
        let mut state = self.state.lock();
        let failed = state.queue.take_all();
        // No timer runs between two attempts, so an old one would be taken for a stall.
        state.timer = None;
        state.connection = ConnectionState::Down(error.clone());
        self.meter.queue.set(0);
        drop(state);
        for pending in failed {
            pending.reply.send(Err(error.clone().unsent()));
        }
    }

    /// Refuses new requests from now on; what is queued is still sent.
    pub(crate) fn close(&self) {
        if self.origin.is_forked_child() {
            return;
        }
        self.state.lock().is_closed = true;
        self.attention.notify_one();
    }

    /// Fails all current and future requests. Called when the node's task ends, possibly with its
    /// runtime: nothing would read replies or enforce deadlines any more.
    pub(crate) fn end(&self) {
        self.state.lock().is_closed = true;
        let cut_off = self.disconnected();
        self.fail(&closed());
        for group in cut_off {
            group.fail(&closed());
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Completes when the node's task has work to do.
    pub(crate) async fn attention(&self) {
        self.attention.notified().await;
    }

    /// Moves the sent groups to `in_flight`, and returns the next duties of the node's task. `due`
    /// is an additional deadline for its timer.
    pub(crate) fn task_input(
        &self,
        in_flight: &mut VecDeque<CommandGroup>,
        due: Option<Instant>,
    ) -> TaskInput {
        let mut state = self.state.lock();
        let is_replaced = matches!(state.connection, ConnectionState::Replaced(_));
        let backlog = state.open_writer().and_then(|writer| {
            take_over(&mut writer.sent, in_flight);
            writer.take_backlog()
        });
        let is_idle = state.queue.is_empty() && in_flight.is_empty();
        let queued = state.queue.expires();
        let sent = in_flight.iter().map(CommandGroup::due).min();
        // A timer that is early is kept: otherwise an idle pipeline would set
        // one with every request.
        let times = [queued, sent, due, state.timer];
        state.timer = times.into_iter().flatten().min();
        TaskInput {
            timer: state.timer,
            heartbeat: state.writer().and_then(|writer| writer.heartbeat),
            flush: state.writer().and_then(|writer| writer.flush.retry_at),
            is_replaced: is_replaced && in_flight.is_empty(),
            is_over: state.is_closed && is_idle && backlog.is_none(),
            backlog,
        }
    }

    /// Records and returns the scheduling latency of a timer that was `due` and ran at `now`.
    pub(crate) fn record_stall(&self, due: Instant, now: Instant) -> Duration {
        let delay = now.saturating_since(due);
        stall::record(delay, now);
        self.meter.delay.record_duration(delay);
        delay
    }

    /// Handles the heartbeat timer. Its lateness measures a stall of this process, which must not
    /// count as server latency.
    pub(crate) fn on_heartbeat(&self) {
        let mut state = self.state.lock();
        if let Some(writer) = state.writer() {
            self.stop_heartbeat(writer, clock::now());
        }
        self.send_queued(state);
    }

    fn stop_heartbeat(&self, writer: &mut Writer, now: Instant) {
        if let Some(due) = writer.stop_heartbeat(now) {
            self.record_stall(due, now);
        }
    }

    /// See [`Queue::postpone`].
    pub(crate) fn postpone(&self, delay: Duration) {
        self.state.lock().queue.postpone(delay);
    }

    /// See [`Window::queueing`](super::congestion::Window::queueing).
    pub(crate) fn queueing(&self) -> Duration {
        let mut state = self.state.lock();
        let writer = state.open_writer();
        writer.map_or(Duration::ZERO, |it| it.window.queueing())
    }

    /// See [`Window::min_rtt`](super::congestion::Window::min_rtt).
    pub(crate) fn min_rtt(&self) -> Duration {
        let mut state = self.state.lock();
        let writer = state.open_writer();
        writer.map_or(Duration::ZERO, |it| it.window.min_rtt())
    }

    /// Fails the queued requests that have timed out. The server last replied at `heard_at`.
    pub(crate) fn expire(&self, now: Instant, heard_at: Instant) {
        let mut state = self.state.lock();
        state.timer = None;
        let expired = state.queue.expire(now, heard_at);
        self.meter.queue.set(state.queue.len() as u32);
        drop(state);
        for pending in expired {
            pending.reply.send(Err(queue_timeout()));
        }
    }

    /// Moves the sent groups to `in_flight`.
    pub(crate) fn collect_sent(&self, in_flight: &mut VecDeque<CommandGroup>) {
        if let Some(writer) = self.state.lock().open_writer() {
            take_over(&mut writer.sent, in_flight);
        }
    }

    /// Frees the unused capacity of the queue and the writer.
    pub(crate) fn shrink(&self) {
        let mut state = self.state.lock();
        state.queue.shrink();
        if let Some(writer) = state.writer() {
            writer.shrink();
        }
    }

    /// Resumes sending after the node's task has written the backlog.
    pub(crate) fn backlog_sent(&self) {
        let mut state = self.state.lock();
        if let Some(writer) = state.writer() {
            writer.end_backlog();
        }
        self.send_queued(state);
    }

    /// Applies the effects of the replies read at `now`. Sends their follow-ups, then queued
    /// requests.
    pub(crate) fn apply_completion(&self, completion: Completion, now: Instant) {
        let mut state = self.state.lock();
        let (mut again, mut answers) = (completion.again, Completions::new());
        if completion.is_unloaded
            && let Some(writer) = state.writer()
        {
            // E4: a caller may have sent the release since the reader last collected the sent
            // groups. Resending its acquire now would leave an entry that nobody releases.
            again = without_released(again, writer.sent.iter(), &mut answers);
            writer.reload();
        }
        if !again.is_empty() {
            state.queue.push_again(again);
        }
        for vector in completion.spent {
            state.queue.reuse(vector);
        }
        if let Some(writer) = state.writer() {
            if let Some(served) = completion.served {
                writer.served = served;
            }
            if let Some(status) = completion.status {
                writer.status = status;
            }
            writer.clock_hold = completion.clock_hold.or(writer.clock_hold);
            if completion.is_denied {
                // E5: the ACL has changed. Without this, the resent requests would be denied again.
                writer.capabilities.forget_commands();
            }
            if completion.shared_check_failed {
                writer.checks.pause_sharing(now);
            }
            if let Some(was_good) = completion.joined {
                writer.join_backoff.learn(was_good);
            }
            for group in completion.follow_ups {
                writer.push(group);
            }
            self.stop_heartbeat(writer, now);
            // B4: this unblocks requests for the same keys. It happens under the same lock as
            // `push_again`, so that none of them can overtake a resent request.
            if completion.batches > 0 {
                writer.end_batches(completion.batches, now);
            }
        }
        self.send_queued(state);
        deliver(&mut answers);
    }
}

/// Appends `sent` to `in_flight`. That is usually empty, and a swap then avoids moving the groups.
fn take_over(sent: &mut VecDeque<CommandGroup>, in_flight: &mut VecDeque<CommandGroup>) {
    if in_flight.is_empty() {
        std::mem::swap(sent, in_flight);
    } else {
        in_flight.append(sent);
    }
}

/// Treats a failed write as zero bytes written. The node's task retries, and finds out whether the
/// socket is full or broken.
fn give_up(_: io::Error) -> usize {
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The timer would fire after the pause between two attempts, and count as a stall.
    #[test]
    fn no_timer_outlives_a_failed_attempt_to_connect() {
        let (pipeline, due) = (Pipeline::default(), Some(clock::now()));
        assert_eq!(pipeline.task_input(&mut VecDeque::new(), due).timer, due);
        pipeline.fail(&closed());
        assert_eq!(pipeline.task_input(&mut VecDeque::new(), None).timer, None);
    }
}
