//! Tells the coordinator of a change which process rolled it back.
//!
//! Ballots and views do not record their author. The aborting process therefore holds an ordinary
//! lock on a well-known key for a few seconds, and the interrupted coordinator reads the holder's
//! label. This note is informational only: the vote is what stops the change.

use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::time::Duration;

use crate::acquire::Acquire;
use crate::clock::{self, StallAwareTimeout};
use crate::error::Error;
use crate::lease::guard::Guard;
use crate::lease::leases::Leases;
use crate::runtime::executor::Executor;

/// The lock key of the note. One key suffices, because the note is read right after the abort.
const KEY: &str = "ringlock/abort";

/// The maximum TTL of the note. The interrupted coordinator polls every half second.
const NOTE_TTL: Duration = Duration::from_secs(3);

/// The timeout for writing or reading the note, which must not hold up the abort.
const NOTE_TIMEOUT: Duration = Duration::from_secs(1);

/// A written note, which expires automatically.
pub(crate) struct Note {
    guard: Option<Guard>,
    executor: Executor,
}

impl Note {
    /// Writes the note, ignoring failures.
    pub(crate) async fn write(leases: &Arc<Leases>) -> Self {
        let ttl = NOTE_TTL.min(leases.membership.max_ttl());
        let lock = Acquire::new(Arc::clone(leases), KEY, true)
            .ttl(ttl)
            .into_future();
        let guard = StallAwareTimeout::new(NOTE_TIMEOUT).limit(lock).await;
        Self {
            guard: guard.and_then(Result::ok),
            executor: leases.executor.clone(),
        }
    }
}

impl Drop for Note {
    /// Delays the release, so that the note outlives the abort call. If the process exits first,
    /// the note expires with its TTL.
    fn drop(&mut self) {
        if let Some(guard) = self.guard.take() {
            let guard = ManuallyDrop::new(guard);
            self.executor.spawn(async move {
                clock::sleep_until(clock::now() + NOTE_TTL).await;
                drop(ManuallyDrop::into_inner(guard));
            });
        }
    }
}

/// Returns the label of the router that wrote a note in the last few seconds, if any.
pub(crate) async fn author(leases: &Arc<Leases>) -> Option<String> {
    let ttl = NOTE_TTL.min(leases.membership.max_ttl());
    let lock = Acquire::new(Arc::clone(leases), KEY, true)
        .ttl(ttl)
        .into_future();
    match StallAwareTimeout::new(NOTE_TIMEOUT).limit(lock).await? {
        Err(Error::Contended {
            holder: Some(holder),
            ..
        }) => Some(holder.to_string()),
        _ => None,
    }
}
