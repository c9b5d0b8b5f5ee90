//! Rejects operations that are unsafe on a server that can evict locks, or lose them unnoticed.

use crate::cluster::nodes::NodeHandle;
use crate::config::OnDataLoss;
use crate::error::{Error, NodeCause};
use crate::proto::membership::topology::Topology;
use crate::proto::membership::view::View;
use crate::proto::node::lossy::Lossy;
use crate::proto::node::message::{NodeError, NodeErrorKind};

/// Fails if one of `servers` can evict, or may. `operation` completes the sentence "it cannot …".
pub(super) fn refuse_evicting<'a>(
    servers: impl IntoIterator<Item = &'a NodeHandle>,
    operation: &str,
) -> Result<(), Error> {
    servers.into_iter().try_for_each(|server| {
        let reason = match server.node.lossy() {
            Some(lossy @ Lossy::Opaque) => format!("{lossy}, so it cannot {operation}"),
            _ if server.node.can_evict() => format!(
                "the server can evict locks, so it cannot {operation}: set maxmemory-policy to noeviction, also in its configuration file"
            ),
            _ => return Ok(()),
        };
        let error = NodeError::new(NodeErrorKind::Unsuitable, reason);
        Err(Error::Node(NodeCause::failed(&server.name, error)))
    })
}

/// Rejects a change from `on_data_loss = "continue"` to `"wait"` while a server can evict. Ongoing
/// evictions would stop the cluster from serving, and so also from voting to change back.
pub(super) fn check_change(
    view: &View,
    servers: &[NodeHandle],
    to: &Topology,
) -> Result<(), Error> {
    if to.on_data_loss() == OnDataLoss::Continue || view.on_data_loss() == OnDataLoss::Wait {
        return Ok(());
    }
    refuse_evicting(
        servers,
        "change to on_data_loss = \"wait\", which a new cluster in an empty database can have",
    )
}
