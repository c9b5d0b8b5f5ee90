//! All events reported by `tracing`, in one place, so that targets, names, fields
//! and levels stay as [`guide::reference`](crate::guide::reference)
//! documents them. Without a subscriber nothing is formatted.

use std::fmt::{self, Write};
use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tracing::level_filters::LevelFilter;
use tracing::{Level, enabled, field};

use crate::error::{Error, Loss, NodeCause, whole_millis};
use crate::proto::lease::{Fence, Key};
use crate::proto::membership::view::View;
#[cfg(feature = "redis")]
use crate::proto::node::message::NodeError;
use crate::proto::node::message::ViewId;
use crate::proto::redact::redact;
use crate::runtime::{helper, log_queue};
use crate::telemetry::emit::{emit, on_this_thread};
use crate::telemetry::metrics::Outcome;
use crate::telemetry::notice::notice;
use crate::telemetry::span::{self, CallSpan};

const ACQUIRE: &str = "ringlock::acquire";
const LEASE: &str = "ringlock::lease";
const LOG: &str = "ringlock::log";
const NODE: &str = "ringlock::node";
const VIEW: &str = "ringlock::view";

/// The log has not kept up with ringlock's threads.
fn events_dropped() {
    let count = log_queue::take_dropped();
    emit!(
        WARN,
        LOG,
        event = "dropped",
        count,
        "the log is too slow, so some of ringlock's events were dropped"
    );
}

/// An attempt failed; its call may continue.
pub(crate) fn refused(key: &Key, error: &Error) {
    emit!(DEBUG, ACQUIRE, event = "refused", %key, error = %Plain(error), "an attempt failed");
}

/// A lease begins.
pub(crate) fn granted(key: &Key, fence: Fence, ttl: Duration) {
    emit!(DEBUG, LEASE, event = "granted", %key, %fence, ttl_ms = ttl.as_millis() as u64, "granted");
}

/// An extend failed; the lease keeps its previous end.
pub(crate) fn extend_failed(key: &Key, refused: usize) {
    emit!(DEBUG, LEASE, event = "extend_failed", %key, refused, "an extend failed");
}

/// A call names a class beyond the limit; reported once.
pub(crate) fn too_many_classes(class: &str) {
    static IS_REPORTED: AtomicBool = AtomicBool::new(false);
    if IS_REPORTED.swap(true, Ordering::Relaxed) {
        return;
    }
    emit!(WARN, ACQUIRE, event = "too_many_classes", class = %Plain(class), "too many classes, so further ones are counted as `other`: name a class after a kind of work, not after a key");
}

/// Emits an event that a guard's destructor can cause. Outside a runtime it is queued, because it may be the first
/// event of a thread that is ending.
fn from_destructor(emit: impl FnOnce()) {
    match tokio::runtime::Handle::try_current() {
        Ok(_) => emit(),
        Err(_) => helper::without_blocking(emit),
    }
}

/// A lease ended while it was held. `is_news` is false if another lease of its set has been reported.
pub(crate) fn lease_lost(key: &Key, fence: Option<Fence>, reason: Loss, is_news: bool) {
    if is_news {
        from_destructor(
            || emit!(WARN, LEASE, event = "lost", %key, fence = fence.map(field::display), %reason, "a lease was lost"),
        );
    } else {
        emit!(DEBUG, LEASE, event = "also_lost", %key, %reason, "another lease of a lost set was lost");
    }
}

/// The holder releases a lease.
pub(crate) fn released(key: &Key, fence: Fence) {
    emit!(DEBUG, LEASE, event = "released", %key, %fence, "released");
}

/// The holder hands a lease over, for another process to adopt.
pub(crate) fn handed_over(key: &Key, fence: Fence) {
    emit!(DEBUG, LEASE, event = "handed_over", %key, %fence, "handed over");
}

/// The nodes no longer had a lease that should have lasted. `is_news` is as for [`lease_lost`].
pub(crate) fn released_too_late(key: &Key, fence: Fence, is_news: bool) {
    if !is_news {
        return lease_lost(key, Some(fence), Loss::Gone, false);
    }
    from_destructor(
        || emit!(WARN, LEASE, event = "released_too_late", %key, %fence, "the nodes no longer had the lease although it had not expired: was it deleted manually, or was a clock stepped?"),
    );
}

