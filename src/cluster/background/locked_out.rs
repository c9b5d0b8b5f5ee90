//! Rolls back a membership change whose new node denies this router's user (PROTOCOL P5).

use std::sync::Arc;

use crate::clock;
use crate::cluster::control::proposer;
use crate::cluster::control::proposer::Vote;
use crate::cluster::nodes::ViewNodes;
use crate::error::Error;
use crate::proto::membership::transition::{Action, Goal, Transition};
use crate::proto::membership::view::View;
use crate::runtime::random;
use crate::telemetry::events;

/// Proposes a rollback if a joining node has denied one of this router's lock requests, and returns
/// the decided view, if any.
///
/// The router's leases could not move to that node and would be lost. Any process may roll back a
/// change at any time.
pub(crate) async fn roll_back(view_nodes: &ViewNodes) -> Result<Option<View>, Error> {
    let Some(cause) = view_nodes.locked_out_by.get() else {
        return Ok(None);
    };
    let abort = Transition::new(Goal::Abort, Arc::clone(&view_nodes.view));
    let Action::Propose(stable) = abort.next(clock::now(), random::fresh_nonce)? else {
        return Ok(None);
    };
    match proposer::decide(
        &view_nodes.view,
        view_nodes.created_at,
        view_nodes.handles(),
        &stable,
    )
    .await?
    {
        Vote::Decided(view) => {
            if view.sides().eq(stable.sides()) {
                events::locked_out(view.id(), cause);
            }
            Ok(Some(*view))
        }
        Vote::Overtaken | Vote::TooFew { .. } => Ok(None),
    }
}
