//! The errors of the API, grouped by what the caller can do about them.

mod decisions;
mod node_cause;
mod phrases;

use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::time::Duration;

use crate::config::ConfigError;
use crate::config::source_text::append_source;
pub(crate) use crate::error::node_cause::Causes;
pub use crate::error::node_cause::{Cause, KeptOut, NodeCause};
pub(crate) use crate::error::phrases::whole_millis;
use crate::error::phrases::{
    Age, AttemptSummary, FirstExpiry, HolderName, Needed, Reached, RemainingTime, WaitersAhead,
};
#[doc(inline)]
pub use crate::proto::lease::Loss;
use crate::proto::lease::{HandedOverError, Holder, Key, KeyError, TtlError};
use crate::proto::membership::foreign_views::Conflict;
use crate::proto::membership::topology::TopologyError;
use crate::proto::node::message::ViewId;

/// A result whose error is ringlock's [`Error`] by default.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The error type of ringlock's operations.
///
/// To tell a busy key from an outage, call [`is_contention`](Self::is_contention) and
/// [`is_transient`](Self::is_transient) instead of matching variants. They work for every call,
/// whether it waits or not.
///
/// `{}` prints what failed. An underlying error is available as the
/// [`source`](std::error::Error::source) and is not repeated in the message, so reporters that walk
/// the chain, such as `anyhow` and `eyre`, print each message once. `{:#}` prints the error and its
/// source on one line. Failures of several nodes do not form a chain, so the message lists them
/// all.
///
/// An outage is never reported as [`Contended`](Self::Contended), nor as success.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Another client holds the key. A call that waits returns this inside
    /// [`TimedOut`](Self::TimedOut).
    #[error("{key} is held by {}{}", HolderName(holder.as_ref()), RemainingTime(*remaining, holder.as_ref()))]
    Contended {
        /// The key to lock.
        key: Key,
        /// The current holder, if known.
        holder: Option<Holder>,
        /// About how long the holder's lease lasts, unless it is extended. Servers keep an unreleased
        /// key up to 10% of its TTL longer, so wait for it instead of sleeping. `None` if the time
        /// is unknown or the lock has no expiry; [`Holder::never_expires`] tells which.
        remaining: Option<Duration>,
    },
    /// Shared leases are not enabled in this cluster.
    #[error(
        "{key}: shared leases are disabled in this cluster: call Router::ensure_shared_leases first, or use `ringlock plan shared-leases on` and apply that plan"
    )]
    NotShared {
        /// The key for which a shared lease was requested.
        key: Key,
    },
    /// The lease cannot be handed over, because other readers may share it.
    #[error(
        "{key}: a shared lease cannot be handed over: the successor can acquire one of its own"
    )]
    Unadoptable {
        /// The key of the shared lease.
        key: Key,
    },
    /// Other clients hold too many permits of the semaphore. Wait, or give up.
    #[error(
        "{key}: too few of its {permits} permits are free; {} has one{}{}",
        HolderName(holder.as_ref()),
        Age(holder.as_ref()),
        FirstExpiry(*remaining)
    )]
    Exhausted {
        /// The semaphore.
        key: Key,
        /// The semaphore's total number of permits.
        permits: u16,
        /// One of the holders, if known. `ringlock locks` lists them all.
        holder: Option<Holder>,
        /// The time until the first permit expires unless it is extended, or `None` if unknown.
        remaining: Option<Duration>,
    },
    /// No permit limit is configured for this semaphore.
    #[error(
        "{key}: no permits are configured for this key: call Router::ensure_permits first, or apply `ringlock plan permits PREFIX N`; a new cluster takes them from [[permits]]"
    )]
    NoPermits {
        /// The semaphore.
        key: Key,
    },
    /// The call requested zero permits, or more than the semaphore has.
    #[error(
        "{key}: cannot acquire {weight} permits: the semaphore has {permits}; request 1 to {permits}"
    )]
    Weight {
        /// The semaphore.
        key: Key,
        /// The requested number of permits.
        weight: u16,
        /// The semaphore's total number of permits.
        permits: u16,
    },
    /// Too few nodes granted the request, for a reason other than contention. A retry may succeed;
    /// `causes` explains each node's failure.
    #[error("{key}: {}: {}", Needed(*needed), Causes(causes))]
    NoQuorum {
        /// The key to lock.
        key: Key,
        /// The number of nodes that had granted the request when a quorum became impossible.
        granted: usize,
        /// The quorum size.
        needed: usize,
        /// Why the other nodes did not grant the request.
        causes: Vec<NodeCause>,
    },
    /// Too few nodes have recently confirmed this router's view of the membership, so the key may
    /// have moved to other nodes.
    #[error(
        "{key}: too few nodes confirm the view (needed: {needed}): {}",
        unconfirmed_reason(causes)
    )]
    Unconfirmed {
        /// The key to lock.
        key: Key,
        /// The number of nodes that must confirm the view.
        needed: usize,
        /// Why the other nodes did not confirm the view.
        causes: Vec<NodeCause>,
    },
    /// The lease had already expired when the grant arrived. The TTL or `max_hold` is too short for
    /// this network, the machine was suspended, or the call's future was not polled in time.
    #[error(
        "{key}: the lease had already expired when the grant arrived ({ttl:?} minus the drift margin); use a longer ttl (and max_hold, if that is shorter), or poll the call sooner"
    )]
    TooSlow {
        /// The key to lock.
        key: Key,
        /// The requested TTL.
        ttl: Duration,
    },
    /// The call reached its maximum wait or its maximum number of attempts.
    #[error(fmt = gave_up)]
    TimedOut {
        /// The number of attempts. Zero if the call spent the whole time queued behind other
        /// callers.
        attempts: u32,
        /// Total time spent.
        waited: Duration,
        /// Error of the last attempt.
        #[source]
        last: Box<Error>,
    },
    /// The lease has ended, and the caller no longer holds the lock.
    #[error("the lease on {key} was lost: {reason}")]
    Lost {
        /// The key that was locked.
        key: Key,
        /// Why the lease ended.
        reason: Loss,
    },
    /// The closure passed to [`Router::run`](crate::Router::run) returned an error. That error is
    /// the [`source`](std::error::Error::source), and can be downcast to its original type.
    #[error(fmt = work_failed)]
    Work {
        /// The closure's error.
        #[source]
        error: Arc<Box<dyn std::error::Error + Send + Sync>>,
        /// Why the lease ended, if it ended before the closure finished.
        lost: Option<Loss>,
    },
    /// The nodes serve a different view of the membership, and this router cannot switch to it.
    #[error(
        "node {node} serves view {serving}, this router knows {known}; restart it with the cluster's current configuration"
    )]
    StaleView {
        /// A node that serves the other view.
        node: Arc<str>,
        /// The view that `node` serves.
        serving: ViewId,
        /// The view that this router knows.
        known: ViewId,
    },
    /// The cluster's topology differs from the configuration, and `router.on_mismatch` makes that
    /// an error.
    #[error(
        "the cluster's topology (view {serving}) differs from the configuration: {differences}; give all routers the same configuration"
    )]
    TopologyMismatch {
        /// The cluster's current view.
        serving: ViewId,
        /// A description of every difference.
        differences: String,
    },
    /// The cluster is less fault-tolerant than configured: it has fewer replicas, or lacks the zone
    /// and host labels that spread replicas across failure domains.
    #[error("the cluster is less safe than configured (view {serving}): {differences}; {remedy}")]
    LessSafe {
        /// The cluster's current view.
        serving: ViewId,
        /// A description of what the cluster lacks.
        differences: String,
        /// The CLI commands that bring the cluster in line with the configuration.
        remedy: String,
    },
    /// The cluster is new, or its servers restarted or lost their data, and this router cannot
    /// bootstrap it.
    #[error("the cluster needs a bootstrap: {detail}")]
    Uninitialised {
        /// What prevents the bootstrap, and how to proceed.
        detail: String,
    },
    /// Some nodes are unreachable and too few of the rest serve a view, so the router cannot tell
    /// where the cluster runs. The error clears once the nodes are reachable.
    #[error("{}: {}", Reached(*answered), Causes(causes))]
    Unreachable {
        /// The number of nodes that responded.
        answered: usize,
        /// Why each of the other nodes is unreachable.
        causes: Vec<NodeCause>,
    },
    /// A [lazy](crate::Router::connect_lazy) router has not connected yet, or a
    /// [readiness check](crate::Router::check_ready) has found an outage. Or what
    /// [`Router::ensure_permits`](crate::Router::ensure_permits) or its sibling adds is not in force yet.
    #[error("the router is not ready: {reason}")]
    #[non_exhaustive]
    NotReady {
        /// What the router is waiting for.
        reason: String,
        /// The key of the call that has waited.
        #[doc(hidden)]
        key: Option<Key>,
    },
    /// All nodes are reachable and none serves a view, but this node rejected the initialization.
    #[error(fmt = refuses_init)]
    InitRefused(#[source] NodeCause),
    /// Two nodes refer to the same server, which would count twice toward a quorum.
    #[error(
        "nodes {first} and {second} are the same server (same run_id): give each node its own server"
    )]
    SameServer {
        /// The name of one node.
        first: Arc<str>,
        /// The name of the other node.
        second: Arc<str>,
    },
    /// Two of the configured nodes belong to different clusters.
    #[error(
        "nodes {first} and {second} belong to different clusters: if they are meant to be separate, configure the nodes of one; otherwise follow \"Two clusters\" in the guide's Operations page"
    )]
    TwoClusters {
        /// A node of one cluster.
        first: Arc<str>,
        /// A node of the other cluster.
        second: Arc<str>,
    },
    /// Too few nodes serve the view that was found, and a server has a view with other members or
    /// another key prefix. Either may be the current one, so a bootstrap could give a key two holders.
    #[error("the servers have conflicting views: {detail}")]
    ConflictingViews {
        /// The server, how its view differs, and how to proceed.
        detail: String,
    },
    /// A node's server cannot be used, for example because it is a replica or rejects the login.
    #[error(fmt = unusable)]
    Node(#[source] NodeCause),
    /// The key is invalid.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The same key appears twice in `acquire_many`. Locks are not reentrant.
    #[error("{key} is listed twice in one call: locks are not reentrant")]
    Duplicate {
        /// The duplicate key.
        key: Key,
    },
    /// A multi-key acquire was given no keys, so it would protect nothing.
    #[error("no keys were given: specify at least one key")]
    NoKeys,
    /// [`try_acquire_some`](crate::Router::try_acquire_some) was given a limit of zero, so it would protect nothing.
    #[error("a limit of 0 locks no key: make the call only if there is room for at least one")]
    ZeroLimit,
    /// The call exceeds the maximum number of keys.
    #[error("{given} keys are too many for one call: pass at most {most} at a time")]
    TooManyKeys {
        /// The number of keys that the call had read when it refused them.
        given: usize,
        /// The maximum number of keys per call.
        most: usize,
    },
    /// The TTL is invalid.
    #[error(transparent)]
    Ttl(#[from] TtlError),
    /// `max_hold` would end the lease before it could be used.
    #[error("max_hold = {max_hold:?} ends a lease before it can be used: use at least 10ms")]
    MaxHold {
        /// The limit that was refused.
        max_hold: Duration,
    },
    /// The string passed to `adopt` is not a serialized lease.
    #[error(transparent)]
    HandedOver(#[from] HandedOverError),
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The router was shut down.
    ///
    /// With [`on_current_runtime`](crate::RouterBuilder::on_current_runtime), a call also gets this
    /// error if that runtime has stopped, or stays blocked for three node timeouts and the rest of
    /// the call's wait. A blocked runtime can recover, so
    /// [`Router::is_closed`](crate::Router::is_closed) is then false.
    #[error("the router is closed: it was shut down, or its background tasks are not running")]
    Closed,
    /// A router could not create its background thread or runtime.
    #[error(fmt = no_thread)]
    Thread(#[source] Arc<std::io::Error>),
    /// The router was used in a forked child. The router, its leases and its connections belong to
    /// the parent process.
    #[error(
        "the router belongs to the process that this one was forked from: create one after the fork"
    )]
    Forked,
    /// A router with [`on_current_runtime`](crate::RouterBuilder::on_current_runtime) was created outside a tokio runtime.
    #[error("on_current_runtime needs a tokio runtime: create the router inside one")]
    NoRuntime,
}

/// Prints the message and its source, because a `main` that returns an error shows this form.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:#}")
    }
}

