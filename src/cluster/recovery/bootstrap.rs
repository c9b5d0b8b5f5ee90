//! Drives a [`Bootstrap`], which initializes a cluster's view without a vote.
//!
//! Every decision is made in [`proto::membership::bootstrap`](crate::proto::membership::bootstrap).
//! This module asks the servers, sends the requests, sleeps, and reports progress.

use std::time::Duration;

use futures_util::future::join_all;

use crate::clock;
use crate::cluster::background::timing::idle_interval;
use crate::cluster::control::fan_out::{self, ask_all, await_handshake, send_all};
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::nodes::NodeHandle;
use crate::cluster::registry::NodeRegistry;
use crate::cluster::startup::progress::Listener;
use crate::error::{Error, NodeCause};
use crate::proto::membership::bootstrap::{Bootstrap, History, Report, Step, StopReason};
use crate::proto::membership::decision::Start;
use crate::proto::membership::identity::stored_view;
use crate::proto::membership::topology::Node;
use crate::proto::membership::transition::adopt;
use crate::proto::membership::view::View;
use crate::proto::node::message::{Answer, NodeError, NodeErrorKind, NodeStatus, Reply, Request};
use crate::proto::time::Instant;
use crate::runtime::random;
use crate::runtime::random::fresh_nonce;
use crate::telemetry::events;

/// How often the servers are checked, and the remaining time is reported, during the wait.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The pause after a request that lost a race with another process.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(50);

/// How late a leader may initially be before another process takes over. Each process adds a
/// random delay of up to the same length.
const TAKEOVER_DELAY: Duration = Duration::from_millis(500);

/// How a bootstrap ended.
pub(crate) enum Outcome {
    /// The servers were sent this view, and enough of them have adopted it.
    Started(Box<View>),
    /// The cluster has changed: check it again.
    Interrupted,
    /// A server has stopped answering: check the cluster again.
    Unanswered(NodeCause),
    /// A server refuses a request.
    Refused(NodeCause),
}

/// Describes who is waiting for a bootstrap.
pub(crate) struct BootstrapCaller<'a> {
    /// Receives the remaining time.
    pub(crate) listener: &'a Listener,
    /// Whether a caller waits for the result. Otherwise the bootstrap runs beside a reconciler.
    pub(crate) is_waiting: bool,
}

/// A poll in which a server failed.
struct FailedPoll {
    outcome: Outcome,
    /// Whether another server has changed, for example by losing its data.
    has_changed_server: bool,
}

impl FailedPoll {
    /// Returns true if the bootstrap must end without waiting for the failed server.
    fn ends_wait(&self, caller: &BootstrapCaller<'_>) -> bool {
        // T5: a router's reconciler can quarantine the changed server without the failed one.
        self.has_changed_server && !caller.is_waiting
            || matches!(&self.outcome, Outcome::Refused(cause) if cause.is_evicting())
    }
}

/// Runs the bootstrap `start`, whose nodes are `servers`.
///
/// Cancel safe: any process may continue at any point.
pub(crate) async fn run(
    start: Start,
    servers: &[NodeHandle],
    registry: &NodeRegistry,
    caller: BootstrapCaller<'_>,
    on_wait: impl FnMut(Duration),
) -> Result<Outcome, Error> {
    let statuses: Vec<_> = start
        .servers
        .into_iter()
        .map(|(_, status)| status)
        .collect();
    let names = servers.iter().map(|server| server.name.to_string());
    let takeover_delay = TAKEOVER_DELAY + TAKEOVER_DELAY.mul_f64(fastrand::f64());
    let (now, proposer) = (clock::now(), random::unique_id());
    let first_reports = reports(servers, statuses.clone(), vec![None; servers.len()]);
    let mut bootstrap = Bootstrap::new(
        start.goal,
        names.zip(statuses),
        now,
        takeover_delay,
        proposer,
    )
    .with_lossy_server(servers.iter().any(|it| it.node.lossy().is_some()));
    // Reuse the caller's fresh statuses. No view is sent before a later poll that also reads each
    // server's history.
    bootstrap.observe(now, now, clock::wall(), first_reports);
    take_steps(&mut bootstrap, servers, registry, &caller, on_wait).await
}

