//! Stopping the servers that were members before a promotion, and still run as primaries
//! (PROTOCOL T9).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use crate::clock;

use crate::cluster::control::fan_out::{await_handshake, send_all};
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::nodes::NodeHandle;
use crate::cluster::registry::NodeRegistry;
use crate::error::{Error, NodeCause};
use crate::proto::membership::bootstrap::{Bootstrap, CheckResult, PromotionChecks};
use crate::proto::membership::former_primary;
use crate::proto::membership::identity::names_sentinels;
use crate::proto::membership::view::View;
use crate::proto::node::message::{Answer, NodeState, Reply, Request};
use crate::proto::time::Instant;
use crate::runtime::random::fresh_nonce;
use crate::telemetry::events;

/// How often a waiting bootstrap looks for former primaries (D14).
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The pause before a check. A server that cannot be stopped restarts the wait at every check.
const MIN_CHECK_PAUSE: Duration = Duration::from_millis(50);

/// Selects the former primaries to quarantine.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    /// Every former primary that has ringlock state. This also interrupts a bootstrap on one.
    All,
    /// Only former primaries that serve a view. Polling processes would otherwise mistake each
    /// other's quarantines for changes, and keep restarting the wait.
    Serving,
}

/// What the former primaries knew when they were stopped.
pub(crate) struct Stopped {
    pub(crate) result: CheckResult,
    /// The errors of those that may still grant locks. Each is named by its address.
    failures: Vec<NodeCause>,
}

/// Looks for former primaries during one bootstrap.
pub(crate) struct PromotionWatch<'a> {
    /// The servers of the bootstrap.
    pub(crate) servers: &'a [NodeHandle],
    pub(crate) checks: PromotionChecks,
    /// The addresses of the former primaries that a warning has named.
    reported: BTreeSet<Arc<str>>,
    /// Whether a warning has reported an incomplete check.
    is_incomplete_reported: bool,
}

impl<'a> PromotionWatch<'a> {
    pub(crate) fn new(servers: &'a [NodeHandle]) -> Self {
        Self {
            servers,
            checks: PromotionChecks::default(),
            reported: BTreeSet::new(),
            is_incomplete_reported: false,
        }
    }

    /// Stops former primaries, and reports them to `bootstrap`. Returns true if the wait has restarted.
    pub(crate) async fn check(&mut self, bootstrap: &mut Bootstrap, stop: Stop) -> bool {
        let began = clock::now();
        let Stopped { result, failures } = stop_former_primaries(self.servers, stop).await;
        for failure in failures {
            if self.reported.insert(Arc::clone(&failure.node)) {
                events::old_primary_not_stopped(&failure.node, &failure.cause);
            }
        }
        if result.is_incomplete && !std::mem::replace(&mut self.is_incomplete_reported, true) {
            events::failover_check_failed();
        }
        self.checks.record(bootstrap, result, began, clock::now())
    }

    /// Sleeps until `until`, returning early after finding a former primary that serves.
    ///
    /// A former primary that was unreachable at first may respond now, and must be found before
    /// Sentinel demotes it to a replica. Followers watch too, because the leader may have crashed.
    pub(crate) async fn sleep_until(&mut self, bootstrap: &mut Bootstrap, until: Instant) {
        while clock::now() < until {
            let next_check = until.min(clock::now() + CHECK_INTERVAL);
            clock::sleep_until(next_check.min(clock::now() + MIN_CHECK_PAUSE)).await;
            if self.check(bootstrap, Stop::Serving).await {
                return;
            }
            clock::sleep_until(next_check).await;
        }
    }

    /// Stops any of the servers that a promotion has replaced during the wait, and makes the next
    /// observation reach its successor.
    pub(crate) async fn follow(
        &mut self,
        bootstrap: &mut Bootstrap,
        registry: &NodeRegistry,
    ) -> Result<(), Error> {
        let now = clock::now();
        for server in self.servers {
            server.node.reconnect_if_older(now);
        }
        if self.check(bootstrap, Stop::All).await {
            // With `on_data_loss = "continue"`, no wait separates this check from the next.
            clock::sleep_until(clock::now() + MIN_CHECK_PAUSE).await;
        }
        join_all(self.servers.iter().map(|it| await_handshake(&*it.node))).await;
        // C11: a configured address that bypasses the view's sentinels stays with the former primary.
        if let Some(view) = bootstrap.known_view()
            && view.members().any(|it| names_sentinels(&it.address))
        {
            let snapshot = ClusterSnapshot::poll_all(self.servers).await;
            if snapshot
                .answers()
                .any(|(_, status)| former_primary::was_bypassed(status))
            {
                registry.verify_aliases(view, &snapshot).await?;
            }
        }
        Ok(())
    }
}