/// Too few nodes answered a release: it is repeated in the background.
pub(crate) fn release_unanswered(key: &Key, fence: Fence, causes: &dyn fmt::Display) {
    emit!(DEBUG, LEASE, event = "release_unanswered", %key, %fence, causes = %Plain(causes), "a release got no reply: retrying");
}

/// A release did not get through; the entry's ttl frees the key.
pub(crate) fn release_given_up(key: &Key) {
    emit!(DEBUG, LEASE, event = "release_given_up", %key, "a release was never acknowledged: the key becomes free when the ttl expires");
}

/// A server was reached and may hold locks.
#[cfg(feature = "redis")]
pub(crate) fn connected(node: &str, address: &dyn fmt::Display) {
    emit!(INFO, NODE, event = "connected", node = %Plain(node), address = %Plain(address), "connected");
}

/// A connection broke.
#[cfg(feature = "redis")]
pub(crate) fn connection_lost(node: &str, address: &dyn fmt::Display, error: &NodeError) {
    emit!(WARN, NODE, event = "lost", node = %Plain(node), address = %Plain(address), error = %Plain(error), "connection lost");
}

/// A server cannot be reached; reported once in a row.
#[cfg(feature = "redis")]
pub(crate) fn unreachable(node: &str, address: &dyn fmt::Display, error: &NodeError) {
    emit!(WARN, NODE, event = "unreachable", node = %Plain(node), address = %Plain(address), error = %Plain(error), "cannot connect");
}

/// A server refuses the user, or must not hold locks; reported once in a row.
#[cfg(feature = "redis")]
pub(crate) fn unsuitable(node: &str, address: &dyn fmt::Display, error: &NodeError) {
    emit!(WARN, NODE, event = "unsuitable", node = %Plain(node), address = %Plain(address), error = %Plain(error), "the server cannot be used");
}

/// The same failure again.
#[cfg(feature = "redis")]
pub(crate) fn still_out(node: &str, address: &dyn fmt::Display, error: &NodeError) {
    emit!(DEBUG, NODE, event = "still_out", node = %Plain(node), address = %Plain(address), error = %Plain(error), "cannot connect yet");
}

/// A node's url has fields for other clients.
#[cfg(feature = "redis")]
pub(crate) fn fields_ignored(address: &dyn fmt::Display, fields: &[&str]) {
    emit!(WARN, NODE, event = "fields_ignored", address = %Plain(address), fields = fields.join(", "), "the node's url has parameters that ringlock ignores");
}

/// An operator's assertion cannot be true.
#[cfg(feature = "redis")]
pub(crate) fn not_durable(address: &dyn fmt::Display, reason: &str) {
    emit!(WARN, NODE, event = "not_durable", address = %Plain(address), reason, "the server is not durable: its data is treated as lost");
}

/// A node's server cannot prove that it is still the primary.
#[cfg(feature = "redis")]
pub(crate) fn unproven(node: &str, reason: &str) {
    emit!(WARN, NODE, event = "unproven", node = %Plain(node), reason = %Plain(reason), "the server cannot prove that it is still the primary, and soon stops confirming the view");
}

/// A node's server is the primary again, after another one may have been.
#[cfg(feature = "redis")]
pub(crate) fn primary_returned(address: &str) {
    emit!(WARN, NODE, event = "primary_returned", address = %Plain(address), "another server may have been the primary for a while: the node waits until that server's locks have expired");
}

/// A server's wall clock was stepped forward.
#[cfg(feature = "redis")]
pub(crate) fn clock_stepped(address: &dyn fmt::Display, step: Duration, bench: Duration) {
    emit!(WARN, NODE, event = "clock_stepped", address = %Plain(address), ?step, ?bench, "the server's wall clock was stepped forward: it receives no lock requests for a while");
}

/// A server's wall clock was stepped back: locks on it last longer.
#[cfg(feature = "redis")]
pub(crate) fn clock_stepped_back(address: &dyn fmt::Display, step: Duration) {
    emit!(WARN, NODE, event = "clock_stepped_back", address = %Plain(address), ?step, "the server's wall clock was stepped back: its locks last longer");
}

/// The server sends no invalidations to waiters; reported once.
#[cfg(feature = "redis")]
pub(crate) fn untracked(address: &dyn fmt::Display, error: &NodeError) {
    emit!(WARN, NODE, event = "untracked", address = %Plain(address), error = %Plain(error), "no client tracking: waiting callers poll");
}

