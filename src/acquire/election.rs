//! Leaders: a thin layer over one lock key.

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
#[derive(Clone, Debug)]
pub struct Election(Acquire);

impl Election {
    pub(crate) fn new(leases: Arc<Leases>, name: impl IntoKey) -> Self {
        let candidacy = Acquire::new(leases, name, false);
        let candidacy = candidacy.wait(Duration::MAX).max_hold(Duration::MAX);
        // The next term is anybody's.
        Self(candidacy.retain(Duration::ZERO).keep_alive())
    }

    /// How long there is no leader after one has died. The default is configured as
    /// `router.ttl`.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self(self.0.ttl(ttl))
    }

    /// How long nobody else is elected after a leader has lost its term; see
    /// [`Acquire::grace`].
    #[must_use]
    pub fn grace(self, time: Duration) -> Self {
        Self(self.0.grace(time))
    }

    /// Waits until this process is elected. `note` tells others about the candidate, such
    /// as its address; see [`Acquire::note`].
    ///
    /// # Errors
    /// Those of [`Router::acquire`](crate::Router::acquire) that cannot pass. An outage is
    /// waited for.
    ///
    /// # Cancel safety
    /// Dropping it withdraws the candidate.
    pub async fn campaign(&self, note: &str) -> Result<Term, Error> {
        let candidacy = self.0.clone().note(note);
        candidacy.await.map(Term)
    }

    /// The leaders with their notes, one after the other, as a stream: for display, and to
    /// find the leader's address. `None` is an election without a leader. See
    /// [`Router::watch`](crate::Router::watch).
    ///
    /// The leader may have lost its term when the item arrives. A request to it takes the
    /// number of the term along where it must reach no other leader.
    pub fn observe(&self) -> Holders {
        let key = self.0.key.clone().map_err(|error| *error);
        Holders::new(Arc::clone(&self.0.leases), key)
    }
}

/// The time of a leader, from its election on: a lease that is kept alive. It derefs to
/// the [`Guard`], which has [`lost`](Guard::lost) and [`loss`](Guard::loss).
///
/// Dropping it resigns.
#[must_use = "a term that is dropped is over"]
pub struct Term(Guard);

impl Term {
    /// The number of the term: each one has a higher number than all before. It is the
    /// lease's [`fence`](Guard::fence). What the leader writes to should refuse lower
    /// numbers than the highest that it has seen.
    pub fn number(&self) -> u64 {
        self.fence().get()
    }

    /// Ends the term, for the next leader to be elected at once.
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