/// Stops the former primaries before a router that does not bootstrap quarantines a member: a later
/// bootstrap counts the time in quarantine, and may no longer find them (T9). Returns a later view that
/// one of them knew.
pub(crate) async fn before_quarantine(
    view: &View,
    handles: &[NodeHandle],
    members: &ClusterSnapshot,
) -> Option<View> {
    let is_absent = |name| {
        members
            .status(name)
            .is_some_and(|it| it.standing() == NodeState::Absent)
    };
    if members.can_vote(view) || !view.members().any(|it| is_absent(&it.name)) {
        return None;
    }
    let stored = stop_former_primaries(handles, Stop::All).await.result.view;
    stored.filter(|stored| stored.id().epoch > view.id().epoch)
}

/// Quarantines each former primary of `members`. The new nonce also voids a view that a bootstrap
/// is about to send to such a server.
pub(crate) async fn stop_former_primaries(members: &[NodeHandle], which: Stop) -> Stopped {
    let searches = join_all(members.iter().map(|it| it.node.other_primaries())).await;
    let handles = members.iter().zip(&searches).flat_map(|(member, found)| {
        found.running.iter().map(|node| NodeHandle {
            name: node.address().into(),
            ..member.clone().with_node(Arc::clone(node))
        })
    });
    let former: Vec<NodeHandle> = handles.collect();
    let before = ClusterSnapshot::poll_all(&former).await;
    let stop = |(server, status): (&NodeHandle, _)| {
        Some((
            server.clone(),
            former_primary::stop(status, &fresh_nonce())?,
        ))
    };
    let targets = before.answers();
    let targets = targets.filter(|(_, status)| which == Stop::All || status.served().is_some());
    let requests: Vec<_> = targets.filter_map(stop).collect();
    // A server that refuses has changed, and may have adopted a view just now.
    let has_changed = |answer: &Answer| matches!(answer, Ok(Reply::Refused(_)));
    let asked: Vec<_> = requests.iter().map(|(server, _)| server.clone()).collect();
    let answers = send_all(requests).await;
    let was_serving = answers.iter().any(has_changed)
        || before
            .statuses()
            .iter()
            .any(|it| former_primary::may_serve(it.as_ref()));
    let rejections = asked.iter().zip(answers).filter_map(|(server, answer)| {
        before.status(&server.name)?.served()?;
        Some(NodeCause::failed(&server.name, answer.err()?))
    });
    let failures = before.silent().into_iter().chain(rejections);
    // A server that was demoted during this check restarts the wait, but grants nothing anymore.
    let failures = failures.filter(|it| !it.is_replica()).collect();
    let view = latest_view(&before).await;
    let stopped = before
        .answers()
        .filter(|(_, status)| former_primary::was_stopped(status));
    let histories =
        send_all(stopped.map(|(server, _)| (server.clone(), Request::PriorState))).await;
    let quarantined_for = histories.into_iter().map(|answer| match answer {
        Ok(Reply::PriorState(prior)) => prior.quarantined_for.unwrap_or_default(),
        // The time is unknown, so assume that the server has only just stopped serving.
        _ => Duration::ZERO,
    });
    let result = CheckResult {
        was_serving,
        last_seen: searches.iter().map(|it| it.last_seen).collect(),
        is_incomplete: searches.iter().any(|it| it.lacks_descriptors),
        quarantined_for: quarantined_for.min(),
        view,
    };
    Stopped { result, failures }
}

/// Returns the latest view on the `servers`. One that has rejected its quarantine still serves its
/// view, and one that fails does not hide the views of the others.
async fn latest_view(servers: &ClusterSnapshot) -> Option<View> {
    let reads = servers
        .answers()
        .map(|(server, _)| servers.read(|poll| poll.views(|name, _| *server.name == *name)));
    let found = join_all(reads).await.into_iter().flatten().flatten();
    found
        .map(|it| Arc::unwrap_or_clone(it.view))
        .max_by_key(View::id)
}
