//! Decides, after a poll, what the return of a silent replica means for its node (PROTOCOL Y8).

use futures_util::future::join_all;

use crate::clock;
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::nodes::NodeHandle;
use crate::proto::membership::proof::{Doubt, Resolution};
use crate::proto::membership::view::View;

/// Returns true if the node waits for a poll to end its replica's silence.
pub(crate) fn has_returned(handle: &NodeHandle) -> bool {
    handle.node.doubt() == Some(Doubt::ReplicaReturned)
}

/// Ends the silences of the members whose replicas are back. Returns true if that has made one Absent,
/// which outdates `snapshot`.
pub(crate) async fn end(view: &View, snapshot: &ClusterSnapshot) -> bool {
    let serving = snapshot
        .answers()
        .filter(|(_, it)| it.served() == Some(view.id()));
    let (returned, others): (Vec<_>, Vec<_>) =
        serving.map(|it| it.0).partition(|it| has_returned(it));
    if returned.is_empty() {
        return false;
    }
    let is_proved =
        |it: &NodeHandle| clock::now() < it.node.proven_at(snapshot.asked_at) + view.view_lease();
    let confirms = |name: &str| others.iter().any(|it| *it.name == *name && is_proved(it));
    let resolution = Resolution::Polled {
        max_ttl: view.max_ttl(),
        is_confirmed: view.is_confirmed_by(|node| confirms(&view.member(node).name)),
    };
    let ended = returned
        .iter()
        .map(|it| it.node.resolve_silence(resolution));
    join_all(ended).await.contains(&Ok(true))
}
