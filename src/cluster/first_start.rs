//! Starting a cluster, as specified in
//! [`proto::new_start`](crate::proto::membership::new_start): a new one, or one in
//! which most members lost their data.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ringlock_ring::NodeIndex;

use crate::clock::{self, Allowance};
use crate::cluster::nodes::NodeHandle;
use crate::cluster::progress::Listener;
use crate::cluster::proposer::fresh_nonce;
use crate::cluster::snapshot::{ClusterSnapshot, STEP_TIMEOUT, ask_all};
use crate::error::{Cause, Error, NodeCause};
use crate::node;
use crate::proto::membership::new_start::{NewStart, calendar_epoch};
use crate::proto::membership::topology::Topology;
use crate::proto::membership::transition::adopt;
use crate::proto::membership::view::View;
use crate::proto::node::message::{
    Answer, NodeError, NodeErrorKind, NodeState, NodeStatus, Nonce, PriorState, Reply, Request,
};
use crate::proto::time::{Instant, outwait};
use crate::telemetry::events;

/// How often, during the wait, all members are checked for changes and the
/// remaining time is reported.
pub(crate) const LOOK: Duration = Duration::from_millis(500);

/// Time between two checks of a cluster that is not ready. Where another process is late, it
/// is doubled for each check.
pub(crate) const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// Doublings of that time, at most.
const SLOWEST: u32 = 3;

/// How much longer than needed another process may take before it counts as dead.
/// With the random part it is at most twice that.
const GRACE: Duration = Duration::from_millis(500);

/// The same where its members do not report since when they are quarantined.
const LONG_GRACE: Duration = Duration::from_secs(5);

/// The longest that nodes may take to show what they remember.
pub(crate) const RECALL: Duration = Duration::from_secs(2);

/// The end of a nonce of a process that remembers no cluster. Where another process has
/// quarantined the nodes, it may know of locks and fences that they have forgotten.
const NEWCOMER: &str = "-new";

/// Whether a process that remembers no cluster has drawn the nonce.
pub(crate) fn is_newcomers(nonce: &str) -> bool {
    nonce.ends_with(NEWCOMER)
}

/// The cluster to start.
pub(crate) struct NewCluster<'a> {
    pub(crate) topology: &'a Topology,
    /// The first epoch that is acceptable to this process; 1 where it remembers no cluster.
    pub(crate) least_epoch: u32,
    /// The longest ttl that an earlier lock may have.
    pub(crate) longest_ttl: Duration,
    /// How long clients may have relied on members that are not known here, if any
    /// member has served. Zero if all are known.
    pub(crate) view_lease: Duration,
    /// Whether the operator guarantees that nothing was locked, if the nodes turn
    /// out to be new.
    pub(crate) is_sure: bool,
    pub(crate) listener: &'a Listener,
}

/// The result of one try.
#[expect(
    clippy::large_enum_variant,
    reason = "there is one, for as long as a start takes"
)]
pub(crate) enum Tried {
    Started(View),
    /// Another process was quicker, or a member changed: check again.
    Disturbed,
    /// This member refuses a request.
    Refused(NodeCause),
}

/// Another process that starts the cluster, as reported by the members. The process
/// that has quarantined the first member has precedence.
#[derive(Default)]
pub(crate) struct OtherStarter {
    /// Its mark on the first member, and since when that is seen.
    seen: Option<(Nonce, Instant)>,
    /// When its wait is over, once it has quarantined all members.
    due: Option<Instant>,
    /// When it counts as dead.
    overdue: Option<Instant>,
    /// Checks since its wait was over.
    late: u32,
    /// When the remaining time was last reported.
    reported: Option<Instant>,
    own: Option<Nonce>,
}