/// An attempt records no cause for a silent node outside the key's replicas.
fn unconfirmed_reason(causes: &[NodeCause]) -> String {
    match causes {
        [] => "too few have answered; `ringlock status` shows which".into(),
        _ => Causes(causes).to_string(),
    }
}

#[doc(hidden)]
impl From<Conflict> for Error {
    fn from(conflict: Conflict) -> Self {
        Self::ConflictingViews {
            detail: conflict.to_string(),
        }
    }
}

impl From<TopologyError> for Error {
    fn from(error: TopologyError) -> Self {
        Self::Config(error.into())
    }
}

// Errors are immutable, so a panic cannot leave one in an inconsistent state, whatever its source.
impl UnwindSafe for Error {}
impl RefUnwindSafe for Error {}
impl UnwindSafe for ConfigError {}
impl RefUnwindSafe for ConfigError {}

impl Error {
    pub(crate) fn not_ready(reason: &dyn fmt::Display) -> Self {
        Self::NotReady {
            reason: format!("{reason:#}"),
            key: None,
        }
    }

    /// Returns true if the servers work, but another holder has the key or too many of the permits.
    /// That includes a wait that [timed out](Self::TimedOut) for this reason.
    #[doc(alias("is_busy", "is_locked"))]
    pub fn is_contention(&self) -> bool {
        match self {
            Self::Contended { .. } | Self::Exhausted { .. } => true,
            Self::TimedOut { last, .. } => last.is_contention(),
            _ => false,
        }
    }

