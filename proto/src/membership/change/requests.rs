//! Builds a coordinator's requests, other than those of Paxos.

use std::sync::Arc;

use ringlock_ring::NodeIndex;

use crate::membership::configuration::view::View;
use crate::membership::planned_restart::seal::sealed;
use crate::node::message::{NodeStatus, Nonce, Request};

/// Returns a QUARANTINE that stores `nonce`, provided that the node is still in the state `status`.
pub fn quarantine(status: &NodeStatus, nonce: Nonce) -> Request {
    Request::Quarantine {
        expected_nonce: status.nonce.clone(),
        expected_view: status.serving,
        nonce,
    }
}

/// Like [`quarantine`], and stores `view`, the latest one that the sender knows (B9).
pub(crate) fn quarantine_with_view(status: &NodeStatus, nonce: Nonce, view: &View) -> Request {
    Request::QuarantineWithView {
        expected_nonce: status.nonce.clone(),
        expected_view: status.serving,
        nonce,
        epoch: view.id().epoch,
        document: Arc::clone(view.document()),
    }
}

/// Returns a SEAL for a node in the state `status`, or `None` if the node serves no view. `fresh`
/// must never have been used.
pub fn seal(status: &NodeStatus, fresh: &str) -> Option<Request> {
    let (expected, view) = (status.nonce.as_ref()?, status.served()?);
    Some(Request::Seal {
        view,
        expected: Arc::clone(expected),
        nonce: sealed(expected, fresh),
    })
}

/// Returns the ADOPT that makes `node` serve `view`.
pub fn adopt(view: &View, node: NodeIndex) -> Request {
    adopt_under(view, view.nonce(node))
}

/// Returns the ADOPT that makes the node with `nonce` serve `view`, even if it is not a member.
pub fn adopt_under(view: &View, nonce: &Nonce) -> Request {
    Request::Adopt {
        view: view.id(),
        document: Arc::clone(view.document()),
        nonce: Arc::clone(nonce),
    }
}