/// The server tells nobody of keys that others recall; reported once.
#[cfg(feature = "redis")]
pub(crate) fn not_recallable(address: &dyn fmt::Display, error: &NodeError) {
    emit!(WARN, NODE, event = "not_recallable", address = %Plain(address), error = %Plain(error), "cannot subscribe to recalls: leases are not retained");
}

/// The server denies a command of the wait queues. Reported once.
#[cfg(feature = "redis")]
pub(crate) fn wait_queue_denied(address: &dyn fmt::Display, error: &NodeError) {
    emit!(WARN, NODE, event = "wait_queue_denied", address = %Plain(address), error = %Plain(error), "cannot use wait queues: waiting processes are served in no particular order");
}

/// The connection that carries invalidations to waiters broke.
#[cfg(feature = "redis")]
pub(crate) fn tracking_lost(address: &dyn fmt::Display, error: &NodeError) {
    emit!(DEBUG, NODE, event = "tracking_lost", address = %Plain(address), error = %Plain(error), "client tracking is interrupted");
}

/// The router gives a node the view.
pub(crate) fn behind(node: &str, view: ViewId) {
    emit!(DEBUG, NODE, event = "behind", node = %Plain(node), %view, "sending the current view to a node that is behind");
}

/// A node lost its data and is excluded.
pub(crate) fn quarantined(node: &str) {
    emit!(WARN, NODE, event = "quarantined", node = %Plain(node), "the node may have lost locks: it is quarantined until every lock that was on it has expired");
}

/// A node is back that was sealed before its server restarted.
pub(crate) fn whole(node: &str) {
    emit!(INFO, NODE, event = "whole", node = %Plain(node), "the node was sealed and is back: it is readmitted with its locks");
}

/// A node is sealed. This router cancels the seal after `wait`, if it is still running then.
pub(crate) fn sealed(node: &str, wait: Duration) {
    notice!(wait: wait, "node {node} is sealed: it grants nothing until its server has restarted or the seal is canceled, either by `ringlock seal --undo NODE` or by a router that keeps running for {:?}", whole_millis(wait));
}

/// A sealed node is back, but this process did not watch its clock across the restart (M9).
pub(crate) fn unwatched(node: &str, wait: Duration) {
    notice!(wait: wait, "node {node} is back from a sealed restart, but this process has not verified that its clock stayed steady: the node grants nothing for {:?}, unless another router has verified it", whole_millis(wait));
}

/// A node that lost its data grants nothing for that long. The event is that of the router
/// that has quarantined it.
pub(crate) fn kept_out(node: &str, wait: Duration) {
    notice!(wait: wait, "node {node} may have lost locks: it grants nothing for up to {:?}, until all earlier locks have expired", whole_millis(wait));
}

/// A failover has begun, and will end after `wait`. The event is `failover_started`.
pub(crate) fn failover_awaited(node: &str, wait: Duration) {
    notice!(wait: wait, "node {node} cannot grant locks: its keys fail over to other nodes in about {}s, and no action is needed", wait.as_secs() + 1);
}

/// A view excludes nodes whose servers lost their data or were replaced.
pub(crate) fn excluded(view: ViewId) {
    emit!(INFO, NODE, event = "excluded", %view, "nodes that may have lost locks are excluded: their previous servers can no longer grant locks");
}

/// The configured address of a node leads to a server that is not that node.
pub(crate) fn outdated_address(node: &str, configured: &str, listed: &str) {
    emit!(WARN, NODE, event = "outdated_address", node = %Plain(node), configured = %Plain(configured), listed = %Plain(listed), "the server at the configured address is not this node: using the address in the view");
    notice!(
        "the server at {configured} is not node {node}: using {listed}, the address that the cluster has for the node"
    );
}

/// A member's address leads to another primary.
pub(crate) fn address_moved(node: &str) {
    emit!(WARN, NODE, event = "address_moved", node = %Plain(node), "the node's address leads to a new primary: leaving the old one");
}

/// A node's address leads to a former primary that serves an old view.
pub(crate) fn address_returned(node: &str) {
    const TEXT: &str = "its address leads back to a former primary, which is now being stopped from granting locks; until those have expired, a key can have two holders: demote an old primary before its address returns";
    emit!(WARN, NODE, event = "address_returned", node = %Plain(node), "{TEXT}");
    notice!("warning: node {node}: {TEXT}");
}

/// Nodes are readmitted.
pub(crate) fn readmitted(view: ViewId) {
    emit!(INFO, NODE, event = "readmitted", %view, "nodes that may have lost locks are readmitted");
}

