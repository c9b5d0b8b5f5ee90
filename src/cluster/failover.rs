//! Stopping the servers that were members before a failover, and still run as primaries
//! (PROTOCOL T9).

use std::time::Duration;

use futures_util::future::join_all;

use crate::clock::StallAwareTimeout;
use crate::cluster::documents;
use crate::cluster::fan_out::send_all;
use crate::cluster::nodes::NodeHandle;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::error::{Cause, NodeCause};
use crate::proto::membership::former_primary;
use crate::proto::membership::view::View;
use crate::proto::node::message::{Answer, NodeErrorKind, Reply, Request};
use crate::runtime::random::fresh_nonce;

/// How long a node may take to find its former primaries.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);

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
    /// Whether any former primary may have granted locks until now.
    pub(crate) was_serving: bool,
    /// The shortest time in quarantine among those that served until they were stopped, by this
    /// process or another.
    pub(crate) quarantined_for: Option<Duration>,
    /// The latest view on any former primary. A lagging replica may have been promoted without it.
    pub(crate) view: Option<View>,
}

/// Quarantines each former primary of `members`. The new nonce also voids a view that a bootstrap
/// is about to send to such a server.
pub(crate) async fn stop_former_primaries(members: &[NodeHandle], which: Stop) -> Stopped {
    let lookups = members.iter().map(async |member| {
        let lookup = member.node.other_primaries();
        let found = StallAwareTimeout::new(LOOKUP_TIMEOUT).limit(lookup).await;
        found.into_iter().flatten().map(|node| NodeHandle {
            node,
            ..member.clone()
        })
    });
    let former: Vec<NodeHandle> = join_all(lookups).await.into_iter().flatten().collect();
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
    let is_full = |it: &NodeCause| match &it.cause {
        Cause::Failed(error) => error.kind() == NodeErrorKind::Overloaded,
        _ => false,
    };
    let was_serving = send_all(requests).await.iter().any(has_changed)
        || before.newest().is_some()
        || before.silent().iter().any(is_full);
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
    Stopped {
        was_serving,
        quarantined_for: quarantined_for.min(),
        view,
    }
}

/// Returns the latest view on the `servers`. One that has rejected its quarantine still serves its
/// view, and one that fails does not hide the views of the others.
async fn latest_view(servers: &ClusterSnapshot<'_>) -> Option<View> {
    let reads = servers
        .answers()
        .map(|server| documents::read(vec![server]));
    let found = join_all(reads).await.into_iter().flatten().flatten();
    found.map(|it| it.view).max_by_key(View::id)
}
