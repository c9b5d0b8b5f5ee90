//! Reads and changes the members' timers (N20).

use ringlock_ring::NodeIndex;

use crate::cluster::control::fan_out::gather;
use crate::cluster::control::snapshot::{ClusterSnapshot, STRAGGLER_TIMEOUT};
use crate::proto::membership::view::View;
use crate::proto::node::message::{Reply, Request};
use crate::proto::node::timer_table::{TimerReport, TimerUpdate};

/// Sends any `update` to the members of `view` that have answered in `snapshot`, which must be in the order
/// of the view. Without failover, only the members that serve have something to report.
pub(crate) async fn ask(
    view: &View,
    snapshot: &ClusterSnapshot,
    update: Option<TimerUpdate>,
) -> Vec<(NodeIndex, TimerReport)> {
    let Some(update) = update else {
        return Vec::new();
    };
    let is_asked = |node: &NodeIndex| {
        let server = &snapshot.servers[node.get()];
        server.served().is_some() || server.status.is_ok() && view.topology().failover()
    };
    let nodes: Vec<_> = view.indices().filter(is_asked).collect();
    let request = Request::Timers {
        view: view.id(),
        update: Box::new(update),
    };
    let address = |node: &NodeIndex| (snapshot.handles[node.get()].clone(), request.clone());
    let answers = gather(nodes.iter().map(address).collect(), |_| STRAGGLER_TIMEOUT).await;
    let report = |(node, answer)| match answer {
        Ok(Reply::Timers(report)) => Some((node, *report)),
        _ => None,
    };
    nodes.into_iter().zip(answers).filter_map(report).collect()
}
