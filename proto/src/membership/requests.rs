//! A coordinator's requests to nodes in addition to its votes.

use std::sync::Arc;

use ringlock_ring::NodeIndex;

use crate::membership::seal::sealed;
use crate::membership::view::View;
use crate::node::message::{NodeStatus, Nonce, Request};

/// Makes a node in the state `status` stop serving, and take `nonce`.
pub fn quarantine(status: &NodeStatus, nonce: Nonce) -> Request {
    Request::Quarantine {
        expected_nonce: status.nonce.clone(),
        expected_view: status.serving,
        nonce,
    }
}

/// Like [`quarantine`], and stores `view`, the latest one that the sender knows (B9).
pub(super) fn quarantine_with_view(status: &NodeStatus, nonce: Nonce, view: &View) -> Request {
    Request::QuarantineWithView {
        expected_nonce: status.nonce.clone(),
        expected_view: status.serving,
        nonce,
        epoch: view.id().epoch,
        document: Arc::clone(view.document()),
    }
}

/// Seals a node that is in the state `status`; `None`: it serves nothing. `fresh` was never
/// used.
pub fn seal(status: &NodeStatus, fresh: &str) -> Option<Request> {
    let (expected, view) = (status.nonce.as_ref()?, status.served()?);
    Some(Request::Seal {
        view,
        expected: Arc::clone(expected),
        nonce: sealed(expected, fresh),
    })
}

/// Makes `node` serve the view.
pub fn adopt(view: &View, node: NodeIndex) -> Request {
    adopt_under(view, view.nonce(node))
}

/// Makes the node under this nonce serve the view, whether or not it is a member.
pub fn adopt_under(view: &View, nonce: &Nonce) -> Request {
    Request::Adopt {
        view: view.id(),
        document: Arc::clone(view.document()),
        nonce: Arc::clone(nonce),
    }
}
