//! Sends control requests to several nodes in parallel, and collects the replies.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;

use crate::clock::{self, StallAwareTimeout};
use crate::cluster::nodes::NodeHandle;
use crate::config::timeouts::HANDSHAKE_STEPS;
use crate::config::timeouts::MAX_STEP_TIMEOUT;
use crate::node::{self, Node, ReplyTimeout};
use crate::proto::node::message::{Answer, NodeError, NodeErrorKind, Request};
use crate::proto::quorum::majority;
use crate::proto::time::Instant;

/// Sends one membership request.
pub(crate) async fn ask(node: &dyn Node, request: Request) -> Answer {
    node::call(node, request, clock::now() + node.step_timeout()).await
}

/// Waits for a [handshake](Node::handshake_ended) of `node`, which would otherwise use up the timeout
/// of the next request.
pub(crate) async fn await_handshake(node: &dyn Node) {
    StallAwareTimeout::new(HANDSHAKE_STEPS * node.step_timeout())
        .limit(node.handshake_ended())
        .await;
}

/// Like [`await_handshake`], but only for as long as the distance of each node explains.
pub(crate) async fn await_usual_handshakes(handles: &[NodeHandle]) {
    let now = clock::now();
    let handshakes = handles.iter().map(|handle| {
        let deadline = now + handle.reply_time.for_handshake();
        clock::within(Some(deadline), await_handshake(&*handle.node))
    });
    join_all(handshakes).await;
}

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
    gather(requests.into_iter().collect(), |_| MAX_STEP_TIMEOUT).await
}

/// Sends each node its request. Once a majority has replied, the rest get their usual reply time
/// plus the smallest `grace` of any reply. A `grace` of zero does not wait for them at all.
pub(crate) async fn gather(
    requests: Vec<(NodeHandle, Request)>,
    grace: impl Fn(&Answer) -> Duration,
) -> Vec<Answer> {
    let sent_at = clock::now();
    let mut expected: Vec<_> = requests
        .iter()
        .map(|(handle, _)| Some(sent_at + handle.reply_time.for_request()))
        .collect();
    let limit = requests
        .iter()
        .map(|(it, _)| it.node.step_timeout())
        .max()
        .unwrap_or_default();
    let deadline = sent_at + limit;
    let silent = || Err(NodeError::new(NodeErrorKind::Timeout, "no answer yet"));
    let mut answers: Vec<Answer> = requests.iter().map(|_| silent()).collect();
    let enough = majority(requests.len());
    let calls = requests.into_iter().enumerate();
    let mut calls: FuturesUnordered<_> = calls
        .map(|(index, (handle, request))| async move {
            (index, timed_call(handle, request, deadline).await)
        })
        .collect();
    let mut timeout = StallAwareTimeout::until(deadline);
    let (mut answered, mut left) = (0, limit);
    while let Some(Some((index, answer))) = timeout.limit(calls.next()).await {
        answered += usize::from(answer.is_ok());
        left = left.min(grace(&answer));
        (answers[index], expected[index]) = (answer, None);
        if answered >= enough {
            let slowest = expected.iter().flatten().max().filter(|_| !left.is_zero());
            let usual = slowest.map_or(Duration::ZERO, |at| at.saturating_since(clock::now()));
            timeout.shorten_to(usual + left);
        }
    }
    answers
}

/// Sends `request` and records the node's reply time, even if the caller has stopped waiting by then.
async fn timed_call(handle: NodeHandle, request: Request, deadline: Instant) -> Answer {
    let (reply_time, sent_at) = (handle.reply_time, clock::now());
    let record =
        move |answer: &Answer| reply_time.record(answer, clock::now().saturating_since(sent_at));
    let limits = (deadline, ReplyTimeout::default());
    node::call_and_inspect(&*handle.node, request, limits, record).await
}