/// Carries out the steps of `bootstrap` until it ends or a request fails.
async fn take_steps(
    bootstrap: &mut Bootstrap,
    servers: &[NodeHandle],
    registry: &NodeRegistry,
    caller: &BootstrapCaller<'_>,
    mut on_wait: impl FnMut(Duration),
) -> Result<Outcome, Error> {
    let mut has_reconnected = false;
    loop {
        let step = bootstrap.next(fresh_nonce)?;
        has_reconnected &= matches!(step, Step::Observe | Step::Adopt(_));
        let wait_until = match step {
            Step::Observe => None,
            Step::Wait(until) => Some(until),
            Step::Send(index, request) => {
                if let Err(cause) = send(bootstrap, servers, index, &request).await {
                    return Ok(Outcome::Refused(cause));
                }
                continue;
            }
            Step::AskJoining(nodes) => {
                match ask_joining(&nodes, registry).await? {
                    Ok(latest) => bootstrap.on_joining_nodes(latest),
                    Err(silent) => return Ok(Outcome::Refused(silent)),
                }
                continue;
            }
            // C16: the last poll must reach the servers that the addresses lead to after the wait.
            Step::Adopt(_) if !has_reconnected && !bootstrap.is_waived() => {
                has_reconnected = true;
                let now = clock::now();
                servers
                    .iter()
                    .for_each(|it| _ = it.node.reconnect_if_older(now));
                join_all(servers.iter().map(|it| await_handshake(&*it.node))).await;
                None
            }
            Step::Adopt(view) => {
                if let Some(name) = bootstrap.contested_node()
                    && let Err(outcome) = send_view(&view, name, servers).await
                    // A node that merely fails blocks the others only if safety requires it.
                    && (matches!(outcome, Outcome::Interrupted) || bootstrap.adopts_first().is_some())
                {
                    return Ok(outcome);
                }
                return distribute(*view, servers, bootstrap).await;
            }
            Step::Stop(reason) => return stopped(reason, servers),
        };
        if let Some(until) = wait_until {
            let now = clock::now();
            if let Some(remaining) = announce_wait(bootstrap, caller.listener, now) {
                on_wait(remaining);
            }
            let wake_at = next_poll(bootstrap, caller, now);
            clock::sleep_until(wake_at.min(until)).await;
        }
        if let Err(failed) = observe(bootstrap, servers).await {
            // A server that does not answer now may answer before the wait is over.
            let has_time = wait_until.is_some_and(|until| clock::now() < until);
            if !has_time || failed.ends_wait(caller) {
                return Ok(failed.outcome);
            }
        }
    }
}

/// Carries out a [`Step::Send`].
async fn send(
    bootstrap: &mut Bootstrap,
    servers: &[NodeHandle],
    index: usize,
    request: &Request,
) -> Result<(), NodeCause> {
    let reply = fan_out::ask(&*servers[index].node, request.clone()).await;
    let reply = reply.map_err(|error| NodeCause::failed(&servers[index].name, error))?;
    bootstrap.on_reply(clock::now(), index, request, &reply);
    if !matches!(reply, Reply::Done | Reply::Promised(_)) {
        clock::sleep_until(clock::now() + RETRY_DELAY.mul_f64(fastrand::f64())).await;
    }
    Ok(())
}

/// Reports the remaining wait to `listener` and returns it. Returns `None` if no wait remains.
fn announce_wait(bootstrap: &Bootstrap, listener: &Listener, now: Instant) -> Option<Duration> {
    let remaining = bootstrap
        .wait_deadline()
        .filter(|due| now < *due)?
        .saturating_since(now);
    listener.report_wait_start(remaining, bootstrap.is_first());
    listener.report_remaining(remaining);
    Some(remaining)
}