/// The counts of an epoch were running out.
pub(crate) fn epoch_renewed(view: ViewId) {
    emit!(INFO, VIEW, event = "epoch_renewed", %view, "the cluster advanced to a higher epoch, so that fencing tokens keep increasing");
}

/// Too few nodes can vote.
pub(crate) fn not_readmitted(voted: usize, needed: usize) {
    emit!(
        ERROR,
        NODE,
        event = "not_readmitted",
        voted,
        needed,
        "too few nodes kept their data to readmit any: see `ringlock force`"
    );
}

/// A node serves an invalid view.
pub(crate) fn unreadable(node: &str, error: &dyn fmt::Display) {
    emit!(WARN, NODE, event = "unreadable", node = %Plain(node), error = %Plain(error), "unreadable view");
}

/// The router uses a new view.
pub(crate) fn moved(from: ViewId, to: ViewId, is_joint: bool) {
    emit!(INFO, VIEW, event = "moved", %from, %to, joint = is_joint, "the cluster has a new view");
}

/// Logs each member whose automatic failover has advanced between two views.
pub(crate) fn failover(before: &View, after: &View) {
    for name in after.members().map(|it| &*it.name) {
        let state = |view: &View| (view.out().contains(name), view.is_moving(name));
        let (node, view) = (Plain(name), after.id());
        match (state(before), state(after)) {
            (old, new) if old == new => {}
            (_, (false, true)) => {
                emit!(WARN, NODE, event = "failover_started", %node, %view, "a router gets no locks from the node: its keys move to other nodes unless it recovers");
            }
            (_, (true, false)) => {
                emit!(WARN, NODE, event = "failed_over", %node, %view, "the node is out: other nodes have its keys until it has recovered");
            }
            (_, (true, true)) => {
                emit!(INFO, NODE, event = "failback_started", %node, %view, "the node has recovered: its keys are moving back");
            }
            (_, (false, false)) => {
                emit!(INFO, NODE, event = "failover_ended", %node, %view, "the node has its keys");
            }
        }
    }
}

/// A bootstrap waits for what `progress` says.
pub(crate) fn first_start_waits(wait: Duration, progress: &impl fmt::Display) {
    emit!(
        WARN,
        VIEW,
        event = "first_start_waits",
        wait_ms = wait.as_millis() as u64,
        "{progress}"
    );
}

/// A connect has waited for nodes for some time.
pub(crate) fn nodes_awaited(causes: &impl fmt::Display) {
    emit!(WARN, VIEW, event = "nodes_awaited", causes = %Plain(causes), "waiting for nodes that do not answer");
}

/// A connect in the background has failed, and will be repeated.
pub(crate) fn connect_failed(error: &Error) {
    emit!(WARN, VIEW, event = "connect_failed", error = %Plain(error), "cannot connect to the cluster: retrying");
    notice!("cannot connect, and will retry: {error:#}");
}

/// A new cluster has its first view.
pub(crate) fn first_start(view: ViewId, adopted: usize, nodes: usize) {
    emit!(INFO, VIEW, event = "first_start", %view, adopted, nodes, "bootstrapped");
}

/// A bootstrap took its time from the slowest clock.
pub(crate) fn clocks_disagree(view: ViewId, offsets: &str) {
    const RISK: &str = "the bootstrap used the slowest clock, so fencing tokens may have decreased if the servers lost their latest state: correct the clocks, and see `ringlock raise-fences --help`";
    emit!(WARN, VIEW, event = "clocks_disagree", %view, offsets = %Plain(offsets), "the clocks disagree; {RISK}");
    notice!("warning: {offsets}; {RISK}");
}

/// A cluster that lost everything has no view yet.
pub(crate) fn first_start_failed(error: &Error) {
    emit!(ERROR, VIEW, event = "first_start_failed", error = %Plain(error), "bootstrap failed");
}

/// Half or more of the nodes lost their data, and all answer. A wait gets a notice of its own.
pub(crate) fn majority_lost(view: ViewId, waits: bool) {
    const LOST: &str =
        "servers have restarted or may have lost locks: the cluster is bootstrapped again";
    let when = if waits {
        "once all earlier locks have expired"
    } else {
        "at once"
    };
    emit!(WARN, VIEW, event = "majority_lost", %view, "{LOST} {when}");
    if !waits {
        notice!("{LOST} {when}");
    }
}

