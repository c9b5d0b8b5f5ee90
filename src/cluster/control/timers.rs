//! Reads and changes the members' timers (N20).

use ringlock_ring::NodeIndex;

use crate::cluster::control::fan_out::gather;
use crate::cluster::control::snapshot::{ClusterSnapshot, STRAGGLER_TIMEOUT};
use crate::proto::membership::timers::Timers;
use crate::proto::membership::view::View;
use crate::proto::node::message::{Reply, Request};
use crate::proto::node::timer_table::{TimerReport, TimerUpdate};

/// The members' answers to one TIMERS.
pub(crate) struct Reports(pub(crate) Vec<(NodeIndex, TimerReport)>);

/// Sends `update` to the members of `view` that have answered in `snapshot`, and that `is_asked` accepts.
/// The snapshot must be in the order of the view.
pub(crate) async fn ask(
    view: &View,
    snapshot: &ClusterSnapshot,
    update: TimerUpdate,
    is_asked: impl Fn(NodeIndex) -> bool,
) -> Reports {
    let has_answered = |node: &NodeIndex| snapshot.servers[node.get()].status.is_ok();
    let nodes: Vec<_> = view
        .indices()
        .filter(has_answered)
        .filter(|&it| is_asked(it))
        .collect();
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
    Reports(nodes.into_iter().zip(answers).filter_map(report).collect())
}

impl Reports {
    /// See [`Timers::agreed`].
    pub(crate) fn agreed(&self, view: &View) -> Option<Timers> {
        let ages = self
            .0
            .iter()
            .filter_map(|(node, it)| Some((*node, it.ages.as_ref()?)));
        Timers::agreed(view, ages)
    }
}