impl OtherStarter {
    /// How long the next check can wait, because nothing changes before the rival is due;
    /// `None`: go ahead. The time that it has waited also counts for another process that
    /// continues.
    pub(crate) async fn precedence(
        &mut self,
        cluster: &NewCluster<'_>,
        handles: &[NodeHandle],
        statuses: &[NodeStatus],
    ) -> Option<Duration> {
        let now = clock::now();
        let first = &statuses[0];
        let nonce = first.nonce.as_ref()?;
        // A process that remembers the cluster starts it above the fences of before.
        let is_behind = cluster.remembers() && is_newcomers(nonce);
        let is_own = self.own.as_ref() == Some(nonce);
        if first.standing() != NodeState::Quarantined || is_own || is_behind {
            return None;
        }
        let since = match &self.seen {
            Some((seen, since)) if seen == nonce => *since,
            _ => {
                self.seen = Some((Arc::clone(nonce), now));
                (self.due, self.overdue) = (None, None);
                now
            }
        };
        let is_quarantined = |status: &NodeStatus| status.standing() == NodeState::Quarantined;
        let due = match self.due {
            // The rival may be in the middle of it, or the mark may come from a
            // process that was about to admit the node.
            _ if !statuses.iter().all(is_quarantined) => now,
            Some(due) => due,
            None => {
                self.due = cluster.due_of(nonce, handles, statuses).await;
                // They do not report since when: a version of ringlock that cannot
                // record the time leaves them in this state.
                let longest = outwait(cluster.longest_ttl + cluster.view_lease) + LONG_GRACE;
                self.due.unwrap_or(since + longest)
            }
        };
        let now = clock::now();
        let left = due.saturating_since(now);
        if !left.is_zero() {
            (self.overdue, self.late) = (None, 0);
            let is_reported = self.reported.is_some_and(|reported| now < reported + LOOK);
            if self.due.is_some() && !is_reported {
                self.reported = Some(now);
                cluster.listener.waits(left);
            }
            // By then, it has usually handed out the view.
            return Some(left + LOOK_AGAIN.mul_f64(rand::random()));
        }
        let grace = || now + GRACE + GRACE.mul_f64(rand::random::<f64>());
        let overdue = *self.overdue.get_or_insert_with(grace);
        let pause = LOOK_AGAIN * (1 << self.late.min(SLOWEST));
        self.late += 1;
        (now < overdue).then(|| pause.min(overdue.saturating_since(now)))
    }
}

/// What every member remembers from before its quarantine.
async fn pasts(handles: &[NodeHandle]) -> Result<Vec<PriorState>, NodeCause> {
    let answers = ask_all(handles, |_| Request::PriorState).await;
    let past = |(handle, answer): (&NodeHandle, Answer)| match answer {
        Ok(Reply::PriorState(past)) => Ok(past),
        Ok(_) => {
            let error = NodeError::new(NodeErrorKind::Protocol, "no answer to PAST");
            Err(refusal(handle, error))
        }
        Err(error) => Err(refusal(handle, error)),
    };
    handles.iter().zip(answers).map(past).collect()
}