/// A change brought a node that refuses this router's user.
pub(crate) fn locked_out(view: ViewId, cause: &NodeCause) {
    emit!(ERROR, VIEW, event = "locked_out", %view, node = %Plain(&cause.node), error = %Plain(&cause.cause), "this router cannot log in to a new node, and has rolled back the change");
    let node = &cause.node;
    notice!(
        "adding node {node} was rolled back, because this process cannot log in to it: {cause}"
    );
}

/// The configuration differs from the served topology.
pub(crate) fn mismatch(view: ViewId, differences: &str) {
    emit!(WARN, VIEW, event = "mismatch", %view, differences = %Plain(differences), "the cluster's topology differs from the configuration: using the cluster's");
    notice!(
        "the cluster's topology differs from the configuration and overrides it (except for a lower permit limit): {differences}"
    );
}

/// A setting in a URL has no effect, or should be removed.
pub(crate) fn url_setting_problem(view: ViewId, problem: &str, remedy: &str) {
    emit!(WARN, VIEW, event = "url_setting_problem", %view, "{problem}: {remedy}");
    notice!("warning: {problem}: {remedy}");
}

/// A program has asked for fewer permits than the cluster already has for that prefix.
pub(crate) fn higher_limit(prefix: &str, served: u16, own: u16) {
    const REMEDY: &str = "lower it with `ringlock plan permits`, or ask for the cluster's limit";
    emit!(WARN, VIEW, event = "higher_limit", prefix = %Plain(prefix), served, own, "the cluster already has a higher limit, which applies: {REMEDY}");
    notice!(
        "warning: the cluster already has {served} permits for {prefix:?}, and not {own}: {REMEDY}"
    );
}

/// The key prefix is empty, but the layout does not exclude other lock clients.
pub(crate) fn keys_not_shared(view: ViewId, problem: &str, remedy: &str) {
    emit!(WARN, VIEW, event = "keys_not_shared", %view, "{problem}: {remedy}");
    notice!("warning: {problem}: {remedy}");
}

/// A bootstrap has used the configured topology instead of the stored one.
pub(crate) fn stored_view_overridden(view: ViewId, differences: &str) {
    const TEXT: &str = "the cluster was bootstrapped with this configuration instead of its stored settings (restart the routers if every address has changed); if the configuration is outdated, update it and apply the lost changes again";
    emit!(WARN, VIEW, event = "stored_view_overridden", %view, differences = %Plain(differences), "{TEXT}");
    notice!("warning: {TEXT}: {differences}");
}

/// A process that may create a cluster names only some of the cluster's nodes.
pub(crate) fn partial_node_list(view: ViewId, unlisted: &str) {
    const RISK: &str = "if the listed servers restart empty, this process recreates the cluster without the others: list all nodes, or set init = \"never\" (RINGLOCK_INIT=never for the CLI; `ringlock init` ignores both)";
    emit!(WARN, VIEW, event = "partial_node_list", %view, unlisted = %Plain(unlisted), "some nodes of the cluster are not listed; {RISK}");
    notice!("warning: the node list omits {unlisted}; {RISK}");
}

/// A process that connects by URLs, and may create a cluster, would wait too briefly for that.
pub(crate) fn short_max_ttl(view: ViewId, served: Duration, own: Duration) {
    const RISK: &str = "if the servers restart empty, this process does not wait long enough and a key can have two holders: configure the cluster's max_ttl, or set init = \"never\" (RINGLOCK_INIT=never for the CLI; `ringlock init` ignores both)";
    emit!(WARN, VIEW, event = "short_max_ttl", %view, ?served, ?own, "the cluster has a longer max_ttl than this process; {RISK}");
    notice!("warning: the cluster's max_ttl is {served:?} and this process's is {own:?}; {RISK}");
}

/// A process that may create a cluster would create it with another key prefix.
pub(crate) fn adopted_key_prefix(view: ViewId, served: &str) {
    const RISK: &str = "if the servers restart empty, this process recreates the cluster with another prefix and a key can have two holders: give it and the cluster the same key_prefix, or set init = \"never\" (RINGLOCK_INIT=never for the CLI; `ringlock init` ignores both)";
    emit!(WARN, VIEW, event = "adopted_key_prefix", %view, served = %Plain(served), "this process uses the cluster's key_prefix without having it configured; {RISK}");
    notice!("warning: the cluster's key_prefix \"{served}\" is not configured here; {RISK}");
}

