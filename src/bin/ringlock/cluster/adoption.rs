//! Members that the view has admitted, but that are still in quarantine. A bootstrap leaves them
//! behind if it fails or is interrupted in its last step.

use std::time::Duration;

use ringlock_proto::membership::identity::is_listed;
use ringlock_proto::node::message::NodeState;
use tokio::time::{Instant, sleep};

use super::{Cluster, ClusterSnapshot};
use crate::output::Failure;

/// How long a member may take to adopt a view that a router has sent.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Cluster {
    /// Inspects the servers once the members have adopted the view, or have had the time to.
    pub(crate) async fn snapshot_after_adoption(&self) -> Result<ClusterSnapshot<'_>, Failure> {
        let deadline = Instant::now() + ADOPTION_TIMEOUT;
        loop {
            let snapshot = self.snapshot().await?;
            if adoption_problem(&snapshot).is_none() || Instant::now() >= deadline {
                return Ok(snapshot);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns true if the node is in quarantine only because it has not adopted the view.
pub(super) fn awaits_view(snapshot: &ClusterSnapshot<'_>, name: &str) -> bool {
    let (Some(view), Some(status)) = (&snapshot.view, snapshot.status(name)) else {
        return false;
    };
    status.standing() == NodeState::Quarantined
        && view
            .index_of(name)
            .is_some_and(|node| is_listed(view, node, status))
}

/// Describes the members that have not adopted the view, if there are any.
pub(crate) fn adoption_problem(snapshot: &ClusterSnapshot<'_>) -> Option<String> {
    let view = snapshot.view.as_ref()?;
    let names = view.members().map(|member| &*member.name);
    let names: Vec<&str> = names.filter(|name| awaits_view(snapshot, name)).collect();
    (!names.is_empty()).then(|| {
        format!(
            "view {} has not been adopted by {}, where no lock is granted",
            view.id(),
            names.join(", ")
        )
    })
}

/// Returns true if a majority of the members serve a view.
pub(crate) fn has_serving_majority(snapshot: &ClusterSnapshot<'_>) -> bool {
    snapshot.view.as_ref().is_some_and(|view| {
        view.has_majority(|node| {
            let name = &view.member(node).name;
            snapshot.serves_elsewhere(name)
                || snapshot
                    .status(name)
                    .is_some_and(|it| it.served().is_some())
        })
    })
}
