//! Rejects operations that are unsafe on a server that can evict locks.

use crate::cluster::nodes::NodeHandle;
use crate::config::OnDataLoss;
use crate::error::{Error, NodeCause};
use crate::proto::membership::topology::Topology;
use crate::proto::membership::view::View;
use crate::proto::node::message::{NodeError, NodeErrorKind};

/// Fails if one of `servers` can evict. `operation` completes the sentence "it cannot …".
pub(super) fn refuse_evicting<'a>(
    servers: impl IntoIterator<Item = &'a NodeHandle>,
    operation: &str,
) -> Result<(), Error> {
    let Some(server) = servers.into_iter().find(|it| it.node.can_evict()) else {
        return Ok(());
    };
    let reason = format!(
        "the server can evict locks, so it cannot {operation}: set maxmemory-policy to noeviction, also in its configuration file"
    );
    Err(Error::Node(NodeCause::failed(
        &server.name,
        NodeError::new(NodeErrorKind::Unsuitable, reason),
    )))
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
