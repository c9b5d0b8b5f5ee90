//! Lets a program add the permits and shared leases that it needs to a running cluster (P11).
//!
//! The reconciler proposes them. The calls here only record what is wanted, and wait for the view.

use std::sync::Arc;
use std::time::Duration;

use crate::clock;
use crate::config::ConfigError;
use crate::error::Error;
use crate::lease::leases::Leases;
use crate::lease::resume::resume_on_drop;
use crate::proto::membership::additions::Addition;
use crate::proto::membership::decision::Source;
use crate::proto::membership::view::{View, topologies};
use crate::proto::time::with_drift_margin;
use crate::router::Router;

/// The least time that a call waits for the vote, if `router.wait` is shorter.
const MIN_WAIT: Duration = Duration::from_secs(5);

impl Router {
    /// Gives each semaphore whose key starts with `prefix` this many `permits`, unless the cluster has
    /// a limit for them already. Returns the limit that is in force.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
    /// # let router = ringlock::Router::in_memory(1).await?;
    /// router.ensure_permits("api/", 20).await?;
    /// let permit = router.permits("api/stripe").acquire().await?;
    /// assert_eq!(router.ensure_permits("api/", 50).await?, 20);
    /// # drop(permit); Ok(()) }
    /// ```
    ///
    /// Any number of processes may call this at once, at every start. Adding the limit takes a few round
    /// trips. To change an existing limit, use `ringlock plan permits`. The prefix is plain text, in which
    /// `*` is no wildcard. If the cluster loses the limit in a data loss, this router adds it again.
    ///
    /// If any process of the cluster has a configuration file, put the limit under `[[permits]]` there too.
    /// Otherwise that file differs from the cluster, which `ringlock doctor` and `on_mismatch` report.
    ///
    /// # Errors
    /// - [`Error::NotReady`]: a majority of the nodes did not vote within `router.wait`, or a membership
    ///   change did not end in its usual time.
    /// - [`Error::Config`]: an argument is invalid, or the limit is missing and this router has
    ///   `on_mismatch = "refuse"`, so that it would not connect to the changed cluster.
    /// - [`Error::Closed`], [`Error::Forked`], and the errors of a [lazy](Self::connect_lazy) connect.
    ///
    /// # Cancel safety
    /// The limit may still be added after the call was dropped or has timed out.
    pub async fn ensure_permits(&self, prefix: &str, permits: u16) -> Result<u16, Error> {
        let addition = Addition::Permits {
            prefix: prefix.into(),
            permits,
        };
        let view = ensure(&self.leases, addition).await?;
        let limits = topologies(&view).filter_map(|it| it.permits_of(prefix));
        Ok(limits.min().unwrap_or(permits))
    }

    /// Enables [shared leases](crate::Acquire::shared), also known as read locks, unless the cluster has
    /// them already. Otherwise like [`ensure_permits`](Self::ensure_permits).
    ///
    /// # Errors
    /// Like [`ensure_permits`](Self::ensure_permits).
    ///
    /// # Cancel safety
    /// Like [`ensure_permits`](Self::ensure_permits).
    pub async fn ensure_shared_leases(&self) -> Result<(), Error> {
        ensure(&self.leases, Addition::SharedLeases).await.map(drop)
    }
}

/// Returns a view that has `addition`.
async fn ensure(leases: &Leases, addition: Addition) -> Result<Arc<View>, Error> {
    let _resume = resume_on_drop();
    let deadline = clock::now() + leases.defaults.wait.max(MIN_WAIT);
    leases.connected(Some(deadline)).await?;
    let (membership, first) = (&leases.membership, leases.nodes());
    let has_addition = |view: &View| topologies(view).all(|it| addition.is_in(it));
    addition.check(&first.view)?;
    if !has_addition(&first.view) && membership.knowledge(&first).source == Source::StrictFile {
        return Err(Error::Config(ConfigError::Setting {
            setting: "router.on_mismatch",
            value: "\"refuse\"".into(),
            remedy: "this process would refuse the changed cluster: put the setting in its configuration, and use `ringlock plan`",
        }));
    }
    membership.want(addition.clone(), &first.view);
    // No vote is possible before a change has ended, and the usual wait counts from then.
    let change = first.view.longest_ttl() + first.view.longest_view_lease();
    let mut extension = Duration::ZERO;
    loop {
        let nodes = leases.nodes();
        if has_addition(&nodes.view) {
            return Ok(Arc::clone(&nodes.view));
        }
        if nodes.view.next().is_some() {
            extension = with_drift_margin(change);
        }
        if clock::now() >= deadline + extension {
            return Err(timed_out(&addition, &nodes.view));
        }
        let outcome = nodes.refresh.poll(Some(deadline + extension)).await;
        leases.lifecycle().check()?;
        if let Some(error) = outcome
            .and_then(|it| it.error)
            .filter(|it| !it.is_transient())
        {
            return Err(error);
        }
    }
}

fn timed_out(addition: &Addition, view: &View) -> Error {
    let what = match addition {
        Addition::Permits { prefix, .. } => format!("the permits for {prefix:?}"),
        Addition::SharedLeases => "shared leases".into(),
    };
    let why = match view.next() {
        Some(_) => "a membership change is still in progress",
        None => "no majority of the nodes has voted for them",
    };
    Error::not_ready(&format!(
        "cannot add {what}, because {why}: see `ringlock status`"
    ))
}