/// Returns when to check the servers again during a wait. Followers poll too, because the leader
/// may have exited and a server may lose its record (T5).
fn next_poll(bootstrap: &Bootstrap, caller: &BootstrapCaller<'_>, now: Instant) -> Instant {
    let due = bootstrap.wait_deadline().filter(|due| now < *due);
    match due {
        _ if bootstrap.is_leader() => now + POLL_INTERVAL,
        // The leader is about to send the view.
        None if caller.is_waiting => now + RETRY_DELAY,
        None => now + POLL_INTERVAL,
        Some(due) if caller.is_waiting => due.min(now + POLL_INTERVAL),
        Some(due) => {
            // There may be thousands of followers, so they poll no more often than idle routers.
            let interval = bootstrap.known_view().map_or(POLL_INTERVAL, idle_interval);
            (due + RETRY_DELAY.mul_f64(fastrand::f64())).min(now + interval)
        }
    }
}

/// Asks every server, and passes the answers to `bootstrap`.
async fn observe(bootstrap: &mut Bootstrap, servers: &[NodeHandle]) -> Result<(), FailedPoll> {
    let asked_at = clock::now();
    let mut histories = vec![None; servers.len()];
    if bootstrap.needs_history() {
        let answers = ask_all(servers, |_| Request::PriorState).await;
        let incarnations = bootstrap.incarnations_for_data_age();
        let ages = servers.iter().zip(incarnations);
        let ages =
            ages.map(async |(server, incarnation)| server.node.remembers(incarnation?).await);
        let answers = answers.into_iter().zip(join_all(ages).await);
        for (index, (answer, data_age)) in answers.enumerate() {
            let error = match answer {
                Ok(Reply::PriorState(prior)) => {
                    histories[index] = Some(History { prior, data_age });
                    continue;
                }
                Ok(_) => NodeError::new(NodeErrorKind::Protocol, "no answer to PAST"),
                Err(error) => error,
            };
            return Err(FailedPoll {
                outcome: Outcome::Refused(NodeCause::failed(&servers[index].name, error)),
                has_changed_server: false,
            });
        }
    }
    let snapshot = ClusterSnapshot::poll_all(servers).await;
    let silent = snapshot.silent();
    let evicting = silent.iter().find(|cause| cause.is_evicting());
    let Some(statuses) = snapshot.statuses().into_iter().collect() else {
        let outcome = match (evicting, silent.first()) {
            (Some(cause), _) => Outcome::Refused(cause.clone()),
            (None, Some(cause)) => Outcome::Unanswered(cause.clone()),
            (None, None) => Outcome::Interrupted,
        };
        return Err(FailedPoll {
            outcome,
            has_changed_server: bootstrap.has_changed(&snapshot.statuses()),
        });
    };
    let reports = reports(servers, statuses, histories);
    bootstrap.observe(asked_at, clock::now(), clock::wall(), reports);
    Ok(())
}

fn reports(
    servers: &[NodeHandle],
    statuses: Vec<NodeStatus>,
    histories: Vec<Option<History>>,
) -> Vec<Report> {
    let answers = statuses.into_iter().zip(histories).zip(servers);
    let reports = answers.map(|((status, history), server)| Report {
        history,
        status,
        wall_clock: server.node.wall_clock(),
    });
    reports.collect()
}

/// Returns the latest view that `nodes` serve or have stored. The inner error names a node that did
/// not respond.
async fn ask_joining(
    nodes: &[Node],
    registry: &NodeRegistry,
) -> Result<Result<Option<View>, NodeCause>, Error> {
    let handles = nodes
        .iter()
        .map(|it| registry.member(&it.name, &it.address));
    let handles = handles.collect::<Result<Vec<_>, _>>()?;
    let mut latest: Option<View> = None;
    for (handle, answer) in handles
        .iter()
        .zip(ask_all(&handles, |_| Request::Document).await)
    {
        match answer {
            Ok(Reply::Document(Some(document))) => {
                let views = latest.into_iter().chain([stored_view(&document)?]);
                latest = views.max_by_key(View::id);
            }
            Ok(_) => {}
            Err(error) => return Ok(Err(NodeCause::failed(&handle.name, error))),
        }
    }
    Ok(Ok(latest))
}

