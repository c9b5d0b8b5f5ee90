//! Locates a primary through sentinels or the servers of a Redis Cluster.
//!
//! They are queried for every connection, with staggered starts. The first answer wins.

use std::fmt;
use std::sync::atomic::Ordering;

use crate::node::redis::connection::address::{Address, ConnectTarget, Locators};
use crate::node::redis::connection::attempt::{Attempt, staggered};
use crate::proto::node::message::{NodeError, NodeErrorKind};

impl Address {
    /// Makes the next connection begin with another sentinel or server, because this one may be outdated.
    pub(crate) fn ask_another_first(&self) {
        match &self.target {
            ConnectTarget::Service(it) => it.sentinels.last.fetch_add(1, Ordering::Relaxed),
            ConnectTarget::Slot(it) => it.servers.last.fetch_add(1, Ordering::Relaxed),
            _ => return,
        };
    }
}

impl<T: fmt::Display> Locators<T> {
    /// Returns the first address that `ask` gets from one of these servers, or of `more`.
    ///
    /// # Errors
    /// No server knows the primary. The error is permanent only if each server's error is.
    pub(super) async fn first<'a, R, F>(
        &'a self,
        more: &'a [T],
        attempt: &'a Attempt,
        ask: impl Fn(&'a T) -> F,
    ) -> Result<R, NodeError>
    where
        F: Future<Output = Result<R, NodeError>>,
    {
        let all: Vec<&'a T> = self.all.iter().chain(more).collect();
        let count = all.len();
        let first = self.last.load(Ordering::Relaxed);
        let order = (0..count).map(|offset| (first + offset) % count);
        let asked = order.map(|index| {
            let locator = all[index];
            let answer = attempt.limit(ask(locator));
            async move {
                let place = answer
                    .await
                    .unwrap_or_else(|| Err(timeout_error(locator)))?;
                Ok((index, place))
            }
        });
        match staggered(asked.collect()).await {
            Ok((index, place)) => {
                self.last.store(index, Ordering::Relaxed);
                Ok(place)
            }
            Err(problems) => Err(combined(&problems)),
        }
    }
}

fn combined(problems: &[NodeError]) -> NodeError {
    let may_pass = |problem: &NodeError| {
        !matches!(
            problem.kind(),
            NodeErrorKind::Unsuitable | NodeErrorKind::Denied
        )
    };
    let is_busy = |problem: &NodeError| problem.kind() == NodeErrorKind::Overloaded;
    let kind = match problems {
        // F3: the node may still serve the clients that are connected to it.
        _ if problems.iter().any(is_busy) => NodeErrorKind::Overloaded,
        [first, ..] if !problems.iter().any(may_pass) => first.kind(),
        _ => NodeErrorKind::Unreachable,
    };
    let reported: Vec<String> = problems.iter().map(ToString::to_string).collect();
    NodeError::new(kind, reported.join("; "))
}

fn timeout_error(locator: &impl fmt::Display) -> NodeError {
    let message = format!("{locator} did not answer in time");
    NodeError::new(NodeErrorKind::Timeout, message)
}
