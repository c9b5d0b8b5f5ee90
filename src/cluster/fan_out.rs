//! Sends control requests to several nodes in parallel, and collects the replies.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::clock::{self, StallAwareTimeout};
use crate::cluster::nodes::NodeHandle;
use crate::node;
use crate::proto::node::message::{Answer, NodeError, NodeErrorKind, Request};
use crate::proto::quorum::majority;

/// How long a node may take to reply.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends `request(index)` to every node, in parallel.
pub(crate) async fn ask_all(
    handles: &[NodeHandle],
    request: impl Fn(usize) -> Request,
) -> Vec<Answer> {
    let requests = handles.iter().enumerate();
    send_all(requests.map(|(index, handle)| (handle.clone(), request(index)))).await
}

/// Sends each node its request, in parallel. Returns the answers in the same order.
pub(crate) async fn send_all(
    requests: impl IntoIterator<Item = (NodeHandle, Request)>,
) -> Vec<Answer> {
    gather(requests.into_iter().collect(), |_| STEP_TIMEOUT).await
}

/// Sends each node its request. Once a majority has replied, waits for the rest no longer than the
/// smallest `grace` of any reply.
pub(super) async fn gather(
    requests: Vec<(NodeHandle, Request)>,
    grace: impl Fn(&Answer) -> Duration,
) -> Vec<Answer> {
    let deadline = clock::now() + STEP_TIMEOUT;
    let silent = || Err(NodeError::new(NodeErrorKind::Timeout, "no answer yet"));
    let mut answers: Vec<Answer> = requests.iter().map(|_| silent()).collect();
    let enough = majority(requests.len());
    let calls = requests.into_iter().enumerate();
    let mut calls: FuturesUnordered<_> = calls
        .map(|(index, (handle, request))| async move {
            (index, node::call(&*handle.node, request, deadline).await)
        })
        .collect();
    let mut timeout = StallAwareTimeout::until(deadline);
    let (mut answered, mut left) = (0, STEP_TIMEOUT);
    while let Some(Some((index, answer))) = timeout.limit(calls.next()).await {
        answered += usize::from(answer.is_ok());
        left = left.min(grace(&answer));
        answers[index] = answer;
        if answered >= enough {
            timeout.shorten_to(left);
        }
    }
    answers
}
