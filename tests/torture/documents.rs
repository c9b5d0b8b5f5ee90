//! Documents: keys that are locked for reading and writing, and whose leases are also downgraded
//! and handed over. The checker sees only one record per holding period.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use ringlock::{Error, Guard};

use crate::history::{Action, Time};
use crate::log::now;
use crate::recorder::Recorder;
use crate::settings::{DOCUMENTS, MAX_TTL};

/// The grace period. A lease's TTL is capped at `max_ttl` minus this value.
const GRACE: Duration = Duration::from_millis(200);

/// What a writer does after its work.
#[derive(Clone, Copy, Debug)]
enum Next {
    Release,
    Drop,
    /// The writer downgrades to a reader.
    Downgrade,
    /// The writer hands the lease over, and the next holder continues writing.
    HandOver,
}

/// Reads or writes a document, in a way drawn from `random`.
pub(crate) async fn visit(
    recorder: &Recorder,
    random: &mut StdRng,
    ttl: Duration,
    wait: Duration,
    hold: Duration,
) {
    let key = format!("d{}", random.random_range(0..DOCUMENTS));
    let ttl = ttl.min(MAX_TTL - GRACE);
    let acquire = recorder.router.acquire(&key).ttl(ttl).wait(wait);
    if random.random_bool(0.7) {
        if let Ok(guard) = acquire.shared().await {
            stay(recorder, &guard, true, hold).await;
        }
        return;
    }
    let next = match random.random_range(0..8) {
        0..3 => Next::Release,
        3..5 => Next::Drop,
        5 => Next::Downgrade,
        _ => Next::HandOver,
    };
    let acquire = match random.random_range(0..4) {
        0 => acquire.grace(GRACE),
        1 => acquire.at_least(hold * 2),
        _ => acquire,
    };
    if let Ok(guard) = acquire.await {
        stay(recorder, &guard, false, hold).await;
        // The lease may be lost in the meantime, and nodes may be down.
        let _ = go_on(recorder, guard, next, hold).await;
    }
}

async fn go_on(recorder: &Recorder, guard: Guard, next: Next, hold: Duration) -> Result<(), Error> {
    match next {
        Next::Release => {
            guard.release().await?;
        }
        Next::Drop => drop(guard),
        Next::Downgrade => {
            guard.downgrade().await?;
            stay(recorder, &guard, true, hold).await;
        }
        Next::HandOver => {
            let text = guard.hand_over()?;
            let guard = recorder.router.adopt(&text).await?;
            stay(recorder, &guard, false, hold).await;
        }
    }
    Ok(())
}

/// Holds a document for some time, and records for how long its holder relied on it.
async fn stay(recorder: &Recorder, guard: &Guard, is_reader: bool, hold: Duration) {
    let from = now();
    // Losing the lease ends the hold early.
    let _ = tokio::time::timeout(hold, guard.lost()).await;
    let until: Time = now().min(guard.valid_until().as_nanos());
    recorder.write(Action::HeldDocument {
        document: guard.key().to_string(),
        is_reader,
        fence: guard.fence().get(),
        from,
        until,
    });
}