impl NewCluster<'_> {
    fn start(&self, nonces: Vec<Nonce>, handles: &[NodeHandle]) -> NewStart {
        let spans = (self.longest_ttl, self.view_lease);
        NewStart::new(nonces, spans, self.least_epoch).not_below(calendar_epoch(time(handles)))
    }

    fn fresh_nonce(&self) -> Nonce {
        match self.remembers() {
            true => fresh_nonce(),
            false => format!("{}{NEWCOMER}", fresh_nonce()).into(),
        }
    }

    /// Whether this process knows an earlier view of the cluster.
    fn remembers(&self) -> bool {
        self.least_epoch > 1
    }

    /// When the wait of another process is over, which has quarantined all members, the
    /// first one under `nonce`. `None`: they do not all report since when.
    async fn due_of(
        &self,
        nonce: &Nonce,
        handles: &[NodeHandle],
        statuses: &[NodeStatus],
    ) -> Option<Instant> {
        let pasts = pasts(handles).await.ok()?;
        if pasts.iter().any(|past| past.quarantined_for.is_none()) {
            return None;
        }
        let mut start = self.start(Vec::new(), handles);
        start.heard(clock::now(), &pasts);
        let is_newcomer = is_newcomers(nonce);
        if is_newcomer {
            self.shorten(&mut start, &pasts, handles, statuses).await;
        }
        let left = start.due().saturating_since(clock::now());
        self.listener.begins(left, is_newcomer && start.is_first());
        Some(start.due())
    }

    /// Omits what need not be waited for. Nothing of that applies to nodes that have
    /// served, nor to a process that remembers the cluster.
    async fn shorten(
        &self,
        start: &mut NewStart,
        pasts: &[PriorState],
        handles: &[NodeHandle],
        statuses: &[NodeStatus],
    ) {
        let now = clock::now();
        if !start.is_first() || start.due() <= now {
            return;
        }
        // Nothing was locked before on in-memory nodes.
        let is_embedded = handles.iter().all(|handle| handle.node.is_embedded());
        if self.is_sure || is_embedded {
            return start.spare_the_wait(now);
        }
        let pairs = handles.iter().zip(statuses);
        let asked = pairs.map(|(handle, status)| async {
            let remembered = handle.node.remembers(&status.incarnation);
            Allowance::of(RECALL).limit(remembered).await.flatten()
        });
        let remembered = join_all(asked).await;
        start.recalled(clock::now(), pasts, &remembered);
    }

    /// Makes one try.
    ///
    /// Cancel safe: any process may resume it at any point.
    pub(crate) async fn attempt(
        &self,
        handles: &[NodeHandle],
        statuses: &[NodeStatus],
        rival: &mut OtherStarter,
    ) -> Result<Tried, Error> {
        let nonces: Vec<Nonce> = handles.iter().map(|_| self.fresh_nonce()).collect();
        rival.own = nonces.first().cloned();
        let mut start = self.start(nonces, handles);
        // One after the other: the first member is the referee.
        for (index, (handle, status)) in handles.iter().zip(statuses).enumerate() {
            let deadline = clock::now() + STEP_TIMEOUT;
            let request = start.quarantine(index, status);
            match node::call(&*handle.node, request, deadline).await {
                Ok(Reply::Done) => {}
                Ok(_) => return Ok(Tried::Disturbed),
                Err(error) => return Ok(Tried::Refused(refusal(handle, error))),
            }
        }
        let pasts = match pasts(handles).await {
            Ok(pasts) => pasts,
            Err(cause) => return Ok(Tried::Refused(cause)),
        };
        start.heard(clock::now(), &pasts);
        self.shorten(&mut start, &pasts, handles, statuses).await;
        if !self.wait(handles, &start).await {
            return Ok(Tried::Disturbed);
        }
        self.hand_out(handles, &start).await
    }

    /// Waits until the start is due, and checks that no member has changed.
    async fn wait(&self, handles: &[NodeHandle], start: &NewStart) -> bool {
        let left = start.due().saturating_since(clock::now());
        self.listener.begins(left, start.is_first());
        loop {
            let now = clock::now();
            if now >= start.due() {
                return start.is_undisturbed(&ClusterSnapshot::of(handles).await.statuses);
            }
            self.listener.waits(start.due().saturating_since(now));
            clock::sleep_until(start.due().min(now + LOOK)).await;
            // A member that does not answer now may still answer later.
            let snapshot = ClusterSnapshot::of_most(handles).await;
            let is_silent = snapshot.statuses.iter().any(Option::is_none);
            if !is_silent && !start.is_undisturbed(&snapshot.statuses) {
                return false;
            }
        }
    }

    async fn hand_out(&self, handles: &[NodeHandle], start: &NewStart) -> Result<Tried, Error> {
        let names = handles.iter().map(|handle| handle.name.to_string());
        let nonces = names.zip(start.nonces().iter().cloned()).collect();
        let topology = self.topology.clone().named(&fresh_nonce());
        let view = View::stable(start.epoch(), topology, &nonces)?;
        // The members of the view are in the order of their names; `handles` need not
        // be.
        let index = |handle: &NodeHandle| view.index_of(&handle.name).unwrap_or(NodeIndex::new(0));
        let answers = ask_all(handles, |at| adopt(&view, index(&handles[at]))).await;
        let done = |answer: &&Answer| **answer == Ok(Reply::Done);
        let adopted = answers.iter().filter(done).count();
        events::first_start(view.id(), adopted, handles.len());
        if adopted >= view.majority() {
            return Ok(Tried::Started(view));
        }
        let refusals = handles.iter().zip(answers).filter_map(|(handle, answer)| {
            let error = answer.err().filter(|error| error.kind().is_refusal())?;
            Some((error.kind().is_transient(), refusal(handle, error)))
        });
        match refusals.min_by_key(|(may_pass, _)| *may_pass) {
            // The others may serve the view already; another try would hide this
            // refusal.
            Some((false, cause)) => Err(Error::InitRefused(cause)),
            Some((true, cause)) => Ok(Tried::Refused(cause)),
            // If one member serves the view, the others learn it at the next check.
            None => Ok(Tried::Disturbed),
        }
    }
}

/// The time by the clock of this process or of a node, whichever is behind: one that is far
/// ahead would use up epochs for good.
fn time(handles: &[NodeHandle]) -> Duration {
    let clocks = handles.iter().filter_map(|handle| handle.node.wall_clock());
    clocks.fold(clock::wall(), Duration::min)
}

fn refusal(handle: &NodeHandle, error: NodeError) -> NodeCause {
    NodeCause {
        node: Arc::clone(&handle.name),
        cause: Cause::Failed(error),
    }
}
