//! Lets a program add the permits and shared leases that it needs to a running cluster (P12).
//!
//! The reconciler proposes them. The calls here only record what is wanted, and wait for the view.

use std::time::Duration;

use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::config::{ConfigError, limits};
use crate::error::Error;
use crate::lease::leases::Leases;
use crate::proto::membership::additions::{Addition, Pending};
use crate::proto::membership::topology::PermitLimit;
use crate::proto::time::with_drift_margin;
use crate::router::Router;

/// The least time that a call waits for the vote, if `router.wait` is shorter.
const MIN_WAIT: Duration = Duration::from_secs(5);

impl Router {
    /// Gives each semaphore whose key starts with `prefix` this many `permits`, unless the cluster has
    /// a limit for exactly this prefix already. Returns the limit that is in force, and warns if that is
    /// higher. A semaphore has the limit of its longest prefix, in whatever order they were added.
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
    /// `*` is no wildcard. If the cluster loses the limit in a data loss, this router restores it. Its
    /// calls for these permits wait until the limit is in force.
    ///
    /// If any process of the cluster has a configuration file, put the limit under `[[permits]]` there too.
    /// Otherwise that file differs from the cluster, which `ringlock doctor` and `on_mismatch` report.
    ///
    /// # Errors
    /// - [`Error::NotReady`]: a majority of the nodes did not vote within `router.wait`, or a membership
    ///   change or a lazy router's bootstrap did not end in its usual time.
    /// - [`Error::Config`]: an argument is invalid, or the limit is missing and this router has
    ///   `on_mismatch = "refuse"`, so that it would not connect to the changed cluster.
    /// - [`Error::Closed`], [`Error::Forked`], and the errors of a [lazy](Self::connect_lazy) connect.
    ///
    /// # Cancel safety
    /// The limit may still be added after the call was dropped or has timed out.
    pub async fn ensure_permits(&self, prefix: &str, permits: u16) -> Result<u16, Error> {
        let addition = Addition::Permits(PermitLimit {
            prefix: prefix.into(),
            permits,
        });
        want(&self.leases, addition)?;
        let read = |it: &ViewNodes| it.additions.lock().permits_of_prefix(&it.view, prefix);
        let in_force = wait(&self.leases, read).await?;
        if in_force > permits {
            (self.leases.membership).report_higher_limit(prefix, in_force, permits);
        }
        Ok(in_force)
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
        want(&self.leases, Addition::SharedLeases)?;
        let read = |it: &ViewNodes| it.view.has_shared_leases().then_some(()).ok_or(Pending);
        wait(&self.leases, read).await
    }
}

/// Checks `addition`, and records that the router needs it.
fn want(leases: &Leases, addition: Addition) -> Result<(), Error> {
    leases.lifecycle().check()?;
    addition.check_number()?;
    let view = &leases.nodes().view;
    if !addition.is_in(view) {
        let added = addition.added_to(view)?;
        limits::check_growth(view.topology(), added.topology())?;
        if leases.membership.refuses_mismatch() {
            return Err(Error::Config(ConfigError::Setting {
                setting: "router.on_mismatch",
                value: "\"refuse\"".into(),
                remedy: "this process would refuse the changed cluster: put the setting in its configuration, and use `ringlock plan`",
            }));
        }
    }
    leases.membership.want(addition);
    Ok(())
}

/// Waits until `read` finds an addition in the router's view. The usual wait counts from the end of a
/// bootstrap or a membership change, because no vote is possible before.
async fn wait<T>(
    leases: &Leases,
    read: impl Fn(&ViewNodes) -> Result<T, Pending>,
) -> Result<T, Error> {
    let wait = leases.defaults.wait.max(MIN_WAIT);
    let mut deadline = clock::now() + wait;
    while let Err(error) = leases.connected(Some(deadline)).await {
        deadline = *leases.readiness.bootstrap_ends_at.lock() + wait;
        if !error.is_transient() || deadline <= clock::now() {
            return Err(error);
        }
    }
    let added = leases.when_added(clock::now() + wait, &read).await;
    let view = &leases.nodes().view;
    if view.next().is_none() || !added.as_ref().is_err_and(Error::is_transient) {
        return added;
    }
    let change = with_drift_margin(view.longest_ttl() + view.longest_view_lease());
    leases.when_added(clock::now() + change, read).await
}