    /// Returns true if the same call may succeed later: after [contention](Self::is_contention), or
    /// after an outage. Once a router has connected, servers that refuse its login or its commands
    /// count as an outage, because it keeps trying them.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Contended { .. }
            | Self::Exhausted { .. }
            | Self::NoQuorum { .. }
            | Self::Unconfirmed { .. }
            | Self::TooSlow { .. }
            | Self::NotReady { .. }
            | Self::Unreachable { .. } => true,
            Self::InitRefused(cause) => cause.is_transient() || cause.is_replica(),
            // During a failover, an address leads to the demoted primary for a while.
            Self::Node(cause) => cause.is_replica(),
            Self::TimedOut { last, .. } => last.is_transient(),
            _ => false,
        }
    }
}

fn gave_up(
    attempts: &u32,
    waited: &Duration,
    last: &Error,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    let place = match last {
        Error::Contended { holder, .. } | Error::Exhausted { holder, .. } => holder
            .as_ref()
            .and_then(Holder::circumstances)
            .filter(|it| it.ahead > 0),
        _ => None,
    };
    if let Error::Contended { key, .. }
    | Error::Exhausted { key, .. }
    | Error::NoQuorum { key, .. }
    | Error::Unconfirmed { key, .. }
    | Error::NotReady { key: Some(key), .. }
    | Error::TooSlow { key, .. } = last
    {
        write!(f, "{key}: ")?;
    }
    match (*attempts, place) {
        _ if matches!(last, Error::NotReady { .. }) => {
            write!(f, "gave up after {:?}", whole_millis(*waited))?
        }
        (0, Some(_)) => write!(f, "gave up after {:?}", whole_millis(*waited))?,
        _ => write!(f, "gave up after {}", AttemptSummary(*attempts, *waited))?,
    }
    if let Some(place) = place {
        write!(f, "{}", WaitersAhead(place))?;
    }
    append_source(f, last)
}

