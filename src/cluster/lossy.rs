//! Keeps lossy servers out of a cluster that waits after a data loss (A4).
//!
//! A connection refuses such a server by the process's own setting, until it is told the cluster's. That
//! does not cover a process with `"continue"` that connects, or that brings in a server.

use crate::cluster::nodes::NodeHandle;
use crate::config::OnDataLoss;
use crate::error::{Error, NodeCause};

/// Fails if one of `servers` is lossy, and one of the `settings` is to wait.
pub(crate) fn refuse_lossy<'a>(
    servers: impl IntoIterator<Item = &'a NodeHandle>,
    settings: &[OnDataLoss],
) -> Result<(), Error> {
    let mut lossy = servers
        .into_iter()
        .filter_map(|it| Some((it, it.node.lossy()?)));
    match lossy
        .next()
        .filter(|_| settings.contains(&OnDataLoss::Wait))
    {
        Some((server, lossy)) => Err(Error::Node(NodeCause::failed(
            &server.name,
            lossy.refusal(),
        ))),
        None => Ok(()),
    }
}