/// A node belongs to another cluster.
pub(crate) fn foreign(view: ViewId) {
    emit!(WARN, VIEW, event = "foreign", %view, "a node of this cluster belongs to another cluster; if `ringlock force` has created that cluster, restart this process");
}

/// An operator abandons nodes.
pub(crate) fn forced(abandoned: &impl fmt::Debug) {
    emit!(WARN, VIEW, event = "forced", abandoned = %Plain(format_args!("{abandoned:?}")), "continuing without abandoned nodes");
}

/// A call's only key, and its number of replicas.
type Single<'a> = (&'a Key, &'a dyn Fn() -> usize);

/// The span of a call, if it is enabled. A call on one of ringlock's threads has none.
pub(crate) fn acquire(keys: usize, single: Option<Single<'_>>) -> Option<CallSpan> {
    if helper::must_not_block() || !enabled!(target: ACQUIRE, Level::DEBUG) {
        return None;
    }
    let key = single.map(|(key, _)| field::display(key));
    let mode = single.map(|(_, replicas)| match replicas() {
        1 => "sharded",
        _ => "quorum",
    });
    on_this_thread(|| {
        CallSpan::new(tracing::debug_span!(
            target: ACQUIRE,
            "acquire",
            keys,
            key,
            mode,
            attempts = field::Empty,
            outcome = field::Empty,
            fence = field::Empty,
        ))
    })
}

/// Executes `call` in its span, and records its result there. See [`Outcome::from_error`] for `skips`.
pub(crate) async fn traced<T>(
    span: CallSpan,
    skips: bool,
    call: impl Future<Output = Result<T, Error>>,
    fence: impl FnOnce(&T) -> Option<Fence>,
) -> Result<T, Error> {
    // The outcome is recorded also if the call is dropped.
    let mut ending = DropGuard::new((span, Outcome::Abandoned), |(span, outcome)| {
        span.record("outcome", outcome.label());
    });
    let (span, outcome) = &mut *ending;
    let result = span::run(span, call).await;
    *outcome = match &result {
        Ok(_) => Outcome::Granted,
        Err(error) => Outcome::from_error(error, skips),
    };
    if let Some(fence) = result.as_ref().ok().and_then(fence) {
        span.record("fence", field::display(fence));
    }
    result
}

/// Records in the call's span how many attempts it made.
pub(crate) fn attempts(made: u32) {
    if Level::DEBUG <= LevelFilter::current()
        && let Some(span) = span::current()
    {
        span.record("attempts", made);
    }
}

/// A text made safe for a log, whatever its origin: passwords are hidden, and control characters,
/// including line ends, are escaped.
pub(crate) struct Plain<T>(pub(crate) T);

impl<T: fmt::Display> fmt::Display for Plain<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // With the source of the error.
        Escaping(f).write_str(&redact(&format!("{:#}", self.0)))
    }
}

struct Escaping<'a, 'f>(&'a mut fmt::Formatter<'f>);

impl Write for Escaping<'_, '_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        text.chars().try_for_each(|char| {
            if char.is_control() {
                char.escape_default()
                    .try_for_each(|part| self.0.write_char(part))
            } else {
                self.0.write_char(char)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_text_can_forge_a_line() {
        let text = "ERR \u{1b}[2J\r\nfine schl\u{fc}ssel";
        assert_eq!(
            Plain(text).to_string(),
            "ERR \\u{1b}[2J\\r\\nfine schl\u{fc}ssel"
        );
    }

    #[test]
    fn the_guide_has_every_event_and_no_other() {
        let chapter = include_str!("../../docs/guide/reference.md");
        let rows = chapter
            .lines()
            .filter_map(|line| line.strip_prefix("| `ringlock::"));
        let reported: BTreeSet<String> = rows
            .map(|row| row.split('`').step_by(2).take(2).collect())
            .collect();
        let own = include_str!("events.rs")
            .split("#[cfg(test)]\nmod tests")
            .next();
        let own = own.unwrap_or_default();
        let mut made = BTreeSet::new();
        for event in own
            .split("emit!(")
            .skip(1)
            .filter(|event| event.contains("event = \""))
        {
            let target = event
                .split(',')
                .nth(1)
                .unwrap_or_default()
                .trim()
                .to_lowercase();
            let name = event
                .split("event = \"")
                .nth(1)
                .and_then(|rest| rest.split('"').next());
            made.insert(format!("{target}{}", name.unwrap_or_default()));
        }
        assert!(made.len() > 20, "{made:?}");
        assert_eq!(reported, made);
    }
}
