//! Reading the view document of each server, including servers that serve no view.

use std::sync::Arc;

use crate::cluster::fan_out::send_all;
use crate::cluster::nodes::NodeHandle;
use crate::error::{Cause, Error, NodeCause};
use crate::proto::membership::foreign_views::ServerView;
use crate::proto::membership::identity::stored_view;
use crate::proto::membership::topology::TopologyError;
use crate::proto::node::message::{NodeStatus, Reply, Request};
use crate::telemetry::events;

/// Returns the views that `servers` serve or have stored. Fails if one does not reply, or has a
/// document with a newer format version.
pub(crate) async fn read(
    mut servers: Vec<(&NodeHandle, &NodeStatus)>,
) -> Result<Vec<ServerView>, Error> {
    servers.retain(|(_, status)| status.nonce.is_some());
    let requests = servers
        .iter()
        .map(|(handle, _)| ((*handle).clone(), Request::Document));
    let answers = send_all(requests.collect::<Vec<_>>()).await;
    let mut found = Vec::new();
    for ((handle, status), answer) in servers.into_iter().zip(answers) {
        match answer {
            Ok(Reply::Document(Some(document))) => match stored_view(&document) {
                Ok(view) => found.push(ServerView {
                    node: handle.name.to_string(),
                    status: status.clone(),
                    view,
                }),
                Err(error @ TopologyError::Form { .. }) => return Err(error.into()),
                Err(error) => events::unreadable(&handle.name, &error),
            },
            Ok(_) => {}
            // Without the document, this server could become a smaller cluster (T5).
            Err(error) => {
                let (node, cause) = (Arc::clone(&handle.name), Cause::Failed(error));
                return Err(Error::Node(NodeCause { node, cause }));
            }
        }
    }
    Ok(found)
}
