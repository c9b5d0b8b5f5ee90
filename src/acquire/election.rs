//! Leader election, as a thin layer over one lock.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use crate::acquire::Acquire;
use crate::acquire::watch::Holders;
use crate::error::Error;
use crate::lease::guard::{Guard, Released};
use crate::lease::leases::Leases;
use crate::proto::lease::{Fence, IntoKey};

/// An election; see [`Router::election`](crate::Router::election).
///
/// A clone is another handle to the same election.
///
/// A deadlocked leader keeps its term, because ringlock's threads go on renewing it. Have a liveness
/// probe restart the process, or use [`on_current_runtime`](crate::RouterBuilder::on_current_runtime).
#[derive(Clone, Debug)]
pub struct Election(Acquire);

impl Election {
    pub(crate) fn new(leases: Arc<Leases>, name: impl IntoKey) -> Self {
        let mut candidacy = Acquire::new(leases, name, false);
        candidacy.rare_mut().is_election = true;
        let candidacy = candidacy.wait(Duration::MAX).max_hold(Duration::MAX);
        // Disable retention, so that this process has no advantage in the next election.
        Self(candidacy.retain(Duration::ZERO).keep_alive())
    }

    /// Sets the TTL of the leader's lease, which determines how long failover takes after a leader
    /// dies. Defaults to `router.ttl`.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self(self.0.ttl(ttl))
    }

    /// Sets how long nobody else is elected after a leader loses its term; see [`Acquire::grace`].
    /// It does not apply after a forced release.
    #[must_use]
    pub fn grace(self, time: Duration) -> Self {
        Self(self.0.grace(time))
    }

    /// Makes [`scope`](Self::scope) drop its work as soon as the term is lost, without time to stop; see
    /// [`Acquire::cancel_on_loss`].
    #[must_use]
    pub fn cancel_on_loss(self) -> Self {
        Self(self.0.cancel_on_loss())
    }

    /// Waits until this process is elected, runs `work`, and resigns. The lease's fencing token is the
    /// term's number. `note` is as for [`campaign`](Self::campaign). If the term is lost, `work` is
    /// dropped as in [`Router::scope`](crate::Router::scope).
    ///
    /// # Errors
    /// Like [`Router::scope`](crate::Router::scope), but the call keeps waiting through an outage.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and withdraws the candidate or resigns.
    pub async fn scope<T, E: From<Error>>(
        &self,
        note: &str,
        work: impl AsyncFnOnce(&Guard) -> Result<T, E>,
    ) -> Result<T, E> {
        self.0.clone().note(note).scope(work).await
    }

    /// Waits until this process is elected. `note` tells others about the candidate, such
    /// as its address; see [`Acquire::note`].
    ///
    /// # Errors
    /// The permanent errors of [`Router::acquire`](crate::Router::acquire). The call keeps waiting
    /// through an outage.
    ///
    /// # Cancel safety
    /// Dropping it withdraws the candidate.
    pub async fn campaign(&self, note: &str) -> Result<Term, Error> {
        let candidacy = self.0.clone().note(note);
        candidacy.await.map(Term)
    }

    /// Returns a stream of the successive leaders and their notes, for display or to find the
    /// leader's address. `None` means that there is no leader. See
    /// [`Router::watch`](crate::Router::watch).
    ///
    /// The leader may have lost its term by the time the item arrives. Items have no term number,
    /// so a process that is no longer the leader must itself reject requests for the leader.
    pub fn observe(&self) -> Holders {
        let key = self.0.key.clone().map_err(|error| *error);
        Holders::new(Arc::clone(&self.0.leases), key)
    }
}

/// A leader's term: a lease that is renewed. Dereferences to the [`Guard`], which provides
/// [`lost`](Guard::lost) and [`loss`](Guard::loss).
///
/// Dropping it resigns.
#[must_use = "dropping a term ends it"]
pub struct Term(Guard);

impl Term {
    /// Returns the term number, which is higher than that of every earlier term. It is the lease's
    /// [`fence`](Guard::fence), so storage should reject a number below the highest it has seen.
    pub fn number(&self) -> u64 {
        self.fence().get()
    }

    /// Ends the term, so that the next leader can be elected at once.
    ///
    /// # Errors
    /// Like [`Guard::release`].
    ///
    /// # Cancel safety
    /// A dropped call still resigns.
    pub async fn resign(self) -> Result<Released, Error> {
        self.0.release().await
    }
}

impl Deref for Term {
    type Target = Guard;

    fn deref(&self) -> &Guard {
        &self.0
    }
}

impl From<&Term> for Fence {
    fn from(term: &Term) -> Self {
        term.fence()
    }
}

impl fmt::Debug for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Term").field(&self.0).finish()
    }
}