fn work_failed(
    error: &Arc<Box<dyn std::error::Error + Send + Sync>>,
    lost: &Option<Loss>,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    f.write_str("the work under the lock failed")?;
    if let Some(reason) = lost {
        write!(f, ", and its lease had already ended: {reason}")?;
    }
    append_source(f, &**error)
}

fn no_thread(error: &Arc<std::io::Error>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    f.write_str(
        "cannot create the router's thread or file descriptors: raise the system's resource limits",
    )?;
    append_source(f, error)
}

fn refuses_init(node: &NodeCause, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    write!(
        f,
        "the cluster needs a bootstrap: node {} refuses it",
        node.node
    )?;
    append_source(f, node)
}

fn unusable(node: &NodeCause, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    write!(f, "node {} cannot be used", node.node)?;
    append_source(f, node)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test panics where it fails")]

    use super::*;
    use crate::lease::scoped::WithError;
    use crate::proto::node::message::{NodeError, NodeErrorKind};
    use crate::rebalancer::RebalanceError;

    const VIEW: ViewId = ViewId {
        epoch: 1,
        digest: 7,
    };

    /// Returns an error of each variant, and whether it has a source. Omitting a variant is a
    /// compile error.
    #[expect(clippy::too_many_lines, reason = "a table")]
    fn all() -> Vec<(Error, bool)> {
        let key = || Key::new("k").unwrap();
        let node = || NodeCause {
            node: "a".into(),
            cause: Cause::Failed(NodeError::new(NodeErrorKind::Denied, "wrong password")),
        };
        let contended = || Error::Contended {
            key: key(),
            holder: None,
            remaining: None,
        };
        let timed_out = Error::TimedOut {
            attempts: 3,
            waited: Duration::from_secs(2),
            last: Box::new(contended()),
        };
        let ttl = || crate::proto::lease::Ttl::new(Duration::ZERO, Duration::MAX).unwrap_err();
        let file = crate::config::Config::load("/nowhere/ringlock.toml").unwrap_err();
        let errors = vec![
            (contended(), false),
            (
                Error::NoQuorum {
                    key: key(),
                    granted: 0,
                    needed: 1,
                    causes: vec![node()],
                },
                false,
            ),
            (
                Error::Unconfirmed {
                    key: key(),
                    needed: 1,
                    causes: vec![node()],
                },
                false,
            ),
            (
                Error::TooSlow {
                    key: key(),
                    ttl: Duration::from_secs(1),
                },
                false,
            ),
            (timed_out, true),
            (
                Error::Lost {
                    key: key(),
                    reason: Loss::Gone,
                },
                false,
            ),
            (
                Error::StaleView {
                    node: "a".into(),
                    serving: VIEW,
                    known: VIEW,
                },
                false,
            ),
            (
                Error::TopologyMismatch {
                    serving: VIEW,
                    differences: "weight".into(),
                },
                false,
            ),
            (
                Error::LessSafe {
                    serving: VIEW,
                    differences: "replicas".into(),
                    remedy: "run `ringlock plan`".into(),
                },
                false,
            ),
            (
                Error::Uninitialised {
                    detail: "silent".into(),
                },
                false,
            ),
            (
                Error::Unreachable {
                    answered: 0,
                    causes: vec![node()],
                },
                false,
            ),
            (
                Error::Exhausted {
                    key: key(),
                    permits: 2,
                    holder: None,
                    remaining: Some(Duration::from_secs(1)),
                },
                false,
            ),
            (Error::NoPermits { key: key() }, false),
            (
                Error::Weight {
                    key: key(),
                    weight: 3,
                    permits: 2,
                },
                false,
            ),
            (Error::InitRefused(node()), true),
            (Error::NotShared { key: key() }, false),
            (Error::Unadoptable { key: key() }, false),
            (
                Error::MaxHold {
                    max_hold: Duration::ZERO,
                },
                false,
            ),
            (
                Error::SameServer {
                    first: "a".into(),
                    second: "b".into(),
                },
                false,
            ),
            (
                Error::ConflictingViews {
                    detail: "node a".into(),
                },
                false,
            ),
            (
                Error::TwoClusters {
                    first: "a".into(),
                    second: "b".into(),
                },
                false,
            ),
            (Error::Node(node()), true),
            (Error::Key(Key::new("").unwrap_err()), false),
            (
                Error::Work {
                    error: Arc::new(KeyError::Empty.into()),
                    lost: Some(Loss::Expired),
                },
                true,
            ),
            (Error::Duplicate { key: key() }, false),
            (Error::NoKeys, false),
            (Error::ZeroLimit, false),
            (Error::TooManyKeys { given: 2, most: 1 }, false),
            (Error::Ttl(ttl()), false),
            (Error::HandedOver(HandedOverError::Form), false),
            (Error::Config(ConfigError::Ttl(ttl())), true),
            (Error::Config(file), true),
            (Error::Closed, false),
            (
                Error::Thread(Arc::new(std::io::ErrorKind::WouldBlock.into())),
                true,
            ),
            (Error::Forked, false),
            (Error::NoRuntime, false),
            (Error::not_ready(&"it is still connecting"), false),
        ];
        for (error, _) in &errors {
            match error {
                Error::Contended { .. }
                | Error::NotShared { .. }
                | Error::Unadoptable { .. }
                | Error::Exhausted { .. }
                | Error::NoPermits { .. }
                | Error::Weight { .. }
                | Error::NoQuorum { .. }
                | Error::Unconfirmed { .. }
                | Error::TooSlow { .. }
                | Error::TimedOut { .. }
                | Error::Lost { .. }
                | Error::Work { .. }
                | Error::StaleView { .. }
                | Error::TopologyMismatch { .. }
                | Error::LessSafe { .. }
                | Error::Uninitialised { .. }
                | Error::Unreachable { .. }
                | Error::InitRefused(_)
                | Error::MaxHold { .. }
                | Error::SameServer { .. }
                | Error::TwoClusters { .. }
                | Error::ConflictingViews { .. }
                | Error::Node(_)
                | Error::Key(_)
                | Error::Duplicate { .. }
                | Error::NoKeys
                | Error::ZeroLimit
                | Error::TooManyKeys { .. }
                | Error::Ttl(_)
                | Error::HandedOver(_)
                | Error::Config(_)
                | Error::Closed
                | Error::Thread(_)
                | Error::NoRuntime
                | Error::NotReady { .. }
                | Error::Forked => {}
            }
        }
        errors
    }

    /// Asserts that each message of the chain appears once, and that `{:#}` prints them all.
    fn check(error: &dyn std::error::Error, has_source: bool) {
        assert_eq!(error.source().is_some(), has_source, "{error:?}");
        let whole = format!("{error:#}");
        let mut link: &dyn std::error::Error = error;
        assert!(whole.starts_with(&link.to_string()), "{whole}");
        while let Some(source) = link.source() {
            let text = source.to_string();
            assert!(!link.to_string().contains(&text), "{link} repeats {text}");
            assert!(whole.contains(&text), "{whole} lacks {text}");
            link = source;
        }
        if !has_source {
            assert_eq!(whole, error.to_string());
        }
    }

    #[test]
    fn every_cause_is_a_source_and_reported_once() {
        let mut checked = 0;
        for (error, has_source) in all() {
            check(&error, has_source);
            let cluster = RebalanceError::Cluster(error.clone());
            check(&cluster, has_source);
            check(&WithError::<()>::NotRun(error), has_source);
            checked += 1;
        }
        assert!(checked > 20);
        let lost = WithError::Lost {
            output: (),
            key: Key::new("k").unwrap(),
            reason: Loss::Expired,
        };
        check(&lost, false);
        let file = crate::config::Config::load("/nowhere/ringlock.toml").unwrap_err();
        let ConfigError::File { error, .. } = &file else {
            unreachable!("{file}");
        };
        assert_eq!(error.kind(), std::io::ErrorKind::NotFound);
    }

    #[test]
    fn a_timeout_reports_why_when_asked_for_all() {
        let timed_out = all()
            .into_iter()
            .find(|(error, _)| matches!(error, Error::TimedOut { .. }));
        let (error, _) = timed_out.unwrap();
        assert_eq!(error.to_string(), "k: gave up after 3 attempts in 2s");
        let whole = "k: gave up after 3 attempts in 2s: k is held by another holder";
        assert_eq!(format!("{error:#}"), whole);
    }
}
