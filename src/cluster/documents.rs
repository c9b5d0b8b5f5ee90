//! Reading the view document of each server, including servers that serve no view.

use std::sync::Arc;

use crate::cluster::fan_out::send_all;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::error::{Cause, Error, NodeCause};
use crate::proto::membership::foreign_views::{ForeignViews, ServerView};
use crate::proto::membership::identity::stored_view;
use crate::proto::membership::topology::TopologyError;
use crate::proto::membership::view::View;
use crate::proto::node::message::{NodeStatus, Reply, Request};
use crate::telemetry::events;

/// Returns the views that servers have kept from before they stopped serving.
pub(crate) async fn stored_views(servers: &ClusterSnapshot<'_>) -> Result<Vec<View>, Error> {
    let found = read(servers, |status| status.served().is_none()).await?;
    Ok(found.into_iter().map(|it| it.view).collect())
}

/// Returns the views with another cluster name that the `members` of `known`, or `others`, serve or
/// have stored (T11). There are none to consider while `known` can vote.
pub(crate) async fn foreign_views(
    known: &View,
    members: &ClusterSnapshot<'_>,
    others: Option<&ClusterSnapshot<'_>>,
) -> Result<ForeignViews, Error> {
    let mut found = Vec::new();
    if !members.can_vote(known) {
        for servers in [members].into_iter().chain(others) {
            found.extend(read(servers, |status| status.serving != Some(known.id())).await?);
        }
    }
    Ok(ForeignViews::new(known, found))
}

/// Reads the documents of the selected servers. Fails if one does not reply, or has a document with
/// a newer format version.
async fn read(
    servers: &ClusterSnapshot<'_>,
    is_selected: impl Fn(&NodeStatus) -> bool,
) -> Result<Vec<ServerView>, Error> {
    let mut selected: Vec<_> = servers.answers().collect();
    selected.retain(|(_, status)| status.nonce.is_some() && is_selected(status));
    let requests = selected
        .iter()
        .map(|(handle, _)| ((*handle).clone(), Request::Document));
    let answers = send_all(requests.collect::<Vec<_>>()).await;
    let mut found = Vec::new();
    for ((handle, status), answer) in selected.into_iter().zip(answers) {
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