/// Sends the new view to the node `name`. Fails unless the node adopts it.
async fn send_view(view: &View, name: &str, servers: &[NodeHandle]) -> Result<(), Outcome> {
    let server = servers.iter().find(|server| *server.name == *name);
    let Some((server, node)) = server.zip(view.index_of(name)) else {
        return Err(Outcome::Interrupted);
    };
    match fan_out::ask(&*server.node, adopt(view, node)).await {
        Ok(Reply::Done) => Ok(()),
        Err(error) if error.kind().is_refusal() => {
            Err(Outcome::Refused(NodeCause::failed(&server.name, error)))
        }
        Err(error) => Err(Outcome::Unanswered(NodeCause::failed(&server.name, error))),
        Ok(_) => Err(Outcome::Interrupted),
    }
}

/// Sends the new view to its members.
async fn distribute(
    view: View,
    servers: &[NodeHandle],
    bootstrap: &Bootstrap,
) -> Result<Outcome, Error> {
    let members = servers.iter().filter_map(|server| {
        let request = adopt(&view, view.index_of(&server.name)?);
        Some((server.clone(), request))
    });
    let (members, requests): (Vec<NodeHandle>, Vec<Request>) = members.unzip();
    let answers = send_all(members.iter().cloned().zip(requests)).await;
    let is_done = |answer: &&Answer| **answer == Ok(Reply::Done);
    let adopted = answers.iter().filter(is_done).count();
    events::first_start(view.id(), adopted, members.len());
    if adopted >= view.majority() {
        if let indexes @ [_, ..] = bootstrap.disagreeing_clocks() {
            events::clocks_disagree(view.id(), &clock_offsets(servers, indexes));
        }
        let referrals = bootstrap.referrals(&view).into_iter();
        let referrals: Vec<_> = referrals
            .map(|(at, it)| (servers[at].clone(), it))
            .collect();
        // A non-member that misses the new view stays quarantined, which is equally safe.
        send_all(referrals).await;
        return Ok(Outcome::Started(Box::new(view)));
    }
    let errors = members.iter().zip(answers).filter_map(|(member, answer)| {
        let error = answer.err()?;
        Some((error.kind(), NodeCause::failed(&member.name, error)))
    });
    // If one member serves the view, the others get it at the next check.
    match errors.min_by_key(|(kind, _)| (!kind.is_refusal(), kind.is_transient())) {
        None => Ok(Outcome::Interrupted),
        Some((kind, cause)) if !kind.is_refusal() => Ok(Outcome::Unanswered(cause)),
        Some((kind, cause)) if kind.is_transient() => Ok(Outcome::Refused(cause)),
        // Other members may serve the view already, so a retry would hide this refusal.
        Some((_, cause)) => Err(Error::InitRefused(cause)),
    }
}

fn stopped(reason: StopReason, servers: &[NodeHandle]) -> Result<Outcome, Error> {
    let detail = match reason {
        StopReason::Superseded => return Ok(Outcome::Interrupted),
        StopReason::LargerCluster(index) => format!(
            "node {} has lost its data, and is waiting to be readmitted to a cluster that has more nodes than this process lists: connect to another node of that cluster as well, or preferably to all of them; if that cluster is permanently lost, empty this server",
            servers[index].name
        ),
        StopReason::ClocksDisagree(indexes) => {
            format!(
                "the first fencing token is derived from the current time, but {}: correct the clocks; if these servers never held a lock, `ringlock init --now` skips this check",
                clock_offsets(servers, &indexes)
            )
        }
    };
    Err(Error::Uninitialised { detail })
}

fn clock_offsets(servers: &[NodeHandle], indexes: &[usize]) -> String {
    let offsets = indexes.iter().map(|&index| clock_offset(&servers[index]));
    offsets.collect::<Vec<_>>().join(", and ")
}

fn clock_offset(server: &NodeHandle) -> String {
    let (own, theirs) = (clock::wall(), server.node.wall_clock().unwrap_or_default());
    let direction = if theirs < own { "behind" } else { "ahead of" };
    let hours = own.abs_diff(theirs).as_secs_f64() / 3600.0;
    format!(
        "the clock of node {} is {hours:.1} hours {direction} this machine's",
        server.name
    )
}
