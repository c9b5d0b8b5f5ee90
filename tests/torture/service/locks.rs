//! One interface to every kind of lock.

use std::time::Duration;

use ringlock::{Error, Fence, Guard, GuardSet, Loss, PermitGuard, Router};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Exclusive,
    Shared,
    Permit,
    /// Two keys, both or none.
    Set,
    Retained,
    /// A lease that is handed over and adopted.
    Adopted,
    Election,
    TwoPermits,
}

/// A lock that is renewed until it is dropped.
pub(crate) enum Held {
    Key(Guard),
    Permit(PermitGuard),
    Set(GuardSet),
    Term(ringlock::Term),
}

impl Kind {
    pub(crate) const ALL: [Self; 8] = [
        Self::Exclusive,
        Self::Shared,
        Self::Permit,
        Self::Set,
        Self::Retained,
        Self::Adopted,
        Self::Election,
        Self::TwoPermits,
    ];

    /// Returns the key that a [`Self::Set`] locks together with `key`.
    pub(crate) fn second_key(key: &str) -> String {
        format!("quorum/beside/{key}")
    }

    pub(crate) async fn lock(
        self,
        router: &Router,
        key: &str,
        wait: Duration,
    ) -> Result<Held, Error> {
        let call = router.acquire(key).wait(wait).keep_alive();
        Ok(match self {
            Self::Exclusive => Held::Key(call.await?),
            Self::Shared => Held::Key(call.shared().await?),
            Self::Retained => {
                let max_ttl = router.view().max_ttl();
                Held::Key(call.ttl(max_ttl * 9 / 10).retain(max_ttl / 10).await?)
            }
            Self::Adopted => {
                let lease = call.await?.hand_over()?;
                Held::Key(router.adopt(&lease).keep_alive().await?)
            }
            Self::Permit | Self::TwoPermits => {
                let permits = router.permits(key);
                let weight = if self == Self::Permit {
                    1
                } else {
                    permits.limit()?.min(2)
                };
                let call = permits.acquire().weight(weight);
                Held::Permit(call.wait(wait).keep_alive().await?)
            }
            Self::Set => {
                let call = router.acquire_all([key, &Self::second_key(key)]);
                Held::Set(call.wait(wait).keep_alive().await?)
            }
            Self::Election => Held::Term(router.election(key).campaign("candidate").await?),
        })
    }
}

impl Held {
    pub(crate) fn fence(&self) -> Fence {
        match self {
            Self::Key(guard) => guard.fence(),
            Self::Permit(permit) => permit.fence(),
            Self::Set(guards) => guards.fences().next().unwrap().1,
            Self::Term(term) => term.fence(),
        }
    }

    pub(crate) async fn extend(&self) -> Result<(), Error> {
        match self {
            Self::Key(guard) => guard.extend().await,
            Self::Permit(permit) => permit.extend().await,
            Self::Set(guards) => guards.extend().await,
            Self::Term(term) => term.extend().await,
        }
    }

    pub(crate) fn loss(&self) -> Option<Loss> {
        match self {
            Self::Key(guard) => guard.loss(),
            Self::Permit(permit) => permit.loss(),
            Self::Set(guards) => guards.loss().map(|(_, loss)| loss),
            Self::Term(term) => term.loss(),
        }
    }
}
