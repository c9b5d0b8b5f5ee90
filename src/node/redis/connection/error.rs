//! Error messages of connections.

use std::io;

use crate::node::redis::connection::address::Address;
use crate::node::redis::connection::stream::remedy;
use crate::node::redis::resp::error_reply::ErrorReply;
use crate::proto::node::message::{NodeError, NodeErrorKind};

pub(crate) fn unreachable(address: &Address, error: &io::Error) -> NodeError {
    failed(format!("cannot reach {address}: {error}"), error)
}

/// A connection that worked before has broken.
pub(crate) fn broken(address: &Address, error: &io::Error) -> NodeError {
    failed(format!("the connection to {address} broke: {error}"), error)
}

pub(crate) fn failed(reported: String, error: &io::Error) -> NodeError {
    match remedy(error) {
        Some((kind, remedy)) => NodeError::new(kind, format!("{reported}: {remedy}")),
        None => NodeError::new(NodeErrorKind::Unreachable, reported),
    }
}

/// The error for bytes that are not valid RESP.
pub(crate) fn no_reply(address: &Address) -> NodeError {
    NodeError::new(
        NodeErrorKind::Protocol,
        format!("{address} sends invalid replies: is it a Redis server?"),
    )
}

/// A refused AUTH. A server that does not know the command quotes it, so the
/// server's text is not passed on.
pub(crate) fn bad_credentials(whence: &str, error: &ErrorReply<'_>) -> NodeError {
    let code = error.code;
    NodeError::new(
        NodeErrorKind::Denied,
        format!("the server rejects the credentials: check {whence} ({code})"),
    )
}

/// The error of requests in flight on a connection that this process replaces.
pub(crate) fn replaced() -> NodeError {
    let message = "reconnecting, because the cluster no longer lists this server for the node";
    NodeError::new(NodeErrorKind::Unreachable, message)
}
